//! The state of WireGuard devices, and the revocation of their keys.

use serde::{Deserialize, Serialize};

use super::PublicKey;
use crate::{EndpointId, Label};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Presence {
    /// It has a session, and has sent a packet in the last minute.
    Connected,
    Disconnected,
    /// Its key is revoked, but its gateway has not detached it yet.
    Revoked,
    /// Its gateway does not answer.
    #[serde(other)]
    Unknown,
}

/// A device in `weft ps`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceRow {
    pub state: Presence,
    /// Seconds since the last handshake. Absent if the gateway has had none since its start.
    pub handshake_age_secs: Option<u64>,
}

/// A gateway's report on one of its devices.
pub type DeviceReport = (EndpointId, DeviceRow);

/// Request to revoke the key of a device. Repeating it changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RevokeRequest {
    /// Name or id of the device.
    pub device: Label,
}

/// Answer to [`RevokeRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revoked {
    pub key: PublicKey,
    /// The endpoints with this key.
    pub ids: Vec<EndpointId>,
    /// Gateways that have not detached the device yet. They do so when they read the revocation.
    pub pending: Vec<Label>,
}

impl DeviceRow {
    pub fn just(state: Presence) -> Self {
        Self {
            state,
            handshake_age_secs: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;
    use crate::objects::{Kind, Lineage, Object};

    #[test]
    fn record_of_a_revoked_key_keeps_its_bytes() {
        let object = Object::RevokedKey(PublicKey([9; 32]));
        let key = object.key();
        let value = object.encode(Lineage::default());

        let hex = |bytes: &[u8]| data_encoding::HEXLOWER.encode(bytes);
        let text = format!("record 17 {}\n    {}\n", hex(&key), hex(&value));
        let golden = include_str!("../../../../tests/vectors/0.5.0/values.txt");
        assert!(golden.contains(&text), "{text}");

        let read = Object::decode(Kind::REVOKED_KEY, &NodeId([1; 32]), &key, &value);
        assert_eq!(read.unwrap().0, object);
    }
}
