//! [`ClosedPorts`] as versions up to 0.5.0 write and read them: a single port, with the reason in
//! English. No other code reads these texts.

use serde::{Serialize, Serializer};

use super::{ClosedAt, ClosedPorts, Obstacle, Program, Span, parse_ports};
use crate::{NodeId, Proto};

/// Start of a reason that stands in place of a program.
const NO_PROGRAM: &str = "no program, but ";
const NOT_ALLOWED: &str = "[publish] in its weft.toml does not allow ";
const WHOLE_RANGE: &str = "the whole range ";
const NO_ADDRESS: &str = "this host has none of the allow-addresses in its weft.toml";
const PUBLISHED_TWICE: &str = "it is published both at one address and at all addresses";

/// A published port that a node can't serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishConflict {
    pub node: NodeId,
    pub proto: Proto,
    pub port: u16,
    /// See [`ClosedPorts::owner`].
    pub owner: String,
}

/// A [`PublishConflict`] of this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OccupiedPort {
    pub proto: Proto,
    pub port: u16,
    pub owner: String,
}

/// Fields of the record as in [the first release](super).
type StoredConflict = (NodeId, Proto, u16, String);

impl PublishConflict {
    pub fn decode(&self) -> ClosedPorts {
        let ports = Span::new(self.proto, self.port, 1);
        let Some(reason) = self.owner.strip_prefix(NO_PROGRAM) else {
            let obstacle = program(&self.owner).map_or(Obstacle::UnknownProgram, Obstacle::Program);
            return ClosedPorts::new(ports, ClosedAt::All, obstacle);
        };

        if let Some(what) = reason.strip_prefix(NOT_ALLOWED) {
            let range = what.strip_prefix(WHOLE_RANGE);
            let range = range.and_then(|range| parse_ports(range).ok());
            let ports = range.map_or(ports, |range| range.span());
            return ClosedPorts::new(ports, ClosedAt::All, Obstacle::PortNotAllowed);
        }

        let other = Obstacle::Other(reason.to_owned());
        match reason {
            NO_ADDRESS => ClosedPorts::new(ports, ClosedAt::All, Obstacle::NoAllowedAddress),
            PUBLISHED_TWICE => ClosedPorts::new(ports, ClosedAt::Wildcard, other),
            _ => ClosedPorts::new(ports, ClosedAt::All, other),
        }
    }

    pub(super) fn stored(&self) -> impl Serialize {
        (&self.node, &self.proto, &self.port, &self.owner)
    }

    pub(super) fn read(stored: StoredConflict) -> Self {
        let (node, proto, port, owner) = stored;
        Self {
            node,
            proto,
            port,
            owner,
        }
    }
}

/// Parses `nginx (pid 812)`.
fn program(owner: &str) -> Option<Program> {
    let (name, pid) = owner.strip_suffix(')')?.rsplit_once(" (pid ")?;
    Some(Program {
        name: name.to_owned(),
        pid: pid.parse().ok()?,
    })
}

impl ClosedPorts {
    /// Text of the fields `owner` in records and JSON: a program such as `nginx (pid 812)`, or
    /// `no program, but` and the reason.
    pub fn owner(&self) -> String {
        if self.obstacle.is_program() {
            self.to_string()
        } else {
            format!("{NO_PROGRAM}{self}")
        }
    }

    pub fn serialize_owner<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.owner())
    }
}

pub fn conflict_key(proto: Proto, port: u16) -> Vec<u8> {
    let [high, low] = port.to_be_bytes();
    vec![proto.number(), high, low]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(owner: &str) -> ClosedPorts {
        PublishConflict::read((NodeId([1; 32]), Proto::Tcp, 80, owner.to_owned())).decode()
    }

    #[test]
    fn released_texts_are_read_and_written_alike() {
        for owner in [
            "nginx (pid 812)",
            "a process that can't be seen from here",
            "no program, but [publish] in its weft.toml does not allow it",
            "no program, but this host has none of the allow-addresses in its weft.toml",
            "no program, but it is published both at one address and at all addresses",
            "no program, but the kernel refuses it (Permission denied)",
        ] {
            assert_eq!(decoded(owner).owner(), owner);
        }
    }

    #[test]
    fn excluded_range_of_an_old_host_is_intended() {
        let closed = decoded(
            "no program, but [publish] in its weft.toml does not allow the whole range 80-90/tcp",
        );
        assert!(closed.obstacle.is_intended());
        assert_eq!(closed.ports, Span::new(Proto::Tcp, 80, 11));
    }
}
