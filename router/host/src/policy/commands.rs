//! Commands for policy rules.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use weft_core::node::Command;
use weft_model::admissions::is_limited;
use weft_model::binding::bind_rules;
use weft_model::diagnostics::Question;
use weft_model::explain::{self, Facts};
use weft_model::labels::Selected;
use weft_model::objects::{
    ALLOW_FROM_LABEL, DeclarationRow, Domain, Endpoint, Explanation, ModeSpec, PolicyChange,
    PolicyChanges, PolicyMode, PolicyView, Rule, RuleRow, Selector, Suggestions, UnmatchedRow,
};
use weft_model::rule_advice::{is_in_cluster, notes, objection, unenforced_networks};
use weft_model::suggestions::{bound_forms, disambiguated, qualify, superseded_by};
use weft_model::text::clean;
use weft_model::view::{View, node_name};
use weft_model::{ErrorKind, NodeId};

use super::bindings::stored_view;
use super::routes;
use crate::containers::Containers;
use crate::core_thread::Core;
use crate::error::ApiError;
use crate::members::portion;
use crate::reconcile::thread::Kernel;
use crate::system::lookup;

/// After this time, suggestions come from the last pass, because the asking host does not wait long.
const COUNTERS_TIMEOUT: Duration = Duration::from_secs(1);

/// Handles that the commands use.
pub struct Policy {
    pub core: Core,
    pub kernel: Kernel,
    pub containers: Arc<Containers>,
}

impl Policy {
    pub fn list(&self) -> Result<PolicyView, ApiError> {
        let view = self.core.current_view()?;
        let networks = view.networks.iter().map(|network| ModeSpec {
            network: network.name.clone(),
            mode: network.policy,
        });
        let declarations = view.endpoints.iter().filter_map(|e| declaration(&view, e));
        Ok(PolicyView {
            rules: view.rules.iter().map(|rule| row(&view, rule)).collect(),
            networks: networks.collect(),
            declarations: declarations.collect(),
        })
    }

    /// Makes one change. Returns the row of a new rule.
    pub async fn change_policy_once(
        self,
        change: PolicyChange,
    ) -> Result<Option<RuleRow>, ApiError> {
        let changes = PolicyChanges {
            changes: vec![change],
            ..PolicyChanges::default()
        };
        Ok(self.change_policy(changes).await?.pop())
    }

    /// Returns the rows of the new rules when this host's kernel applies them.
    pub async fn change_policy(self, mut request: PolicyChanges) -> Result<Vec<RuleRow>, ApiError> {
        let stored = stored_view(&self.core).await?;
        request.changes = bind_rules(&stored, &request.changes).map_err(ApiError::invalid)?;

        let rules = request.changes.iter().filter_map(|change| match change {
            PolicyChange::Allow(rule) => Some(rule),
            _ => None,
        });
        let labels = rules.flat_map(Selected::by_rule).collect();
        self.containers.request_labels(&self.core, labels).await?;

        let view = stored_view(&self.core).await?;
        let mut rows = Vec::new();
        for change in &request.changes {
            let PolicyChange::Allow(rule) = change else {
                continue;
            };
            let row = new_row(&view, rule, &request.changes);
            // No release has stored such a rule, so no exported file has one.
            let is_inside =
                matches!(&rule.to.at, Selector::Outside(net) if is_in_cluster(&view, net));
            match row.warning {
                Some(why) if !request.lenient || is_inside => {
                    return Err(ApiError::new(ErrorKind::Invalid, why));
                }
                _ => rows.push(row),
            }
        }

        self.core
            .command(Command::CheckPolicy(request.changes.clone()))
            .await?;
        if !request.dry_run {
            // A separate task writes all changes, even if the client disconnects.
            let written = tokio::spawn(async move { self.write_policy(request.changes).await });
            written.await.map_err(ApiError::internal)??;
        }
        Ok(rows)
    }

    async fn write_policy(&self, changes: Vec<PolicyChange>) -> Result<(), ApiError> {
        let enforces = changes.iter().any(
            |change| matches!(change, PolicyChange::Mode(set) if set.mode == PolicyMode::Enforce),
        );
        if enforces {
            // The other hosts must have the new rules first. A host that doesn't answer does not
            // stop the change.
            let rules = changes
                .iter()
                .filter(|change| matches!(change, PolicyChange::Allow(_)));
            self.core
                .command(Command::ChangePolicy(rules.cloned().collect()))
                .await?;
            let _ = self.core.command(Command::Confirm).await;
        }

        self.core.command(Command::ChangePolicy(changes)).await?;
        let applied = self.kernel.apply().await;
        applied.map_err(ApiError::internal)
    }

    /// Returns rules for connections of all hosts' containers that no rule allows.
    pub async fn suggestions(&self) -> Result<Suggestions, ApiError> {
        let view = self.core.current_view()?;
        let members: Vec<NodeId> = view.members.iter().map(|member| member.id).collect();
        let next = |_, last: Option<&UnmatchedRow>| Question::Unmatched {
            after: last.map(|last| last.rule.clone()),
        };
        let (answers, ()) = tokio::join!(
            self.core.ask_members(&view, &members, next),
            self.read_counters()
        );

        let recorded = self.kernel.status().recorded;
        let mut rules: BTreeMap<Rule, UnmatchedRow> = BTreeMap::new();
        let own = recorded.rows.values().cloned();
        for mut row in own.chain(answers.by.into_values().flatten()) {
            qualify(&view, &mut row);
            row.counted_as = None;
            match rules.entry(row.rule.clone()) {
                Entry::Vacant(entry) => {
                    entry.insert(row);
                }
                Entry::Occupied(mut entry) => {
                    let known = entry.get_mut();
                    known.connections += row.connections;
                    known.networks.extend(row.networks);
                    known.refused &= row.refused;
                    known.last = known.last.max(row.last);
                }
            }
        }

        let superseded = |rule: &Rule| superseded_by(&view, rule);
        let by_rows: BTreeSet<Rule> = rules.keys().flat_map(superseded).collect();
        let by_rules: Vec<Rule> = view.rules.iter().flat_map(superseded).collect();
        rules.retain(|rule, row| {
            let has_same_ends = |bare: &&Rule| bare.from == rule.from && bare.to.at == rule.to.at;
            let mut known = view
                .rules
                .iter()
                .chain(by_rules.iter().filter(has_same_ends));
            let forms = bound_forms(&view, row);
            !by_rows.contains(rule)
                && !known.any(|known| forms.iter().any(|form| includes(known, form)))
        });
        let rows = rules.values().flat_map(|row| {
            let rules = disambiguated(&view, row).into_iter();
            rules.map(|rule| UnmatchedRow {
                rule,
                ..row.clone()
            })
        });
        Ok(Suggestions {
            rules: rows.collect(),
            silent: answers.silent,
            since: recorded.since,
        })
    }

    /// Returns this host's rows after a rule, as many as fit one answer.
    pub async fn unmatched_for_member(&self, after: Option<&Rule>) -> Vec<u8> {
        if after.is_none() {
            self.read_counters().await;
        }
        let rows = self.kernel.status().recorded.rows;
        portion(
            rows.values()
                .filter(|row| after.is_none_or(|after| row.rule > *after)),
        )
    }

    /// Records the connections since the kernel thread's last pass.
    async fn read_counters(&self) {
        // The thread logs failures.
        let _ = tokio::time::timeout(COUNTERS_TIMEOUT, self.kernel.apply()).await;
    }

    /// Explains whether these containers may connect.
    pub async fn explain(&self, question: &Rule) -> Result<Explanation, ApiError> {
        let labels = Selected::by_rule(question).into_iter().collect();
        self.containers.request_labels(&self.core, labels).await?;

        let view = self.core.current_view()?;
        let hosts: BTreeSet<NodeId> = view
            .containers_of(&question.from)
            .iter()
            .map(|e| e.node)
            .collect();
        let is_remote = hosts.iter().any(|host| *host != view.me);
        let (routing, silent) = routes::of_hosts(&self.core, &self.containers, &view, hosts).await;

        let resolved =
            match explain::outside_name(&view, question).filter(|name| !name.is_wildcard()) {
                Some(name) => resolve(&view, &name).await,
                None => Vec::new(),
            };
        let facts = Facts {
            routing,
            local: self.kernel.outside(&view),
            resolved: resolved.into_iter().collect(),
        };
        let explained = explain::explain(&view, &facts, question);
        let mut explained =
            explained.map_err(|error| ApiError::new(ErrorKind::NotFound, error.to_string()))?;

        if !silent.is_empty() {
            let hosts = silent.join(", ");
            explained.notes.push(format!(
                "the routes of clients with several networks on {hosts} are unknown"
            ));
        }

        let ends = [&question.from, &question.to.at];
        let mut containers = ends.into_iter().flat_map(|end| view.containers_of(end));
        if explained.allowed && containers.any(|container| container.is_pod()) {
            let note = "a NetworkPolicy may still refuse it; weft why applies those too";
            explained.notes.push(note.to_owned());
        }

        let is_outside =
            matches!(question.to.at, Selector::Outside(_)) || !facts.resolved.is_empty();
        let has_internet_rule = view
            .rules
            .iter()
            .any(|rule| rule.to.at == Selector::Internet);
        if is_remote && is_outside && explained.allowed && has_internet_rule {
            explained.notes.push(
                "@internet excludes the networks of a client's host, which only that host knows"
                    .to_owned(),
            );
        }
        Ok(explained)
    }
}

/// Whether `rule` already allows the traffic of a suggested rule.
fn includes(rule: &Rule, suggested: &Rule) -> bool {
    let has_ports = match (rule.to.ports, suggested.to.ports) {
        (Some(all), Some(one)) => all.has(one.proto, one.first),
        // A row without ports is a refused lookup, which any rule for the name allows.
        (None, _) | (_, None) => true,
    };
    let names = rule.to.at.domain().zip(suggested.to.at.domain());
    let has_name = names.is_some_and(|(pattern, name)| pattern.matches(name.as_str()));

    has_ports
        && rule.from.includes(&suggested.from)
        && (has_name || rule.to.at.includes(&suggested.to.at))
}

/// Returns the addresses that this host's name server has for a name outside of the cluster.
pub async fn resolve(view: &View, name: &Domain) -> Vec<IpAddr> {
    let server = IpAddr::from(view.plan.dns4());
    let name = name.to_string();
    match tokio::task::spawn_blocking(move || lookup::ask(server, &name)).await {
        Ok(Ok(Some(found))) => found.addresses,
        _ => Vec::new(),
    }
}

fn row(view: &View, rule: &Rule) -> RuleRow {
    let servers = view.containers_of(&rule.to.at);
    RuleRow {
        clients: view.containers_of(&rule.from).len(),
        servers: servers.len(),
        unenforced: unenforced_networks(view, &servers),
        warning: objection(view, rule).map(|objection| objection.to_string()),
        notes: Vec::new(),
        rule: rule.shown(),
    }
}

fn new_row(view: &View, rule: &Rule, changes: &[PolicyChange]) -> RuleRow {
    let mut notes = notes(view, rule);
    let has_underscore = |rule: &Rule| matches!(rule.to.at, Selector::Domain(_));
    let others = view
        .rules
        .iter()
        .filter(|other| has_underscore(other) != has_underscore(rule));
    let replaced = others.filter(|other| other.from == rule.from && other.key() == rule.key());
    let unasked = replaced.filter(|&other| !changes.contains(&PolicyChange::Remove(other.clone())));
    notes.extend(unasked.map(|other| format!("it replaces the rule \"{}\"", other.shown())));
    RuleRow {
        notes,
        ..row(view, rule)
    }
}

fn declaration(view: &View, container: &Endpoint) -> Option<DeclarationRow> {
    let mut clients = container.labels.get(ALLOW_FROM_LABEL)?.clone();
    clean(&mut clients);
    Some(DeclarationRow {
        container: container.called(),
        node: node_name(view, &container.node),
        clients,
        limited: is_limited(view, container),
    })
}
