//! Everything that nodes confirmed to users.

mod broken;
mod objects;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use weft_core::crypto::Random;
use weft_model::objects::Endpoint;
use weft_model::view::ADDRESS_REST;
use weft_model::{EndpointId, Label, NodeId, Now};

use objects::Objects;

/// First and last address of each interval.
#[derive(Default)]
struct Space(BTreeSet<(u32, u32)>);

impl Space {
    fn contains(&self, ip: Ipv4Addr) -> bool {
        let mut parts = self.0.iter();
        parts.any(|(start, last)| (*start..=*last).contains(&ip.into()))
    }
}

/// State that follows from confirmed commands.
pub struct Ledger {
    range: Ipv4Net,
    /// Confirmed containers that were not removed: host and address.
    pub endpoints: BTreeMap<EndpointId, (usize, Ipv4Addr)>,
    /// Confirmed services that were not removed: creator and address.
    pub services: BTreeMap<Label, (usize, Ipv4Addr)>,
    pub objects: Objects,
    /// Earlier addresses of services.
    former: BTreeSet<(Label, Ipv4Addr)>,
    released: BTreeMap<Ipv4Addr, (usize, Now)>,
    /// Addresses requested explicitly: the owner grants them with their surroundings, which at
    /// first only the requesting host knows.
    sought: BTreeSet<(usize, Ipv4Addr)>,
    /// Released addresses, with their last host.
    pub gone: BTreeMap<EndpointId, NodeId>,
    /// Space of a node that runs twice, first and last address. For it, weft promises only an
    /// alarm.
    tainted: Space,
    /// Space that administrators take with `--force`. Both sides of a split may do that until they
    /// hear of each other.
    disputed: Space,
    forced: bool,
    /// Nodes that ran twice: the records of either copy may hold.
    pub cloned: BTreeSet<NodeId>,
    /// Nodes that lied: they may show more than they were promised.
    pub liars: BTreeSet<NodeId>,
    /// Space that lying members granted and that removed nodes had owned: the lie may have been
    /// that they took it over.
    stolen: Space,
    /// Keys of the hosts: a grant of a lying member may be one of its lies.
    pub lying: BTreeSet<usize>,
    /// A member forked its roster chain. Until it is removed, hosts on the two branches may know
    /// different removals, and so different owners.
    pub divided: bool,
    /// Hosts whose current key was revoked. Their records are void.
    pub evicted: BTreeSet<usize>,
    /// Services without a guarantee, because their creator or remover had a wrong clock or lost its
    /// disk.
    loose: BTreeSet<Label>,
}

impl Ledger {
    /// Nothing is promised yet.
    pub fn new(range: Ipv4Net) -> Self {
        Self {
            range,
            endpoints: BTreeMap::new(),
            services: BTreeMap::new(),
            objects: Objects::default(),
            former: BTreeSet::new(),
            released: BTreeMap::new(),
            sought: BTreeSet::new(),
            gone: BTreeMap::new(),
            tainted: Space::default(),
            stolen: Space::default(),
            disputed: Space::default(),
            forced: false,
            cloned: BTreeSet::new(),
            liars: BTreeSet::new(),
            lying: BTreeSet::new(),
            divided: false,
            evicted: BTreeSet::new(),
            loose: BTreeSet::new(),
        }
    }

    /// A node that owns this space starts to run twice.
    pub fn taint(&mut self, parts: impl IntoIterator<Item = (u32, u32)>) {
        self.tainted.0.extend(parts);
    }

    /// Does this address belong to a node that ran twice?
    pub fn is_tainted(&self, ip: Ipv4Addr) -> bool {
        self.tainted.contains(ip)
    }

    /// A lying member granted this space, which a removed node had owned.
    pub fn steal(&mut self, parts: impl IntoIterator<Item = (u32, u32)>) {
        self.stolen.0.extend(parts);
    }

    /// An administrator starts to take this space with `--force`.
    pub fn dispute(&mut self, parts: impl IntoIterator<Item = (u32, u32)>) {
        self.disputed.0.extend(parts);
        self.forced = true;
    }

    /// Has no space ever been taken with `--force`, and no node run twice?
    pub fn is_quiet(&self) -> bool {
        self.tainted.0.is_empty() && !self.forced
    }

    /// Both sides have heard of each other. Addresses that one of them released last are unknown to
    /// the other.
    pub fn settle(&mut self) {
        let disputed = std::mem::take(&mut self.disputed);
        self.released.retain(|ip, _| !disputed.contains(*ip));
    }

    /// Is there space taken with `--force` that may not be settled yet?
    pub fn in_dispute(&self) -> bool {
        !self.disputed.0.is_empty()
    }

    /// May two hosts currently consider this address theirs?
    pub fn is_disputed(&self, ip: Ipv4Addr) -> bool {
        self.disputed.contains(ip)
    }

    /// Is there currently no guarantee for this address?
    pub fn excuses(&self, ip: Ipv4Addr) -> bool {
        let disturbed = self.is_tainted(ip) || self.is_disputed(ip) || self.stolen.contains(ip);
        self.divided || disturbed
    }

    /// An endpoint got another address because another node's removal with `--force` was accepted.
    pub fn readdressed(&mut self, id: &EndpointId, to: Ipv4Addr) {
        if let Some((_, ip)) = self.endpoints.get_mut(id) {
            *ip = to;
        }
    }

    /// A service got another address because another service has its old one. Hosts that have not
    /// heard of it show the old one.
    pub fn parted(&mut self, name: &Label, to: Ipv4Addr) {
        if !self.is_quiet() {
            self.loosen(name);
        }
        if let Some((_, vip)) = self.services.get_mut(name).filter(|(_, vip)| *vip != to) {
            self.former.insert((name.clone(), *vip));
            *vip = to;
        }
    }

    /// Did the service ever have this address?
    pub fn had(&self, name: &Label, vip: Ipv4Addr) -> bool {
        self.former.contains(&(name.clone(), vip))
    }

    /// Removes all guarantees for this service.
    pub fn loosen(&mut self, name: &Label) {
        self.loose.insert(name.clone());
    }

    /// Removes all guarantees for objects created by this host.
    pub fn loosen_made_by(&mut self, host: usize) {
        let made = self.services.iter();
        let made = made.filter(|(_, (maker, _))| *maker == host);
        self.loose.extend(made.map(|(name, _)| name.clone()));
    }

    /// Has this service lost its guarantees?
    pub fn is_loose(&self, name: &Label) -> bool {
        self.loose.contains(name)
    }

    /// A host lost its disk, or everything since a backup. Only objects selected by `keeps` are
    /// still guaranteed.
    pub fn forget(&mut self, host: usize, keeps: impl Fn(&EndpointId) -> bool) {
        self.endpoints
            .retain(|id, (owner, _)| *owner != host || keeps(id));
        let sought = &self.sought;
        self.released
            .retain(|ip, (owner, _)| *owner != host && !sought.contains(&(host, *ip)));
        self.loosen_made_by(host);
    }

    /// A host requests a particular address.
    pub fn sought(&mut self, host: usize, ip: Ipv4Addr) {
        self.sought.insert((host, ip));
    }

    /// A host was assigned an endpoint. Returns the violation, if any. `chosen`: a user requested
    /// this address and gets it, however recently another host released it.
    pub fn attached(
        &mut self,
        now: Now,
        host: usize,
        endpoint: Endpoint,
        chosen: bool,
    ) -> Option<String> {
        let ip = endpoint.ip;
        let twin = self
            .endpoints
            .values()
            .find(|(other, stored)| *stored == ip && !self.lying.contains(other))
            .copied();
        // From now on it is held back after this host releases it.
        let rests = self
            .released
            .remove(&ip)
            .filter(|(other, at)| now.since(*at) < ADDRESS_REST && !self.lying.contains(other))
            .map(|(_, at)| at);
        self.endpoints.insert(endpoint.id, (host, ip));
        if self.excuses(ip) || self.lying.contains(&host) {
            return None;
        }
        if let Some((other, _)) = twin {
            return Some(format!("{ip} was given to {host} while {other} has it"));
        }
        // In a small range, a host may have no other address.
        rests.filter(|_| !chosen && !self.is_small()).map(|at| {
            let rested = now.since(at);
            format!("{ip} was given to {host} after a rest of only {rested:?}")
        })
    }

    /// A host is about to release an endpoint.
    pub fn released(&mut self, now: Now, id: &EndpointId) {
        if let Some((host, ip)) = self.endpoints.remove(id) {
            self.released.insert(ip, (host, now));
        }
    }

    /// A host created a service. Returns the violation, if any.
    pub fn serves(&mut self, host: usize, name: &Label, vip: Ipv4Addr) -> Option<String> {
        // The creator may have lost its disk before any other host heard of the service.
        let mut stored = self
            .services
            .iter()
            .filter(|(name, _)| !self.is_loose(name));
        let twin = stored.find(|(_, (_, other))| *other == vip);
        let wrong = twin
            .filter(|_| !self.excuses(vip))
            .map(|(other, _)| format!("{name} and {other} both have {vip}"));
        self.services.insert(name.clone(), (host, vip));
        wrong
    }

    /// Endpoints of a host.
    pub fn of_host(&self, host: usize) -> Vec<EndpointId> {
        let own = self
            .endpoints
            .iter()
            .filter(|(_, (owner, _))| *owner == host);
        own.map(|(id, _)| *id).collect()
    }

    /// An address of network `default`.
    pub fn some_address(&self, random: &mut Random) -> Ipv4Addr {
        let size = 1_u64 << (32 - self.range.prefix_len() - 4);
        let offset = u32::try_from(random.range(size)).unwrap_or(0);
        Ipv4Addr::from(u32::from(self.range.network()) + offset)
    }

    /// An existing service.
    pub fn some_service(&self, random: &mut Random) -> Option<Label> {
        let index = random.range(self.services.len() as u64) as usize;
        self.services.keys().nth(index).cloned()
    }

    fn is_small(&self) -> bool {
        self.range.prefix_len() > 16
    }
}
