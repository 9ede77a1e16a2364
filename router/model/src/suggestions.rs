//! Converts recorded rules between bare names and names such as `shop/web`. 0.6.0 records the
//! project only while the name also selects containers outside of it.

use crate::objects::{Rule, Selector, UnmatchedRow};
use crate::rule_advice::{common_project, within_project};
use crate::shared_names::SharedName;
use crate::view::View;

/// Adds the project to each bare name that only one project has in the row's networks.
pub fn qualify(view: &View, row: &mut UnmatchedRow) {
    for end in [&mut row.rule.from, &mut row.rule.to.at] {
        if matches!(end, Selector::Name(_)) {
            let mut containers = view.containers_of(end);
            containers.retain(|e| row.networks.contains(&e.network));
            *end = within_project(end.clone(), common_project(&containers));
        }
    }
}

/// Returns the rules with bare names that a rule with projects supersedes as a suggestion.
pub fn superseded_by(view: &View, rule: &Rule) -> Vec<Rule> {
    let forms = |end: &Selector| {
        let bare = without_project(end).filter(|bare| !needs_bare_name(view, bare));
        bare.cloned().into_iter().chain([end.clone()])
    };

    let mut rules = Vec::new();
    for from in forms(&rule.from) {
        for at in forms(&rule.to.at) {
            let mut wider = rule.clone();
            (wider.from, wider.to.at) = (from.clone(), at);
            rules.push(wider);
        }
    }
    rules.retain(|wider| wider != rule);
    rules
}

/// Returns the rule as 0.6.0 would record it now, if that differs.
pub fn shortened(view: &View, rule: &Rule) -> Option<Rule> {
    let mut short = rule.clone();
    for end in [&mut short.from, &mut short.to.at] {
        let is_unique =
            |bare: &&Selector| common_project(&view.containers_of(bare)) == end.project();
        if let Some(bare) = without_project(end).filter(is_unique).cloned() {
            *end = bare;
        }
    }
    (short != *rule).then_some(short)
}

/// Whether it selects a container without a project, or a service of several projects.
fn needs_bare_name(view: &View, bare: &Selector) -> bool {
    let name = bare.to_string();
    let backends = view.service(&name).map(|service| view.selected(service));
    view.containers_of(bare)
        .iter()
        .any(|e| e.project().is_none())
        || SharedName::among(&name, backends.unwrap_or_default()).is_some()
}

fn without_project(end: &Selector) -> Option<&Selector> {
    match end.conditions()[..] {
        [bare, project] | [project, bare] if project.project().is_some() => Some(bare),
        _ => None,
    }
}
