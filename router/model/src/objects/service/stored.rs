//! How a service is stored: a record of fixed form, and one beside it that can be extended.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{
    Check, Choice, HealthCheck, MAX_WEIGHT, Method, Prefer, Publish, Scheduling, Service,
    ServicePort, ServiceSpec, WhenUnready,
};
use crate::Stamp;
use crate::objects::{Binding, is_valid_project};
use crate::wire;
use crate::{Label, Proto, ServiceName};

/// Identifies a creation of an object: its time and the first bytes of the creator's ID.
pub type Birth = (Stamp, [u8; 8]);

/// The record of a service (kind 4).
///
/// INVARIANT: its fields stay as they are. Versions that can't decode the record don't show the
/// service, so users could create a second one with the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRecord {
    pub name: ServiceName,
    pub vip: Ipv4Addr,
    ports: Vec<PortRecord>,
    selector: BTreeMap<String, String>,
    method: Method,
}

impl ServiceRecord {
    /// The same service with another virtual address.
    pub fn moved(self, vip: Ipv4Addr) -> Self {
        Self { vip, ..self }
    }
}

/// Protocol, service port, backend port, and the address and port of the hosts for each place where
/// it is published.
type PortRecord = (Proto, u16, u16, Vec<(Option<IpAddr>, u16)>);

/// Like [`PortRecord`], with the number of ports after the backend port.
type RangeRecord = (Proto, u16, u16, u16, Vec<(Option<IpAddr>, u16)>);

/// Most ports in the record of a service. The first release allows no more and has no ranges.
const PORTS_OF_RECORD: usize = 16;

/// Fields of a service that aren't in its record (kind 11). Versions that don't know this kind keep
/// it and pass it on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceExtras {
    pub name: ServiceName,
    /// Creation of the service that this belongs to. A new service with the same name doesn't
    /// inherit it, also if another host removed the old one.
    pub of: Birth,
    description: String,
    health: Option<StoredCheck>,
    /// Ports that don't fit in the service's record. Versions that don't know them don't serve
    /// them.
    ports: Vec<RangeRecord>,
    choice: StoredChoice,
    /// Whether backends get a PROXY protocol header.
    proxy: bool,
    /// Whether new connections are refused while no backend is ready.
    refuses_unready: bool,
    /// Address and prefix length of the outside clients that may use published ports. Empty for
    /// all.
    publish_from: Vec<(IpAddr, u8)>,
    scheduling: StoredScheduling,
    /// [`WhenUnready::UseSilent`], unless `refuses_unready` is set. Hosts with 0.7.0 use all failing
    /// backends instead.
    uses_silent: bool,
    binding: StoredBinding,
    /// Encoded fields of later versions, which an edit by this version keeps.
    rest: Vec<u8>,
}

/// Text of the check (empty: none), its port (0: default), interval and timeout.
type StoredCheck = (String, u16, u32, u32);

impl From<&HealthCheck> for StoredCheck {
    fn from(health: &HealthCheck) -> Self {
        let port = health.port.unwrap_or_default();
        let check = health.check.to_string();
        (check, port, health.interval_ms, health.timeout_ms)
    }
}

fn read_check(stored: &StoredCheck) -> HealthCheck {
    let (check, port, interval_ms, timeout_ms) = stored;
    let plain = check.chars().filter(|c| !c.is_control());
    HealthCheck {
        check: Check::from(plain.collect::<String>()),
        port: Some(*port).filter(|port| *port != 0),
        interval_ms: *interval_ms,
        timeout_ms: *timeout_ms,
    }
}

/// Affinity in seconds, preference (0: none), weights by name.
type StoredChoice = (u32, u8, Vec<(String, u16)>);

impl From<&Choice> for StoredChoice {
    fn from(choice: &Choice) -> Self {
        let prefer = match choice.prefer {
            Prefer::Any => 0,
            Prefer::Local => 1,
            Prefer::Near => 2,
        };
        let weights = choice
            .weights
            .iter()
            .map(|(name, w)| (name.to_string(), *w));
        (choice.affinity_secs, prefer, weights.collect())
    }
}

/// Unknown preferences of later versions count as none.
fn read_choice(stored: &StoredChoice) -> Choice {
    let (affinity_secs, prefer, weights) = stored;
    let weights = weights
        .iter()
        .filter_map(|(name, weight)| Some((Label::parse(name).ok()?, (*weight).min(MAX_WEIGHT))));

    Choice {
        affinity_secs: *affinity_secs,
        prefer: match prefer {
            1 => Prefer::Local,
            2 => Prefer::Near,
            _ => Prefer::Any,
        },
        weights: weights.collect(),
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct StoredScheduling {
    /// Its name. A later version's scheduler counts as none.
    scheduler: Option<String>,
    slow_start_secs: Option<u32>,
}

impl StoredScheduling {
    fn read(&self) -> Scheduling {
        Scheduling {
            scheduler: self.scheduler.as_ref().and_then(|name| name.parse().ok()),
            slow_start_secs: self.slow_start_secs,
        }
    }

    /// An edit of other settings keeps a later version's scheduler.
    fn updated(&self, wanted: Scheduling) -> Self {
        let is_unchanged = wanted.scheduler == self.read().scheduler;
        Self {
            scheduler: match is_unchanged {
                true => self.scheduler.clone(),
                false => wanted.scheduler.map(|one| one.to_string()),
            },
            slow_start_secs: wanted.slow_start_secs,
        }
    }
}

/// The kind (0: all, 1: unbound, 2: project, 3: network), and the name of the project or network.
type StoredBinding = (u8, String);

fn write_binding(binding: Option<&Binding>) -> StoredBinding {
    match binding {
        None | Some(Binding::All) => (0, String::new()),
        Some(Binding::Unbound) => (1, String::new()),
        Some(Binding::Project(project)) => (2, project.clone()),
        Some(Binding::Network(network)) => (3, network.to_string()),
    }
}

/// An unreadable binding must not select all applications.
fn read_binding((kind, name): &StoredBinding) -> Option<Binding> {
    match (kind, Label::parse(name)) {
        (0, _) => None,
        (2, _) if is_valid_project(name) => Some(Binding::Project(name.clone())),
        (3, Ok(network)) => Some(Binding::Network(network)),
        _ => Some(Binding::Unbound),
    }
}

impl ServiceExtras {
    /// The extras to write for `service`, if there are any or `present` ones to replace.
    pub fn next(present: Option<&Self>, of: Birth, service: &Service) -> Option<Self> {
        let before = match present {
            Some(present) => present.clone(),
            None => Self {
                name: service.spec.name.clone(),
                of,
                description: String::new(),
                health: None,
                ports: Vec::new(),
                choice: StoredChoice::default(),
                proxy: false,
                refuses_unready: false,
                publish_from: Vec::new(),
                scheduling: StoredScheduling::default(),
                uses_silent: false,
                binding: StoredBinding::default(),
                rest: Vec::new(),
            },
        };

        let (_, ports) = split(&service.spec.ports);
        let sources = service.spec.publish_from.iter().flatten();
        let next = Self {
            description: service.spec.description.clone().unwrap_or_default(),
            health: service.spec.health.as_ref().map(StoredCheck::from),
            ports: ports.iter().map(|port| write_range(port)).collect(),
            choice: service
                .spec
                .choice
                .as_ref()
                .map(StoredChoice::from)
                .unwrap_or_default(),
            proxy: service.has_proxy_protocol(),
            refuses_unready: service.refuses_unready(),
            publish_from: sources.map(|net| (net.addr(), net.prefix_len())).collect(),
            scheduling: before
                .scheduling
                .updated(service.spec.scheduling.unwrap_or_default()),
            uses_silent: service.spec.when_unready == Some(WhenUnready::UseSilent),
            binding: write_binding(service.spec.binding.as_ref()),
            ..before.clone()
        };
        (next != before).then_some(next)
    }

    /// Sets the fields that differ from their defaults.
    fn apply_to(&self, spec: &mut ServiceSpec) {
        spec.ports.extend(self.ports.iter().map(read_range));
        spec.health = self.health.as_ref().map(read_check);
        spec.scheduling = Some(self.scheduling.read()).filter(|settings| !settings.is_empty());
        spec.binding = read_binding(&self.binding).filter(|_| spec.takes_binding());
        spec.proxy_protocol = self.proxy.then_some(true);
        let refuse = self.refuses_unready.then_some(WhenUnready::Refuse);
        spec.when_unready = refuse.or(self.uses_silent.then_some(WhenUnready::UseSilent));

        let description = self.description.replace(char::is_control, "");
        if !description.is_empty() {
            spec.description = Some(description);
        }

        let choice = read_choice(&self.choice);
        if choice != Choice::default() {
            spec.choice = Some(choice);
        }

        if !self.publish_from.is_empty() {
            let sources = self.publish_from.iter();
            spec.publish_from = Some(sources.map(|&(ip, len)| read_source(ip, len)).collect());
        }
    }

    /// Writes a field if it or a later one differs from its default. A new field comes last, and
    /// extends the condition of each field before it.
    pub fn encode(&self) -> Vec<u8> {
        let has_binding = self.binding != StoredBinding::default() || !self.rest.is_empty();
        let has_silent = self.uses_silent || has_binding;
        let has_scheduling = self.scheduling != StoredScheduling::default() || has_silent;
        let has_sources = !self.publish_from.is_empty() || has_scheduling;
        let has_unready = self.refuses_unready || has_sources;
        let has_proxy = self.proxy || has_unready;
        let has_choice = self.choice != StoredChoice::default() || has_proxy;
        let has_ports = !self.ports.is_empty() || has_choice;

        let mut bytes = wire::encode(&(self.of, &self.description));
        if self.health.is_some() || has_ports {
            let none = StoredCheck::default();
            bytes.extend(wire::encode(self.health.as_ref().unwrap_or(&none)));
        }
        if has_ports {
            bytes.extend(wire::encode(&self.ports));
        }
        if has_choice {
            bytes.extend(wire::encode(&self.choice));
        }
        if has_proxy {
            bytes.extend(wire::encode(&self.proxy));
        }
        if has_unready {
            bytes.extend(wire::encode(&self.refuses_unready));
        }
        if has_sources {
            bytes.extend(wire::encode(&self.publish_from));
        }
        if has_scheduling {
            bytes.extend(wire::encode(&self.scheduling));
        }
        if has_silent {
            bytes.extend(wire::encode(&self.uses_silent));
        }
        if has_binding {
            bytes.extend(wire::encode(&self.binding));
        }
        bytes.extend_from_slice(&self.rest);
        bytes
    }

    /// Decodes the value for a service name. Bytes after the known fields come from a later
    /// version.
    pub fn decode(name: ServiceName, bytes: &[u8]) -> Option<Self> {
        let ((of, description), rest) = wire::decode_start(bytes).ok()?;
        let (health, rest) = next_field::<StoredCheck>(rest)?;
        let (ports, rest) = next_field(rest)?;
        let (choice, rest) = next_field(rest)?;
        let (proxy, rest) = next_field(rest)?;
        let (refuses_unready, rest) = next_field(rest)?;
        let (publish_from, rest) = next_field(rest)?;
        let (scheduling, rest) = next_field(rest)?;
        let (uses_silent, rest) = next_field(rest)?;
        let (binding, rest) = next_field(rest)?;

        Some(Self {
            name,
            of,
            description,
            health: Some(health).filter(|(check, ..)| !check.is_empty()),
            ports,
            choice,
            proxy,
            refuses_unready,
            publish_from,
            scheduling,
            uses_silent,
            binding,
            rest: rest.to_vec(),
        })
    }
}

/// Decodes one field. Trailing fields with default values are omitted.
fn next_field<T: DeserializeOwned + Default>(bytes: &[u8]) -> Option<(T, &[u8])> {
    if bytes.is_empty() {
        Some((T::default(), bytes))
    } else {
        wire::decode_start(bytes).ok()
    }
}

/// Ports for the service's record, and the others.
fn split(ports: &[ServicePort]) -> (Vec<&ServicePort>, Vec<&ServicePort>) {
    let mut in_record = Vec::new();
    let mut others = Vec::new();
    for port in ports {
        if port.count == 1 && in_record.len() < PORTS_OF_RECORD {
            in_record.push(port);
        } else {
            others.push(port);
        }
    }
    (in_record, others)
}

/// An invalid prefix length admits only the address itself.
fn read_source(ip: IpAddr, prefix_len: u8) -> IpNet {
    IpNet::new(ip, prefix_len).map_or(IpNet::from(ip), |net| net.trunc())
}

fn write_published(publish: &[Publish]) -> Vec<(Option<IpAddr>, u16)> {
    publish.iter().map(|at| (at.addr, at.port)).collect()
}

fn write_port(port: &ServicePort) -> PortRecord {
    let published = write_published(&port.publish);
    (port.proto, port.port, port.target, published)
}

fn write_range(port: &ServicePort) -> RangeRecord {
    let published = write_published(&port.publish);
    (port.proto, port.port, port.target, port.count, published)
}

fn read_port(stored: &PortRecord) -> ServicePort {
    let (proto, port, target, published) = stored.clone();
    read_range(&(proto, port, target, 1, published))
}

fn read_range(stored: &RangeRecord) -> ServicePort {
    let (proto, port, target, count, published) = stored;
    let publish = published.iter().map(|(addr, port)| Publish {
        addr: *addr,
        port: *port,
    });

    let read = ServicePort {
        proto: *proto,
        port: *port,
        target: *target,
        count: *count,
        publish: publish.collect(),
    };
    read.within_bounds()
}

impl Service {
    pub fn record(&self) -> ServiceRecord {
        let (ports, _) = split(&self.spec.ports);
        ServiceRecord {
            name: self.spec.name.clone(),
            vip: self.vip,
            ports: ports.into_iter().map(write_port).collect(),
            selector: self.spec.selector.clone(),
            method: self.spec.method,
        }
    }

    /// Builds the service from its records. Control characters are removed, because other members
    /// wrote them and terminals may show them.
    pub fn read(record: &ServiceRecord, extras: Option<&ServiceExtras>) -> Self {
        let ports = record.ports.iter().map(read_port).collect();
        let mut spec = ServiceSpec {
            selector: record.selector.clone(),
            method: record.method,
            ..ServiceSpec::new(record.name.clone(), ports)
        };
        if let Some(extras) = extras {
            extras.apply_to(&mut spec);
        }
        spec.at(record.vip)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Label;

    const BORN: Birth = (Stamp(7), [1; 8]);

    fn web(description: Option<&str>) -> Service {
        let port = ServicePort::new(Proto::Tcp, 80).to(8000);
        let ports = vec![port.published(Some([192, 0, 2, 1].into()), 8080)];
        let spec = ServiceSpec {
            description: description.map(str::to_owned),
            ..ServiceSpec::new(Label::parse("web").unwrap(), ports)
        };
        spec.at([10, 47, 0, 2].into())
    }

    fn checked(check: &str) -> Service {
        let mut service = web(None);
        let health = HealthCheck::new(check.parse().unwrap());
        service.spec.health = Some(HealthCheck {
            port: Some(8081),
            ..health
        });
        service
    }

    #[test]
    fn a_service_is_restored_from_its_records() {
        let plain = web(None);
        assert_eq!(ServiceExtras::next(None, BORN, &plain), None);
        assert_eq!(Service::read(&plain.record(), None), plain);
        let mut rows = web(None);
        let more = (81..=100).map(|port| ServicePort::new(Proto::Tcp, port));
        rows.spec.ports.extend(more);
        let rtp = ServicePort::new(Proto::Udp, 10_000).times(10_001);
        rows.spec.ports.push(rtp.published(None, 10_000));
        let mut chosen = web(None);
        chosen.spec.choice = Some(Choice {
            affinity_secs: 600,
            prefer: Prefer::Near,
            weights: BTreeMap::from([(Label::parse("canary").unwrap(), 3)]),
        });
        let mut proxied = web(None);
        proxied.spec.proxy_protocol = Some(true);
        for service in [
            web(Some("the shop")),
            checked("http:/ready=204"),
            rows,
            chosen,
            proxied,
        ] {
            let extras = ServiceExtras::next(None, BORN, &service).unwrap();
            let stored = ServiceExtras::decode(extras.name.clone(), &extras.encode());
            assert_eq!(stored.as_ref(), Some(&extras));
            assert_eq!(Service::read(&service.record(), stored.as_ref()), service);
        }
    }

    /// All versions since the one that introduced checks write these bytes.
    #[test]
    fn the_encoding_of_a_check_is_stable() {
        let mut service = checked("tcp");
        service.spec.description = Some("shop".to_owned());
        let extras = ServiceExtras::next(None, BORN, &service).unwrap();
        let [born, shop] = [&[7, 1, 1, 1, 1, 1, 1, 1, 1][..], b"\x04shop"];
        // The check, its port, interval and timeout.
        let check = [
            3, b't', b'c', b'p', 251, 0x91, 0x1f, 251, 0x88, 0x13, 251, 0xd0, 0x07,
        ];
        assert_eq!(extras.encode(), [born, shop, &check].concat());
    }

    /// All versions since the one that introduced ranges write these bytes.
    #[test]
    fn the_encoding_of_ranges_is_stable() {
        let mut service = web(None);
        let rtp = ServicePort::new(Proto::Udp, 10_000).times(101);
        service.spec.ports.push(rtp.published(None, 10_000));
        let extras = ServiceExtras::next(None, BORN, &service).unwrap();
        // No description and no check; then one range: UDP, service port, backend port, number of
        // ports, one published port.
        let born = [7, 1, 1, 1, 1, 1, 1, 1, 1];
        let before = [0, 0, 0, 0, 0];
        let range = [
            1, 1, 251, 0x10, 0x27, 251, 0x10, 0x27, 101, 1, 0, 251, 0x10, 0x27,
        ];
        assert_eq!(extras.encode(), [&born[..], &before, &range].concat());
    }

    /// All versions since the one that introduced this field write these bytes.
    #[test]
    fn the_encoding_of_a_choice_is_stable() {
        let mut service = web(None);
        service.spec.choice = Some(Choice {
            affinity_secs: 60,
            prefer: Prefer::Local,
            weights: BTreeMap::from([(Label::parse("a").unwrap(), 3)]),
        });
        let extras = ServiceExtras::next(None, BORN, &service).unwrap();
        let born = [7, 1, 1, 1, 1, 1, 1, 1, 1];
        // No description, no check, no ranges.
        let before = [0, 0, 0, 0, 0, 0];
        let choice = [60, 1, 1, 1, b'a', 3];
        assert_eq!(extras.encode(), [&born[..], &before, &choice].concat());
    }

    /// All versions since the one that introduced this field write these bytes.
    #[test]
    fn the_encoding_of_the_proxy_protocol_is_stable() {
        let mut service = web(None);
        service.spec.proxy_protocol = Some(true);
        let extras = ServiceExtras::next(None, BORN, &service).unwrap();
        let born = [7, 1, 1, 1, 1, 1, 1, 1, 1];
        // No description, no check, no ranges, no choice.
        let before = [0; 9];
        assert_eq!(extras.encode(), [&born[..], &before, &[1]].concat());
    }

    /// All versions since the one that introduced this field write these bytes.
    #[test]
    fn the_encoding_of_refused_connections_is_stable() {
        let mut service = web(None);
        service.spec.when_unready = Some(WhenUnready::Refuse);
        let extras = ServiceExtras::next(None, BORN, &service).unwrap();
        let born = [7, 1, 1, 1, 1, 1, 1, 1, 1];
        // No description, no check, no ranges, no choice, no PROXY protocol.
        let before = [0; 10];
        assert_eq!(extras.encode(), [&born[..], &before, &[1]].concat());
        let read = ServiceExtras::decode(extras.name.clone(), &extras.encode());
        assert_eq!(read, Some(extras));
    }

    #[test]
    fn the_encoding_of_a_scheduler_is_stable() {
        let mut service = web(None);
        service.spec.scheduling = Some(Scheduling {
            scheduler: "rr".parse().ok(),
            slow_start_secs: Some(30),
        });
        let extras = ServiceExtras::next(None, BORN, &service).unwrap();
        let golden = include_str!("../../../../../tests/vectors/0.7.0/values.txt");
        let hex = data_encoding::HEXLOWER.encode(&extras.encode());
        assert!(golden.contains(&format!(" 01{hex}\n")), "{hex}");
        let read = ServiceExtras::decode(extras.name.clone(), &extras.encode());
        assert_eq!(Service::read(&service.record(), read.as_ref()), service);
    }

    #[test]
    fn the_encoding_of_use_silent_is_stable() {
        let mut service = web(None);
        service.spec.when_unready = Some(WhenUnready::UseSilent);
        let extras = ServiceExtras::next(None, BORN, &service).unwrap();
        let golden = include_str!("../../../../../tests/vectors/unreleased.txt");
        let hex = data_encoding::HEXLOWER.encode(&extras.encode());
        assert!(golden.contains(&format!(" 01{hex}\n")), "{hex}");
        let read = ServiceExtras::decode(extras.name.clone(), &extras.encode());
        assert_eq!(Service::read(&service.record(), read.as_ref()), service);
    }

    #[test]
    fn the_encoding_of_a_binding_is_stable() {
        let golden = include_str!("../../../../../tests/vectors/unreleased.txt");
        for word in ["web", "web,project=shop", "web,network=prod"] {
            let mut service = web(None);
            service.spec.binding =
                Some(Binding::from_word(word).map_or(Binding::Unbound, |(_, binding)| binding));
            let extras = ServiceExtras::next(None, BORN, &service).unwrap();
            let hex = data_encoding::HEXLOWER.encode(&extras.encode());
            assert!(golden.contains(&format!(" 01{hex}\n")), "{hex}");
            let read = ServiceExtras::decode(extras.name.clone(), &extras.encode());
            assert_eq!(Service::read(&service.record(), read.as_ref()), service);
        }
    }

    #[test]
    fn an_edit_keeps_fields_of_a_later_version() {
        let extras = ServiceExtras::next(None, BORN, &web(Some("the shop"))).unwrap();
        let mut longer = extras.encode();
        longer.extend(wire::encode(&StoredCheck::default()));
        longer.extend(wire::encode(&Vec::<RangeRecord>::new()));
        longer.extend(wire::encode(&StoredChoice::default()));
        longer.extend(wire::encode(&[false; 2]));
        longer.extend(wire::encode(&Vec::<(IpAddr, u8)>::new()));
        longer.extend(wire::encode(&(Some("a later scheduler"), None::<u32>)));
        longer.extend(wire::encode(&false));
        longer.extend(wire::encode(&StoredBinding::default()));
        longer.extend_from_slice(b"later");
        let present = ServiceExtras::decode(extras.name.clone(), &longer).unwrap();
        assert_eq!(present.encode(), longer);
        let unchanged = ServiceExtras::next(Some(&present), BORN, &web(Some("the shop")));
        assert_eq!(unchanged, None);
        let next = ServiceExtras::next(Some(&present), BORN, &web(None)).unwrap();
        assert!(next.description.is_empty() && next.encode().ends_with(b"later"));
    }

    #[test]
    fn control_characters_of_other_members_are_removed() {
        let extras = ServiceExtras {
            description: "a\u{1b}[2Jb\nc".to_owned(),
            ..ServiceExtras::next(None, BORN, &web(Some("x"))).unwrap()
        };
        let read = Service::read(&web(None).record(), Some(&extras));
        assert_eq!(read.spec.description.as_deref(), Some("a[2Jbc"));
    }
}
