//! Binds a bare name in a new service or rule to one application: a Compose project, or the
//! containers of a network. Otherwise a later application with the same name would get the
//! service's clients, or the rule's permission.
//!
//! A name that no application has yet is stored as unbound. As soon as one has it, each host's view
//! has the binding ([`View::bind_names`]), so that the first connection works. One host then stores
//! it.

mod namesakes;

use std::collections::BTreeSet;
use std::sync::Arc;

use self::namesakes::Namesakes;
pub use self::namesakes::applications_of;
use crate::objects::{Binding, BoundName, PolicyChange, Rule, Selector, ServiceSpec};
use crate::outside::named_addresses;
use crate::shell::ShellCommand;
use crate::view::{NewBinding, View};
use crate::{ServiceName, command};

/// Most alternatives that an error lists.
const MAX_LISTED: usize = 5;

/// A name that several applications have. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Ambiguity {
    #[error(
        "several applications have the name {name}; for one of them, write {}; for all of them, \
         write '*/{name}'",
        choices.join(" or ")
    )]
    InRule {
        name: BoundName,
        choices: Vec<String>,
    },
    #[error(
        "several applications have the name {name}; for one of them, add --select {}; for all of \
         them, add --select '*/{name}'",
        choices.join(" or --select ")
    )]
    InService {
        name: ServiceName,
        choices: Vec<String>,
    },
    #[error("\"{typed}\" can mean several rules; write one of these: {}", rules.join("; "))]
    SeveralRules { typed: String, rules: Vec<String> },
}

/// Returns a new or changed service with the binding that it gets.
pub fn bind_service(view: &View, mut spec: ServiceSpec) -> Result<ServiceSpec, Ambiguity> {
    let old = view.service(spec.name.as_str());
    let is_decided = match &spec.binding {
        Some(binding) => *binding != Binding::Unbound,
        None => old.is_some_and(|old| old.spec.selector.is_empty()),
    };
    if is_decided || !spec.selector.is_empty() {
        return Ok(spec);
    }

    let mut found = Namesakes::of(view).for_service(&spec.name);
    if found.len() > 1 {
        let choices = found.iter().take(MAX_LISTED);
        return Err(Ambiguity::InService {
            choices: choices
                .filter_map(|one| service_choice(view, &spec.name, one))
                .collect(),
            name: spec.name,
        });
    }
    spec.binding = Some(found.pop().unwrap_or(Binding::Unbound));
    Ok(spec)
}

/// In `--select`, `shop/web` means the Compose service `web`, but no alias.
fn service_choice(view: &View, name: &ServiceName, binding: &Binding) -> Option<String> {
    if let Binding::Project(project) = binding {
        let mut services = view.parts_of(project).flat_map(|(_, part)| &part.services);
        if services.any(|service| service.name == name.as_str()) {
            return Some(format!("{project}/{name}"));
        }
    }
    binding.word(name)
}

/// Turns the rules in a request into stored ones. A bare name in a removal means the rule that it
/// has become.
pub fn bind_rules(view: &View, changes: &[PolicyChange]) -> Result<Vec<PolicyChange>, Ambiguity> {
    let namesakes = Namesakes::of(view);
    let shown: BTreeSet<Rule> = view.rules.iter().map(Rule::shown).collect();

    let mut added = BTreeSet::new();
    let mut stored = Vec::new();
    for change in changes {
        match change {
            PolicyChange::Allow(typed) => {
                let rule = new_rule(view, &namesakes, typed)?;
                if added.insert(rule.clone()) {
                    stored.push(PolicyChange::Allow(rule));
                }
            }
            PolicyChange::Remove(typed) => {
                let rule = meant(typed, &shown)?;
                let found = view.rules.iter().find(|known| Some(&known.shown()) == rule);
                stored.push(PolicyChange::Remove(found.unwrap_or(typed).clone()));
            }
            PolicyChange::Mode(_) => stored.push(change.clone()),
        }
    }
    Ok(stored)
}

fn new_rule(view: &View, namesakes: &Namesakes<'_>, typed: &Rule) -> Result<Rule, Ambiguity> {
    // A script that repeats its commands must not add a second rule beside one of 0.7.0.
    let unchanged = typed.with_ends(typed.ends().map(|end| end.clone().without_star()));
    if view.rules.binary_search(&unchanged).is_ok() {
        return Ok(unchanged);
    }

    let bind = |end: &Selector, is_destination: bool| {
        let Some(name) = end.bare_name() else {
            return Ok(end.clone().without_star());
        };
        if let Some(defined) = defined(view, name, is_destination) {
            return Ok(defined);
        }
        match &namesakes.for_rule(name)[..] {
            [] => Ok(Binding::Unbound.selector(name)),
            [only] => Ok(only.selector(name)),
            several => {
                let choices = several.iter().take(MAX_LISTED);
                Err(Ambiguity::InRule {
                    name: name.clone(),
                    choices: choices.map(|one| one.selector(name).to_string()).collect(),
                })
            }
        }
    };
    let from = bind(&typed.from, false)?;
    let at = bind(&typed.to.at, true)?;
    Ok(typed.with_ends([from, at]))
}

/// Whether a name belongs to no application: an added name, or a service that is bound to none.
pub(crate) fn is_defined(view: &View, name: &BoundName) -> bool {
    defined(view, name, true).is_some()
}

/// An added name is never a client.
fn defined(view: &View, name: &BoundName, is_destination: bool) -> Option<Selector> {
    let defined = Selector::Defined(name.clone());
    let service = view.service(name.as_str());
    let is_service = service.is_some_and(|service| service.spec.binding.is_none());
    let is_added = is_destination && !named_addresses(view, &defined).is_empty();
    (is_service || is_added).then_some(defined)
}

/// Returns the one of the `shown` rules that a user means, with or without its bindings.
pub fn meant<'a>(typed: &Rule, shown: &'a BTreeSet<Rule>) -> Result<Option<&'a Rule>, Ambiguity> {
    if let Some(same) = shown.get(typed) {
        return Ok(Some(same));
    }

    let means = |typed: &Selector, end: &Selector| {
        let name = match end {
            Selector::Everywhere(name) => Some(name),
            _ => Binding::in_selector(end).map(|(name, _)| name),
        };
        typed == end || (name.is_some() && typed.bare_name() == name)
    };
    let matching = shown.iter().filter(|rule| {
        rule.to.ports == typed.to.ports
            && means(&typed.from, &rule.from)
            && means(&typed.to.at, &rule.to.at)
    });
    match matching.take(MAX_LISTED).collect::<Vec<_>>()[..] {
        [] => Ok(None),
        [only] => Ok(Some(only)),
        ref several => Err(Ambiguity::SeveralRules {
            typed: typed.to_string(),
            rules: several.iter().map(ToString::to_string).collect(),
        }),
    }
}

impl View {
    /// Binds the unbound names of services and rules that an application has, each to the one that
    /// started first.
    pub fn bind_names(&mut self) {
        for binding in new_service_bindings(self) {
            self.apply_binding(binding);
        }
        // A rule's name also means the backends of a service.
        for binding in new_rule_bindings(self) {
            self.apply_binding(binding);
        }
        if !self.unstored_bindings.is_empty() {
            self.rules.sort();
            self.rules.dedup();
        }
    }

    fn apply_binding(&mut self, new: NewBinding) {
        match &new {
            NewBinding::Service(name, binding) => {
                if let Ok(at) = self.services.binary_search_by(|s| s.spec.name.cmp(name)) {
                    Arc::make_mut(&mut self.services[at]).spec.binding = Some(binding.clone());
                }
            }
            NewBinding::Rule { stored, bound } => {
                self.rules.retain(|rule| rule != &**stored);
                self.rules.push(Rule::clone(bound));
                if let Some(&writer) = self.policy_writers.get(&(stored.kind(), stored.key())) {
                    self.policy_writers
                        .insert((bound.kind(), bound.key()), writer);
                }
            }
        }
        self.unstored_bindings.push(new);
    }
}

fn new_service_bindings(view: &View) -> Vec<NewBinding> {
    let namesakes = Namesakes::of(view);
    let specs = view.services.iter().map(|service| &service.spec);
    let unbound = specs.filter(|spec| spec.binding == Some(Binding::Unbound));
    let bound = unbound.filter_map(|spec| {
        let first = namesakes.for_service(&spec.name).into_iter().next()?;
        Some(NewBinding::Service(spec.name.clone(), first))
    });
    bound.collect()
}

fn new_rule_bindings(view: &View) -> Vec<NewBinding> {
    let namesakes = Namesakes::of(view);
    let bind = |end: &Selector, is_destination: bool| {
        let Selector::Unbound(name) = end else {
            return None;
        };
        defined(view, name, is_destination)
            .or_else(|| Some(namesakes.for_rule(name).first()?.selector(name)))
    };

    let bound = view.rules.iter().filter_map(|stored| {
        let (from, at) = (bind(&stored.from, false), bind(&stored.to.at, true));
        from.as_ref().or(at.as_ref())?;
        let from = from.unwrap_or_else(|| stored.from.clone());
        let at = at.unwrap_or_else(|| stored.to.at.clone());
        Some(NewBinding::Rule {
            bound: Box::new(stored.with_ends([from, at])),
            stored: Box::new(stored.clone()),
        })
    });
    bound.collect()
}

/// Returns the applications that have a name of a rule, the first one first.
pub fn applications(view: &View, name: &BoundName) -> Vec<Binding> {
    Namesakes::of(view).for_rule(name)
}

/// An application that has the name of a service or of a rule, but that is not meant by it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftOut {
    pub name: BoundName,
    pub bound_to: Binding,
    pub other: Binding,
    /// Command that extends a service to all applications. `None` for rules.
    pub extend: Option<ShellCommand>,
}

/// Returns the running applications that a binding leaves out. One that has a rule of its own is
/// known to the user.
pub fn left_out(view: &View) -> Vec<LeftOut> {
    let mut all = Vec::new();
    for spec in view.services.iter().map(|service| &service.spec) {
        let Some(bound_to) = spec.binding_in_force().filter(|one| one.is_application()) else {
            continue;
        };
        let name = BoundName::from(spec.name.clone());
        let others = view
            .containers_of(&Selector::Name(name.clone()))
            .into_iter();
        let others = others.filter(|container| !bound_to.includes(container));
        let others = applications_of(others.collect());
        all.extend(others.into_iter().map(|other| LeftOut {
            name: name.clone(),
            bound_to: bound_to.clone(),
            other,
            extend: Some(command!(
                "weft service update {} --select {}",
                name,
                format!("*/{name}")
            )),
        }));
    }

    let ends: BTreeSet<&Selector> = view.rules.iter().flat_map(Rule::ends).collect();
    let mut listed = BTreeSet::new();
    for (name, bound_to) in ends.iter().filter_map(|end| Binding::in_selector(end)) {
        if !bound_to.is_application() {
            continue;
        }
        for container in view.containers_of(&Selector::Name(name.clone())) {
            let other = Binding::of(container);
            let has_rule = || ends.iter().any(|end| view.selects(end, container));
            if !container.is_incomplete() && !has_rule() && listed.insert((name, other.clone())) {
                all.push(LeftOut {
                    name: name.clone(),
                    bound_to: bound_to.clone(),
                    other,
                    extend: None,
                });
            }
        }
    }
    all
}

#[cfg(test)]
mod tests;
