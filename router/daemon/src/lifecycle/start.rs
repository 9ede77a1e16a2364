//! Starts a daemon in phases. Each phase is a type, and its method returns the next one, so that no
//! phase can be skipped or run too early.
//!
//! ```text
//! Prepared    the state directory is read; the node will create, join or resume a cluster
//! Connected   weft's network namespace exists, and the packet threads run
//! Joined      the node runs and is a member of its cluster
//! Configured  the kernel has all interfaces, routes and rules, and names are served
//! Running     the control socket is served
//! ```
//!
//! The caller undoes a start that failed: [`Underway`] has what was started, and [`Facts`] what was
//! created.

mod configured;
mod connected;
mod joined;
mod prepared;

use std::sync::Arc;

use anyhow::Result;
use weft_core::crypto::Cipher;
use weft_host::config::UpConfig;
use weft_kernel::Host;

use super::serve::Running;
use super::stop::Underway;
use crate::background::Ready;
use crate::handover::{Inheritance, Predecessor};

pub use prepared::examine_range;
pub(super) use prepared::{Facts, Prepared};

/// State shared by all phases.
pub(super) struct Context<'a> {
    pub(crate) config: &'a UpConfig,
    pub(crate) ready: &'a Ready,
    pub(crate) host: Arc<Host>,
}

/// Runs all phases. `inheritance`: sockets of an earlier daemon; `predecessor`: the daemon that
/// this one replaces.
pub(super) async fn bring_up(
    context: &Context<'_>,
    prepared: Prepared,
    inheritance: Inheritance,
    predecessor: Option<&mut Predecessor>,
    underway: &mut Underway,
) -> Result<Running> {
    let connected = prepared.connect(context, inheritance, predecessor).await?;
    let joined = connected.join(context, underway).await?;
    let configured = joined.configure(context, underway).await?;
    configured.serve(context, underway).await
}

/// AES-GCM if the CPU has instructions for it. Without them, ChaCha20-Poly1305 is faster and has no
/// timing side channel.
fn fast_cipher() -> Cipher {
    #[cfg(target_arch = "x86_64")]
    let aes = std::arch::is_x86_feature_detected!("aes")
        && std::arch::is_x86_feature_detected!("pclmulqdq");
    #[cfg(target_arch = "aarch64")]
    let aes = std::arch::is_aarch64_feature_detected!("aes")
        && std::arch::is_aarch64_feature_detected!("pmull");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let aes = false;

    if aes {
        Cipher::Aes256Gcm
    } else {
        Cipher::ChaCha20Poly1305
    }
}
