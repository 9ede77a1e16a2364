//! Bandwidth limits of containers. They are labels of the endpoint, which every version keeps.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Label with the limit for traffic that a container sends, such as `50mbit`.
pub const LIMIT_EGRESS_LABEL: &str = "weft.limit-egress";
/// Label with the limit for traffic that a container receives.
pub const LIMIT_INGRESS_LABEL: &str = "weft.limit-ingress";
/// Label with the limit for multicast and broadcast packets that a container sends.
pub const LIMIT_MULTICAST_LABEL: &str = "weft.limit-multicast";
pub const LIMIT_LABELS: [&str; 3] = [
    LIMIT_EGRESS_LABEL,
    LIMIT_INGRESS_LABEL,
    LIMIT_MULTICAST_LABEL,
];

/// Units with their bits per second, the largest first.
const UNITS: [(&str, u64); 4] = [
    ("t", 1_000_000_000_000),
    ("g", 1_000_000_000),
    ("m", 1_000_000),
    ("k", 1_000),
];

/// A data rate that can be a limit, in bits per second. As text, it has a unit: `50mbit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Rate(u64);

/// Limits of one container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Rate at which the container can send.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub egress: Option<Rate>,
    /// Rate at which the container can receive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ingress: Option<Rate>,
}

/// Reason why a text or number is no limit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RateError {
    #[error("write it with a number and a unit, such as 500kbit, 50mbit or 1.5gbit")]
    Text,
    #[error("add a unit, such as {0}mbit")]
    Unit(String),
    #[error("use bits instead of bytes, such as 50mbit")]
    Bytes,
    #[error("it must be between {} and {}", Rate::MIN, Rate::MAX)]
    Range,
}

/// A label that holds no valid limit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("label {label}: \"{text:.40}\" is no bandwidth limit: {error}")]
pub struct LimitError {
    label: &'static str,
    text: String,
    error: RateError,
}

impl Rate {
    /// A packet of 9,000 bytes takes 0.7 s at this rate.
    pub const MIN: Self = Self(100_000);
    pub const MAX: Self = Self(100_000_000_000);
    /// Limit for a container's multicast, unless it has its own.
    pub const MULTICAST: Self = Self(10_000_000);

    pub fn from_bits(per_second: u64) -> Result<Self, RateError> {
        let rate = Self(per_second);
        if !(Self::MIN..=Self::MAX).contains(&rate) {
            return Err(RateError::Range);
        }
        Ok(rate)
    }

    /// Bits per second.
    pub fn bits(self) -> u64 {
        self.0
    }
}

impl FromStr for Rate {
    type Err = RateError;

    /// Reads a rate as people and `tc` write it: `50mbit`, `50 Mbit/s`, `50M`. `tc` means bytes by
    /// `mbps`, but most people mean bits, so that is refused.
    fn from_str(text: &str) -> Result<Self, RateError> {
        let text = text.trim();
        let end = text.find(|c: char| !c.is_ascii_digit() && c != '.');
        let (number, unit) = text.split_at(end.unwrap_or(text.len()));

        let unit = unit.trim().to_ascii_lowercase();
        let unit = unit.strip_suffix("/s").unwrap_or(&unit);
        let (factor, rest) = match UNITS.iter().find(|(prefix, _)| unit.starts_with(prefix)) {
            Some((prefix, factor)) => (*factor, &unit[prefix.len()..]),
            None => (1, unit),
        };

        match rest {
            "" if factor == 1 && scaled(number, 1).is_some() => {
                Err(RateError::Unit(number.chars().take(20).collect()))
            }
            "bit" | "bits" | "" => Self::from_bits(scaled(number, factor).ok_or(RateError::Text)?),
            "b" | "bps" | "byte" | "bytes" => Err(RateError::Bytes),
            _ => Err(RateError::Text),
        }
    }
}

/// Multiplies a decimal number, without rounding errors. Digits below one bit per second are
/// ignored.
fn scaled(number: &str, factor: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let mut sum = whole.parse::<u64>().ok()?.checked_mul(factor)?;
    let mut place = factor;
    for digit in fraction.chars() {
        place /= 10;
        sum = sum.checked_add(place * u64::from(digit.to_digit(10)?))?;
    }
    Some(sum)
}

/// The shortest exact text, such as `1.5gbit`.
impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit = UNITS.iter().find(|(_, factor)| self.0 >= *factor);
        let (prefix, factor) = unit.copied().unwrap_or(("", 1));
        write!(f, "{}", self.0 / factor)?;

        let rest = self.0 % factor;
        if rest > 0 {
            // Factors are powers of ten, so the rest has as many digits as the factor has zeros.
            let digits = format!("{rest:0width$}", width = factor.ilog10() as usize);
            write!(f, ".{}", digits.trim_end_matches('0'))?;
        }
        write!(f, "{prefix}bit")
    }
}

impl Limits {
    /// Reads the limits in the labels of a request. Also checks the limit for multicast.
    pub fn of(labels: &BTreeMap<String, String>) -> Result<Self, LimitError> {
        read(labels, LIMIT_MULTICAST_LABEL)?;
        Ok(Self {
            egress: read(labels, LIMIT_EGRESS_LABEL)?,
            ingress: read(labels, LIMIT_INGRESS_LABEL)?,
        })
    }

    /// Reads the limits in labels, without invalid ones.
    pub(super) fn valid(labels: &BTreeMap<String, String>) -> Self {
        Self {
            egress: read(labels, LIMIT_EGRESS_LABEL).unwrap_or_default(),
            ingress: read(labels, LIMIT_INGRESS_LABEL).unwrap_or_default(),
        }
    }

    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// Labels that hold these limits.
    pub fn labels(&self) -> impl Iterator<Item = (String, String)> {
        let both = LIMIT_LABELS.into_iter().zip([self.egress, self.ingress]);
        both.filter_map(|(label, rate)| Some((label.to_owned(), rate?.to_string())))
    }
}

fn read(
    labels: &BTreeMap<String, String>,
    label: &'static str,
) -> Result<Option<Rate>, LimitError> {
    let Some(text) = labels.get(label) else {
        return Ok(None);
    };
    let rate = text.parse().map_err(|error| LimitError {
        label,
        text: text.clone(),
        error,
    });
    rate.map(Some)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::objects::Endpoint;
    use crate::{EndpointId, NodeId};

    fn multicast_limit(labels: &BTreeMap<String, String>) -> Rate {
        let mut endpoint =
            Endpoint::new(EndpointId([1; 8]), NodeId([1; 32]), [10, 32, 0, 1].into());
        endpoint.labels = labels.clone().into();
        endpoint.multicast_limit()
    }

    fn bits(text: &str) -> Result<u64, RateError> {
        text.parse().map(Rate::bits)
    }

    #[test]
    fn multicast_has_a_limit_without_a_label() {
        let labels = |text: &str| [(LIMIT_MULTICAST_LABEL.to_owned(), text.to_owned())].into();
        assert_eq!(multicast_limit(&BTreeMap::new()).to_string(), "10mbit");
        assert_eq!(multicast_limit(&labels("50M")).to_string(), "50mbit");
        assert!(Limits::of(&labels("fast")).is_err());
        assert!(Limits::of(&labels("50M")).unwrap().is_none());
    }

    #[test]
    fn rates_are_read_as_people_and_tc_write_them() {
        for text in [
            "50mbit",
            "50Mbit",
            "50 Mbit/s",
            "50M",
            "50m",
            " 50 mbits ",
            "50000kbit",
            "0.05gbit",
            "50000000bit",
        ] {
            assert_eq!(bits(text), Ok(50_000_000), "{text}");
        }
        assert_eq!(bits("1.5gbit"), Ok(1_500_000_000));
    }

    #[test]
    fn refused_rates_have_a_reason() {
        for (text, reason) in [
            ("50", RateError::Unit("50".to_owned())),
            ("50mbps", RateError::Bytes),
            ("50 MB/s", RateError::Bytes),
            ("99kbit", RateError::Range),
            ("0.2tbit", RateError::Range),
            ("0mbit", RateError::Range),
            ("", RateError::Text),
            ("fast", RateError::Text),
            ("-5mbit", RateError::Text),
            ("1.2.3mbit", RateError::Text),
            ("50mbit,1", RateError::Text),
            ("99999999999999999999mbit", RateError::Text),
        ] {
            assert_eq!(bits(text), Err(reason), "{text}");
        }
    }

    #[test]
    fn an_invalid_label_is_named_and_does_not_hide_the_other() {
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let labels = [
            pair(LIMIT_EGRESS_LABEL, "fast"),
            pair(LIMIT_INGRESS_LABEL, "2gbit"),
        ];
        let labels = BTreeMap::from(labels);
        let error = Limits::of(&labels).unwrap_err().to_string();
        assert!(
            error.starts_with("label weft.limit-egress: \"fast\""),
            "{error}"
        );
        let valid = Limits::valid(&labels);
        assert_eq!(
            valid.labels().collect::<Vec<_>>(),
            [pair(LIMIT_INGRESS_LABEL, "2gbit")]
        );
    }

    proptest! {
        #[test]
        fn every_rate_survives_as_text(bits in Rate::MIN.0..=Rate::MAX.0) {
            let rate = Rate::from_bits(bits).unwrap();
            prop_assert_eq!(rate.to_string().parse(), Ok(rate));
        }

        #[test]
        fn any_text_is_read_or_refused(text in "[0-9.]{0,30}[ kmgtKMGT]?[bits/ps]{0,6}|.{0,20}") {
            if let Ok(rate) = text.parse::<Rate>() {
                prop_assert!((Rate::MIN..=Rate::MAX).contains(&rate));
            }
        }
    }
}
