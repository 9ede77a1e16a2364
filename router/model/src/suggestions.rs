//! Converts recorded rules between bare names and names such as `shop/web`. 0.6.0 records the
//! project only while the name also selects containers outside of it.

use crate::admissions::within_project;
use crate::binding::{applications, is_defined};
use crate::objects::{Binding, Rule, Selector, UnmatchedRow};
use crate::rule_advice::common_project;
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

/// Returns the forms in which a stored rule can have the names of a row.
pub fn bound_forms(view: &View, row: &UnmatchedRow) -> Vec<Rule> {
    combinations(&row.rule, |end| {
        let mut forms = vec![end.clone(), without_projects(end)];
        if let Some(name) = end.bare_name() {
            let networks = row.networks.iter().cloned().map(Binding::Network);
            let bindings = networks.chain([Binding::Unbound]);
            forms.extend(bindings.map(|binding| binding.selector(name)));
        }

        let containers = view.containers_of(end);
        let covers = |form: &Selector| containers.iter().all(|e| view.selects(form, e));
        let names = end.conditions().into_iter().filter_map(Selector::bare_name);
        let defined = names.map(|name| Selector::Defined(name.clone()));
        forms.extend(defined.filter(covers));
        forms
    })
}

/// Turns a row's `web,network=prod` into `web@prod`. Rows have the wider form, which 0.7.0 reads.
fn without_projects(end: &Selector) -> Selector {
    let narrow = end.narrowed().filter(|_| end.bare_name().is_none());
    narrow.unwrap_or_else(|| end.clone())
}

fn combinations(rule: &Rule, forms: impl Fn(&Selector) -> Vec<Selector>) -> Vec<Rule> {
    let mut rules = Vec::new();
    for from in forms(&rule.from) {
        for at in forms(&rule.to.at) {
            rules.push(rule.with_ends([from.clone(), at]));
        }
    }
    rules
}

/// Returns the rules to suggest for a row. A name stays bare only if a command would neither refuse
/// it, nor bind it to an application outside of the row. A row does not say which of its networks
/// has which end, so it can need several rules.
pub fn disambiguated(view: &View, row: &UnmatchedRow) -> Vec<Rule> {
    combinations(&row.rule, |end| {
        let Some(name) = end.bare_name().filter(|name| !is_defined(view, name)) else {
            return vec![without_projects(end)];
        };

        let present = applications(view, name);
        let mut of_row: Vec<_> = row.networks.iter().cloned().map(Binding::Network).collect();
        if present.len() <= 1 && present.iter().all(|one| of_row.contains(one)) {
            return vec![end.clone()];
        }
        if of_row.iter().any(|one| present.contains(one)) {
            of_row.retain(|one| present.contains(one));
        }
        of_row.iter().map(|one| one.selector(name)).collect()
    })
}

/// Returns the rules with bare names that a rule with projects supersedes as a suggestion.
pub fn superseded_by(view: &View, rule: &Rule) -> Vec<Rule> {
    let forms = |end: &Selector| {
        let bare = without_project(end).filter(|bare| !needs_bare_name(view, bare));
        bare.cloned().into_iter().chain([end.clone()])
    };

    let mut rules = combinations(rule, |end| forms(end).collect());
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
