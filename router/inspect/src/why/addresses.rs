//! Hosts whose port has changed during the test, because a NAT router in front of them lost its
//! mapping.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use weft_model::control::PeerRow;
use weft_model::diagnostics::Step;

use super::fault::Fault;
use super::stage::Stage;

/// Present address of each host.
pub(super) struct PeerAddresses(BTreeMap<String, SocketAddr>);

impl PeerAddresses {
    pub(super) fn of(peers: &[PeerRow]) -> Self {
        let addresses = peers.iter().filter_map(|row| {
            let in_use = row.paths.iter().find(|path| path.in_use)?;
            Some((row.name.to_string(), in_use.path?))
        });
        Self(addresses.collect())
    }

    /// Returns a step for each of the `hosts` whose port has changed. Packets to them were lost,
    /// which explains other faults. Another IP address means that weft chose another path.
    pub(super) fn changes(&self, now: &Self, hosts: &BTreeSet<String>) -> Vec<Step> {
        let mut steps = Vec::new();
        for host in hosts {
            if let Some(&from) = self.0.get(host)
                && let Some(&to) = now.0.get(host)
                && from.ip() == to.ip()
                && from.port() != to.port()
            {
                let fault = Fault::NatRemapped {
                    host: host.clone(),
                    from,
                    to,
                };
                steps.push(fault.at(Stage::Path, host));
            }
        }
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_address_is_reported() {
        let places = |ports: [u16; 2]| {
            let at = |port| SocketAddr::from(([192, 0, 2, 11], port));
            PeerAddresses(
                ["h2", "h3"]
                    .map(str::to_owned)
                    .into_iter()
                    .zip(ports.map(at))
                    .collect(),
            )
        };
        let (before, now) = (places([19664, 6783]), places([49912, 6784]));
        let queried = BTreeSet::from(["h2".to_owned(), "h4".to_owned()]);
        let steps = before.changes(&now, &queried);
        assert_eq!(steps.len(), 1);
        assert_eq!(steps[0].fault.as_deref(), Some("nat-remapped"));
        assert_eq!(
            steps[0].text,
            "h2 is now reached at 192.0.2.11:49912 instead of 192.0.2.11:19664: a NAT router in \
             front of it changed its mapping"
        );
        assert!(before.changes(&before, &queried).is_empty());
    }

    #[test]
    fn change_to_another_path_is_not_blamed_on_a_router() {
        let at = |address: &str| {
            let entry = ("h2".to_owned(), address.parse().unwrap());
            PeerAddresses(BTreeMap::from([entry]))
        };
        let before = at("198.51.100.11:6783");
        let now = at("[2001:db8:2::b]:6783");

        let queried = BTreeSet::from(["h2".to_owned()]);
        assert!(before.changes(&now, &queried).is_empty());
    }
}
