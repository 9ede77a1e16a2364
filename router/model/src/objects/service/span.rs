//! Ranges of ports.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::Published;
use crate::Proto;

/// Consecutive ports of one protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Span {
    pub proto: Proto,
    pub first: u16,
    pub last: u16,
}

impl Span {
    pub fn new(proto: Proto, first: u16, count: u16) -> Self {
        let last = first.saturating_add(count.saturating_sub(1));
        Self { proto, first, last }
    }

    pub fn all(proto: Proto) -> Self {
        Self::new(proto, 1, u16::MAX)
    }

    pub fn has(&self, proto: Proto, port: u16) -> bool {
        self.proto == proto && (self.first..=self.last).contains(&port)
    }

    /// Text such as `80` or `8000-8010`.
    pub fn numbers(&self) -> String {
        if self.first == self.last {
            self.first.to_string()
        } else {
            format!("{}-{}", self.first, self.last)
        }
    }

    /// Number of ports.
    pub fn count(&self) -> u16 {
        self.last.saturating_sub(self.first).saturating_add(1)
    }

    /// Returns these ports at an address of the hosts; `None` for all.
    pub fn at(self, addr: Option<IpAddr>) -> Published {
        Published {
            count: self.count(),
            ..Published::one(self.proto, addr, self.first)
        }
    }

    /// Whether `next` begins directly after these ports.
    pub fn precedes(&self, next: &Self) -> bool {
        self.proto == next.proto && self.last.checked_add(1) == Some(next.first)
    }

    /// Returns the parts that none of `others` contains, in order.
    pub fn without(self, mut others: Vec<Self>) -> Vec<Self> {
        others.sort();

        let mut parts = Vec::new();
        let mut rest = self;
        for other in others {
            let Some(first) = rest.meets(&other) else {
                continue;
            };
            if rest.first < first {
                parts.push(Self {
                    last: first - 1,
                    ..rest
                });
            }
            if other.last >= rest.last {
                return parts;
            }
            rest.first = other.last + 1;
        }

        parts.push(rest);
        parts
    }

    /// Cuts the ports wherever one of the spans begins or ends. The pieces are in order, and
    /// include the gaps between the spans.
    pub fn pieces(spans: impl Iterator<Item = Self>) -> Vec<Self> {
        let cuts = spans.flat_map(|Self { proto, first, last }| {
            [(proto, u32::from(first)), (proto, u32::from(last) + 1)]
        });
        let mut cuts: Vec<(Proto, u32)> = cuts.collect();
        cuts.sort();
        cuts.dedup();

        let pairs = cuts.windows(2).filter(|pair| pair[0].0 == pair[1].0);
        let pieces = pairs.map(|pair| Self {
            proto: pair[0].0,
            first: pair[0].1 as u16,
            last: (pair[1].1 - 1) as u16,
        });
        pieces.collect()
    }

    /// First port in common.
    pub fn meets(&self, other: &Self) -> Option<u16> {
        let first = self.first.max(other.first);
        (self.proto == other.proto && first <= self.last.min(other.last)).then_some(first)
    }

    /// Returns the ports that both have.
    pub fn shared(&self, other: &Self) -> Option<Self> {
        Some(Self {
            proto: self.proto,
            first: self.meets(other)?,
            last: self.last.min(other.last),
        })
    }
}

/// Text such as `80/tcp` or `10000-20000/udp`.
impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.numbers(), self.proto)
    }
}
