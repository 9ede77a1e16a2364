//! Decides which labels of a container the cluster uses, and which have no effect.

use std::collections::{BTreeMap, BTreeSet};

use crate::admissions::declared_clients;
use crate::objects::{
    ALLOW_FROM_LABEL, Binding, CHECK_LABEL, Check, CheckError, Details, Endpoint, FULL_NAMES_LABEL,
    LOCAL_PORTS_LABEL, Labels, MAX_WEIGHT, POD_LABEL, PORTS_LABEL, PUBLISH_LABEL, PortError,
    QualifiedName, REPLICATED_LABEL, Rule, RuleError, SCHEDULER_LABEL, SCOPE_ALL, SCOPE_LABEL,
    SERVICE_LABEL, SHARE_MOUNTS_LABEL, SLOW_START_LABEL, Scheduling, SchedulingError, Selector,
    WEFT_PREFIX, WEIGHT_LABEL, common_labels, is_declared, is_interpreted, parse_slow_start,
    read_allow_from, read_declared_ports,
};
use crate::view::View;
use crate::{Label, NameError, ServiceName, command};

/// Additional names for a container of Docker's network driver, separated by commas.
pub const ALIAS_LABEL: &str = "weft.alias";
/// Network to join, for a Docker container that is started without one of the cluster's.
pub const NETWORK_LABEL: &str = "weft.network";

/// Reason why a label has no effect.
#[derive(Debug, thiserror::Error)]
enum NoEffect {
    #[error(
        "a container's names and the labels that weft, services and rules use may have about 650 \
         bytes together; shorten them, or move clients to rules"
    )]
    NoRoom,
    #[error(transparent)]
    Clients(#[from] RuleError),
    #[error(transparent)]
    Check(#[from] CheckError),
    #[error(transparent)]
    Ports(#[from] PortError),
    #[error(transparent)]
    Name(#[from] NameError),
    #[error("a weight is a number from 0 to {MAX_WEIGHT}")]
    Weight,
    #[error(transparent)]
    Scheduling(#[from] SchedulingError),
    #[error(
        "clients reach the container only by name; give it a published port, a service or endpoint_mode: vip"
    )]
    NotBalanced,
    #[error("the service or a newer replica has another setting")]
    Overruled,
    #[error("the container has no port to check; name one in the label weft.ports")]
    CheckWithoutPort,
    #[error("this host may not publish services or ports")]
    NoRight,
    #[error("weft does not read this label from this engine; instead use: weft service create")]
    OtherEngine,
    #[error("it needs the label weft.service or weft.check")]
    UnusedPorts,
    #[error("use -p, or add the label weft.service")]
    PublishWithoutService,
    #[error("only Docker's network driver reads this label")]
    OnlyDocker,
    #[error("a container can have at most 16 names")]
    TooManyNames,
    #[error(
        "the service {0} was created by hand; to let containers declare it: {advice}",
        advice = command!("weft service rm {}", .0)
    )]
    ManualService(ServiceName),
    #[error("the service has no port; name one in the label weft.ports")]
    ServiceWithoutPort,
    #[error("its value must be true or false")]
    NoBoolean,
    #[error("its only value is {SCOPE_ALL}")]
    Scope,
    #[error(
        "the service {0} is bound to {1}; choose another name, or give the containers of that \
         application the label {SCOPE_LABEL}={SCOPE_ALL}"
    )]
    OtherApplication(ServiceName, Binding),
    #[error("weft has no such label")]
    Unknown,
}

/// The labels that services, rules and `weft.allow-from` select.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Selected {
    /// The values of each key.
    values: BTreeMap<String, BTreeSet<String>>,
    /// Labels that count only together: requested selectors, and the stored forms of names such as
    /// `shop/web`, because most containers of other projects have some of their labels.
    names: BTreeSet<Labels>,
}

impl Selected {
    pub fn of(view: &View) -> Self {
        let mut selected = Self::default();
        for service in &view.services {
            let name = QualifiedName::in_labels(&service.spec.selector);
            for (key, value) in &service.spec.selector {
                if name.is_none() || !QualifiedName::has_label(key) {
                    selected.add(key, value);
                }
            }
            selected
                .names
                .extend(name.as_ref().map(QualifiedName::labels));
        }

        for rule in &view.rules {
            selected.add_selector(&rule.from);
            selected.add_selector(&rule.to.at);
        }

        let away = view
            .away
            .iter()
            .filter(|away| !away.is_removed)
            .map(|away| &away.endpoint);
        for (client, _) in view.endpoints.iter().chain(away).flat_map(declared_clients) {
            selected.add_selector(client);
        }
        selected
    }

    /// Adds selectors, each of which matches the containers that have all of its labels.
    #[must_use]
    pub fn with(mut self, selectors: impl IntoIterator<Item = Labels>) -> Self {
        self.names.extend(selectors);
        self
    }

    /// Whether the records of the containers that match a selector have its labels already.
    pub fn covers(&self, selector: &Labels) -> bool {
        let keys = self.keys(selector);
        let mut needed = selector.keys();
        needed.all(|key| is_interpreted(key) || keys.contains(key))
    }

    /// Returns each label that a rule names, as a selector of its own.
    pub fn by_rule(rule: &Rule) -> Vec<Labels> {
        let mut selected = Self::default();
        selected.add_selector(&rule.from);
        selected.add_selector(&rule.to.at);

        let each = |(key, values): (String, BTreeSet<String>)| {
            let values = values.into_iter();
            values.map(move |value| Labels::from([(key.clone(), value)]))
        };
        selected.values.into_iter().flat_map(each).collect()
    }

    fn add_selector(&mut self, selector: &Selector) {
        match selector {
            Selector::Label(key, value) => self.add(key, value),
            Selector::All(conditions) => {
                for condition in conditions {
                    self.add_selector(condition);
                }
            }
            _ => {}
        }
    }

    fn add(&mut self, key: &str, value: &str) {
        if !self.has(key, value) {
            self.values
                .entry(key.to_owned())
                .or_default()
                .insert(value.to_owned());
        }
    }

    fn has(&self, key: &str, value: &str) -> bool {
        self.values
            .get(key)
            .is_some_and(|values| values.contains(value))
    }

    /// Returns the keys of the labels whose key and value are selected. Another value of the same
    /// key may be a secret.
    pub fn keys(&self, labels: &Labels) -> BTreeSet<String> {
        let selected = labels.iter().filter(|(key, value)| self.has(key, value));
        let is_own = |name: &&Labels| {
            name.iter()
                .all(|(key, value)| labels.get(key) == Some(value))
        };
        let of_names = self.names.iter().filter(is_own).flatten();
        selected
            .chain(of_names)
            .map(|(key, _)| key.clone())
            .collect()
    }
}

/// A container whose record has got its details.
pub struct Labelled<'a> {
    pub view: &'a View,
    pub endpoint: &'a Endpoint,
    pub details: &'a Details,
    /// Docker's network driver has attached it.
    pub is_of_docker: bool,
}

impl Labelled<'_> {
    /// Returns the labels that have no effect, each with the reason.
    pub fn ignored(&self, selected: &Selected) -> BTreeMap<String, String> {
        let mut ignored = self.details.ignored.clone();
        for (key, value) in &self.details.labels {
            if let Err(why) = self.check(selected, key, value) {
                ignored.insert(format!("{key:.100}"), why.to_string());
            }
        }
        ignored
    }

    fn check(&self, selected: &Selected, key: &str, value: &str) -> Result<(), NoEffect> {
        if key.starts_with(WEFT_PREFIX) {
            self.check_weft_label(key, value)?;
        }

        let is_needed = selected.has(key, value)
            || is_common(key)
            || (QualifiedName::has_label(key) && selected.keys(&self.details.labels).contains(key));
        if is_needed && !self.endpoint.labels.contains_key(key) {
            return Err(NoEffect::NoRoom);
        }
        Ok(())
    }

    fn check_weft_label(&self, key: &str, value: &str) -> Result<(), NoEffect> {
        let is_in_record = self.endpoint.labels.contains_key(key);
        let has_service = self.endpoint.declared_service().is_some();
        let uses_ports = has_service || self.endpoint.own_check().is_some();
        let may_publish = self.view.may_publish(&self.endpoint.node);

        match key {
            ALLOW_FROM_LABEL => {
                read_allow_from(value)?;
                Ok(())
            }
            WEIGHT_LABEL => match value.parse() {
                Ok(0..=MAX_WEIGHT) => Ok(()),
                _ => Err(NoEffect::Weight),
            },
            SCHEDULER_LABEL => self.check_scheduling(Scheduling {
                scheduler: Some(value.parse()?),
                slow_start_secs: None,
            }),
            SLOW_START_LABEL => {
                self.endpoint.declaration().scheduling.check()?;
                self.check_scheduling(Scheduling {
                    scheduler: None,
                    slow_start_secs: Some(parse_slow_start(value)?),
                })
            }
            CHECK_LABEL => {
                value.parse::<Check>()?;
                require(uses_ports || !is_in_record, NoEffect::CheckWithoutPort)
            }
            SCOPE_LABEL => require(value == SCOPE_ALL, NoEffect::Scope),
            REPLICATED_LABEL => require(value.parse::<bool>().is_ok(), NoEffect::NoBoolean),
            // Bandwidth limits have a warning of their own.
            _ if is_common(key) => Ok(()),
            SERVICE_LABEL | PUBLISH_LABEL if !may_publish => Err(NoEffect::NoRight),
            SERVICE_LABEL | PORTS_LABEL | PUBLISH_LABEL if !is_in_record && !self.is_of_docker => {
                Err(NoEffect::OtherEngine)
            }
            SERVICE_LABEL => self.check_service(value),
            PORTS_LABEL => {
                read_declared_ports(value)?;
                require(uses_ports, NoEffect::UnusedPorts)
            }
            PUBLISH_LABEL => require(
                !self.is_of_docker || has_service,
                NoEffect::PublishWithoutService,
            ),
            ALIAS_LABEL | NETWORK_LABEL | SHARE_MOUNTS_LABEL if !self.is_of_docker => {
                Err(NoEffect::OnlyDocker)
            }
            SHARE_MOUNTS_LABEL => require(value.parse::<bool>().is_ok(), NoEffect::NoBoolean),
            ALIAS_LABEL => self.check_aliases(value),
            // The driver reports it, because the container may have no endpoint.
            NETWORK_LABEL => Ok(()),
            POD_LABEL if is_in_record => Ok(()),
            FULL_NAMES_LABEL | LOCAL_PORTS_LABEL if self.endpoint.is_pod() => Ok(()),
            _ => Err(NoEffect::Unknown),
        }
    }

    fn check_scheduling(&self, label: Scheduling) -> Result<(), NoEffect> {
        let Self { view, endpoint, .. } = self;
        // A lack of room and a spare copy have warnings of their own.
        if endpoint.declaration().scheduling.is_empty() || endpoint.is_spare {
            return Ok(());
        }

        let mut services = view.balanced().filter(|s| s.selects(endpoint)).peekable();
        if services.peek().is_none() {
            // A declared service follows in a moment.
            return require(endpoint.declared_service().is_some(), NoEffect::NotBalanced);
        }
        let mut in_force = services.map(|service| service.scheduling(&view.selected(service)));
        require(
            in_force.any(|one| label.or(one) == one),
            NoEffect::Overruled,
        )
    }

    fn check_aliases(&self, value: &str) -> Result<(), NoEffect> {
        let aliases = value.split(',').map(str::trim);
        for alias in aliases.filter(|alias| !alias.is_empty()) {
            let name = Label::near(alias)?;
            require(self.endpoint.names.contains(&name), NoEffect::TooManyNames)?;
        }
        Ok(())
    }

    fn check_service(&self, value: &str) -> Result<(), NoEffect> {
        let name = Label::parse(self.endpoint.declared_service().unwrap_or(value))?;
        if let Some(service) = self.view.service(name.as_str()) {
            require(
                is_declared(&service.spec),
                NoEffect::ManualService(name.clone()),
            )?;
            return match &service.spec.binding {
                Some(binding) if !binding.includes(self.endpoint) => {
                    Err(NoEffect::OtherApplication(name, binding.clone()))
                }
                _ => Ok(()),
            };
        }

        let ports = self.endpoint.declaration().ports.clone()?;
        require(!ports.is_empty(), NoEffect::ServiceWithoutPort)
    }
}

fn is_common(key: &str) -> bool {
    common_labels().any(|common| common == key)
}

fn require(holds: bool, otherwise: NoEffect) -> Result<(), NoEffect> {
    if holds { Ok(()) } else { Err(otherwise) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::Admitted;
    use crate::{AddressPlan, ClusterId, EndpointId, NodeId};

    /// Returns why a label of a Docker container has no effect, in a cluster with a rule for
    /// `tier=web`.
    fn reason(key: &str, value: &str) -> Option<String> {
        let (me, cluster) = (NodeId([1; 32]), ClusterId([1; 16]));
        let mut view = View::empty(
            me,
            cluster,
            AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap(),
        );
        view.admissions.insert(
            me,
            Admitted {
                by: None,
                may_publish: true,
                may_invite: true,
            },
        );
        view.rules.push(Rule {
            from: "tier=web,network=blue".parse().unwrap(),
            to: "db".parse().unwrap(),
        });
        let details = Details {
            labels: [(key.to_owned(), value.to_owned())].into(),
            ..Details::default()
        };
        let (mut endpoint, selected) = (
            Endpoint::new(EndpointId([1; 8]), me, [10, 32, 0, 2].into()),
            Selected::of(&view),
        );
        assert_eq!(
            selected.keys(&details.labels).is_empty(),
            (key, value) != ("tier", "web")
        );
        details.apply_to(&mut endpoint, &selected.keys(&details.labels));
        Labelled {
            view: &view,
            endpoint: &endpoint,
            details: &details,
            is_of_docker: true,
        }
        .ignored(&selected)
        .remove(key)
    }

    #[test]
    fn label_without_effect_has_a_reason() {
        for (key, value, why) in [
            (ALLOW_FROM_LABEL, "web:http", "\"http\" is no port"),
            (ALLOW_FROM_LABEL, &"web,".repeat(200), "shorten them"),
            (WEIGHT_LABEL, "heavy", "a number"),
            (SCHEDULER_LABEL, "fair", "round-robin"),
            (SCHEDULER_LABEL, "rr", "only by name"),
            (SLOW_START_LABEL, "30", "such as 30s"),
            (CHECK_LABEL, "htp:/", "htp"),
            (CHECK_LABEL, "tcp", "no port to check"),
            (SERVICE_LABEL, "web", "has no port"),
            (PORTS_LABEL, "80", "needs the label"),
            ("weft.servise", "web", "no such label"),
        ] {
            let reason = reason(key, value).unwrap_or_default();
            assert!(reason.contains(why), "{key}={value}: {reason}");
        }
    }

    #[test]
    fn label_in_effect_has_no_reason() {
        for (key, value) in [
            (ALLOW_FROM_LABEL, "web:5432, tier=job"),
            (CHECK_LABEL, "engine"),
            ("tier", "web"),
            ("tier", "a b"),
        ] {
            assert_eq!(reason(key, value), None);
        }
    }
}
