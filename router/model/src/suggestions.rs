//! Converts recorded rules between bare names and names such as `shop/web`. 0.6.0 records the
//! project only while the name also selects containers outside of it.

use crate::binding::applications;
use crate::objects::{Binding, Rule, Selector, UnmatchedRow};
use crate::rule_advice::{common_project, for_all_namesakes, within_project};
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

/// Returns the forms in which a stored rule can have the bare names of a row.
pub fn bound_forms(row: &UnmatchedRow) -> Vec<Rule> {
    let forms = |end: &Selector| {
        let networks = row.networks.iter().cloned().map(Binding::Network);
        let bindings = networks.chain([Binding::Unbound]);
        let bound = bindings.filter_map(|binding| Some(binding.selector(end.bare_name()?)));
        bound.chain([end.clone()]).collect::<Vec<_>>()
    };

    let mut rules = Vec::new();
    for from in forms(&row.rule.from) {
        for at in forms(&row.rule.to.at) {
            rules.push(row.rule.with_ends([from.clone(), at]));
        }
    }
    rules
}

/// Replaces each bare name that a command would refuse, because several applications have it.
pub fn disambiguate(view: &View, row: &mut UnmatchedRow) {
    let ends = row.rule.ends().map(|end| {
        let Some(name) = end.bare_name() else {
            return end.clone();
        };
        let all = applications(view, name);
        let is_of_row =
            |one: &&Binding| matches!(one, Binding::Network(own) if row.networks.contains(own));
        match all.iter().filter(is_of_row).collect::<Vec<_>>()[..] {
            [only] if all.len() > 1 => only.selector(name),
            _ => for_all_namesakes(view, end),
        }
    });
    row.rule = row.rule.with_ends(ends);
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
