//! Schedules health checks and evaluates their results. No I/O: the caller performs the checks and
//! provides the time.
//!
//! ```text
//!             first success                 2 failures in a row
//!  starting ----------------> ready <---------------------------> failing
//!      \                               one success                   ^
//!       \-------------------- 6 failures in a row ------------------/
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use weft_model::objects::{CheckResult, Condition, Endpoint, HealthCheck, Service};
use weft_model::view::View;
use weft_model::{Backoff, EndpointId, ServiceName};

use super::failure::Failure;

pub(super) type Key = (EndpointId, ServiceName);

/// First interval of checks for backends that are starting or have just failed. It is doubled after
/// each check.
const FIRST_RECHECK: Duration = Duration::from_millis(100);
const RECHECK: Backoff = Backoff::new(FIRST_RECHECK, FIRST_RECHECK.saturating_mul(1024));
/// Failures in a row after which a backend is failing. A single one may be a lost packet.
const FAILURES: u32 = 2;
/// Like [`FAILURES`] for a backend that is starting, which may take a while: six checks take three
/// seconds.
const FAILURES_AT_START: u32 = 6;
/// Limit for concurrent checks.
const MAX_AT_ONCE: usize = 64;

/// A check to perform now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DueCheck {
    pub(crate) key: Key,
    /// Unique number.
    pub(crate) number: u64,
    pub(crate) ip: Ipv4Addr,
    /// `None` if only the engine is queried.
    pub(crate) port: Option<u16>,
    /// Connections to this port must start with a PROXY protocol header.
    pub(super) wants_header: bool,
    pub(crate) health: HealthCheck,
}

/// State of one backend of one service.
struct Watched {
    ip: Ipv4Addr,
    port: Option<u16>,
    wants_header: bool,
    health: HealthCheck,
    result: CheckResult,
    /// Number of failures in a row.
    failures: u32,
    /// Reason for the last failure. A new reason is reported only when it occurs twice in a row.
    last_why: Option<String>,
    /// The backend has answered no since it last passed. A later timeout does not take that back.
    has_declined: bool,
    due: Instant,
    /// Number of the check that is in progress.
    running: Option<u64>,
}

/// All backends of this host with a health check.
#[derive(Default)]
pub(super) struct Schedule {
    watched: BTreeMap<Key, Watched>,
    /// Ready backends of services that refuse connections without one.
    leaders: BTreeMap<ServiceName, BTreeSet<EndpointId>>,
    /// Number of the last check.
    number: u64,
}

impl Schedule {
    /// Updates the backends from a new view.
    pub(super) fn update(&mut self, now: Instant, view: &View) {
        let checked = view.services.iter().filter(|s| s.spec.health.is_some());
        let mut watched = BTreeMap::new();
        let mut watch = |service: &Service, endpoint: &Endpoint| {
            let key = (endpoint.id, service.spec.name.clone());
            let before = self.watched.remove(&key);
            if let Some(backend) = Watched::of(now, service, endpoint, before) {
                watched.insert(key, backend);
            }
        };

        for service in checked {
            for endpoint in view.own_endpoints().filter(|e| service.selects(e)) {
                watch(service, endpoint);
            }
        }
        for endpoint in view.own_endpoints() {
            if let Some(own) = endpoint.own_check() {
                watch(&own, endpoint);
            }
        }

        self.watched = watched;
        self.update_leaders(now, view);
    }

    /// If a service refuses connections without a ready backend, its backends are mostly replicas
    /// with a leader. When one becomes ready, the others are checked at once, because a former
    /// leader would get half of the connections until its next check.
    fn update_leaders(&mut self, now: Instant, view: &View) {
        let refusing = view.services.iter().filter(|s| s.refuses_unready());
        let leaders = refusing.map(|service| {
            let mut backends = view.selected(service);
            backends.retain(|e| view.health_of(service, e).result.condition == Condition::Ready);
            let ids = backends.iter().map(|e| e.id).collect();
            (service.spec.name.clone(), ids)
        });
        let before = std::mem::replace(&mut self.leaders, leaders.collect());

        for ((id, service), watched) in &mut self.watched {
            let former = before.get(service);
            let has_new_leader = self
                .leaders
                .get(service)
                .into_iter()
                .flatten()
                .any(|leader| leader != id && former.is_none_or(|former| !former.contains(leader)));
            if has_new_leader {
                watched.due = watched.due.min(now);
            }
        }
    }

    /// Time of the next check.
    pub(super) fn deadline(&self) -> Option<Instant> {
        if self.running() >= MAX_AT_ONCE {
            return None;
        }
        let waiting = self.watched.values().filter(|w| w.running.is_none());
        waiting.map(|w| w.due).min()
    }

    /// Returns the checks that are due. Each backend is skipped until [`Self::record`].
    pub(super) fn due_checks(&mut self, now: Instant) -> Vec<DueCheck> {
        let room = MAX_AT_ONCE.saturating_sub(self.running());
        let due = self
            .watched
            .iter_mut()
            .filter(|(_, w)| w.running.is_none() && w.due <= now);

        let mut checks = Vec::new();
        for (key, watched) in due.take(room) {
            self.number += 1;
            watched.running = Some(self.number);
            checks.push(DueCheck {
                key: key.clone(),
                number: self.number,
                ip: watched.ip,
                port: watched.port,
                wants_header: watched.wants_header,
                health: watched.health.clone(),
            });
        }
        checks
    }

    fn running(&self) -> usize {
        self.watched
            .values()
            .filter(|w| w.running.is_some())
            .count()
    }

    /// Handles the result of a check. It is ignored if the check has changed since it started.
    pub(super) fn record(&mut self, now: Instant, due: &DueCheck, answer: Result<(), Failure>) {
        if let Some(watched) = self.watched.get_mut(&due.key)
            && watched.running == Some(due.number)
        {
            watched.record(now, answer);
        }
    }

    /// Returns all results of the endpoints for which the cluster has outdated ones.
    pub(super) fn changes(
        &self,
        view: &View,
    ) -> Vec<(EndpointId, BTreeMap<ServiceName, CheckResult>)> {
        let mut changes = Vec::new();
        for endpoint in view.own_endpoints() {
            let results = self.found(endpoint.id);
            let reported = &endpoint.health().services;
            let all_reported = results.len() == reported.len()
                && results.iter().all(|(name, result)| {
                    reported
                        .get(name)
                        .is_some_and(|reported| result.is_reported_by(&reported.result))
                });
            if !all_reported {
                changes.push((endpoint.id, results));
            }
        }
        changes
    }

    /// Returns the results for an endpoint. Backends without a result yet are left out.
    fn found(&self, id: EndpointId) -> BTreeMap<ServiceName, CheckResult> {
        let mine = self.watched.iter().filter(|((of, _), _)| *of == id);
        let known = mine.filter(|(_, w)| w.result.condition != Condition::Starting);
        known
            .map(|((_, name), w)| (name.clone(), w.result.clone()))
            .collect()
    }
}

impl Watched {
    /// A new daemon continues with the last reported state.
    fn of(
        now: Instant,
        service: &Service,
        endpoint: &Endpoint,
        before: Option<Self>,
    ) -> Option<Self> {
        let health = service.spec.health.clone()?;
        let port = health.checked_port(&service.spec.ports);
        let wants_header = port.is_some_and(|port| service.has_proxy_header_on(port));
        let ip = endpoint.ip;

        if let Some(before) = before {
            let is_same = before.ip == ip
                && before.port == port
                && before.wants_header == wants_header
                && before.health == health;
            if is_same {
                return Some(before);
            }
            // The condition stays until the new check has a result.
            return Some(Self {
                ip,
                port,
                wants_header,
                health,
                failures: 0,
                has_declined: false,
                due: now,
                running: None,
                ..before
            });
        }

        let reported = endpoint.health().services.get(&service.spec.name).cloned();
        let result = reported.map_or(CheckResult::just(Condition::Starting), |one| one.result);
        Some(Self {
            ip,
            port,
            wants_header,
            health,
            has_declined: result.has_declined,
            result,
            failures: 0,
            last_why: None,
            due: now,
            running: None,
        })
    }

    fn record(&mut self, now: Instant, answer: Result<(), Failure>) {
        self.running = None;
        let interval = Duration::from_millis(self.health.interval_ms.into());
        match answer {
            Ok(()) => {
                self.failures = 0;
                self.has_declined = false;
                self.result.condition = Condition::Ready;
                self.due = now + interval;
            }
            Err(why) => {
                self.failures = self.failures.saturating_add(1);
                self.has_declined |= why.is_answer();
                self.due = now + RECHECK.delay(self.failures - 1).min(interval);

                let tolerated = match self.result.condition {
                    Condition::Starting => FAILURES_AT_START,
                    _ => FAILURES,
                };
                let found = CheckResult::failing(&why.to_string());
                let last = std::mem::replace(&mut self.last_why, found.why.clone());
                let may_report = self.result.condition != Condition::Failing || last == found.why;
                if self.failures >= tolerated && may_report {
                    self.result = found;
                }
            }
        }
        self.result.has_declined = self.has_declined && self.result.condition == Condition::Failing;
    }
}

#[cfg(test)]
mod tests {
    use weft_model::objects::{Check, HEALTH_LABEL, ServicePort, ServiceSpec, WhenUnready};
    use weft_model::{AddressPlan, ClusterId, Label, NodeId, Proto};

    use super::*;

    const ME: NodeId = NodeId([1; 32]);
    const ID: EndpointId = EndpointId([7; 8]);

    fn web() -> Label {
        Label::parse("web").unwrap()
    }

    fn view(label: Option<&str>) -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new("10.32.0.0/12".parse().unwrap(), &cluster).unwrap();
        let mut view = View::empty(ME, cluster, plan);
        for (id, node) in [(ID, ME), (EndpointId([8; 8]), NodeId([2; 32]))] {
            let mut endpoint = Endpoint::new(id, node, [10, 32, 0, id.0[0]].into());
            endpoint.names = vec![web()];
            let label = label.map(|label| (HEALTH_LABEL.to_owned(), label.to_owned()));
            endpoint.labels.extend(label);
            view.endpoints.push(endpoint);
        }
        let port = ServicePort::new(Proto::Tcp, 80).to(8000);
        let spec = ServiceSpec {
            health: Some(HealthCheck::new(Check::Tcp)),
            ..ServiceSpec::new(web(), vec![port])
        };
        view.services = vec![spec.at([10, 47, 0, 2].into()).into()];
        view
    }

    fn reported(schedule: &Schedule, view: &View) -> Vec<Condition> {
        let changes = schedule.changes(view).into_iter();
        let found = changes.flat_map(|(_, found)| found.into_values());
        found.map(|result| result.condition).collect()
    }

    /// Repeats due checks with the same result until there is something to report.
    fn until_reported(
        schedule: &mut Schedule,
        view: &View,
        mut now: Instant,
        answer: &Result<(), String>,
    ) -> (Instant, Condition) {
        loop {
            now = schedule.deadline().unwrap().max(now);
            for due in schedule.due_checks(now) {
                schedule.record(now, &due, answer.clone().map_err(Failure::EngineStatus));
            }
            if let [condition] = reported(schedule, view)[..] {
                return (now, condition);
            }
        }
    }

    #[test]
    fn backends_of_this_host_are_checked_one_check_at_a_time() {
        let (now, view) = (Instant::now(), view(None));
        let mut schedule = Schedule::default();
        schedule.update(now, &view);
        let due_checks = schedule.due_checks(now);
        let [due] = &due_checks[..] else {
            panic!("{due_checks:?}")
        };
        assert_eq!(due.key, (ID, web()));
        assert_eq!((due.ip, due.port), ([10, 32, 0, 7].into(), Some(8000)));
        schedule.update(now, &view);
        assert_eq!(
            (schedule.due_checks(now), schedule.deadline()),
            (vec![], None)
        );
        schedule.record(now, due, Ok(()));
        assert_eq!(schedule.deadline(), Some(now + Duration::from_secs(5)));
        assert_eq!(reported(&schedule, &view), [Condition::Ready]);
    }

    #[test]
    fn an_answer_of_no_counts_until_the_backend_passes() {
        let view = view(Some("web=ready@1"));
        let mut schedule = Schedule::default();
        schedule.update(Instant::now(), &view);
        let mut has_declined = |answer| {
            let now = schedule.deadline().unwrap();
            let due = schedule.due_checks(now).remove(0);
            schedule.record(now, &due, answer);
            schedule.found(ID)[&web()].has_declined
        };
        let no = || Err(Failure::NotServing);
        let timeout = || Err(Failure::Timeout { millis: 1 });

        let answers = [
            no(),
            timeout(),
            timeout(),
            Ok(()),
            timeout(),
            timeout(),
            no(),
        ];
        let expected = [false, true, true, false, false, false, true];
        assert_eq!(answers.map(&mut has_declined), expected);
    }

    #[test]
    fn new_leader_triggers_checks_of_the_others() {
        let (now, mut view) = (Instant::now(), view(None));
        let mut service = (*view.services[0]).clone();
        service.spec.when_unready = Some(WhenUnready::Refuse);
        view.services = vec![service.into()];
        let mut schedule = Schedule::default();
        schedule.update(now, &view);
        let due = schedule.due_checks(now).remove(0);
        schedule.record(now, &due, Ok(()));
        schedule.update(now, &view);
        assert_eq!(schedule.deadline(), Some(now + Duration::from_secs(5)));
        let mut elected = view.clone();
        let ready = (HEALTH_LABEL.to_owned(), "web=ready@1".to_owned());
        elected.endpoints[1].labels.extend([ready]);
        schedule.update(now, &elected);
        assert_eq!(schedule.deadline(), Some(now));
    }

    #[test]
    fn changed_check_starts_again() {
        let (now, mut view) = (Instant::now(), view(None));
        let mut schedule = Schedule::default();
        schedule.update(now, &view);
        let old = schedule.due_checks(now).remove(0);
        let mut service = (*view.services[0]).clone();
        let path = Check::Http {
            tls: false,
            path: "/ready".to_owned(),
            status: None,
        };
        service.spec.health = Some(HealthCheck::new(path));
        view.services = vec![service.into()];
        schedule.update(now, &view);
        let new = schedule.due_checks(now).remove(0);
        schedule.record(now, &old, Ok(()));
        assert_eq!(reported(&schedule, &view), []);
        schedule.record(now, &new, Ok(()));
        assert_eq!(reported(&schedule, &view), [Condition::Ready]);
    }

    #[test]
    fn repeated_failures_are_reported_with_the_reason() {
        let begin = Instant::now();
        let refused = Err("connection refused".to_owned());
        let starting = view(None);
        let mut schedule = Schedule::default();
        schedule.update(begin, &starting);
        let (end, condition) = until_reported(&mut schedule, &starting, begin, &refused);
        assert_eq!(condition, Condition::Failing);
        let took = end - begin;
        assert!(
            took > Duration::from_secs(1) && took < Duration::from_secs(4),
            "{took:?}"
        );

        let ready = view(Some("web=ready@1"));
        let mut schedule = Schedule::default();
        schedule.update(begin, &ready);
        assert_eq!(reported(&schedule, &ready), []);
        let (end, condition) = until_reported(&mut schedule, &ready, begin, &refused);
        assert_eq!(
            (end - begin, condition),
            (FIRST_RECHECK, Condition::Failing)
        );
        let found = schedule.changes(&ready).remove(0).1.remove(&web()).unwrap();
        assert_eq!(found.why.as_deref(), Some("connection refused"));
    }

    #[test]
    fn new_reason_is_reported_when_it_occurs_twice() {
        let failing = view(Some("web=failing@1:status 503"));
        let mut schedule = Schedule::default();
        let mut now = Instant::now();
        schedule.update(now, &failing);
        let mut reported = Vec::new();
        for why in ["503", "404", "404", "404"] {
            now = schedule.deadline().unwrap().max(now);
            let due = schedule.due_checks(now).remove(0);
            schedule.record(
                now,
                &due,
                Err(Failure::EngineStatus(format!("status {why}"))),
            );
            reported.push(schedule.changes(&failing).len());
        }
        assert_eq!(reported, [0, 0, 1, 1]);
    }

    #[test]
    fn result_is_removed_with_its_service() {
        let mut view = view(Some("web=failing@1:it is broken"));
        view.services.clear();
        let mut schedule = Schedule::default();
        schedule.update(Instant::now(), &view);
        assert_eq!(schedule.changes(&view), [(ID, BTreeMap::new())]);
        assert_eq!(schedule.deadline(), None);
    }
}
