//! What a host's firewall does with the outside clients of published ports.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::objects::{Application, Published, Span};

/// The clients of one IP version that reach a port, from all to none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Access {
    /// All clients, apart from those that a rule bans.
    Open,
    /// The clients bypass the rules for incoming traffic because of an
    /// [exception](super::exceptions).
    Exception,
    /// A condition that weft can't read decides.
    Unknown,
    /// Only listed clients, or those at some of the uplinks.
    Limited,
    Closed,
}

/// Ports that are not simply open.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Restriction {
    #[serde(flatten)]
    pub place: Place,
    #[serde(flatten)]
    pub verdict: Verdict,
}

/// Ports at one address of a host, or at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Place {
    #[serde(flatten)]
    pub ports: Span,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
}

impl From<Published> for Place {
    fn from(place: Published) -> Self {
        Self {
            ports: place.span(),
            address: place.addr,
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ports.at(self.address).fmt(f)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Verdict {
    /// `None` if no client can use this IP version.
    pub ipv4: Option<Access>,
    pub ipv6: Option<Access>,
    /// The command that opens the ports in the rules for incoming traffic, on that host.
    pub allow: Option<String>,
}

impl Verdict {
    pub const OPEN: Self = Self {
        ipv4: Some(Access::Open),
        ipv6: Some(Access::Open),
        allow: None,
    };

    fn versions(&self) -> impl Iterator<Item = Access> {
        self.ipv4.into_iter().chain(self.ipv6)
    }

    pub fn is_open(&self) -> bool {
        self.versions().all(|access| access == Access::Open)
    }

    /// Whether the administrator has listed the clients.
    pub fn is_limited(&self) -> bool {
        self.versions().any(|access| access == Access::Limited)
    }

    pub fn is_closed(&self) -> bool {
        !self.is_open() && self.versions().all(|access| access == Access::Closed)
    }

    /// Returns the access of IPv4 clients, or of IPv6 clients where there are no others.
    pub fn main(&self) -> Access {
        self.versions().next().unwrap_or(Access::Open)
    }

    /// Whether IPv4 clients that reach a port of Docker's bridge would be dropped here.
    pub fn is_stricter_than_bridge(&self) -> bool {
        self.allow.is_some() && self.ipv4.is_some_and(|access| access >= Access::Unknown)
    }

    /// Returns a few words such as `closed`, or `closed for IPv6`.
    pub fn summary(&self) -> String {
        if self.versions().all(|access| access == self.main()) {
            return self.main().to_string();
        }

        let versions = [(4, self.ipv4), (6, self.ipv6)].into_iter();
        let parts = versions.filter_map(|(version, access)| {
            let access = access.filter(|access| *access != Access::Open)?;
            Some(format!("{access} for IPv{version}"))
        });
        parts.collect::<Vec<_>>().join(", ")
    }

    /// Returns what to do, for a reader on another host.
    pub fn advice(&self) -> String {
        match &self.allow {
            Some(command) => format!("to open it for all clients, run there: {command}"),
            None => "for details, run there: weft doctor".to_owned(),
        }
    }

    /// Returns the verdict and what to do, for a reader on its host.
    pub fn explain(&self, ports: impl fmt::Display) -> String {
        let is_unknown = self.versions().any(|access| access == Access::Unknown);
        let state = match self.versions().all(|access| access == Access::Unknown) {
            true => {
                format!("it is unknown which clients this host's firewall admits to port {ports}")
            }
            false => format!(
                "in this host's firewall, port {ports} is {}",
                self.summary()
            ),
        };
        match &self.allow {
            Some(command) => format!("{state}; to open it for all clients: {command}"),
            None if is_unknown => format!("{state}: weft can't evaluate a rule, such as an ipset"),
            None => format!("{state}; for the cause, see: weft doctor"),
        }
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Open => "open",
            Self::Exception => "open by an exception",
            Self::Unknown => "unknown",
            Self::Limited => "open to some clients",
            Self::Closed => "closed",
        })
    }
}

/// Asks what firewalls would do with ports that an application is about to publish.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FirewallQuery {
    pub application: Application,
    pub ports: Vec<Place>,
    /// Only the asked host will serve the ports.
    #[serde(default)]
    pub is_local: bool,
}

/// Answer to a [`FirewallQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restrictions {
    /// By the name of the host.
    pub hosts: BTreeMap<String, Vec<Restriction>>,
    /// Hosts that have not answered, each with the reason.
    pub silent: BTreeMap<String, String>,
}

impl Restrictions {
    /// Returns one line for each port and verdict, with all hosts that have this verdict. Ports
    /// that may be open, or that the administrator has opened for some clients, get none.
    pub fn notes(&self) -> Vec<String> {
        let mut groups: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for (host, all) in &self.hosts {
            for one in all {
                if one
                    .verdict
                    .versions()
                    .any(|access| access == Access::Closed)
                {
                    let hosts = groups.entry((one.place, &one.verdict)).or_default();
                    hosts.push(host);
                }
            }
        }

        let notes = groups.into_iter().map(|((place, verdict), hosts)| {
            format!(
                "in the firewall of {}, port {place} is {}; {}",
                hosts.join(", "),
                verdict.summary(),
                verdict.advice()
            )
        });
        notes.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Access::{Closed, Exception, Open};
    use super::*;

    #[test]
    fn summary_names_only_the_versions_that_differ() {
        for (ipv4, ipv6, expected, is_closed) in [
            (Some(Closed), Some(Closed), "closed", true),
            (Some(Closed), None, "closed", true),
            (Some(Open), Some(Closed), "closed for IPv6", false),
            (
                Some(Exception),
                Some(Closed),
                "open by an exception for IPv4, closed for IPv6",
                false,
            ),
            (None, None, "open", false),
        ] {
            let allow = None;
            let verdict = Verdict { ipv4, ipv6, allow };
            assert_eq!(verdict.summary(), expected);
            assert_eq!(verdict.is_closed(), is_closed, "{expected}");
        }
    }
}
