//! Plans the kernel's IPsec policies and keys for VXLAN to peers that use ESP, and the steps to
//! reach them. Pure.
//!
//! Each such peer has two policies in the host's namespace, one per direction, for VXLAN's port
//! between the two addresses: outgoing packets are encrypted or dropped, and incoming ones must
//! have been encrypted. The keys belong to the peer's sessions; the core decides which are wanted.
//! Behind a NAT, ESP is encapsulated in UDP, and each key names the ports. Policies and keys carry
//! the peer's *request ID*. So one peer's keys can't open packets that claim to be from another,
//! and weft recognises its own policies and keys after a crash.
//!
//! INVARIANT: a key is installed only once. If it disappears, it is reported as lost and never
//! installed again: its packet counter would start over and repeat nonces (threats row 1).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_model::carrier::{EspState, SaId};
use weft_model::layout::{ESP_UDP_PORT, REKEY_AFTER_DATAGRAMS, STOP_AFTER_DATAGRAMS};
use weft_model::view::View;
use weft_model::{PeerNumber, Secret};

/// Base of weft's request IDs. The low 16 bits are the peer's number.
const REQUEST_ID: u32 = 0x7765_0000;
/// A key for long packets expires after this fraction of the usual number of packets.
const LARGE_SHARE: u64 = 32;

/// Returns the request ID of a peer's policies and keys.
pub(crate) fn request_id(peer: PeerNumber) -> u32 {
    REQUEST_ID | u32::from(peer.0)
}

/// Returns the peer that a request ID belongs to, or `None` if it is not one of weft's.
pub(crate) fn peer_of(request_id: u32) -> Option<PeerNumber> {
    let number = u16::try_from(request_id ^ REQUEST_ID).ok()?;
    Some(PeerNumber(number))
}

/// An IPsec policy: VXLAN packets between two addresses must be encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Policy {
    pub(crate) peer: PeerNumber,
    pub(crate) from: IpAddr,
    pub(crate) to: IpAddr,
    pub(crate) outbound: bool,
}

/// Identifies a key (security association) in the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SaKey {
    pub(crate) peer: PeerNumber,
    pub(crate) from: IpAddr,
    pub(crate) to: IpAddr,
    pub(crate) spi: u32,
}

/// UDP ports of ESP packets that pass through a NAT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ports {
    pub(crate) from: u16,
    pub(crate) to: u16,
}

/// A wanted key (security association).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sa {
    pub(crate) outbound: bool,
    pub(crate) udp: Option<Ports>,
    pub(crate) key: Secret<36>,
    /// Number of packets after which the kernel stops using the key.
    pub(crate) last_packet: u64,
}

impl Sa {
    fn is_nearly_used_up(&self, packets: u64) -> bool {
        packets >= self.last_packet / (STOP_AFTER_DATAGRAMS / REKEY_AFTER_DATAGRAMS)
    }
}

/// All wanted policies and keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EspPlan {
    pub(crate) policies: BTreeSet<Policy>,
    pub(crate) keys: BTreeMap<SaKey, Sa>,
}

/// A key that the kernel has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct InstalledSa {
    /// Number of packets sent or received with it.
    pub(crate) packets: u64,
    pub(crate) udp: Option<Ports>,
}

/// weft's policies and keys in the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Observed {
    pub(crate) policies: BTreeSet<Policy>,
    pub(crate) keys: BTreeMap<SaKey, InstalledSa>,
}

/// Keys that this process has installed and that are still wanted.
#[derive(Debug, Default)]
pub struct InstalledEspKeys {
    keys: BTreeSet<SaKey>,
}

pub fn plan_esp(view: &View) -> EspPlan {
    let mut plan = EspPlan::default();
    for esp in view.vxlan.iter().flat_map(|vxlan| &vxlan.esp) {
        let peer = esp.number;
        let last_packet = if esp.large {
            STOP_AFTER_DATAGRAMS / LARGE_SHARE
        } else {
            STOP_AFTER_DATAGRAMS
        };

        let directions = [
            (false, esp.theirs, esp.mine, &esp.inbound),
            (true, esp.mine, esp.theirs, &esp.outbound),
        ];
        for (outbound, from, to, keys) in directions {
            plan.policies.insert(Policy {
                peer,
                from,
                to,
                outbound,
            });

            for sa in keys {
                let spi = sa.spi;
                let key = SaKey {
                    peer,
                    from,
                    to,
                    spi,
                };
                let wanted = Sa {
                    outbound,
                    udp: esp.udp.map(|port| ports(outbound, port)),
                    key: sa.key.clone(),
                    last_packet,
                };
                plan.keys.insert(key, wanted);
            }
        }
    }
    plan
}

fn ports(outbound: bool, peer_port: u16) -> Ports {
    if outbound {
        Ports {
            from: ESP_UDP_PORT,
            to: peer_port,
        }
    } else {
        Ports {
            from: peer_port,
            to: ESP_UDP_PORT,
        }
    }
}

impl EspPlan {
    pub fn is_empty(&self) -> bool {
        self.policies.is_empty()
    }

    /// Returns the peers whose ESP packets are encapsulated in UDP.
    pub fn peers_in_udp(&self) -> impl Iterator<Item = PeerNumber> {
        let in_udp = self.keys.iter().filter(|(_, sa)| sa.udp.is_some());
        in_udp.map(|(key, _)| key.peer)
    }

    /// Returns the policies and keys to install. Keys for receiving come before those for sending.
    pub(crate) fn missing(
        &self,
        observed: &Observed,
        memory: &InstalledEspKeys,
    ) -> (Vec<Policy>, Vec<(SaKey, Sa)>) {
        let policies = self.policies.difference(&observed.policies);
        let mut keys: Vec<(SaKey, Sa)> = self
            .keys
            .iter()
            .filter(|(key, _)| !observed.keys.contains_key(key) && !memory.keys.contains(key))
            .map(|(key, sa)| (*key, sa.clone()))
            .collect();
        keys.sort_by_key(|(_, sa)| sa.outbound);
        (policies.copied().collect(), keys)
    }

    /// Returns installed keys whose UDP port has changed because a NAT chose another one.
    pub(crate) fn with_new_port(
        &self,
        observed: &Observed,
        memory: &InstalledEspKeys,
    ) -> Vec<(SaKey, Sa)> {
        let keys = self.keys.iter().filter(|(key, sa)| {
            let port = observed.keys.get(key).and_then(|installed| installed.udp);
            let is_redirected = port.is_some() && sa.udp.is_some() && port != sa.udp;
            is_redirected && memory.keys.contains(key)
        });
        keys.map(|(key, sa)| (*key, sa.clone())).collect()
    }

    /// Returns keys and policies that the kernel has but the plan does not want.
    pub(crate) fn strays(&self, observed: &Observed) -> (Vec<SaKey>, Vec<Policy>) {
        let keys = observed.keys.keys();
        let keys = keys.filter(|key| !self.keys.contains_key(key));
        let policies = observed.policies.difference(&self.policies);
        (keys.copied().collect(), policies.copied().collect())
    }

    /// Reports to the core which keys are installed, lost or nearly used up.
    pub(crate) fn state(&self, observed: &Observed, memory: &InstalledEspKeys) -> EspState {
        let mut state = EspState::default();
        for (key, sa) in &self.keys {
            // A key with the same identifiers that this process did not install is not weft's.
            if !memory.keys.contains(key) {
                continue;
            }

            let id = SaId {
                peer: key.peer,
                outbound: sa.outbound,
                spi: key.spi,
            };
            let Some(installed) = observed.keys.get(key) else {
                state.lost.insert(id);
                continue;
            };

            let policy = Policy {
                peer: key.peer,
                from: key.from,
                to: key.to,
                outbound: sa.outbound,
            };
            if observed.policies.contains(&policy) {
                state.installed.insert(id);
            }
            if sa.is_nearly_used_up(installed.packets) {
                state.near_limit.insert(id);
            }
        }
        state
    }
}

impl InstalledEspKeys {
    /// Must be called before a key is installed. The key counts as installed even if that fails.
    pub(crate) fn on_install(&mut self, key: SaKey) {
        self.keys.insert(key);
    }

    /// The kernel refused the key completely, so it may be installed later.
    pub(crate) fn on_refused(&mut self, key: &SaKey) {
        self.keys.remove(key);
    }

    /// Forgets keys that are no longer wanted. The core never wants such a key again.
    pub(crate) fn forget_unwanted(&mut self, plan: &EspPlan) {
        self.keys.retain(|key| plan.keys.contains_key(key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: PeerNumber = PeerNumber(7);

    fn key(spi: u32) -> SaKey {
        SaKey {
            peer: PEER,
            from: [192, 0, 2, 2].into(),
            to: [192, 0, 2, 1].into(),
            spi,
        }
    }

    fn plan(spis: &[u32]) -> EspPlan {
        let wanted = |spi: &u32| {
            let sa = Sa {
                outbound: false,
                udp: None,
                key: Secret::new([1; 36]),
                last_packet: STOP_AFTER_DATAGRAMS,
            };
            (key(*spi), sa)
        };
        let policy = Policy {
            peer: PEER,
            from: key(0).from,
            to: key(0).to,
            outbound: false,
        };
        EspPlan {
            policies: [policy].into(),
            keys: spis.iter().map(wanted).collect(),
        }
    }

    #[test]
    fn request_ids_identify_weft_s_peers_only() {
        for number in [0, 1, u16::MAX] {
            let number = PeerNumber(number);
            assert_eq!(peer_of(request_id(number)), Some(number));
        }
        assert_eq!(peer_of(0), None);
        assert_eq!(peer_of(16_385), None);
    }

    #[test]
    fn a_key_removed_by_others_is_lost_and_never_reinstalled() {
        let (plan, mut memory) = (plan(&[300]), InstalledEspKeys::default());
        let mut observed = Observed::default();
        let (policies, keys) = plan.missing(&observed, &memory);
        assert_eq!((policies.len(), keys.len()), (1, 1));
        memory.on_install(keys[0].0);
        observed.policies = plan.policies.clone();
        observed.keys.insert(key(300), InstalledSa::default());
        assert_eq!(plan.state(&observed, &memory).installed.len(), 1);
        observed.keys.clear();
        let state = plan.state(&observed, &memory);
        assert_eq!((state.installed.len(), state.lost.len()), (0, 1));
        assert!(plan.missing(&observed, &memory).1.is_empty());
    }

    #[test]
    fn a_key_without_its_policy_does_not_count_as_installed() {
        let (plan, mut memory) = (plan(&[300]), InstalledEspKeys::default());
        memory.on_install(key(300));
        let mut observed = Observed::default();
        observed.keys.insert(key(300), InstalledSa::default());
        let state = plan.state(&observed, &memory);
        assert!(state.installed.is_empty() && state.lost.is_empty());
    }

    #[test]
    fn a_key_follows_the_nat_s_port_but_never_changes_its_encapsulation() {
        let (mut plan, mut memory) = (plan(&[300]), InstalledEspKeys::default());
        let at = |port| Some(ports(false, port));
        let observed = |udp| Observed {
            keys: [(key(300), InstalledSa { packets: 5, udp })].into(),
            ..Observed::default()
        };
        plan.keys.values_mut().for_each(|sa| sa.udp = at(40_000));
        let moved =
            |udp, memory: &InstalledEspKeys| plan.with_new_port(&observed(udp), memory).len();
        assert_eq!(
            moved(at(6785), &memory),
            0,
            "the keys belong to another program"
        );
        memory.on_install(key(300));
        assert_eq!(moved(at(6785), &memory), 1);
        assert_eq!(moved(at(40_000), &memory), 0);
        assert_eq!(moved(None, &memory), 0);
        assert_eq!(plan.peers_in_udp().collect::<Vec<_>>(), vec![PEER]);
    }

    #[test]
    fn keys_of_an_earlier_process_are_removed() {
        let mut observed = Observed::default();
        observed.keys.insert(key(299), InstalledSa::default());
        let (keys, policies) = plan(&[300]).strays(&observed);
        assert_eq!((keys, policies), (vec![key(299)], vec![]));
        assert_eq!(EspPlan::default().strays(&observed).0.len(), 1);
    }

    #[test]
    fn a_key_is_worn_after_a_quarter_of_its_packets() {
        let plan = plan(&[300]);
        let sa = &plan.keys[&key(300)];
        assert!(
            !sa.is_nearly_used_up(REKEY_AFTER_DATAGRAMS - 1)
                && sa.is_nearly_used_up(REKEY_AFTER_DATAGRAMS)
        );
    }
}
