//! Reverse DNS: which reverse names are inside the cluster's address space, and which address each
//! one stands for.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use weft_model::AddressPlan;

/// A reverse name inside the cluster's address space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reverse {
    /// Apex of its zone, which covers all addresses of the cluster.
    pub(crate) apex: String,
    pub(crate) spot: Spot,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Spot {
    Apex,
    /// A prefix of addresses: the name exists, without records (RFC 8020).
    Prefix,
    /// A whole address.
    Address(IpAddr),
    /// A name that no reverse zone contains.
    Nothing,
}

/// Finds the zone and meaning of a name (labels in lower case, leftmost first). Returns `None` for
/// names outside the cluster.
pub(crate) fn locate(labels: &[String], plan: &AddressPlan) -> Option<Reverse> {
    let (rest, family) = match labels {
        [rest @ .., inner, arpa] if arpa == "arpa" => (rest, inner.as_str()),
        _ => return None,
    };
    match family {
        "in-addr" => locate4(rest, plan),
        "ip6" => locate6(rest, plan),
        _ => None,
    }
}

fn locate4(rest: &[String], plan: &AddressPlan) -> Option<Reverse> {
    let mut bytes = [0u8; 4];
    let parsed = read_digits(rest, byte, &mut bytes);
    let ip = Ipv4Addr::from(bytes);

    let apex_digits = usize::from(plan.range.prefix_len()).div_ceil(8);
    if parsed < apex_digits || !plan.range.contains(&ip) {
        return None;
    }

    Some(Reverse {
        apex: format!(
            "{}.in-addr.arpa",
            rest[rest.len() - apex_digits..].join(".")
        ),
        spot: spot(rest.len(), parsed, apex_digits, bytes.len(), ip.into()),
    })
}

fn locate6(rest: &[String], plan: &AddressPlan) -> Option<Reverse> {
    let mut nibbles = [0u8; 32];
    let parsed = read_digits(rest, nibble, &mut nibbles);
    let mut bytes = [0u8; 16];
    for (byte, pair) in bytes.iter_mut().zip(nibbles.chunks_exact(2)) {
        *byte = pair[0] << 4 | pair[1];
    }
    let ip = Ipv6Addr::from(bytes);

    let apex_digits = usize::from(plan.range6().prefix_len()) / 4;
    if parsed < apex_digits || !plan.range6().contains(&ip) {
        return None;
    }

    Some(Reverse {
        apex: format!("{}.ip6.arpa", rest[rest.len() - apex_digits..].join(".")),
        spot: spot(rest.len(), parsed, apex_digits, nibbles.len(), ip.into()),
    })
}

fn spot(labels: usize, parsed: usize, apex: usize, whole: usize, ip: IpAddr) -> Spot {
    if labels > parsed {
        Spot::Nothing
    } else if parsed == whole {
        Spot::Address(ip)
    } else if parsed == apex {
        Spot::Apex
    } else {
        Spot::Prefix
    }
}

/// Reads labels from the right while they are digits of the address, and returns their number.
fn read_digits(rest: &[String], digit: fn(&str) -> Option<u8>, into: &mut [u8]) -> usize {
    let mut parsed = 0;
    for label in rest.iter().rev().take(into.len()) {
        let Some(value) = digit(label) else { break };
        into[parsed] = value;
        parsed += 1;
    }
    parsed
}

fn byte(label: &str) -> Option<u8> {
    let value: u8 = label.parse().ok()?;
    (value.to_string() == label).then_some(value)
}

fn nibble(label: &str) -> Option<u8> {
    match label.as_bytes() {
        [one] => char::from(*one).to_digit(16).map(|d| d as u8),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use weft_model::ClusterId;

    use super::*;

    fn at(name: &str) -> Option<Reverse> {
        let labels: Vec<String> = name.split('.').map(str::to_owned).collect();
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &ClusterId([0xab; 16])).unwrap();
        locate(&labels, &plan)
    }

    fn spot_of(name: &str) -> Option<Spot> {
        at(name).map(|r| r.spot)
    }

    #[test]
    fn only_addresses_in_the_range_are_the_cluster_s() {
        for name in [
            "arpa",
            "in-addr.arpa",
            "10.in-addr.arpa",
            "31.10.in-addr.arpa",
            "1.0.48.10.in-addr.arpa",
            "1.0.0.127.in-addr.arpa",
            "8.b.d.0.1.0.0.2.ip6.arpa",
            "b.a.d.f.ip6.arpa",
            "example.com",
        ] {
            assert_eq!(at(name), None, "{name}");
        }
    }

    #[test]
    fn addresses_prefixes_and_nonsense_are_told_apart() {
        let ip = IpAddr::from([10, 33, 2, 1]);
        let address = at("1.2.33.10.in-addr.arpa").unwrap();
        assert_eq!(address.spot, Spot::Address(ip));
        assert_eq!(address.apex, "33.10.in-addr.arpa");
        assert_eq!(spot_of("33.10.in-addr.arpa"), Some(Spot::Apex));
        assert_eq!(spot_of("2.33.10.in-addr.arpa"), Some(Spot::Prefix));
        assert_eq!(spot_of("01.2.33.10.in-addr.arpa"), Some(Spot::Nothing));
        assert_eq!(
            spot_of("lb._dns-sd._udp.2.33.10.in-addr.arpa"),
            Some(Spot::Nothing)
        );
        assert_eq!(spot_of("0.1.2.33.10.in-addr.arpa"), Some(Spot::Nothing));
    }

    #[test]
    fn the_derived_ipv6_addresses_are_ours_too() {
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &ClusterId([0xab; 16])).unwrap();
        let ip = plan.v6(Ipv4Addr::new(10, 47, 0, 1));
        let name: String = ip
            .octets()
            .iter()
            .rev()
            .map(|o| format!("{:x}.{:x}.", o & 15, o >> 4))
            .collect();
        let found = at(&format!("{name}ip6.arpa")).unwrap();
        assert_eq!(found.spot, Spot::Address(ip.into()));
        assert_eq!(found.apex, "b.a.b.a.b.a.b.a.b.a.d.f.ip6.arpa");
        assert_eq!(
            spot_of("0.b.a.b.a.b.a.b.a.b.a.d.f.ip6.arpa"),
            Some(Spot::Prefix)
        );
        assert_eq!(
            spot_of("b.a.b.a.b.a.b.a.b.a.d.f.ip6.arpa"),
            Some(Spot::Apex)
        );
    }
}
