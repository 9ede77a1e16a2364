//! Decides which labels of a container the cluster uses, and which have no effect.

use std::collections::{BTreeMap, BTreeSet};

use crate::Label;
use crate::admissions::declared_clients;
use crate::objects::{
    ALLOW_FROM_LABEL, CHECK_LABEL, Check, Details, Endpoint, Labels, MAX_WEIGHT, POD_LABEL,
    PORTS_LABEL, PUBLISH_LABEL, SERVICE_LABEL, Selector, WEFT_PREFIX, WEIGHT_LABEL, common_labels,
    is_declared, read_allow_from, read_declared_ports,
};
use crate::view::View;

/// Additional names for a container of Docker's network driver, separated by commas.
pub const ALIAS_LABEL: &str = "weft.alias";
/// Network to join, for a Docker container that is started without one of the cluster's.
pub const NETWORK_LABEL: &str = "weft.network";

const NO_ROOM: &str = "a container's names and the labels that weft, services and rules use may have about 650 bytes together; \
                       shorten them, or move clients to rules";

/// The labels that services, rules and `weft.allow-from` select: the values of each key.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Selected(BTreeMap<String, BTreeSet<String>>);

impl Selected {
    pub fn of(view: &View) -> Self {
        let mut selected = Self::default();
        for (key, value) in view
            .services
            .iter()
            .flat_map(|service| &service.spec.selector)
        {
            selected.add(key, value);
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

    fn add_selector(&mut self, selector: &Selector) {
        match selector {
            Selector::Label(key, value) => self.add(key, value),
            Selector::All(all) => all.iter().for_each(|one| self.add_selector(one)),
            _ => {}
        }
    }

    fn add(&mut self, key: &str, value: &str) {
        if !self.has(key, value) {
            self.0
                .entry(key.to_owned())
                .or_default()
                .insert(value.to_owned());
        }
    }

    fn has(&self, key: &str, value: &str) -> bool {
        self.0.get(key).is_some_and(|values| values.contains(value))
    }

    /// Returns the keys of those of these labels that are selected. Another value of the same key
    /// may be a secret.
    pub fn keys(&self, labels: &Labels) -> BTreeSet<String> {
        let selected = labels.iter().filter(|(key, value)| self.has(key, value));
        selected.map(|(key, _)| key.clone()).collect()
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
            let is_needed =
                || selected.has(key, value) || common_labels().any(|common| common == key);
            let own = key
                .starts_with(WEFT_PREFIX)
                .then(|| self.check(key, value).err())
                .flatten();
            let why = match !self.endpoint.labels.contains_key(key) && is_needed() {
                true => own.or_else(|| Some(NO_ROOM.to_owned())),
                false => own,
            };
            ignored.extend(why.map(|why| (format!("{key:.100}"), why)));
        }
        ignored
    }

    fn check(&self, key: &str, value: &str) -> Result<(), String> {
        let has = |key| self.endpoint.labels.contains_key(key);
        let require = |holds: bool, why: &str| holds.then_some(()).ok_or_else(|| why.to_owned());
        let is_used = || has(SERVICE_LABEL) || self.endpoint.own_check().is_some();
        let may_publish = self.view.may_publish(&self.endpoint.node);
        match key {
            ALLOW_FROM_LABEL => read_allow_from(value)
                .map(drop)
                .map_err(|error| error.to_string()),
            WEIGHT_LABEL => require(
                value.parse().is_ok_and(|weight: u16| weight <= MAX_WEIGHT),
                &format!("a weight is a number from 0 to {MAX_WEIGHT}"),
            ),
            CHECK_LABEL => {
                value.parse::<Check>().map_err(|error| error.to_string())?;
                require(
                    is_used() || !has(key),
                    "the container has no port to check; name one in the label weft.ports",
                )
            }
            // Bandwidth limits have a warning of their own.
            _ if common_labels().any(|common| common == key) => Ok(()),
            SERVICE_LABEL | PUBLISH_LABEL if !may_publish => {
                Err("this host may not publish services or ports".to_owned())
            }
            SERVICE_LABEL | PORTS_LABEL | PUBLISH_LABEL if !has(key) && !self.is_of_docker => Err(
                "weft does not read this label from this engine; instead use: weft service create"
                    .to_owned(),
            ),
            SERVICE_LABEL => self.check_service(value),
            PORTS_LABEL => {
                read_declared_ports(value).map_err(|error| error.to_string())?;
                require(is_used(), "it needs the label weft.service or weft.check")
            }
            PUBLISH_LABEL => require(
                !self.is_of_docker || has(SERVICE_LABEL),
                "use -p, or add the label weft.service",
            ),
            ALIAS_LABEL | NETWORK_LABEL if !self.is_of_docker => {
                Err("only Docker's network driver reads this label".to_owned())
            }
            ALIAS_LABEL => value
                .split(',')
                .map(str::trim)
                .filter(|alias| !alias.is_empty())
                .try_for_each(|alias| {
                    let name = Label::near(alias).map_err(|error| error.to_string())?;
                    require(
                        self.endpoint.names.contains(&name),
                        "a container can have at most 16 names",
                    )
                }),
            // The driver reports it, because the container may have no endpoint.
            NETWORK_LABEL => Ok(()),
            POD_LABEL if has(key) => Ok(()),
            _ => Err("weft has no such label".to_owned()),
        }
    }

    fn check_service(&self, value: &str) -> Result<(), String> {
        let name = Label::parse(self.endpoint.declared_service().unwrap_or(value))
            .map_err(|error| error.to_string())?;
        match self.view.service(name.as_str()) {
            Some(service) if !is_declared(&service.spec) => Err(format!(
                "the service {name} was created by hand; to let containers declare it: weft service rm {name}"
            )),
            None if self
                .endpoint
                .declaration()
                .ports
                .as_ref()
                .map_err(ToString::to_string)?
                .is_empty() =>
            {
                Err("the service has no port; name one in the label weft.ports".to_owned())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::Rule;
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
