//! The plugins for container runtimes: `weft-cni` for runtimes with CNI, and `weft-netavark` for
//! podman.
//!
//! Each plugin translates the runtime's input into a request to this host's daemon, and the
//! response into the runtime's format. The plugins keep no state, change no network interface, and
//! leave every decision to the daemon.
//!
//! * `ADD` waits up to ten seconds for the daemon, because the runtime may start first at boot. So
//!   does podman's driver.
//! * `DEL` works while the daemon is stopped. The next daemon then completes the removal.
//! * `GC` removes containers that the runtime no longer lists.
//! * `STATUS` fails if the daemon is not running, or if the network does not exist or has no free
//!   address.
//! * Runtimes call `STATUS` and `GC` only if `cniVersions` lists 1.1.0.

#![forbid(unsafe_code)]

mod config;
mod container_request;
mod deferred_detach;
mod environment;
mod error;
#[cfg(any(test, feature = "fuzz"))]
#[doc(hidden)]
pub mod fuzz;
pub mod netavark;
mod result;
mod socket;
mod verbs;
mod version;

use std::io::{Read, Write};
use std::process::ExitCode;

use config::NetConf;
use environment::Environment;
use error::{CniError, Code};
use version::Version;

/// Maximum input in bytes, far more than any network configuration with prevResult needs.
const MAX_STDIN: u64 = 1 << 20;

/// Runs the CNI plugin.
pub fn main() -> ExitCode {
    let Some(command) = std::env::var_os("CNI_COMMAND") else {
        eprintln!(
            "weft-cni {} is a CNI plugin: container runtimes start it. Put it in /opt/cni/bin \
             (or /usr/lib/cni) and \
             {{\"cniVersion\":\"1.0.0\",\"cniVersions\":[\"1.0.0\",\"1.1.0\"],\"name\":\"weft\",\
             \"plugins\":[{{\"type\":\"weft-cni\",\"network\":\"default\"}}]}} \
             in /etc/cni/net.d/weft.conflist. It speaks CNI {}.",
            env!("CARGO_PKG_VERSION"),
            Version::names().join(", ")
        );
        return ExitCode::SUCCESS;
    };

    let mut version = Version::NEWEST;
    match serve(&command.to_string_lossy(), &mut version) {
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some(output)) => print(&output),
        Err(error) => {
            print(&error.json(version));
            ExitCode::FAILURE
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum InputError {
    #[error("can't read standard input: {0}")]
    Read(std::io::Error),
    #[error("the network configuration is larger than 1 MiB")]
    TooLarge,
}

/// Reads the runtime's input.
fn input() -> Result<Vec<u8>, InputError> {
    let mut input = Vec::new();
    let stdin = std::io::stdin().lock();
    stdin
        .take(MAX_STDIN + 1)
        .read_to_end(&mut input)
        .map_err(InputError::Read)?;

    if input.len() as u64 > MAX_STDIN {
        Err(InputError::TooLarge)
    } else {
        Ok(input)
    }
}

/// Prints a result or an error. Runtimes read both from standard output.
fn print(output: &serde_json::Value) -> ExitCode {
    let mut text = output.to_string();
    text.push('\n');
    match std::io::stdout().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        // The runtime did not get the result, so ADD must not count as done.
        Err(_) => ExitCode::FAILURE,
    }
}

/// Runs a command. `version` is set to the configuration's version as soon as that is known,
/// because errors contain it.
fn serve(command: &str, version: &mut Version) -> Result<Option<serde_json::Value>, CniError> {
    let input = input().map_err(|error| CniError::new(Code::Decode, error.to_string()))?;
    if command == "VERSION" {
        return Ok(Some(verbs::version(&input)));
    }

    let conf = match command {
        "DEL" => NetConf::parse_for_del(&input, version)?,
        _ => NetConf::parse(&input, version)?,
    };
    let environment = Environment::from_process();
    verbs::run(command, &conf, &environment)
}
