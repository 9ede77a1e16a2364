//! Finds networks of this host that overlap with the cluster's. Pure.

use std::fmt;

use ipnet::Ipv4Net;
use serde::Serialize;
use weft_model::in_use::{InUse, overlap, widest};
use weft_model::objects::default_network;
use weft_model::shell::ShellCommand;
use weft_model::view::View;
use weft_model::{NetworkName, command};

/// Maximum number of overlaps to report. A host with more has them for one common reason.
const MAX_REPORTED: usize = 8;

/// A network of the host that overlaps with addresses of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct AddressOverlap {
    /// Network of the host.
    pub net: Ipv4Net,
    /// User of the network on the host: a device, a route or the like.
    pub why: String,
    /// Address range of the cluster.
    pub cluster: Ipv4Net,
    /// The cluster's network. `None` if the range contains virtual IPs.
    pub network: Option<NetworkName>,
}

/// Returns the overlaps between this host's networks and routes (`in_use`) and the ranges that the
/// cluster really uses.
pub fn address_overlaps(view: &View, in_use: &[InUse]) -> Vec<AddressOverlap> {
    let networks = view.networks.iter();
    let networks = networks.flat_map(|n| n.blocks().map(|block| (block, Some(&n.name))));
    let parts: Vec<_> = networks.chain([(view.plan.vips(), None)]).collect();

    let in_range = in_use
        .iter()
        .filter(|used| overlap(&view.plan.range, &used.net));
    let overlaps = widest(in_range).into_iter().filter_map(|used| {
        let (cluster, network) = parts.iter().find(|(part, _)| overlap(part, &used.net))?;
        Some(AddressOverlap {
            net: used.net,
            why: used.by.to_string(),
            cluster: *cluster,
            network: network.cloned(),
        })
    });
    overlaps.take(MAX_REPORTED).collect()
}

impl AddressOverlap {
    /// The network `default` and the virtual IPs can't be moved.
    pub(crate) fn remedy(&self) -> Option<ShellCommand> {
        let name = self.network.as_ref()?;
        (*name != default_network())
            .then(|| command!("weft network rm {} && weft network create {}", name, name))
    }
}

impl fmt::Display for AddressOverlap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            net, why, cluster, ..
        } = self;
        write!(f, "{net} ({why}) and ")?;
        match &self.network {
            Some(name) => write!(f, "the network \"{name}\", {cluster}, ")?,
            None => write!(f, "the cluster's virtual IPs, {cluster}, ")?,
        }
        f.write_str(
            "overlap: an address that exists in both can be reached in only one of them from this \
             host and its containers. Renumber the host's network, or ",
        )?;

        match self.remedy() {
            Some(command) => write!(
                f,
                "recreate the cluster's network on this host, which picks free addresses: {command}"
            ),
            None => f.write_str(
                "recreate the cluster: run `weft reset` on all hosts, then `weft up` on this one \
                 first, which picks a free range",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_model::in_use::User;
    use weft_model::objects::NetworkView;
    use weft_model::{AddressPlan, ClusterId, Label, NodeId};

    use super::*;

    fn view() -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let network = |name: &str, net: &str| {
            NetworkView::new(Label::parse(name).unwrap(), net.parse().unwrap())
        };
        View {
            networks: vec![
                network("default", "10.32.0.0/16"),
                network("blue", "10.40.0.0/20"),
            ],
            ..View::empty(NodeId([0; 32]), cluster, plan)
        }
    }

    fn found(nets: &[&str]) -> Vec<String> {
        let used = |net: &&str| InUse {
            net: net.parse().unwrap(),
            by: User::Device("tun0".to_owned()),
        };
        let in_use: Vec<InUse> = nets.iter().map(used).collect();
        let address_overlaps = address_overlaps(&view(), &in_use);
        address_overlaps.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn only_ranges_that_the_cluster_uses_overlap_and_each_message_has_a_remedy() {
        assert_eq!(found(&["10.41.0.0/24", "192.0.2.0/24"]), [""; 0]);
        let [blue, vips] = &found(&["10.40.5.0/24", "10.40.5.7/32", "10.47.3.0/24"])[..] else {
            panic!("one each");
        };
        assert!(blue.starts_with("10.40.5.0/24 (tun0) and the network \"blue\""));
        assert!(blue.ends_with("weft network rm blue && weft network create blue"));
        assert!(vips.contains("`weft reset` on all hosts"), "{vips}");
    }

    #[test]
    fn overlaps_of_a_host_with_many_networks_are_truncated() {
        let nets: Vec<String> = (0..200).map(|n| format!("10.32.{n}.0/24")).collect();
        let nets: Vec<&str> = nets.iter().map(String::as_str).collect();
        assert_eq!(found(&nets).len(), MAX_REPORTED);
    }
}
