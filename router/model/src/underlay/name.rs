//! DNS names of hosts whose addresses change, and their encoding in an endpoint's label and in
//! invitations.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Label of a host's endpoint with the DNS names of the host, separated by commas.
pub const NAMES_LABEL: &str = "weft.advertise";
/// Most names of one host. They share a record of 1,000 bytes with the rest of the endpoint.
pub const MAX_NAMES: usize = 4;
/// Limits of RFC 1035 §2.3.4, without the root's dot.
const MAX_NAME: usize = 253;
const MAX_PART: usize = 63;

/// A DNS name with the UDP port of its host, such as `home.example.org:6783`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HostName(String);

/// Error for a text that is no DNS name with a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a DNS name and a port, such as home.example.org:6783")]
pub struct NotAHostName;

impl HostName {
    /// Name and port in the form that resolvers take.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Parses the label's value. Skips unknown entries, which a later version may write.
    pub fn read_all(label: &str) -> Vec<HostName> {
        let names = label.split(',').filter_map(|text| text.parse().ok());
        names.take(MAX_NAMES).collect()
    }

    /// Writes the label's value.
    pub fn write_all(names: &[HostName]) -> String {
        let texts: Vec<&str> = names.iter().map(HostName::as_str).collect();
        texts.join(",")
    }
}

impl FromStr for HostName {
    type Err = NotAHostName;

    fn from_str(text: &str) -> Result<Self, NotAHostName> {
        let (name, port) = text.rsplit_once(':').ok_or(NotAHostName)?;
        let name = name.strip_suffix('.').unwrap_or(name);

        // A top-level domain is never numeric (RFC 3696 §2), so this is a mistyped address.
        let last = name.rsplit('.').next().unwrap_or_default();
        let is_name = name.len() <= MAX_NAME
            && name.split('.').all(is_part)
            && last.bytes().any(|b| b.is_ascii_alphabetic());

        match port.parse::<u16>() {
            Ok(port) if is_name && port != 0 => {
                Ok(Self(format!("{}:{port}", name.to_ascii_lowercase())))
            }
            _ => Err(NotAHostName),
        }
    }
}

/// Names of machines have underscores in practice, although RFC 952 doesn't permit them.
fn is_part(text: &str) -> bool {
    (1..=MAX_PART).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

impl TryFrom<String> for HostName {
    type Error = NotAHostName;

    fn try_from(text: String) -> Result<Self, NotAHostName> {
        text.parse()
    }
}

impl From<HostName> for String {
    fn from(name: HostName) -> Self {
        name.0
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_has_a_port_and_is_no_address() {
        for valid in ["home.example.org:6783", "nas:1", "my_host.lan:65535"] {
            assert_eq!(valid.parse::<HostName>().unwrap().as_str(), valid);
        }
        let typed: HostName = "Home.Example.org.:7".parse().unwrap();
        assert_eq!(typed.as_str(), "home.example.org:7");
        for bad in [
            "home.example.org",
            "home:0",
            "home:65536",
            ":1",
            "a..b:1",
            "192.0.2.1:1",
            "192.0.2:1",
            "[::1]:1",
            "a b:1",
            "a,b:1",
        ] {
            assert_eq!(bad.parse::<HostName>(), Err(NotAHostName), "{bad}");
        }
    }

    #[test]
    fn a_label_has_several_names_and_invalid_ones_are_skipped() {
        let names = ["a.example:1", "b.example:2"].map(|name| name.parse().unwrap());
        let label = HostName::write_all(&names);
        assert_eq!(label, "a.example:1,b.example:2");
        assert_eq!(HostName::read_all(&label), names);
        let later = format!("{label},,srv=_weft.example");
        assert_eq!(HostName::read_all(&later), names);
    }
}
