//! `weft tap`: where to capture the unencrypted packets of a container or another host.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TapRequest {
    /// A container on this host, or another host.
    pub of: String,
}

/// Answer to [`TapRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tap {
    /// Description of the container or host.
    pub of: String,
    /// Name of weft's network namespace in `/run/netns`.
    pub netns: String,
    /// MAC addresses of its frames there, as source or destination.
    pub macs: Vec<[u8; 6]>,
    /// The container's interface there. Multicast frames to the container only have its group's MAC
    /// address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
}
