//! Multicast groups that containers have joined, as their own hosts report them.
//!
//! They are stored in a label of the endpoint, because every version keeps labels, and so that they
//! disappear with the endpoint.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Label with the groups, separated by commas.
pub const GROUPS_LABEL: &str = "weft.groups";

/// Groups of an endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Groups {
    Listed(BTreeSet<IpAddr>),
    /// So many that the endpoint gets the packets of all groups. Its kernel ignores those of other
    /// groups.
    Every,
}

impl Groups {
    /// Whether the endpoint gets packets to this address.
    pub fn has(&self, group: IpAddr) -> bool {
        match self {
            _ if is_for_all(group) => true,
            Self::Listed(groups) => groups.contains(&group),
            Self::Every => must_be_joined(group),
        }
    }
}

/// Whether weft distributes packets to this address: multicast groups that leave the host, and the
/// limited broadcast address.
pub fn is_group(ip: IpAddr) -> bool {
    is_for_all(ip) || must_be_joined(ip)
}

/// Whether all containers of a network get packets to this address, without joining it.
pub fn is_for_all(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_broadcast() || ip == ALL_SYSTEMS,
        IpAddr::V6(ip) => ip == ALL_NODES,
    }
}

/// All hosts on a link (RFC 1112 §4).
const ALL_SYSTEMS: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 1);
/// All nodes on a link (RFC 4291 §2.7.1).
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// Whether this is a group that programs join. Kernels join the others by themselves: those of
/// routers, and those for neighbour discovery (RFC 4291 §2.7.1) and for reports of groups (RFC 3376
/// §4.2.14, RFC 3810 §5.2.14).
pub(super) fn must_be_joined(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_multicast() && !matches!(ip.octets(), [224, 0, 0, 0..=2 | 22]),
        IpAddr::V6(ip) => {
            let [first, .., sixth, seventh, last] = ip.segments();
            // Packets with scope 1 never leave their host, and scope 0 is reserved.
            let leaves_host = ip.is_multicast() && first & 0xf > 1;

            let middle_is_zero = ip.segments()[1..5].iter().all(|part| *part == 0);
            let is_kernels = match (sixth, seventh) {
                (0, 0) => matches!(last, 1 | 2 | 0x16 | 0x6a),
                (1, 0xff00..) => true,
                _ => false,
            };

            // Group IDs are reserved only without the T flag (RFC 4291 §2.7).
            let is_permanent = first & 0x10 == 0;
            leaves_host && !(is_permanent && middle_is_zero && is_kernels)
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::objects::Endpoint;
    use crate::{EndpointId, NodeId};

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn with(label: &str) -> Endpoint {
        let mut endpoint =
            Endpoint::new(EndpointId([1; 8]), NodeId([1; 32]), [10, 32, 0, 1].into());
        endpoint.labels = [(GROUPS_LABEL.to_owned(), label.to_owned())].into();
        endpoint
    }

    #[test]
    fn kernels_own_groups_are_not_distributed() {
        for group in [
            "239.1.2.3",
            "224.0.0.251",
            "255.255.255.255",
            "224.0.0.1",
            "ff02::fb",
            "ff02::1",
            "ff05::2:1",
            "ff15::1",
            "ff12::2",
        ] {
            assert!(is_group(ip(group)), "{group}");
        }
        for other in [
            "224.0.0.22",
            "224.0.0.2",
            "223.0.0.1",
            "10.32.255.255",
            "ff02::16",
            "ff02::2",
            "ff02::1:ff00:1",
            "ff01::fb",
            "fe80::1",
        ] {
            assert!(!is_group(ip(other)), "{other}");
        }
    }

    #[test]
    fn an_endpoint_gets_the_groups_in_its_label_and_those_for_all() {
        let groups = with("224.0.0.251,ff02::fb,nonsense,10.0.0.1")
            .groups()
            .clone();
        for group in ["224.0.0.251", "ff02::fb", "224.0.0.1", "255.255.255.255"] {
            assert!(groups.has(ip(group)), "{group}");
        }
        assert!(!groups.has(ip("239.1.1.1")) && !groups.has(ip("10.0.0.1")));
        assert_eq!(groups.label().unwrap(), "224.0.0.251,ff02::fb");
    }

    proptest! {
        #[test]
        fn a_label_never_loses_a_group(
            bytes in proptest::collection::btree_set(any::<[u8; 3]>(), 0..40),
        ) {
            let joined: BTreeSet<IpAddr> =
                bytes.into_iter().map(|[a, b, c]| [239, a, b, c].into()).collect();
            let label = Groups::Listed(joined.clone()).label();
            prop_assert_eq!(label.is_none(), joined.is_empty());
            let label = label.unwrap_or_default();
            prop_assert!(label.len() <= Groups::MAX_LABEL);
            let read = with(&label).groups().clone();
            prop_assert!(joined.iter().all(|group| read.has(*group)));
        }
    }
}
