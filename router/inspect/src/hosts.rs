//! Version and warnings of every host, for `weft status --cluster`.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use weft_host::core_thread::Core;
use weft_host::members::MAX_CONCURRENT;
use weft_model::control::{Severity, Status, Warning};
use weft_model::diagnostics::{MAX_DIAGNOSTICS, Question, StatusPart};
use weft_model::objects::Liveness;
use weft_model::shell::is_harmless;
use weft_model::text::{clean, plain};
use weft_model::view::View;
use weft_model::{Label, NodeId};

/// Time for all answers of all hosts. The command must end within 5 s.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Time before a host that has refused a query, or has not answered it, is asked again.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Number of warnings after which a host is not asked for more.
const MAX_WARNINGS: usize = 100;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HostStatus {
    pub name: Label,
    /// Short id.
    pub node: String,
    pub me: bool,
    pub state: HostState,
    pub version: Option<String>,
    /// The worst first.
    pub warnings: Vec<Warning>,
    /// Number of further warnings.
    pub omitted: usize,
}

/// Sorts the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HostState {
    Down,
    TooOld,
    NoAnswer,
    Error,
    Warning,
    Ok,
}

impl HostStatus {
    /// Drops the commands of another host that must not be offered to a person.
    #[must_use]
    pub fn with_checked_remedies(mut self) -> Self {
        for warning in &mut self.warnings {
            warning
                .remedy
                .take_if(|command| !self.me && !is_harmless(command));
        }
        self
    }

    pub fn set_warnings(&mut self, mut warnings: Vec<Warning>) {
        warnings.sort_by_key(Warning::urgency);
        self.state = match warnings.first().map(|worst| worst.severity) {
            None | Some(Some(Severity::Note)) => HostState::Ok,
            Some(Some(Severity::Error)) => HostState::Error,
            Some(_) => HostState::Warning,
        };
        self.warnings = warnings;
    }
}

/// Asks all members in parallel. `own` is this host's status.
pub async fn collect(core: &Core, view: &View, own: &Status) -> Vec<HostStatus> {
    let mut others = Vec::new();
    let mut hosts = Vec::new();

    for member in &view.members {
        let id = member.id;
        let mut host = HostStatus {
            name: member.name.clone(),
            node: id.short(),
            me: id == view.me,
            state: HostState::NoAnswer,
            version: None,
            warnings: Vec::new(),
            omitted: 0,
        };

        if host.me {
            host.version = Some(own.version.clone());
            host.set_warnings(own.warning_details.clone());
        } else if view.is_too_old(&id) {
            host.state = HostState::TooOld;
        } else if member.liveness == Liveness::Down {
            host.state = HostState::Down;
        } else {
            others.push((id, host));
            continue;
        }
        hosts.push(host);
    }

    let core = core.clone();
    let query = move |id, skip| {
        let core = core.clone();
        async move {
            core.ask_with_retry(id, &Question::Status { skip })
                .await
                .ok()
        }
    };
    hosts.extend(ask_all(others, TIMEOUT, query).await);
    sort(&mut hosts);
    hosts
}

/// Fills in the rows of these hosts. `query` asks a host for its warnings after the first ones.
async fn ask_all<F: Future<Output = Option<StatusPart>> + Send>(
    hosts: Vec<(NodeId, HostStatus)>,
    timeout: Duration,
    query: impl Fn(NodeId, usize) -> F + Clone + Send + 'static,
) -> Vec<HostStatus> {
    let deadline = Instant::now() + timeout;
    let slots = Arc::new(Semaphore::new(MAX_CONCURRENT));
    let mut tasks = JoinSet::new();

    for (id, mut host) in hosts {
        let (slots, query) = (slots.clone(), query.clone());
        tasks.spawn(async move {
            // The row keeps the parts that arrive in time.
            let queries = ask(&mut host, &slots, move |skip| query(id, skip));
            let _ = timeout_at(deadline, queries).await;
            host
        });
    }
    tasks.join_all().await
}

pub fn sort(hosts: &mut [HostStatus]) {
    hosts.sort_by(|a, b| (a.state, &a.name).cmp(&(b.state, &b.name)));
}

async fn ask<F: Future<Output = Option<StatusPart>>>(
    host: &mut HostStatus,
    slots: &Semaphore,
    query: impl Fn(usize) -> F,
) {
    while host.warnings.len() < MAX_WARNINGS {
        let skip = host.warnings.len();
        let slot = slots.acquire().await;
        let answer = query(skip).await;
        drop(slot);

        // A query expires while it waits for a slow handshake.
        let Some(part) = answer else {
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        };

        let mut warnings = std::mem::take(&mut host.warnings);
        warnings.extend(part.warnings.into_iter().map(cleaned));
        host.omitted = part.total.saturating_sub(warnings.len());
        host.version = Some(plain(part.version));
        host.set_warnings(warnings);
        if host.omitted == 0 || host.warnings.len() == skip {
            return;
        }
    }
}

fn cleaned(mut warning: Warning) -> Warning {
    clean(&mut warning.code);
    clean(&mut warning.text);
    warning.remedy = warning.remedy.map(plain);
    warning
}

/// Encodes as many warnings after the first `skip` as fit one answer.
pub fn for_member(version: String, mut warnings: Vec<Warning>, skip: usize) -> Vec<u8> {
    // The host that asks has those about services itself.
    warnings.sort_by_key(|warning| (warning.is_about_service(), warning.severity));
    let mut part = StatusPart {
        version,
        total: warnings.len(),
        // No more than these could fit.
        warnings: warnings.into_iter().skip(skip).take(16).collect(),
    };

    loop {
        let bytes = serde_json::to_vec(&part).expect("plain structs with string keys");
        match &mut part.warnings[..] {
            _ if bytes.len() <= MAX_DIAGNOSTICS => return bytes,
            [only] => shorten(only),
            _ => _ = part.warnings.pop(),
        }
    }
}

/// Drops the parts that repeat the text, and then the end of the text.
fn shorten(warning: &mut Warning) {
    if !warning.fields.is_empty() {
        warning.fields.clear();
    } else if warning.remedy.take().is_none() && warning.subject.take().is_none() {
        let length = warning.text.chars().count() * 9 / 10;
        warning.text = warning.text.chars().take(length).chain(['…']).collect();
    }
}

#[cfg(test)]
mod tests {
    use weft_host::warning::{DaemonWarning, to_warning};

    use super::*;

    #[test]
    fn question_and_answer_keep_their_format() {
        let golden = include_str!("../../../tests/vectors/0.6.0/host-status.json").trim();
        let read: (Question, StatusPart) = serde_json::from_str(golden).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), golden);
    }

    #[test]
    fn another_host_s_remedy_stays_only_if_it_is_harmless() {
        let is_offered = |command: &str, me| {
            let warning = Warning {
                remedy: Some(command.to_owned()),
                ..to_warning(&DaemonWarning::NoAdministrator)
            };
            let host = HostStatus {
                me,
                warnings: vec![warning],
                ..hosts(1).remove(0).1
            };
            host.with_checked_remedies().warnings[0].remedy.is_some()
        };

        assert!(is_offered("weft node drain --undo", false));
        for other in ["weft restart; echo MARK", "weft node rm h1", "weft reset"] {
            assert!(is_offered(other, true) && !is_offered(other, false));
        }
    }

    fn hosts(count: u8) -> Vec<(NodeId, HostStatus)> {
        let host = |n| HostStatus {
            name: format!("h{n}").parse().unwrap(),
            node: String::new(),
            me: false,
            state: HostState::NoAnswer,
            version: None,
            warnings: Vec::new(),
            omitted: 0,
        };
        (0..count).map(|n| (NodeId([n; 32]), host(n))).collect()
    }

    #[tokio::test]
    async fn fifty_hosts_are_asked_at_once_and_again_after_a_lost_query() {
        let all_wait = Arc::new(tokio::sync::Barrier::new(50));
        let queried = Arc::new(parking_lot::Mutex::new(std::collections::BTreeSet::new()));
        let query = move |id, _| {
            let is_first = queried.lock().insert(id);
            let all_wait = all_wait.clone();
            async move {
                all_wait.wait().await;
                (!is_first).then(|| StatusPart {
                    version: "1.0.0".to_owned(),
                    total: 0,
                    warnings: Vec::new(),
                })
            }
        };

        let rows = ask_all(hosts(50), Duration::from_secs(60), query).await;
        let states: Vec<_> = rows.iter().map(|row| row.state).collect();
        assert_eq!(states, [HostState::Ok; 50]);
    }

    #[tokio::test]
    async fn deadline_also_ends_the_wait_for_a_slot() {
        let silent = |_, _| std::future::pending();
        let rows = ask_all(hosts(200), Duration::from_millis(1), silent).await;
        let states: Vec<_> = rows.iter().map(|row| row.state).collect();
        assert_eq!(states, [HostState::NoAnswer; 200]);
    }

    #[test]
    fn long_warning_is_shortened_and_hides_no_other() {
        let long = DaemonWarning::DiskStalled {
            file: "ä".repeat(2000).into(),
        };
        let all = vec![
            to_warning(&DaemonWarning::NoAdministrator),
            to_warning(&long),
        ];

        for (skip, code) in [(0, "disk-stalled"), (1, "no-administrator")] {
            let bytes = for_member("1.0.0".to_owned(), all.clone(), skip);
            let part: StatusPart = serde_json::from_slice(&bytes).unwrap();
            assert!(bytes.len() <= MAX_DIAGNOSTICS);
            assert_eq!((part.total, part.warnings[0].code.as_str()), (2, code));
        }
    }
}
