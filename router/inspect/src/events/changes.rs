//! Compares two snapshots of the cluster, and derives events from the differences. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_host::rows::describe_path;
use weft_kernel::Part;
use weft_model::control::{PeerRow, Warning};
use weft_model::objects::{CheckResult, Condition, Endpoint, Liveness, Service};
use weft_model::view::{View, changed_services, node_name};
use weft_model::{EndpointId, Label, NodeId};

use super::kind::EventKind;

/// How long to wait for a container's name, which engines report only after attaching it. Without a
/// name, its id is used.
const NAME_TIMEOUT: Duration = Duration::from_secs(5);

/// State of the cluster at one time, as far as events concern it.
#[derive(Clone, Debug)]
pub(super) struct Snapshot {
    members: BTreeMap<NodeId, (Label, Liveness)>,
    paths: BTreeMap<String, PeerPath>,
    containers: BTreeMap<EndpointId, Container>,
    /// Containers without a name yet, with the time when they were first seen.
    nameless: BTreeMap<EndpointId, Instant>,
    /// State of each service's containers: of those with a health check, and of all while one is
    /// drained or stalled, and in one snapshot after that.
    backends: BTreeMap<(String, EndpointId), CheckResult>,
    has_withdrawn: bool,
    services: Vec<Arc<Service>>,
    warnings: Vec<Warning>,
    /// Number of times that each part of weft's state in the kernel was restored.
    restored: BTreeMap<Part, u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Container {
    /// The container runs on this host, which records its events.
    is_own: bool,
    name: String,
    ip: String,
    host: String,
}

impl Container {
    fn of(view: &View, endpoint: &Endpoint, before: Option<&Snapshot>) -> Self {
        // A container that stops loses its names before it leaves.
        let earlier = before.and_then(|before| before.containers.get(&endpoint.id));
        let earlier = earlier.filter(|_| endpoint.names.is_empty());
        Self {
            is_own: endpoint.node == view.me,
            name: earlier.map_or_else(|| endpoint.called().to_string(), |one| one.name.clone()),
            ip: endpoint.ip.to_string(),
            host: node_name(view, &endpoint.node).to_string(),
        }
    }
}

/// Path to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
struct PeerPath {
    peer: String,
    carrier: String,
    carrier_why: String,
    /// Path in use.
    path: Option<String>,
    detour: Option<String>,
    /// Other paths that don't answer at the moment.
    silent: BTreeSet<String>,
}

impl Snapshot {
    pub(super) fn at(
        view: &View,
        peers: &[PeerRow],
        warnings: Vec<Warning>,
        restored: BTreeMap<Part, u32>,
        before: Option<&Self>,
    ) -> Self {
        let members = view.members.iter().filter(|m| m.id != view.me);

        let containers = view.endpoints.iter().filter(|e| e.is_workload());
        let nameless = containers.clone().filter_map(|e| {
            let before = before.filter(|before| !before.containers.contains_key(&e.id))?;
            let first_seen = before.nameless.get(&e.id).copied();
            let first_seen = first_seen.unwrap_or_else(Instant::now);
            (e.names.is_empty() && first_seen.elapsed() < NAME_TIMEOUT)
                .then_some((e.id, first_seen))
        });
        let nameless: BTreeMap<EndpointId, Instant> = nameless.collect();
        let containers = containers.filter(|e| !nameless.contains_key(&e.id));

        let mut endpoints = view.endpoints.iter();
        let has_withdrawn =
            endpoints.any(|e| view.is_draining(e) || !e.health().stalled.is_empty());
        let includes_all = has_withdrawn || before.is_some_and(|before| before.has_withdrawn);
        let services = view.services.iter();
        let services = services.filter(|service| includes_all || service.spec.health.is_some());
        let backends = services.flat_map(|service| {
            let selected = view.selected(service).into_iter();
            selected.map(move |e| {
                let result = view.health_of(service, e).result;
                ((service.spec.shown_name(), e.id), result)
            })
        });

        Self {
            members: members
                .map(|m| (m.id, (m.name.clone(), m.liveness)))
                .collect(),
            paths: peers
                .iter()
                .map(|row| (row.node.clone(), peer_path(row)))
                .collect(),
            containers: containers
                .map(|e| (e.id, Container::of(view, e, before)))
                .collect(),
            nameless,
            backends: backends.collect(),
            has_withdrawn,
            services: view.services.clone(),
            warnings,
            restored,
        }
    }

    /// Copy without warnings.
    pub(super) fn without_warnings(&self) -> Self {
        Self {
            warnings: Vec::new(),
            ..self.clone()
        }
    }

    /// Returns the events and new warnings since the snapshot `before`.
    pub(super) fn since(&self, before: &Self) -> (Vec<EventKind>, Vec<Warning>) {
        let mut all = Vec::new();
        self.compare_members(before, &mut all);
        self.compare_paths(before, &mut all);
        self.compare_containers(before, &mut all);
        self.compare_services(before, &mut all);
        self.compare_backends(before, &mut all);

        for (part, times) in &self.restored {
            if before.restored.get(part) != Some(times) {
                all.push(EventKind::KernelRestored { part: *part });
            }
        }

        for warning in before.warnings_not_in(self) {
            all.push(EventKind::WarningEnded {
                warning: warning.code.clone(),
                text: warning.text.clone(),
            });
        }
        (all, self.warnings_not_in(before).cloned().collect())
    }

    fn warnings_not_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Warning> {
        let known: BTreeSet<_> = other.warnings.iter().map(identity).collect();
        let all = self.warnings.iter();
        all.filter(move |warning| !known.contains(&identity(warning)))
    }

    fn own_containers_not_in(&self, other: &Self) -> impl Iterator<Item = Container> {
        self.containers
            .iter()
            .filter(|(id, container)| container.is_own && !other.containers.contains_key(id))
            .map(|(_, container)| container.clone())
    }

    fn compare_members(&self, before: &Self, all: &mut Vec<EventKind>) {
        for (id, (name, liveness)) in &self.members {
            let peer = name.to_string();
            let old = before.members.get(id).map(|(_, liveness)| *liveness);
            all.extend(match (old, *liveness) {
                (None, _) => Some(EventKind::NodeJoined { peer }),
                (Some(old), new) if old == new => None,
                (Some(Liveness::Alive), Liveness::Silent) => {
                    Some(EventKind::NodeSuspected { peer })
                }
                (Some(_), Liveness::Down) => Some(EventKind::NodeDown { peer }),
                (Some(_), Liveness::Alive) => Some(EventKind::NodeUp { peer }),
                _ => None,
            });
        }

        for (id, (name, _)) in &before.members {
            if !self.members.contains_key(id) {
                all.push(EventKind::NodeRemoved {
                    peer: name.to_string(),
                });
            }
        }
    }

    /// Compares peers that have a path in both snapshots. Otherwise, the peer itself went up or
    /// down.
    fn compare_paths(&self, before: &Self, all: &mut Vec<EventKind>) {
        for (node, new) in &self.paths {
            let Some(old) = before.paths.get(node) else {
                continue;
            };

            let peer = new.peer.clone();
            if let (Some(from), Some(to)) = (&old.path, &new.path)
                && from != to
            {
                let why =
                    if let Some(why) = new.detour.as_ref().filter(|_| new.detour != old.detour) {
                        why.clone()
                    } else if new.silent.contains(from) {
                        format!("{from} does not answer")
                    } else if old.detour.is_some() && new.detour.is_none() {
                        "the detour is no longer needed".to_owned()
                    } else {
                        format!("{to} is better")
                    };
                all.push(EventKind::PathChanged {
                    peer: peer.clone(),
                    from: from.clone(),
                    to: to.clone(),
                    why,
                });
            }

            let is_known = old.carrier != "-" && new.carrier != "-";
            if is_known && old.carrier != new.carrier {
                all.push(EventKind::CarrierChanged {
                    peer,
                    from: old.carrier.clone(),
                    to: new.carrier.clone(),
                    why: new.carrier_why.clone(),
                });
            }
        }
    }

    fn compare_containers(&self, before: &Self, all: &mut Vec<EventKind>) {
        for Container { name, ip, host, .. } in self.own_containers_not_in(before) {
            all.push(EventKind::ContainerAttached {
                container: name,
                ip,
                host,
            });
        }

        for Container { name, ip, host, .. } in before.own_containers_not_in(self) {
            all.push(EventKind::ContainerDetached {
                container: name,
                ip,
                host,
            });
        }
    }

    fn compare_services(&self, before: &Self, all: &mut Vec<EventKind>) {
        let changed = changed_services(&before.services, &self.services);
        all.extend(changed.into_iter().filter_map(|(old, new)| {
            let service = old.or(new)?.spec.shown_name();
            Some(match (old, new) {
                (None, _) => EventKind::ServiceCreated { service },
                (_, None) => EventKind::ServiceRemoved { service },
                _ => EventKind::ServiceChanged { service },
            })
        }));
    }

    fn compare_backends(&self, before: &Self, all: &mut Vec<EventKind>) {
        for (key, new) in &self.backends {
            let (service, endpoint) = key;
            let old = before.backends.get(key).map(|old| old.condition);
            let Some(container) = self.containers.get(endpoint) else {
                continue;
            };
            // A new backend that is ready is not worth an event besides that of its container.
            if old == Some(new.condition) || (old.is_none() && new.condition == Condition::Ready) {
                continue;
            }

            let service = service.clone();
            let backend = container.name.clone();
            let host = container.host.clone();
            all.extend(match new.condition {
                Condition::Ready => Some(EventKind::BackendReady {
                    service,
                    backend,
                    host,
                }),
                Condition::Failing => Some(EventKind::BackendFailing {
                    service,
                    backend,
                    host,
                    why: new.why.clone(),
                }),
                Condition::Draining => Some(EventKind::BackendDraining {
                    service,
                    backend,
                    host,
                }),
                Condition::Starting => None,
            });
        }
    }
}

/// Tells warnings apart without their texts, which may contain changing numbers.
fn identity(warning: &Warning) -> impl Ord {
    let subjects = [
        "node_name",
        "project",
        "service",
        "network",
        "net",
        "port",
        "node",
        "chain",
        "rule",
        "container",
    ];
    (
        &warning.code,
        subjects.map(|field| warning.fields.get(field)),
    )
}

fn peer_path(row: &PeerRow) -> PeerPath {
    let in_use = row.paths.iter().find(|path| path.in_use);
    let silent = row.paths.iter().filter(|path| path.unanswered > 0);
    PeerPath {
        peer: row.name.to_string(),
        carrier: row.carrier.clone(),
        carrier_why: row.carrier_why.clone(),
        path: in_use.map(describe_path),
        detour: row.detour.clone(),
        silent: silent.map(describe_path).collect(),
    }
}

#[cfg(test)]
mod tests {
    use weft_model::objects::{Check, HEALTH_LABEL, HealthCheck, Member, ServicePort, ServiceSpec};
    use weft_model::{AddressPlan, ClusterId, Proto};

    use super::*;

    fn label(text: &str) -> Label {
        Label::parse(text).unwrap()
    }

    fn view() -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new("10.32.0.0/12".parse().unwrap(), &cluster).unwrap();
        let mut view = View::empty(NodeId([1; 32]), cluster, plan);
        for (number, name) in [(1, "h1"), (2, "h2")] {
            let mut member = Member::new(NodeId([number; 32]), label(name));
            member.liveness = Liveness::Alive;
            view.members.push(member);
        }
        view
    }

    fn names(before: &View, after: &View) -> Vec<String> {
        let check = |view: &View, last| Snapshot::at(view, &[], Vec::new(), BTreeMap::new(), last);
        let before = check(before, None);
        let (happened, _) = check(after, Some(&before)).since(&before);
        happened.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn container_has_an_event_once_it_has_a_name() {
        let first = view();
        let mut attached = first.clone();
        let mut endpoint = Endpoint::new(EndpointId([7; 8]), first.me, [10, 32, 0, 7].into());
        attached.endpoints.push(endpoint.clone());
        let mut named = first.clone();
        endpoint.names = vec![label("web")];
        named.endpoints.push(endpoint);
        let check = |view: &View, last| Snapshot::at(view, &[], Vec::new(), BTreeMap::new(), last);
        let before = check(&first, None);
        let nameless = check(&attached, Some(&before));
        assert!(nameless.since(&before).0.is_empty());
        let (reported, _) = check(&named, Some(&nameless)).since(&nameless);
        let reported: Vec<String> = reported.iter().map(ToString::to_string).collect();
        assert_eq!(reported, ["web joined the network at 10.32.0.7 on h1"]);
        // It never gets a name.
        let mut waited = nameless.clone();
        let long_ago = Instant::now().checked_sub(NAME_TIMEOUT).unwrap();
        waited
            .nameless
            .values_mut()
            .for_each(|first_seen| *first_seen = long_ago);
        assert_eq!(check(&attached, Some(&waited)).since(&waited).0.len(), 1);
    }

    #[test]
    fn member_joins_fails_and_returns() {
        let first = view();
        let mut alone = first.clone();
        alone.members.pop();
        assert_eq!(names(&alone, &first), ["h2 joined the cluster"]);
        assert_eq!(names(&first, &alone), ["h2 was removed from the cluster"]);
        let with = |liveness| {
            let mut view = first.clone();
            view.members[1].liveness = liveness;
            view
        };
        let silent = with(Liveness::Silent);
        let text = "h2 is silent: new connections go to containers on other hosts";
        assert_eq!(names(&first, &silent), [text]);
        assert_eq!(names(&silent, &with(Liveness::Down)), ["h2 is down"]);
        assert_eq!(names(&with(Liveness::Down), &first), ["h2 is up"]);
        assert_eq!(names(&first, &first), [""; 0]);
    }

    #[test]
    fn containers_and_services_come_change_and_go() {
        let first = view();
        let mut second = first.clone();
        let mut web = Endpoint::new(EndpointId([3; 8]), NodeId([1; 32]), [10, 32, 0, 9].into());
        web.names = vec![label("web")];
        second.endpoints.push(web);
        let mut spec = ServiceSpec::new(label("web"), vec![ServicePort::new(Proto::Tcp, 80)]);
        spec.health = Some(HealthCheck::new(Check::Tcp));
        second.services.push(spec.at([10, 47, 0, 2].into()).into());
        let begun = [
            "web joined the network at 10.32.0.9 on h1",
            "service web was created",
        ];
        assert_eq!(names(&first, &second), begun);
        let judged = |output: &str| {
            let mut view = second.clone();
            let output = (HEALTH_LABEL.to_owned(), output.to_owned());
            view.endpoints[0].labels = [output].into();
            view
        };
        let failing = judged("web=failing@9:no answer");
        let fails = "web on h1 is failing in service web: no answer";
        assert_eq!(names(&second, &failing), [fails]);
        let ready = "web on h1 is ready for service web";
        assert_eq!(names(&failing, &judged("web=ready@9")), [ready]);
        let ended = [
            "web (10.32.0.9 on h1) left the network",
            "service web was removed",
        ];
        assert_eq!(names(&second, &first), ended);
    }

    #[test]
    fn warning_is_reported_at_its_begin_and_end() {
        let view = view();
        let warning = |text: &str| Warning {
            code: "network-nearly-full".to_owned(),
            text: text.to_owned(),
            remedy: None,
            severity: None,
            subject: None,
            fields: BTreeMap::from([("network".to_owned(), "blue".to_owned())]),
        };
        let check = |warnings| Snapshot::at(&view, &[], warnings, BTreeMap::new(), None);
        let (quiet, low) = (check(Vec::new()), check(vec![warning("3 left")]));
        let (happened, begun) = low.since(&quiet);
        assert_eq!((happened, begun.len()), (Vec::new(), 1));
        let (happened, begun) = check(vec![warning("2 left")]).since(&low);
        assert_eq!((happened, begun.len()), (Vec::new(), 0));
        let (happened, _) = quiet.since(&low);
        assert_eq!(happened[0].to_string(), "resolved: 3 left");
    }

    #[test]
    fn changed_path_has_a_reason() {
        let view = view();
        let row = |path: &str, silent: Option<&str>| {
            let path_row = |path: &str, in_use| weft_model::control::PathRow {
                path: Some(path.parse().unwrap()),
                tcp: false,
                relay: None,
                source: None,
                in_use,
                answered: true,
                unanswered: u32::from(!in_use),
                rtt_ms: None,
                loss_percent: None,
                mtu: None,
                why: String::new(),
            };
            let mut paths = vec![path_row(path, true)];
            paths.extend(silent.map(|path| path_row(path, false)));
            let json = serde_json::json!({
                "node": "bbbbbbbb", "name": "h2", "liveness": "alive", "carrier": "udp",
                "carrier_why": "",
                "path": path, "rtt_ms": null, "handshake_age_secs": null, "tx_bytes": 0,
                "rx_bytes": 0, "mtu": null,
                "paths": serde_json::to_value(paths).unwrap()
            });
            serde_json::from_value::<PeerRow>(json).unwrap()
        };
        let (one, two) = ("192.0.2.1:6783", "198.51.100.1:6783");
        let before = Snapshot::at(&view, &[row(one, None)], Vec::new(), BTreeMap::new(), None);
        let reported = |after: PeerRow| {
            let (happened, _) =
                Snapshot::at(&view, &[after], Vec::new(), BTreeMap::new(), None).since(&before);
            happened.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let lost = format!("h2 is reached at {two} instead of {one}: {one} does not answer");
        assert_eq!(reported(row(two, Some(one))), [lost]);
        let better = format!("h2 is reached at {two} instead of {one}: {two} is better");
        assert_eq!(reported(row(two, None)), [better]);
    }
}
