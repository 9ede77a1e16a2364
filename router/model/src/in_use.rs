//! Addresses in use on a host or reachable through it, and the search for a range without any. All
//! functions are pure.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use crate::AddressPlan;
use ipnet::Ipv4Net;

/// Addresses in use, with their user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct InUse {
    pub net: Ipv4Net,
    pub by: User,
}

/// User of addresses. If several use the same ones, the first of these variants is named.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum User {
    /// Remote address of an SSH login on this host.
    Login,
    /// The host itself or its neighbours, through this device.
    Device(String),
    /// A route, through this device if it has one.
    Route(Option<String>),
    /// A name server of the host.
    NameServer,
    /// Another member of the cluster.
    Member(String),
    /// Remote address of an open connection of this host.
    Connection,
    /// Kubernetes' services, which have neither a device nor a route.
    KubernetesServices,
    /// An outside target or a LAN, with its kind and name.
    External(&'static str, String),
}

/// Default networks of a Kubernetes distribution.
struct Kubernetes {
    pods: Ipv4Net,
    services: Ipv4Net,
}

const KUBERNETES: [Kubernetes; 2] = [
    // K3s and RKE2: docs.k3s.io/cli/server, `--cluster-cidr` and `--service-cidr`.
    Kubernetes {
        pods: net([10, 42, 0, 0], 16),
        services: net([10, 43, 0, 0], 16),
    },
    // Flannel's kube-flannel.yml, and `kubeadm init --service-cidr`.
    Kubernetes {
        pods: net([10, 244, 0, 0], 16),
        services: net([10, 96, 0, 0], 12),
    },
];

/// Default networks of container engines.
const ENGINES: [Ipv4Net; 6] = [
    // Docker's default address pools: `ipamutils` of github.com/moby/moby.
    net([172, 17, 0, 0], 16),
    net([172, 18, 0, 0], 15),
    net([172, 20, 0, 0], 14),
    net([172, 24, 0, 0], 13),
    net([192, 168, 0, 0], 16),
    // Podman's default network and its first ones after that: containers.conf(5).
    net([10, 88, 0, 0], 15),
];

/// RFC 1918 §3.
const PRIVATE: [Ipv4Net; 3] = [
    net([10, 0, 0, 0], 8),
    net([172, 16, 0, 0], 12),
    net([192, 168, 0, 0], 16),
];

/// Sizes of ranges to search for, as prefix lengths. A range outside of all default networks may be
/// smaller; it still has 254 addresses per network.
const PREFERRED_SIZES: RangeInclusive<u8> = 12..=16;
const POSSIBLE_SIZES: RangeInclusive<u8> = 12..=22;

/// Most users that [`named`] lists.
const MAX_NAMED: usize = 3;

const fn net([a, b, c, d]: [u8; 4], prefix_len: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(a, b, c, d), prefix_len)
}

impl InUse {
    /// The address of a single user; `None` if it is not IPv4.
    pub fn one(ip: IpAddr, by: User) -> Option<Self> {
        match ip.to_canonical() {
            IpAddr::V4(ip) => Some(Self { net: ip.into(), by }),
            IpAddr::V6(_) => None,
        }
    }

    fn is_cni_device_in(&self, pods: &Ipv4Net) -> bool {
        matches!(&self.by, User::Device(name) if name.starts_with("cni"))
            && pods.contains(&self.net)
    }

    /// Whether a cluster with the network `claimed` would take addresses away. A route to a larger
    /// network says as little as a default route: there may be nobody.
    fn loses_to(&self, claimed: &Ipv4Net) -> bool {
        match self.by {
            User::Route(_) => claimed.contains(&self.net),
            _ => overlap(claimed, &self.net),
        }
    }
}

/// Users that would lose addresses to a cluster with the networks `claimed`. Each is listed once,
/// with its widest network.
pub fn losers<'a>(claimed: &[Ipv4Net], in_use: &'a [InUse]) -> Vec<&'a InUse> {
    widest(
        in_use
            .iter()
            .filter(|used| claimed.iter().any(|net| used.loses_to(net))),
    )
}

/// Users of any address in a range.
pub fn users<'a>(range: &Ipv4Net, in_use: &'a [InUse]) -> Vec<&'a InUse> {
    widest(in_use.iter().filter(|used| overlap(range, &used.net)))
}

/// Leaves out networks that are inside another one.
pub fn widest<'a>(in_use: impl Iterator<Item = &'a InUse>) -> Vec<&'a InUse> {
    let mut found: Vec<_> = in_use.collect();
    // A network comes before all networks inside it.
    found.sort_by_key(|&used| (used.net.network(), used.net.prefix_len(), &used.by));
    found.dedup_by(|next, wider| wider.net.contains(&next.net));
    found
}

/// Selects the range of a new cluster: the default one if none of its addresses is in use, else the
/// first unused one, if possible outside of default networks of other software. Equal for equal
/// `in_use`. `None` if no private range is free.
pub fn free_range(in_use: &[InUse]) -> Option<Ipv4Net> {
    let used = Taken::new(in_use.iter().map(|used| used.net));
    if used.is_free(&AddressPlan::DEFAULT_RANGE) {
        return Some(AddressPlan::DEFAULT_RANGE);
    }

    let defaults = KUBERNETES
        .iter()
        .flat_map(|k| [k.pods, k.services])
        .chain(ENGINES);
    let used_or_default = Taken::new(in_use.iter().map(|used| used.net).chain(defaults));
    used_or_default
        .first_free(PREFERRED_SIZES)
        .or_else(|| used.first_free(POSSIBLE_SIZES))
}

/// Private ranges of a size. Those after the default range come first, because offices, homes and
/// clouds start with 10.0.0.0.
fn candidates(size: u8) -> impl Iterator<Item = Ipv4Net> {
    let all = PRIVATE.into_iter().flat_map(move |block| {
        // Empty if the block is smaller.
        block.subnets(size).into_iter().flatten()
    });

    let default = AddressPlan::DEFAULT_RANGE.network();
    let after = all.clone().filter(move |range| range.network() > default);
    let before = all.filter(move |range| range.network() <= default);
    after.chain(before)
}

/// Sorted networks for fast checks.
struct Taken(Vec<Ipv4Net>);

impl Taken {
    fn new(nets: impl Iterator<Item = Ipv4Net>) -> Self {
        let mut nets = Ipv4Net::aggregate(&nets.collect());
        nets.sort_unstable();
        Self(nets)
    }

    fn first_free(&self, sizes: RangeInclusive<u8>) -> Option<Ipv4Net> {
        sizes.flat_map(candidates).find(|range| self.is_free(range))
    }

    fn is_free(&self, range: &Ipv4Net) -> bool {
        let until = self
            .0
            .partition_point(|net| net.network() <= range.broadcast());
        let last = until.checked_sub(1).map(|last| self.0[last]);
        last.is_none_or(|net| net.broadcast() < range.network())
    }
}

/// Names the first few users, and the number of the others.
pub fn named(in_use: &[&InUse]) -> String {
    let mut texts: Vec<String> = in_use
        .iter()
        .take(MAX_NAMED)
        .map(ToString::to_string)
        .collect();
    if in_use.len() > MAX_NAMED {
        texts.push(format!("{} more", in_use.len() - MAX_NAMED));
    }
    texts.join(", ")
}

/// Service networks that belong to the Kubernetes pod networks on this host.
pub fn kubernetes_services(in_use: &[InUse]) -> Vec<InUse> {
    KUBERNETES
        .iter()
        .filter(|k| in_use.iter().any(|used| used.is_cni_device_in(&k.pods)))
        .map(|k| InUse {
            net: k.services,
            by: User::KubernetesServices,
        })
        .collect()
}

/// Whether two networks overlap. Because prefixes are aligned, one is then inside the other.
pub fn overlap(one: &Ipv4Net, other: &Ipv4Net) -> bool {
    one.contains(other) || other.contains(one)
}

impl fmt::Display for InUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.net.prefix_len() {
            32 => write!(f, "{} ({})", self.net.addr(), self.by),
            _ => write!(f, "{} ({})", self.net, self.by),
        }
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            User::Login => f.write_str("logged in here"),
            User::Device(device) => f.write_str(device),
            User::Route(None) => f.write_str("a route"),
            User::Route(Some(device)) => write!(f, "a route by {device}"),
            User::NameServer => f.write_str("a name server of this host"),
            User::Member(name) => write!(f, "the member {name}"),
            User::Connection => f.write_str("has a connection with this host"),
            User::KubernetesServices => f.write_str("Kubernetes' services"),
            User::External(noun, name) => write!(f, "the cluster's {noun} {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(text: &str) -> Ipv4Net {
        text.parse().unwrap()
    }

    fn by(text: &str, by: User) -> InUse {
        let net = parse(text);
        InUse { net, by }
    }

    fn device(text: &str) -> InUse {
        by(text, User::Device("eth1".to_owned()))
    }

    fn route(text: &str) -> InUse {
        by(text, User::Route(Some("eth1".to_owned())))
    }

    fn free(in_use: &[InUse]) -> String {
        free_range(in_use).unwrap().to_string()
    }

    #[test]
    fn the_default_range_is_used_unless_some_of_it_is_in_use() {
        assert_eq!(free(&[]), "10.32.0.0/12");
        let office = [device("192.168.1.0/24"), device("172.17.0.0/16")];
        assert_eq!(free(&office), "10.32.0.0/12");
        // 10.64.0.0/12 and others are free, too, but the result must be stable.
        assert_eq!(free(&[device("10.42.0.0/24")]), "10.48.0.0/12");
        assert_eq!(free(&[by("10.40.9.9/32", User::Login)]), "10.48.0.0/12");
    }

    #[test]
    fn a_free_range_is_found_in_spite_of_routes_to_whole_private_blocks() {
        assert_eq!(free(&[route("10.0.0.0/8")]), "172.16.0.0/16");
        let docker = [route("10.0.0.0/8"), device("172.16.0.0/14")];
        assert_eq!(free(&docker), "172.24.0.0/13");
        let all = PRIVATE.map(|net| route(&net.to_string()));
        assert_eq!(free_range(&all), None);
    }

    #[test]
    fn devices_and_narrow_routes_lose_addresses_and_wide_routes_do_not() {
        let claimed = [parse("10.32.0.0/16"), parse("10.47.0.0/16")];
        let loses = |used: InUse| !losers(&claimed, &[used]).is_empty();
        assert!(loses(device("10.32.5.0/24")) && loses(device("10.0.0.0/8")));
        assert!(loses(route("10.47.0.0/24")) && loses(route("10.32.0.0/16")));
        assert!(!loses(route("10.0.0.0/8")) && !loses(device("10.40.0.0/16")));
    }

    #[test]
    fn each_user_is_named_once() {
        let in_use = [
            by("10.40.5.1/32", User::NameServer),
            route("10.40.5.0/24"),
            device("10.40.5.0/24"),
            by("10.40.9.9/32", User::Connection),
            by("10.40.9.9/32", User::Login),
        ];
        let found = losers(&[AddressPlan::DEFAULT_RANGE], &in_use);
        let texts: Vec<String> = found.iter().map(ToString::to_string).collect();
        assert_eq!(texts, ["10.40.5.0/24 (eth1)", "10.40.9.9 (logged in here)"]);
    }

    #[test]
    fn pod_networks_reveal_their_service_networks() {
        let pods = by("10.42.0.0/24", User::Device("cni0".to_owned()));
        let services = by("10.43.0.0/16", User::KubernetesServices);
        assert_eq!(kubernetes_services(&[pods]), [services]);
        assert_eq!(kubernetes_services(&[device("10.42.0.0/24")]), []);
    }

    fn any_use() -> impl Strategy<Value = InUse> {
        let private = prop::sample::select(PRIVATE.to_vec());
        (private, any::<u32>(), 8u8..=32, any::<bool>()).prop_map(|(block, host, size, routed)| {
            let inside = u32::from(block.network()) | (host & u32::from(block.hostmask()));
            let size = size.max(block.prefix_len());
            let net = Ipv4Net::new_assert(inside.into(), size).trunc();
            let device = "eth1".to_owned();
            let by = if routed {
                User::Route(Some(device))
            } else {
                User::Device(device)
            };
            InUse { net, by }
        })
    }

    proptest! {
        #[test]
        fn a_free_range_takes_no_address_in_use(in_use in prop::collection::vec(any_use(), 0..40)) {
            if let Some(range) = free_range(&in_use) {
                prop_assert!(in_use.iter().all(|used| !overlap(&range, &used.net)));
                prop_assert!(AddressPlan::new(range, &crate::ClusterId([0; 16])).is_ok());
                let mut turned = in_use.clone();
                turned.reverse();
                prop_assert_eq!(free_range(&turned), Some(range));
            }
        }

        #[test]
        fn a_range_is_found_if_one_is_free(
            in_use in prop::collection::vec(any_use(), 0..8),
        ) {
            // With fewer networks than private ranges of the smallest size one is left, unless a
            // whole block is taken.
            let small = in_use.iter().all(|used| used.net.prefix_len() > 16);
            prop_assert!(!small || free_range(&in_use).is_some());
        }

        #[test]
        fn only_claimed_addresses_are_lost(used in any_use(), claimed in any_use()) {
            let loses = !losers(&[claimed.net], std::slice::from_ref(&used)).is_empty();
            prop_assert!(!loses || overlap(&claimed.net, &used.net));
            let in_the_middle = claimed.net.contains(&used.net);
            prop_assert!(loses || !in_the_middle);
        }
    }
}
