//! Addresses of names outside of the cluster, from the name server's answers. Containers may
//! connect to the addresses of names in policy rules. The addresses of other names identify sites
//! in `weft policy suggest`, and let connections continue that are older than their rule.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};
use weft_dns::{Answerer, Lookup};
use weft_model::objects::Domain;
use weft_model::outside::named_addresses;
use weft_model::view::View;

use super::fair_share;

/// How long an address can be used after its TTL, because programs cache addresses, too.
const TTL_GRACE_SECS: u64 = 60;
/// How long the addresses that an earlier daemon left in the packet filter can be used.
const INHERITED_TTL_SECS: u64 = 600;
/// Limits of the addresses of a rule's name or wildcard, and of any other name. See [`evict`].
const MAX_ADDRESSES: usize = 4096;
const MAX_OTHER_ADDRESSES: usize = 32;
/// Limit of the names that no rule has.
const MAX_NAMES: usize = 4096;
const MAX_CLIENTS: usize = 32;
/// Limit of one container's refused names in one pass.
const MAX_REFUSED: usize = 64;

/// Number of refused queries by client and name.
pub(crate) type RefusedNames = BTreeMap<(Ipv4Addr, Domain), u64>;
/// Addresses of the names and wildcards that rules have. The form is stored on disk.
pub(crate) type RuleAddresses = BTreeMap<Domain, BTreeMap<IpAddr, Use>>;

/// Permitted use of an address. The least useful one is sorted first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Use {
    /// New connections are allowed before this time, in seconds since 1970.
    until: u64,
    /// Open connections may continue. False for the answer of a server that a container chose.
    is_trusted: bool,
    last_seen: u64,
    /// The container against whose share the address counts. Addresses that several clients use,
    /// and those of an earlier daemon, have one common share.
    #[serde(skip)]
    owner: Option<Ipv4Addr>,
}

impl Use {
    fn of_answer(by: Answerer, client: Option<Ipv4Addr>, ttl: u32, now: u64) -> Self {
        let until = if by == Answerer::Host {
            now + u64::from(ttl) + TTL_GRACE_SECS
        } else {
            0
        };
        Self {
            until,
            is_trusted: by != Answerer::Container,
            last_seen: now,
            owner: client,
        }
    }
}

#[derive(Debug, Default)]
struct Site {
    addresses: BTreeMap<IpAddr, Use>,
    /// Containers that looked the name up, the latest one last.
    clients: Vec<Ipv4Addr>,
    last_seen: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Lookups {
    of_rules: RuleAddresses,
    sites: BTreeMap<Domain, Site>,
    refused: BTreeMap<Ipv4Addr, BTreeMap<Domain, u64>>,
    /// Increases with each address that the packet filter must get.
    revision: u64,
}

/// Returns whether one of the addresses becomes usable.
fn merge(
    known: &mut BTreeMap<IpAddr, Use>,
    new: &BTreeMap<IpAddr, Use>,
    limit: usize,
    now: u64,
) -> bool {
    let mut is_opened = false;
    for (ip, new) in new {
        let known = known.entry(*ip).or_default();
        is_opened |= known.until <= now && new.until > now;
        let is_shared = known.until > now && known.owner != new.owner;
        *known = Use {
            until: known.until.max(new.until),
            is_trusted: known.is_trusted || new.is_trusted,
            last_seen: known.last_seen.max(new.last_seen),
            owner: if is_shared { None } else { new.owner },
        };
    }

    if known.len() > limit {
        evict(known, limit, now);
    }
    is_opened
}

/// Removes the addresses beyond `limit`, at the cost of the containers with the most. Expired
/// addresses go first, but keep a quarter of the room, because open connections may need them.
fn evict(known: &mut BTreeMap<IpAddr, Use>, limit: usize, now: u64) {
    let (mut usable, mut expired): (Vec<_>, Vec<_>) = known
        .iter()
        .map(|(ip, usage)| (*usage, *ip))
        .partition(|(usage, _)| usage.until > now);

    let usable_room = usable.len().min(limit - expired.len().min(limit / 4));
    for (entries, room) in [
        (&mut usable, usable_room),
        (&mut expired, limit - usable_room),
    ] {
        let evicted = fair_share::shrink(
            entries,
            room,
            |(usage, _)| usage.owner,
            |(usage, _)| usage.until,
        );
        for (_, ip) in evicted {
            known.remove(&ip);
        }
    }
}

impl Lookups {
    /// Returns the revision that the packet filter must have before the client gets its answer.
    pub(crate) fn add(&mut self, lookup: Lookup, now: u64) -> u64 {
        let (name, addresses, by, client, rules) = match lookup {
            Lookup::Answered {
                name,
                addresses,
                by,
                client,
                rules,
            } => (name, addresses, by, client, rules),
            Lookup::Refused { client, name } => {
                self.add_refused(client, name);
                return 0;
            }
        };

        let addresses = addresses
            .into_iter()
            .map(|(ip, ttl)| (ip, Use::of_answer(by, client, ttl, now)))
            .collect();
        self.add_site(name, &addresses, client, now);

        if by == Answerer::Container || rules.is_empty() {
            return 0;
        }
        for pattern in rules {
            let known = self.of_rules.entry(pattern).or_default();
            let is_opened = merge(known, &addresses, MAX_ADDRESSES, now);
            if is_opened {
                self.revision += 1;
            }
        }

        if by == Answerer::Host {
            self.revision
        } else {
            0
        }
    }

    fn add_refused(&mut self, client: Ipv4Addr, name: Domain) {
        let names = self.refused.entry(client).or_default();
        if names.len() < MAX_REFUSED || names.contains_key(&name) {
            *names.entry(name).or_default() += 1;
        }
    }

    fn add_site(
        &mut self,
        name: Domain,
        addresses: &BTreeMap<IpAddr, Use>,
        client: Option<Ipv4Addr>,
        now: u64,
    ) {
        if self.sites.len() >= MAX_NAMES && !self.sites.contains_key(&name) {
            // A quarter at once, so that a flood of names costs little for each.
            let mut all: Vec<_> = std::mem::take(&mut self.sites).into_iter().collect();
            fair_share::shrink(
                &mut all,
                MAX_NAMES / 4 * 3,
                |(_, site)| site.clients.first().copied(),
                |(_, site)| site.last_seen,
            );
            self.sites = all.into_iter().collect();
        }

        let site = self.sites.entry(name).or_default();
        merge(&mut site.addresses, addresses, MAX_OTHER_ADDRESSES, now);
        site.last_seen = now;
        if let Some(client) = client
            && !site.clients.contains(&client)
        {
            if site.clients.len() == MAX_CLIENTS {
                site.clients.remove(0);
            }
            site.clients.push(client);
        }
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    pub(crate) fn take_refused(&mut self) -> RefusedNames {
        let mut all = RefusedNames::new();
        for (client, names) in std::mem::take(&mut self.refused) {
            all.extend(
                names
                    .into_iter()
                    .map(|(name, queries)| ((client, name), queries)),
            );
        }
        all
    }

    /// Returns the names by which a container may have found an address: those that it looked up,
    /// or else the only one with this address.
    pub(crate) fn names_of(&self, client: Ipv4Addr, ip: IpAddr) -> Vec<&Domain> {
        let sites = self
            .sites
            .iter()
            .filter(|(_, site)| site.addresses.contains_key(&ip));
        let (own, others): (Vec<_>, Vec<_>) =
            sites.partition(|(_, site)| site.clients.contains(&client));
        let meant = if own.is_empty() && others.len() == 1 {
            others
        } else {
            own
        };
        meant.into_iter().map(|(name, _)| name).collect()
    }

    /// Adds the addresses that an earlier daemon stored, and those that it left in the packet
    /// filter.
    pub(crate) fn take_over(
        &mut self,
        stored: RuleAddresses,
        left: BTreeMap<Domain, BTreeSet<IpAddr>>,
        now: u64,
    ) {
        let usage = Use {
            until: now + INHERITED_TTL_SECS,
            is_trusted: true,
            last_seen: now,
            owner: None,
        };
        let left = left
            .into_iter()
            .map(|(name, ips)| (name, ips.into_iter().map(|ip| (ip, usage)).collect()));

        for (name, addresses) in stored.into_iter().chain(left) {
            merge(
                self.of_rules.entry(name).or_default(),
                &addresses,
                MAX_ADDRESSES,
                now,
            );
        }
    }

    /// Drops the addresses of removed rules, and gives the new ones those of earlier lookups.
    pub(crate) fn on_rules(
        &mut self,
        before: &BTreeSet<Domain>,
        present: &BTreeSet<Domain>,
        now: u64,
    ) {
        for removed in before.difference(present) {
            self.of_rules.remove(removed);
        }

        for pattern in present.difference(before) {
            let known = self.of_rules.entry(pattern.clone()).or_default();
            let sites = self
                .sites
                .iter()
                .filter(|(name, _)| pattern.matches(name.as_str()));
            for (_, site) in sites {
                merge(known, &site.addresses, MAX_ADDRESSES, now);
            }
        }
    }

    /// Addresses of these names, to be stored.
    pub(crate) fn of(&self, names: &BTreeSet<Domain>) -> RuleAddresses {
        let known = self
            .of_rules
            .iter()
            .filter(|(name, _)| names.contains(*name));
        known
            .map(|(name, ips)| (name.clone(), ips.clone()))
            .collect()
    }

    /// Addresses to which new connections are allowed.
    pub(crate) fn usable(&self, view: &View, now: u64) -> BTreeMap<Domain, BTreeSet<IpAddr>> {
        self.addresses(view, |usage| usage.until > now)
    }

    /// Addresses to which open connections may continue.
    pub(crate) fn known(&self, view: &View) -> BTreeMap<Domain, BTreeSet<IpAddr>> {
        self.addresses(view, |usage| usage.is_trusted)
    }

    fn addresses(
        &self,
        view: &View,
        is_wanted: impl Fn(&Use) -> bool,
    ) -> BTreeMap<Domain, BTreeSet<IpAddr>> {
        let mut by_name = BTreeMap::new();
        for name in rule_names(view) {
            let known = self.of_rules.get(&name).into_iter().flatten();
            let wanted = known.filter(|(_, usage)| is_wanted(usage));
            by_name.insert(name, wanted.map(|(ip, _)| *ip).collect());
        }
        by_name
    }
}

/// Returns the names and wildcards of rules. Names of `weft dns add` are left out: they have only
/// the addresses that were given there.
pub(crate) fn rule_names(view: &View) -> BTreeSet<Domain> {
    let names = view.rules.iter().filter_map(|rule| {
        let name = rule.to.at.domain()?;
        (name.is_wildcard() || named_addresses(view, &rule.to.at).is_empty()).then_some(name)
    });
    names.collect()
}

#[cfg(test)]
mod tests {
    use weft_model::objects::{ManualName, Rule};
    use weft_model::{AddressPlan, ClusterId, NodeId};

    use super::*;

    const ONE: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1));
    const OTHER: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 2));
    const WEB: Ipv4Addr = Ipv4Addr::new(10, 32, 0, 2);
    const API: &str = "api.example.com";

    fn name(text: &str) -> Domain {
        text.parse().unwrap()
    }

    fn view(to: &str) -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let (from, to) = ("web".parse().unwrap(), to.parse().unwrap());
        View {
            rules: vec![Rule { from, to }],
            ..View::empty(NodeId([1; 32]), cluster, plan)
        }
    }

    fn answer(site: &str, ip: IpAddr, by: Answerer, rules: &[&str]) -> Lookup {
        Lookup::Answered {
            name: name(site),
            addresses: BTreeMap::from([(ip, 30)]),
            by,
            client: Some(WEB),
            rules: rules.iter().map(|rule| name(rule)).collect(),
        }
    }

    #[test]
    fn flood_of_refused_names_hides_none_of_another_container() {
        let mut lookups = Lookups::default();
        let noisy = Ipv4Addr::new(10, 32, 0, 1);
        let flood = (0..1000).map(|number| (noisy, format!("n{number}.example.com")));
        for (client, site) in flood.chain([(WEB, API.to_owned())]) {
            lookups.add(
                Lookup::Refused {
                    client,
                    name: name(&site),
                },
                100,
            );
        }

        let refused = lookups.take_refused();
        assert_eq!(refused[&(WEB, name(API))], 1);
        assert_eq!(refused.len(), MAX_REFUSED + 1);
    }

    #[test]
    fn an_address_is_used_for_a_minute_longer_than_its_ttl() {
        let mut lookups = Lookups::default();
        for (ip, now) in [(ONE, 100), (ONE, 110), (OTHER, 120)] {
            lookups.add(answer(API, ip, Answerer::Host, &[API]), now);
        }
        let usable = |now| lookups.usable(&view(API), now)[&name(API)].len();
        assert_eq!([199, 200, 209, 210].map(usable), [2, 1, 1, 0]);
        assert_eq!(lookups.known(&view(API))[&name(API)].len(), 2);
        assert!(lookups.usable(&view("db"), 0).is_empty());
    }

    #[test]
    fn every_client_of_a_new_address_waits_for_the_filter() {
        let mut lookups = Lookups::default();
        let needed =
            [ONE, ONE, OTHER].map(|ip| lookups.add(answer(API, ip, Answerer::Host, &[API]), 100));
        assert_eq!(needed, [1, 1, 2]);
    }

    #[test]
    fn only_the_host_s_resolvers_open_an_address() {
        let mut lookups = Lookups::default();
        assert_eq!(
            lookups.add(answer(API, ONE, Answerer::Container, &[]), 100),
            0
        );
        assert_eq!(
            lookups.add(answer(API, OTHER, Answerer::Engine, &[]), 100),
            0
        );
        let view = view("*.example.com");
        lookups.on_rules(&BTreeSet::new(), &rule_names(&view), 100);
        let wildcard = name("*.example.com");
        assert!(lookups.usable(&view, 100)[&wildcard].is_empty());
        assert_eq!(lookups.known(&view)[&wildcard], [OTHER].into());
    }

    #[test]
    fn an_added_name_has_no_resolved_addresses() {
        let mut view = view(API);
        view.names = vec![ManualName {
            name: API.parse().unwrap(),
            ip: OTHER,
        }];
        assert!(rule_names(&view).is_empty());
    }

    #[test]
    fn a_shared_address_is_named_as_its_client_looked_it_up() {
        let mut lookups = Lookups::default();
        let job = Ipv4Addr::new(10, 32, 0, 3);
        lookups.add(answer("z.example.com", ONE, Answerer::Host, &[]), 100);
        assert_eq!(lookups.names_of(job, ONE), [&name("z.example.com")]);
        let mut of_host = answer(API, ONE, Answerer::Host, &[]);
        if let Lookup::Answered { client, .. } = &mut of_host {
            *client = None;
        }
        lookups.add(of_host, 100);
        assert_eq!(lookups.names_of(WEB, ONE), [&name("z.example.com")]);
        assert!(lookups.names_of(job, ONE).is_empty());
    }

    #[test]
    fn a_flood_below_a_wildcard_closes_no_address_of_another_container() {
        let wildcard = "*.example.com";
        let noisy = |ips: &[IpAddr]| Lookup::Answered {
            name: name("noisy.example.com"),
            addresses: ips.iter().map(|ip| (*ip, 3600)).collect(),
            by: Answerer::Host,
            client: Some(Ipv4Addr::new(10, 32, 0, 3)),
            rules: [name(wildcard)].into(),
        };
        let flood: Vec<IpAddr> = (0..MAX_ADDRESSES as u32)
            .map(|n| Ipv4Addr::from_bits(n).into())
            .collect();
        let shared = IpAddr::from([203, 0, 113, 3]);

        let mut lookups = Lookups::default();
        lookups.add(answer(API, ONE, Answerer::Host, &[wildcard]), 100);
        lookups.add(answer(API, shared, Answerer::Host, &[wildcard]), 100);
        lookups.add(noisy(&[shared]), 100);
        lookups.add(noisy(&flood), 101);
        lookups.add(answer(API, OTHER, Answerer::Host, &[wildcard]), 102);

        let usable = &lookups.usable(&view(wildcard), 102)[&name(wildcard)];
        assert_eq!(usable.len(), MAX_ADDRESSES);
        assert!(usable.is_superset(&[ONE, OTHER, shared].into()));

        // Open connections may still use the expired addresses.
        lookups.add(noisy(&flood), 200);
        let known = &lookups.of_rules[&name(wildcard)];
        assert_eq!(known.len(), MAX_ADDRESSES);
        assert!(known.contains_key(&ONE) && known.contains_key(&OTHER));
    }

    #[test]
    fn a_flood_of_names_below_a_wildcard_is_bounded() {
        let mut lookups = Lookups::default();
        lookups.add(answer(API, ONE, Answerer::Host, &[API]), 100);
        for n in 0..MAX_ADDRESSES as u32 + 100 {
            let ip = Ipv4Addr::from_bits(n).into();
            lookups.add(
                answer(&format!("{n}.test"), ip, Answerer::Host, &["*.test"]),
                101,
            );
        }
        assert!(lookups.sites.len() <= MAX_NAMES);
        assert_eq!(lookups.of_rules[&name("*.test")].len(), MAX_ADDRESSES);
        assert_eq!(lookups.usable(&view(API), 101)[&name(API)], [ONE].into());
    }
}
