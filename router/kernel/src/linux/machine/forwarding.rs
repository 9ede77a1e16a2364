//! Enables forwarding on the host, for the cluster's packets only.
//!
//! * For IPv4, the kernel checks the input device's `forwarding` (`ip_route_input_slow`). weft
//!   enables it on `weft0`, and on the devices that receive replies to containers and clients of
//!   published ports. Others want the host to forward if `ip_forward` is on.
//! * For IPv6, the kernel checks only `all/forwarding` (`ip6_forward`). weft enables it, and
//!   restores the devices' own settings at once. Others want the host to forward if
//!   `default/forwarding` is on again, as it is after a change of `all`, or if an engine has
//!   begun to masquerade a bridge's IPv6 network.
//!
//! A device whose own IPv6 setting is off behaves as a host: it accepts router advertisements, even
//! if it or the router appears later.
//!
//! Packets that are not for the cluster are dropped if they arrive on a device that forwards only
//! because of weft ([`Guard`]). If others want the host to forward, nothing is dropped, and
//! forwarding stays on when weft stops.
//!
//! podman and CNI plugins find `all/forwarding` enabled and leave it as it is, so only their
//! masquerading shows that they need it. New chains alone show nothing: Docker and firewalls
//! create them also on hosts that don't forward.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::IpAddr;

use netlink_packet_route::link::InfoKind;
use netlink_packet_route::route::RouteType;
use serde::{Deserialize, Serialize};
use weft_model::layout::{HOST_VETH, LOOP_VETH, NFT_TABLE};

use crate::filter::Guard;
use crate::firewall::ranges::Ranges;
use crate::linux::netlink::nfnetlink::{self, Hook, TableFamily};
use crate::linux::netlink::rtnl::{Link, Rtnl};
use crate::linux::nftables::ruleset;
use crate::linux::system::sysctl;
use crate::state::Family;

const FORWARD4: &str = "net/ipv4/ip_forward";
const FORWARD6: &str = "net/ipv6/conf/all/forwarding";
const DEFAULT6: &str = "net/ipv6/conf/default/forwarding";
const LOOPBACK6: &str = "net/ipv6/conf/lo/forwarding";

/// Previous settings of the host. They must survive the daemon, so that `weft down` or the next
/// start can restore them. The caller stores them in the state directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostState {
    /// ID of the boot in which the settings were changed. They don't survive a reboot.
    boot: String,
    v4: Option<EnabledForwarding>,
    v6: Option<EnabledForwarding>,
}

/// Settings of one address family that weft has enabled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct EnabledForwarding {
    /// Previous values by name.
    before: BTreeMap<String, String>,
    /// Chains of other programs for forwarding or source NAT that existed before, and the
    /// [`masqueraded_bridges`].
    forwarders: BTreeSet<String>,
    /// Whether only the necessary settings are on. False in the state of weft's first release,
    /// which enabled all of them, and after a crash in the middle of the change.
    #[serde(
        default,
        rename = "sparing",
        skip_serializing_if = "std::ops::Not::not"
    )]
    minimal: bool,
    /// Indices of the devices in `before`, by name. A device keeps its index when it is renamed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    devices: BTreeMap<String, u32>,
}

impl EnabledForwarding {
    /// Renames the settings of devices that were renamed.
    fn update_renames(&mut self, links: &[Link]) {
        let renamed = self.devices.iter().filter_map(|(old, index)| {
            let link = links.iter().find(|link| link.index == *index)?;
            (link.name != *old).then(|| (old.clone(), link.name.clone()))
        });
        let renamed: BTreeMap<String, String> = renamed.collect();
        if renamed.is_empty() {
            return;
        }

        let before = std::mem::take(&mut self.before).into_iter();
        let before = before.map(|(setting, value)| {
            let new = device_of(&setting).and_then(|old| renamed.get(old));
            (
                new.map_or(setting.clone(), |new| with_device(&setting, new)),
                value,
            )
        });
        self.before = before.collect();
        self.find_devices(links);
    }

    fn find_devices(&mut self, links: &[Link]) {
        let names: BTreeSet<&str> = self.before.keys().filter_map(|s| device_of(s)).collect();
        let links = links.iter().filter(|link| names.contains(&*link.name));
        self.devices = links.map(|link| (link.name.clone(), link.index)).collect();
    }
}

/// Returns the device of a setting such as `net/ipv4/conf/eth0/forwarding`.
fn device_of(setting: &str) -> Option<&str> {
    setting.split('/').nth(3)
}

/// Returns the same setting of another device.
fn with_device(setting: &str, device: &str) -> String {
    let parts = setting.split('/').enumerate();
    let parts = parts.map(|(place, part)| if place == 3 { device } else { part });
    parts.collect::<Vec<_>>().join("/")
}

impl HostState {
    fn of(&self, family: Family) -> Option<&EnabledForwarding> {
        match family {
            Family::V4 => self.v4.as_ref(),
            Family::V6 => self.v6.as_ref(),
        }
    }

    fn slot(&mut self, family: Family) -> &mut Option<EnabledForwarding> {
        match family {
            Family::V4 => &mut self.v4,
            Family::V6 => &mut self.v6,
        }
    }

    /// Discards the state of an earlier boot, and follows renamed devices.
    fn update(&mut self, links: &[Link]) {
        let boot = sysctl::boot_id().unwrap_or_default();
        if self.boot != boot {
            *self = HostState {
                boot,
                ..HostState::default()
            };
        }

        for switched in [&mut self.v4, &mut self.v6].into_iter().flatten() {
            switched.update_renames(links);
        }
    }

    /// Describes the changed settings for administrators.
    pub(crate) fn describe(&self) -> Vec<String> {
        let opened = self.v4.iter().flat_map(|switched| switched.before.keys());
        let all6 = self.v6.iter().map(|_| FORWARD6);
        let names = opened.map(String::as_str).chain(all6);
        names
            .map(|name| format!("{} = 1 (was 0)", name.replace('/', ".")))
            .collect()
    }
}

fn switch(family: Family) -> &'static str {
    match family {
        Family::V4 => FORWARD4,
        Family::V6 => FORWARD6,
    }
}

/// Returns the forwarding setting of one device.
fn own_switch(family: Family, device: &str) -> String {
    match family {
        Family::V4 => format!("net/ipv4/conf/{device}/forwarding"),
        Family::V6 => format!("net/ipv6/conf/{device}/forwarding"),
    }
}

fn is_on(name: &str) -> io::Result<bool> {
    Ok(sysctl::read(name)?.is_some_and(|value| value != "0"))
}

/// Whether other programs want this host to forward.
fn others_forward(
    family: Family,
    state: &HostState,
    masqueraded: &mut Masqueraded,
) -> io::Result<bool> {
    let Some(switched) = state.of(family) else {
        return is_on(switch(family));
    };

    match family {
        Family::V4 if switched.minimal => is_on(FORWARD4),
        Family::V4 => Ok(!forwarders(family)?.is_subset(&switched.forwarders)),
        Family::V6 => {
            // Enabling `all` again changes both settings, unless one was on before.
            for name in [DEFAULT6, LOOPBACK6] {
                let was_off = switched.before.get(name).is_some_and(|value| value == "0");
                if switched.minimal && was_off && is_on(name)? {
                    return Ok(true);
                }
            }
            Ok(!masqueraded_bridges(masqueraded)?.is_subset(&switched.forwarders))
        }
    }
}

/// The IPv6 networks for which other programs have source NAT rules.
#[derive(Debug, Default)]
pub(crate) struct Masqueraded {
    /// Generation of the ruleset that was read.
    generation: Option<u32>,
    sources: Ranges,
}

impl Masqueraded {
    fn sources(&mut self) -> io::Result<&Ranges> {
        let generation = Some(nfnetlink::generation()?);
        if generation == self.generation {
            return Ok(&self.sources);
        }

        let mut sources = Vec::new();
        for chain in nfnetlink::chains()? {
            let is_of_v6 = chain.family.versions().contains(&true);
            if is_of_v6 && chain.hook == Some(Hook::NatPostrouting) && chain.table != NFT_TABLE {
                let rules = ruleset::read(chain.family, &chain.table)?;
                sources.extend(rules.masqueraded(&chain.name).iter());
            }
        }
        self.sources = sources.into_iter().collect();
        self.generation = generation;
        Ok(&self.sources)
    }
}

/// Returns the IPv6 networks of bridges for which another program has a source NAT rule.
fn masqueraded_bridges(masqueraded: &mut Masqueraded) -> io::Result<BTreeSet<String>> {
    let sources = masqueraded.sources()?;
    if sources.is_empty() {
        return Ok(BTreeSet::new());
    }

    let rtnl = Rtnl::open()?;
    let mut bridges = rtnl.links()?;
    bridges.retain(|link| link.kind == Some(InfoKind::Bridge));
    let mut addresses = rtnl.addresses()?;
    addresses.retain(|address| {
        matches!(address.net.addr(), IpAddr::V6(ip) if !ip.is_unicast_link_local())
            && bridges.iter().any(|link| link.index == address.device)
    });

    let nets = addresses.iter().map(|address| address.net.trunc());
    let nets = nets.filter(|net| !sources.intersection(&Ranges::of_net(*net)).is_empty());
    Ok(nets.map(|net| net.to_string()).collect())
}

/// Saves the state before a change that can only be undone with it.
pub(crate) type Save<'a> = &'a mut (dyn FnMut(&HostState) -> io::Result<()> + Send);

/// Reason why forwarding was not enabled.
pub(crate) enum SwitchError {
    Kernel(io::Error),
    Save(io::Error),
}

impl From<io::Error> for SwitchError {
    fn from(error: io::Error) -> Self {
        SwitchError::Kernel(error)
    }
}

/// Enables forwarding for the cluster, after saving the previous settings. Returns whether anything
/// was changed.
pub(crate) fn switch_on(
    rtnl: &Rtnl,
    family: Family,
    state: &mut HostState,
    save: Save<'_>,
) -> Result<bool, SwitchError> {
    let links = rtnl.links()?;
    state.update(&links);
    if state.of(family).is_some_and(|switched| !switched.minimal) {
        switch_off(family, state)?;
    }

    if is_on(switch(family))? {
        return Ok(false);
    }
    match family {
        Family::V4 => open_devices(&reply_devices(rtnl)?, &links, state, save),
        Family::V6 => open_all(&links, state, save),
    }
}

/// Changes the state of a family, but only after the change is saved.
fn record(
    state: &mut HostState,
    family: Family,
    switched: EnabledForwarding,
    save: Save<'_>,
) -> Result<(), SwitchError> {
    if state.of(family) != Some(&switched) {
        let mut next = state.clone();
        *next.slot(family) = Some(switched);
        save(&next).map_err(SwitchError::Save)?;
        *state = next;
    }
    Ok(())
}

fn open_devices(
    devices: &BTreeSet<String>,
    links: &[Link],
    state: &mut HostState,
    save: Save<'_>,
) -> Result<bool, SwitchError> {
    let mut switched = match state.of(Family::V4) {
        Some(switched) => switched.clone(),
        None => EnabledForwarding {
            forwarders: forwarders(Family::V4)?,
            minimal: true,
            ..EnabledForwarding::default()
        },
    };
    // A device that was removed may return under the same name with another owner, who wants it to
    // forward.
    switched
        .before
        .retain(|name, _| matches!(sysctl::read(name), Ok(Some(_))));

    let mut closed = Vec::new();
    for device in devices {
        let name = own_switch(Family::V4, device);
        if sysctl::read(&name)?.as_deref() == Some("0") {
            switched.before.insert(name.clone(), "0".to_owned());
            closed.push(name);
        }
    }
    switched.find_devices(links);
    record(state, Family::V4, switched, save)?;

    let own = own_switch(Family::V4, HOST_VETH);
    let mut changed = sysctl::ensure(&own, "1")?;
    for name in closed {
        changed |= sysctl::ensure(&name, "1")?;
    }
    Ok(changed)
}

fn is_own_device(name: &str) -> bool {
    [HOST_VETH, LOOP_VETH].contains(&name)
}

/// Returns the devices that may receive replies from outside: those with a route or an address.
/// (Multipath routes name no device.)
fn reply_devices(rtnl: &Rtnl) -> io::Result<BTreeSet<String>> {
    let routes = rtnl.routes(Family::V4)?.into_iter();
    let routes = routes.filter(|route| route.kind == RouteType::Unicast);
    let mut devices: BTreeSet<u32> = routes.filter_map(|route| route.device).collect();

    let addresses = rtnl.addresses()?.into_iter();
    let addresses = addresses.filter(|address| address.net.addr().is_ipv4());
    devices.extend(addresses.map(|address| address.device));

    let links = rtnl.links()?.into_iter();
    let others = links.filter(|link| !link.loopback && !is_own_device(&link.name));
    let found = others.filter(|link| devices.contains(&link.index));
    Ok(found.map(|link| link.name).collect())
}

/// Enables IPv6 forwarding. A device that becomes a router forgets its default route from router
/// advertisements, unless `accept_ra` is 2. So `accept_ra` is set to 2 during the change.
fn open_all(links: &[Link], state: &mut HostState, save: Save<'_>) -> Result<bool, SwitchError> {
    let mut devices = sysctl::devices("ipv6")?;
    devices.retain(|device| !is_own_device(device));

    let mut before = BTreeMap::new();
    let mut listening = Vec::new();
    for device in devices.iter().map(String::as_str).chain(["default"]) {
        let name = own_switch(Family::V6, device);
        before.extend(sysctl::read(&name)?.map(|value| (name, value)));
        let name = format!("net/ipv6/conf/{device}/accept_ra");
        if device != "default" && sysctl::read(&name)?.as_deref() == Some("1") {
            before.insert(name.clone(), "1".to_owned());
            listening.push(name);
        }
    }

    let mut switched = EnabledForwarding {
        before,
        // Released versions read the chains after a downgrade.
        forwarders: &forwarders(Family::V6)? | &masqueraded_bridges(&mut Masqueraded::default())?,
        ..EnabledForwarding::default()
    };
    switched.find_devices(links);
    record(state, Family::V6, switched.clone(), &mut *save)?;

    for name in &listening {
        sysctl::ensure(name, "2")?;
    }
    sysctl::write(FORWARD6, "1")?;
    restore(&switched.before)?;
    switched.minimal = true;

    // The change is complete, even if the write that says so is not.
    state.v6 = Some(switched);
    save(state).map_err(SwitchError::Save)?;
    Ok(true)
}

/// Returns all chains of other programs for forwarding or source NAT, as `family table chain`.
fn forwarders(family: Family) -> io::Result<BTreeSet<String>> {
    let own = match family {
        Family::V4 => TableFamily::Ip,
        Family::V6 => TableFamily::Ip6,
    };
    let chains: Vec<_> = nfnetlink::chains()?
        .into_iter()
        .filter(|c| c.family == own || c.family == TableFamily::Inet)
        .filter(|c| !(c.family == TableFamily::Inet && c.table == NFT_TABLE))
        .collect();

    let tables: BTreeSet<_> = chains
        .iter()
        .filter(|c| matches!(c.hook, Some(Hook::Forward | Hook::NatPostrouting)))
        .map(|c| (c.family, c.table.clone()))
        .collect();
    let mut found: BTreeSet<String> = chains
        .iter()
        .filter(|c| tables.contains(&(c.family, c.table.clone())))
        .map(|c| format!("{} {} {}", c.family.word(), c.table, c.name))
        .collect();

    let legacy = match family {
        Family::V4 => "/proc/thread-self/net/ip_tables_names",
        Family::V6 => "/proc/thread-self/net/ip6_tables_names",
    };
    let names = fs::read_to_string(legacy).unwrap_or_default();
    found.extend(names.lines().map(|table| format!("legacy {table}")));
    Ok(found)
}

/// Returns the devices whose packets are forwarded only because weft enabled it, or will enable it.
pub(crate) fn guard(
    rtnl: &Rtnl,
    wanted: bool,
    ipv6: bool,
    state: &HostState,
    masqueraded: &mut Masqueraded,
) -> io::Result<Guard> {
    let mut state = state.clone();
    state.update(&rtnl.links()?);

    let mut guard = Guard::default();
    if (wanted || state.v4.is_some()) && !others_forward(Family::V4, &state, masqueraded)? {
        let devices = match &state.v4 {
            Some(switched) if !switched.minimal => sysctl::devices("ipv4")?,
            _ => reply_devices(rtnl)?.into_iter().collect(),
        };
        guard.v4 = guarded_devices(rtnl, Family::V4, devices, &state)?;
    }
    if ipv6 && (wanted || state.v6.is_some()) && !others_forward(Family::V6, &state, masqueraded)? {
        let devices = sysctl::devices("ipv6")?;
        guard.v6 = guarded_devices(rtnl, Family::V6, devices, &state)?;
    }
    Ok(guard)
}

/// Returns those of the devices that would not forward without weft.
fn guarded_devices(
    rtnl: &Rtnl,
    family: Family,
    devices: Vec<String>,
    state: &HostState,
) -> io::Result<BTreeMap<u32, String>> {
    let mut found = BTreeMap::new();
    let links = rtnl.links()?.into_iter();
    let links = links.filter(|link| !link.loopback && !is_own_device(&link.name));
    for link in links.filter(|link| devices.contains(&link.name)) {
        let name = match family {
            Family::V4 => own_switch(family, &link.name),
            // A device's `forwarding` does not make it forward. This setting of Linux 6.17 does.
            Family::V6 => format!("net/ipv6/conf/{}/force_forwarding", link.name),
        };
        let before = state
            .of(family)
            .and_then(|switched| switched.before.get(&name));
        if before.map_or(!is_on(&name)?, |value| value == "0") {
            found.insert(link.index, link.name);
        }
    }
    Ok(found)
}

/// Restores a family's settings, unless other programs rely on forwarding by now.
pub(crate) fn switch_off(family: Family, state: &mut HostState) -> io::Result<()> {
    state.update(&Rtnl::open()?.links()?);
    let Some(switched) = state.of(family).cloned() else {
        return Ok(());
    };

    if others_forward(family, state, &mut Masqueraded::default())? {
        tracing::info!(
            ?family,
            "forwarding stays on, because other programs use it"
        );
    } else {
        if is_on(switch(family))? {
            sysctl::write(switch(family), "0")?;
        }
        restore(&switched.before)?;
    }

    *state.slot(family) = None;
    Ok(())
}

fn restore(before: &BTreeMap<String, String>) -> io::Result<()> {
    for (name, value) in before {
        // Another program may have changed the value in the meantime.
        if name.ends_with("accept_ra") && sysctl::read(name)?.as_deref() != Some("2") {
            continue;
        }
        sysctl::ensure(name, value)?;
    }
    Ok(())
}
