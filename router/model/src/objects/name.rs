//! DNS names that users bind to addresses.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::Birth;
use crate::{Label, NameError};

/// Longest name: the limit of RFC 1035 §2.3.4 with the cluster's domain, without the root's dot.
const MAX_NAME: usize = 253 - ".weft.internal".len();
/// Most addresses of one name. That many IPv6 addresses fit in a record.
pub const MAX_ADDRESSES: usize = 32;

/// One or more labels below the cluster's domain, in lower case, such as `galera` or
/// `db.example.com`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct BoundName(String);

/// A name bound to an address (`weft dns add`). A name with several addresses has one of these for
/// each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ManualName {
    /// Name below `weft.internal`.
    pub name: BoundName,
    pub ip: IpAddr,
}

/// Request to bind a name to an address.
pub type NameSpec = ManualName;
/// A row of `weft dns ls`.
pub type NameRow = ManualName;

/// Fields of the record as in [the first release](super).
type Stored = (Label, IpAddr);

/// Addresses that the record of a name has no room for (kind 12): all but the first, or all for a
/// name with dots, which has no such record. Versions that don't know this kind keep it and pass it
/// on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoreAddresses {
    pub name: BoundName,
    /// Creation of the name's own record. Its removal by any host voids these addresses.
    pub of: Option<Birth>,
    /// At least one address.
    pub ips: Vec<IpAddr>,
}

impl ManualName {
    pub(super) fn stored(&self) -> impl Serialize {
        (self.name.as_str(), &self.ip)
    }

    pub(super) fn read(stored: Stored) -> Self {
        let (name, ip) = stored;
        let name = name.into();
        Self { name, ip }
    }
}

impl BoundName {
    /// The labels, separated by dots.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The label, if there is only one.
    pub fn label(&self) -> Option<Label> {
        Label::parse(&self.0).ok()
    }

    /// Key of its records.
    pub fn key(&self) -> Vec<u8> {
        self.0.as_bytes().to_vec()
    }

    fn parse(text: &str) -> Result<Self, NameError> {
        let lower = text.to_ascii_lowercase();
        let Some((_, last)) = lower.rsplit_once('.') else {
            return Label::parse(&lower).map(Self::from);
        };

        if ["localhost", "arpa"].contains(&last) {
            return Err(NameError::Reserved(last.to_owned()));
        }
        if lower.len() > MAX_NAME {
            return Err(NameError::TooLong(lower.chars().take(64).collect()));
        }

        for part in lower.split('.') {
            match Label::parse(part) {
                // Reserved labels are permitted in longer names, which can't be mistaken for the
                // cluster's own.
                Ok(_) | Err(NameError::Reserved(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Self(lower))
    }
}

/// Accepts what users type: `_` counts as `-`, and the cluster's domain may follow.
impl FromStr for BoundName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let lower = text.to_ascii_lowercase().replace('_', "-");
        let name = lower.strip_suffix('.').unwrap_or(&lower);
        Self::parse(name.strip_suffix(".weft.internal").unwrap_or(name))
    }
}

impl TryFrom<String> for BoundName {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, NameError> {
        Self::parse(&text)
    }
}

impl From<BoundName> for String {
    fn from(name: BoundName) -> Self {
        name.0
    }
}

impl From<Label> for BoundName {
    fn from(label: Label) -> Self {
        Self(label.as_str().to_owned())
    }
}

impl fmt::Display for BoundName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_labels_of_letters_digits_and_hyphens() {
        let longest = format!("{0}.{0}.{0}.{1}", "a".repeat(63), "a".repeat(47));
        for (text, name) in [
            ("Galera", "galera"),
            ("db_1.weft.internal.", "db-1"),
            ("DNS.example.com", "dns.example.com"),
            (&longest, &longest),
        ] {
            assert_eq!(text.parse::<BoundName>().unwrap().as_str(), name);
        }
        let too_long = format!("a{longest}");
        for text in [
            "",
            ".",
            "a..b",
            ".a",
            "a b.c",
            "dns",
            "a.localhost",
            "1.in-addr.arpa",
            &too_long,
        ] {
            assert!(text.parse::<BoundName>().is_err(), "{text}");
        }
    }
}
