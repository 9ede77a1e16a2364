//! Health of an endpoint, as its own host reports it: results of health checks, and whether it is
//! being drained.
//!
//! It is stored in a label of the endpoint, because every version keeps labels, and so that it
//! disappears with the endpoint. The label of a host's own endpoint applies to all containers of
//! the host.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ServiceName;

pub const HEALTH_LABEL: &str = "weft.health";
/// Label with a [`Condition`] by the engine's own health check. Absent while that passes, and
/// without one.
pub const ENGINE_HEALTH_LABEL: &str = "weft.engine-health";
/// Longest reason of a failed check, in bytes. The endpoint's record has other content, too.
const MAX_WHY: usize = 80;

/// Whether a backend can serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Condition {
    /// It has not passed a check yet.
    Starting,
    /// It passed the last check, or there is none.
    Ready,
    /// It failed the last check.
    Failing,
    /// It will stop soon: it keeps its connections, but gets no new ones.
    Draining,
}

impl Condition {
    pub(super) const ALL: [Condition; 4] = [
        Condition::Starting,
        Condition::Ready,
        Condition::Failing,
        Condition::Draining,
    ];

    /// Name in output and in the label.
    pub fn word(self) -> &'static str {
        match self {
            Condition::Starting => "starting",
            Condition::Ready => "ready",
            Condition::Failing => "failing",
            Condition::Draining => "draining",
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.word())
    }
}

/// A condition with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckResult {
    pub condition: Condition,
    /// Why the last failed check failed.
    pub why: Option<String>,
    /// The backend is failing, and has answered no since it last passed.
    pub has_declined: bool,
}

impl CheckResult {
    /// A condition without a reason.
    pub fn just(condition: Condition) -> Self {
        Self {
            condition,
            why: None,
            has_declined: false,
        }
    }

    /// The result of a failed check, with a shortened reason.
    pub fn failing(why: &str) -> Self {
        Self {
            why: Some(short_reason(why)),
            ..Self::just(Condition::Failing)
        }
    }

    /// Whether `reported` has the same information. Reasons may be missing, because a record may
    /// have no room for them.
    pub fn is_reported_by(&self, reported: &Self) -> bool {
        let is_same = self.condition != Condition::Failing || self.why == reported.why;
        self.condition == reported.condition
            && self.has_declined == reported.has_declined
            && (is_same || reported.why.is_none())
    }
}

/// A result and its beginning in seconds since 1970, which is absent before the first report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthState {
    pub result: CheckResult,
    pub since: Option<u64>,
}

impl HealthState {
    pub fn is_ready(&self) -> bool {
        self.result.condition == Condition::Ready
    }

    /// A condition without further information.
    pub fn just(condition: Condition) -> Self {
        Self {
            result: CheckResult::just(condition),
            since: None,
        }
    }
}

/// Whether a replica listens on the TCP ports that its services lead to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Listeners {
    /// Also the state of a container without replicas, for which nothing is reported.
    #[default]
    Open,
    /// It has not listened on any port since its start.
    Starting,
    /// Nothing listens on these ports. At most [`Self::MAX_CLOSED`], so that they fit the record.
    Closed(BTreeSet<u16>),
}

impl Listeners {
    pub const MAX_CLOSED: usize = 4;

    pub fn lacks(&self, port: u16) -> bool {
        match self {
            Self::Open => false,
            Self::Starting => true,
            Self::Closed(ports) => ports.contains(&port),
        }
    }
}

/// Everything that is reported about an endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Beginning of the draining, in seconds since 1970.
    pub draining: Option<u64>,
    /// Beginning of a stop, or of a drain's wait. It gets no new connections, but keeps its UDP
    /// flows. Unlike `draining`, its host ends this state by itself.
    pub stopping: Option<u64>,
    /// Its servers listen on IPv4 only.
    pub ipv4_only: bool,
    /// Its servers listen on IPv6 only.
    pub ipv6_only: bool,
    pub listeners: Listeners,
    /// Ports at which a replica listens, but leaves connections waiting. At most
    /// [`Listeners::MAX_CLOSED`].
    pub stalled: BTreeSet<u16>,
    /// Result of each service's check.
    pub services: BTreeMap<ServiceName, HealthState>,
}

impl Health {
    /// Since when it is drained or stopping.
    pub fn withdrawn_since(&self) -> Option<u64> {
        self.draining.or(self.stopping)
    }

    /// Sets the results of all checks. A result that is unchanged keeps its beginning.
    pub fn set_results(&mut self, results: BTreeMap<ServiceName, CheckResult>, now: u64) {
        let before = std::mem::take(&mut self.services);
        for (name, result) in results {
            let since = match before.get(&name) {
                Some(old) if old.result.condition == result.condition => old.since,
                _ => Some(now),
            };
            self.services.insert(name, HealthState { result, since });
        }
    }
}

/// Reduces a text of a program or another host to one short line without control characters and
/// separators.
pub(super) fn short_reason(text: &str) -> String {
    let mut plain: String = text
        .chars()
        .map(|c| if c == ';' || c.is_control() { ' ' } else { c })
        .collect();
    let end = (0..=MAX_WHY).rev().find(|at| plain.is_char_boundary(*at));
    plain.truncate(end.unwrap_or_default());
    plain
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Label;

    fn name(text: &str) -> ServiceName {
        Label::parse(text).unwrap()
    }

    fn failing(why: &str) -> CheckResult {
        CheckResult {
            why: Some(why.to_owned()),
            ..CheckResult::just(Condition::Failing)
        }
    }

    #[test]
    fn the_label_is_read_back() {
        let text =
            "*=draining@9;ipv4-only;api=ready@7;web=failing@8:connection refused: 10.32.0.9:80";
        let health = Health::read(text);
        assert_eq!(health.draining, Some(9));
        assert_eq!(health.services.len(), 2);
        assert_eq!(health.label(true).as_deref(), Some(text));
        let short = "*=draining@9;ipv4-only;api=ready@7;web=failing@8";
        assert_eq!(health.label(false).as_deref(), Some(short));
        assert_eq!(Health::default().label(true), None);
    }

    #[test]
    fn an_answer_of_no_is_reported_also_without_reasons() {
        let text = "api=failing@7:status 503;no;db=failing@8:no;web=failing@9";
        let health = Health::read(text);
        let declined = health.services.values().map(|one| one.result.has_declined);
        assert_eq!(declined.collect::<Vec<_>>(), [true, false, false]);
        assert_eq!(health.label(true).as_deref(), Some(text));
        let short = "api=failing@7;no;db=failing@8;web=failing@9";
        assert_eq!(health.label(false).as_deref(), Some(short));
    }

    #[test]
    fn stop_and_listeners_are_read_back() {
        for text in ["*=draining@9:stopping;closed=80,443", "starting"] {
            let health = Health::read(text);
            assert!(health.listeners.lacks(443) && health.draining.is_none());
            assert_eq!(health.label(false).as_deref(), Some(text));
        }
    }

    #[test]
    fn entries_of_later_versions_are_ignored() {
        let health = Health::read("web=dreaming@1;;*=odd@2;api=ready@7;x");
        assert_eq!(health.label(true).as_deref(), Some("api=ready@7"));
    }

    #[test]
    fn texts_of_others_cannot_add_entries_or_control_characters() {
        let why = format!("a;b=ready@1\n\u{1b}[2J{}", "\u{e9}".repeat(90));
        let mut health = Health::default();
        health.set_results(BTreeMap::from([(name("web"), failing(&why))]), 5);
        let label = health.label(true).unwrap();
        assert!(!label.contains([';', '\n', '\u{1b}']), "{label}");
        assert!(label.len() < MAX_WHY + 30, "{label}");
        assert_eq!(Health::read(&label).services.len(), 1);
    }

    #[test]
    fn a_condition_keeps_its_beginning_while_it_lasts() {
        let (web, api) = (name("web"), name("api"));
        let mut health = Health::default();
        let both = [(web.clone(), failing("one")), (api, failing("one"))];
        health.set_results(BTreeMap::from(both), 5);
        health.set_results(BTreeMap::from([(web.clone(), failing("two"))]), 6);
        assert_eq!(health.services.len(), 1);
        assert_eq!(health.services[&web].since, Some(5));
        let ready = CheckResult::just(Condition::Ready);
        health.set_results(BTreeMap::from([(web.clone(), ready)]), 7);
        assert_eq!(health.services[&web].since, Some(7));
    }
}
