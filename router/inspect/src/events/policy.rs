//! Derives events from the changes of the policy between two views.

use weft_model::objects::{Kind, ModeSpec, PolicyChange, PolicyMode, label_key};
use weft_model::sorted_diff::differing;
use weft_model::view::{View, node_name};

use super::EventKind;

pub(super) fn changes(before: &View, now: &View) -> Vec<EventKind> {
    let mut events = Vec::new();
    for (old, new) in differing(&before.rules, &now.rules, |old, new| old.cmp(new)) {
        if let Some(rule) = new {
            events.push(event(now, PolicyChange::Allow(rule.clone())));
        } else if let Some(rule) = old {
            events.push(event(now, PolicyChange::Remove(rule.clone())));
        }
    }

    for network in &now.networks {
        let old = before.network(network.name.as_str());
        if old.map_or(PolicyMode::Off, |old| old.policy) != network.policy {
            let spec = ModeSpec {
                network: network.name.clone(),
                mode: network.policy,
            };
            events.push(event(now, PolicyChange::Mode(spec)));
        }
    }
    events
}

fn event(now: &View, change: PolicyChange) -> EventKind {
    let record = match &change {
        PolicyChange::Allow(rule) | PolicyChange::Remove(rule) => (rule.kind(), rule.key()),
        PolicyChange::Mode(set) => (Kind::NETWORK_EXTRAS, label_key(&set.network)),
    };
    let writer = now.policy_writers.get(&record);

    let change = match change {
        PolicyChange::Allow(rule) => PolicyChange::Allow(rule.shown()),
        PolicyChange::Remove(rule) => PolicyChange::Remove(rule.shown()),
        mode @ PolicyChange::Mode(_) => mode,
    };
    EventKind::PolicyChanged {
        change: change.to_string(),
        host: writer.map_or("an unknown host".to_owned(), |id| {
            node_name(now, id).to_string()
        }),
    }
}
