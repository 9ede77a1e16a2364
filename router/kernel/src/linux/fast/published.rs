//! Attaches the fast path of published ports (`filter/published.rs`) to the devices of weft's
//! network namespace. Unlike the other fast path it is not switched off during changes: connection
//! tracking would see connections from the middle, and remember them for days. Its targets are in a
//! map that follows the containers. Another map keeps the connections over a restart of the daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::sync::atomic::Ordering;
use std::time::Instant;

use weft_model::AddressPlan;
use weft_model::layout::{HOST_VETH_FAR, UDP_CARRIER, VXLAN_CARRIERS};

use crate::bpf::LINE;
use crate::error::{Doing, Result};
use crate::filter::published::memory::{Memory, Secret, only_to};
use crate::filter::published::{
    PortTarget, Setting, TARGET_LEN, from_containers, from_host, from_peers, target,
};
use crate::linux::fast::poll_interval;
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::system::bpf::{self, Classifier, ElementSize, Map, MapKind, Turn, is_forbidden};

/// Common prefix of the programs' names.
const PROGRAMS: &str = "weft_published";
const FLOWS: &str = "weft_flows";
/// Number of lines with eight connections each: 1 MiB. Further connections take the slow path.
const LINES: usize = 16_384;
const FLOW_SIZES: ElementSize = ElementSize {
    key: size_of::<u32>(),
    value: LINE,
};
/// Maximum number of published ports of this host's containers. Further ones take the slow path.
const MAX_TARGETS: usize = 8192;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishedPorts {
    pub plan: AddressPlan,
    /// Whether this host has IPv6.
    pub ipv6: bool,
    /// Names of containers' interfaces, and the containers' addresses.
    pub veths: BTreeMap<String, Ipv4Addr>,
    /// Interfaces of containers with a bandwidth limit, whose packets must take the slow path.
    pub limited: BTreeSet<String>,
    /// TCP ports of containers that published ports forward to.
    pub targets: BTreeSet<(Ipv4Addr, u16)>,
    /// The targets that this host's clients reach through a virtual IP.
    pub indirect: BTreeSet<(Ipv4Addr, u16)>,
}

/// State of the fast path in one namespace.
#[derive(Debug, Default)]
pub struct PublishedPath {
    installed: Option<Installed>,
    /// The kernel lacks TCX (Linux 6.6).
    is_impossible: bool,
}

#[derive(Debug)]
struct Installed {
    flows: Map,
    targets: Map,
    /// Current elements of the map.
    known: BTreeMap<(Ipv4Addr, u16), PortTarget>,
    /// Devices to which connections may be known. `None` if an earlier process may have left some.
    reached: Option<BTreeSet<u32>>,
    /// [`PublishedPorts::indirect`] of the last call.
    indirect: BTreeSet<(Ipv4Addr, u16)>,
    /// Index of the host's interface, which is compiled into one of the programs.
    host_veth: u32,
    /// Configuration the programs were generated for.
    plan: AddressPlan,
    ipv6: bool,
    at_host: Program,
    at_containers: Program,
    at_carriers: Program,
}

#[derive(Debug)]
struct Program {
    classifier: Classifier,
    /// Devices that had the programs at the last check.
    placed: BTreeSet<u32>,
    last_check: Instant,
}

impl PublishedPath {
    /// Whether the programs of an earlier process are still at work.
    pub fn is_inherited(weft_netns: &WeftNetns) -> bool {
        let find = || flows_at(nix::net::if_::if_nametoindex(HOST_VETH_FAR).ok()?).ok()?;
        weft_netns.run(find).is_ok_and(|flows| flows.is_some())
    }

    /// Updates the programs. `devices` are all existing ones with their indices. Returns whether
    /// the host's rules may forward directly to containers.
    ///
    /// # Errors
    /// The kernel refuses something: all connections may take the slow path.
    pub fn reconcile(
        &mut self,
        weft_netns: &WeftNetns,
        devices: &BTreeMap<String, u32>,
        wanted: &PublishedPorts,
    ) -> Result<bool> {
        let is_idle = self.installed.is_none() && wanted.targets.is_empty();
        if self.is_impossible || is_idle {
            return Ok(false);
        }

        let result = weft_netns.run(|| self.reconcile_on(devices, wanted))?;
        let result = result.doing(|| "lay the short way of published ports".into())?;
        // With IPFIX on, new connections take the slow path, which counts them.
        Ok(result && !weft_netns.fast.is_off.load(Ordering::Relaxed))
    }

    fn reconcile_on(
        &mut self,
        devices: &BTreeMap<String, u32>,
        wanted: &PublishedPorts,
    ) -> io::Result<bool> {
        let Some(host_veth) = devices.get(HOST_VETH_FAR).copied() else {
            return Ok(false);
        };

        // Before Linux 6.6, or without the right to load BPF programs.
        if self.installed.is_none()
            && let Err(error) = bpf::attached(host_veth)
            && (is_forbidden(&error)
                || matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP)))
        {
            self.is_impossible = true;
            return Ok(false);
        }

        let mut installed = match self.installed.take() {
            Some(installed) if installed.is_for(host_veth, wanted) => installed,
            outdated => {
                drop(outdated);
                Installed {
                    indirect: wanted.indirect.clone(),
                    ..Installed::load(host_veth, wanted.plan, wanted.ipv6)?
                }
            }
        };
        installed.update_targets(devices, wanted)?;
        installed.forget_outdated(devices, wanted)?;
        installed.attach(devices, wanted)?;
        self.installed = Some(installed);
        Ok(true)
    }
}

impl Installed {
    fn load(host_veth: u32, plan: AddressPlan, ipv6: bool) -> io::Result<Self> {
        let inherited = flows_at(host_veth)?;
        let reached = inherited.is_none().then(BTreeSet::new);
        let flows = match inherited {
            Some(flows) => flows,
            None => new_flows(FLOWS, LINES)?,
        };
        let sizes = ElementSize {
            key: TARGET_LEN,
            value: PortTarget::LEN,
        };
        let targets = Map::new(MapKind::Hash, "weft_targets", sizes, MAX_TARGETS)?;

        let setting = Setting {
            plan,
            ipv6,
            memory: memory_in(&flows, LINES)?,
            targets: targets.descriptor(),
        };
        Ok(Self {
            at_host: Program::load(&from_host(&setting))?,
            at_containers: Program::load(&from_containers(&setting, host_veth))?,
            at_carriers: Program::load(&from_peers(&setting))?,
            flows,
            targets,
            known: BTreeMap::new(),
            reached,
            indirect: BTreeSet::new(),
            host_veth,
            plan,
            ipv6,
        })
    }

    /// Whether the programs were generated for this configuration.
    fn is_for(&self, host_veth: u32, wanted: &PublishedPorts) -> bool {
        self.host_veth == host_veth && self.plan == wanted.plan && self.ipv6 == wanted.ipv6
    }

    /// Removes ports that no container publishes: new connections to them take the slow path.
    fn update_targets(
        &mut self,
        devices: &BTreeMap<String, u32>,
        wanted: &PublishedPorts,
    ) -> io::Result<()> {
        let veths = wanted
            .veths
            .iter()
            .filter(|(veth, _)| !wanted.limited.contains(*veth));
        let port_targets = veths.filter_map(|(veth, ip)| {
            let port_target = PortTarget {
                device: *devices.get(veth)?,
                block: wanted.plan.network_number(*ip),
            };
            (port_target.device <= PortTarget::MAX_DEVICES).then_some((*ip, port_target))
        });
        let port_targets: BTreeMap<Ipv4Addr, PortTarget> = port_targets.collect();

        let targets = wanted.targets.iter();
        let targets = targets.filter_map(|at| Some((*at, *port_targets.get(&at.0)?)));
        let targets: BTreeMap<_, _> = targets.take(MAX_TARGETS).collect();

        for (ip, port) in self.known.keys().filter(|at| !targets.contains_key(at)) {
            self.targets.remove(&target(*ip, *port))?;
        }
        for (at, port_target) in &targets {
            if self.known.get(at) != Some(port_target) {
                self.targets
                    .put(&target(at.0, at.1), &port_target.bytes())?;
            }
        }
        self.known = targets;
        Ok(())
    }

    /// Removes connections to containers that have got a limit since, which continue on the slow
    /// path. Also removes those to devices that are gone: another container can get the address, and
    /// a client can use its port again.
    fn forget_outdated(
        &mut self,
        devices: &BTreeMap<String, u32>,
        wanted: &PublishedPorts,
    ) -> io::Result<()> {
        let usable = devices
            .iter()
            .filter(|(veth, _)| !wanted.limited.contains(*veth));
        let mut usable: BTreeSet<u32> = usable.map(|(_, device)| *device).collect();

        // A known source port would send the replies past the translation of the virtual IP.
        let rerouted = wanted.indirect.difference(&self.indirect);
        for port_target in rerouted.filter_map(|at| self.known.get(at)) {
            usable.remove(&port_target.device);
        }
        self.indirect.clone_from(&wanted.indirect);

        if !self
            .reached
            .as_ref()
            .is_some_and(|reached| reached.is_subset(&usable))
        {
            // The programs keep writing, so each line is read again just before its change.
            let all = self.flows.first_values(LINES)?;
            let lines = (0u32..).zip(all.as_chunks::<LINE>().0);
            let used = lines.filter(|(_, line)| **line != [0; LINE]);
            let outdated = used.filter(|(_, line)| only_to(*line, &usable).is_some());
            for line in outdated.map(|(number, _)| number.to_ne_bytes()) {
                if let Some(left) = only_to(&self.flows.get(&line)?, &usable) {
                    self.flows.put(&line, &left)?;
                }
            }
        }

        let reached = self.reached.get_or_insert_default();
        reached.retain(|device| usable.contains(device));
        reached.extend(self.known.values().map(|port_target| port_target.device));
        Ok(())
    }

    fn attach(
        &mut self,
        devices: &BTreeMap<String, u32>,
        wanted: &PublishedPorts,
    ) -> io::Result<()> {
        for program in [
            &mut self.at_host,
            &mut self.at_containers,
            &mut self.at_carriers,
        ] {
            if program.last_check.elapsed() >= poll_interval(program.placed.len()) {
                program.placed.clear();
                program.last_check = Instant::now();
            }
        }

        for (name, device) in devices {
            let program = match name.as_str() {
                HOST_VETH_FAR => &mut self.at_host,
                name if name == UDP_CARRIER || VXLAN_CARRIERS.contains(&name) => {
                    &mut self.at_carriers
                }
                name if wanted.veths.contains_key(name) => &mut self.at_containers,
                _ => continue,
            };
            match program.attach(*device) {
                // The device was removed in the meantime, as containers' interfaces are.
                Err(error) if error.raw_os_error() == Some(libc::ENODEV) => {}
                other => other?,
            }
        }
        Ok(())
    }
}

impl Program {
    fn load(instructions: &[crate::bpf::Instruction]) -> io::Result<Self> {
        Ok(Self {
            classifier: Classifier::load(PROGRAMS, instructions)?,
            placed: BTreeSet::new(),
            last_check: Instant::now(),
        })
    }

    /// Makes this the only program of its kind on the device, replacing one of an earlier process.
    fn attach(&mut self, device: u32) -> io::Result<()> {
        if self.placed.contains(&device) {
            return Ok(());
        }

        let id = self.classifier.id();
        let attached = bpf::attached(device)?;
        let mut others = attached
            .iter()
            .copied()
            .filter(|other| *other != id && serves_ports(*other));
        if !attached.contains(&id) {
            match others.next() {
                Some(other) => self.classifier.replace(device, other)?,
                None => self.classifier.attach(device, Turn::Last)?,
            }
        }
        for other in others {
            bpf::detach(device, other)?;
        }

        self.placed.insert(device);
        Ok(())
    }
}

/// Creates a table with this many lines of connections. The secret of their hashes follows them.
pub(crate) fn new_flows(name: &str, lines: usize) -> io::Result<Map> {
    let flows = Map::new(MapKind::Array, name, FLOW_SIZES, lines + 1)?;
    flows.put(&(lines as u32).to_ne_bytes(), &Secret::new().bytes())?;
    Ok(flows)
}

/// Describes the table of connections for the programs.
pub(crate) fn memory_in(flows: &Map, lines: usize) -> io::Result<Memory> {
    let secret = Secret::read(&flows.get(&(lines as u32).to_ne_bytes())?);
    Ok(Memory {
        map: flows.descriptor(),
        lines,
        secret: secret.ok_or(io::ErrorKind::InvalidData)?,
    })
}

/// Takes over the connections of an earlier process.
fn flows_at(host_veth: u32) -> io::Result<Option<Map>> {
    let attached = bpf::attached(host_veth)?;
    match attached.into_iter().find(|program| serves_ports(*program)) {
        Some(program) => bpf::map_of(program, MapKind::Array, FLOWS, FLOW_SIZES, LINES + 1),
        None => Ok(None),
    }
}

/// Whether the program with this id belongs to this fast path. False if it no longer exists.
pub(crate) fn serves_ports(program: u32) -> bool {
    bpf::name(program).is_ok_and(|name| name == PROGRAMS)
}

#[cfg(test)]
mod tests {
    use weft_model::ClusterId;

    use super::*;

    /// Index of the loopback interface, which has none of these programs.
    const HOST_VETH: u32 = 1;
    const DEVICES: [(&str, u32); 2] = [("wv1", 70), ("wv2", 71)];

    /// Whether each container has a known connection, after those of limited ones were removed.
    fn known_after(installed: &mut Installed, limited: &[&str]) -> [bool; 2] {
        let line = 5_u32.to_ne_bytes();
        let devices = DEVICES.map(|(name, index)| (name.to_owned(), index)).into();
        let ip = |n| Ipv4Addr::new(10, 32, 0, n);
        let wanted = PublishedPorts {
            plan: installed.plan,
            ipv6: true,
            veths: [("wv1".to_owned(), ip(1)), ("wv2".to_owned(), ip(2))].into(),
            limited: limited.iter().map(ToString::to_string).collect(),
            targets: [(ip(1), 80), (ip(2), 80)].into(),
            indirect: BTreeSet::new(),
        };
        let connections = DEVICES.map(|(_, index)| (1 << 40 | u64::from(index)).to_ne_bytes());
        let mut entries = connections.concat();
        entries.resize(LINE, 0);
        installed.flows.put(&line, &entries).unwrap();
        installed.update_targets(&devices, &wanted).unwrap();
        installed.forget_outdated(&devices, &wanted).unwrap();
        let left = installed.flows.get(&line).unwrap();
        [0, 8].map(|at| left[at..at + 8] != [0; 8])
    }

    #[test]
    #[ignore = "needs root"]
    fn known_connections_to_a_limited_container_leave_the_fast_path() {
        let cluster = ClusterId([7; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let mut installed = Installed::load(HOST_VETH, plan, true).unwrap();
        // An earlier process may have left connections.
        installed.reached = None;
        assert_eq!(known_after(&mut installed, &["wv1"]), [false, true]);
        assert!(!known_after(&mut installed, &["wv1", "wv2"])[1]);
        assert_eq!(installed.known.len(), 0);
    }
}
