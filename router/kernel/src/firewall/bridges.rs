//! Recognizes the bridges of container engines among the host's devices.

use std::collections::BTreeSet;

use super::needs::Device;
use super::openings::{DOCKER_BRIDGES, DOCKER_USER};
use super::table::Table;
use super::{Comparison, Expression, Field, Rule, Verdict};

pub(crate) const DEFAULT_BRIDGE: &str = "docker0";
pub(crate) const NETWORK_PREFIX: &str = "br-";
const SWARM_BRIDGE: &str = "docker_gwbridge";
/// Docker's nftables backend has a chain for each bridge, whose name follows this.
const CHAIN_PREFIX: &str = "filter-forward-in__";

/// Names of devices. None of them is an uplink, except in `others`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bridges {
    /// Bridges with the names that Docker and podman choose, which have only containers behind them.
    pub(crate) of_engines: BTreeSet<String>,
    /// Docker's bridges whose names don't begin with [`NETWORK_PREFIX`].
    pub(crate) of_docker: BTreeSet<String>,
    /// Devices whose names begin with [`NETWORK_PREFIX`] although they are not Docker's.
    pub(crate) others: BTreeSet<String>,
}

impl Bridges {
    /// `names` are those of all devices, and `custom` the result of [`named_by_docker`].
    pub(crate) fn of(names: &[String], custom: &BTreeSet<String>, devices: &[Device]) -> Self {
        let is_uplink = |name: &str| devices.iter().any(|one| one.is_uplink && one.name == name);
        let is_docker_s = |name: &str| {
            let has_name = [DEFAULT_BRIDGE, SWARM_BRIDGE].contains(&name) || is_of_network(name);
            (has_name || custom.contains(name)) && !is_uplink(name)
        };

        let mut found = Self::default();
        // The default bridge counts before Docker has created it.
        for name in names.iter().map(String::as_str).chain([DEFAULT_BRIDGE]) {
            if is_of_engine(name) && !is_uplink(name) {
                found.of_engines.insert(name.to_owned());
            }
            match (name.starts_with(NETWORK_PREFIX), is_docker_s(name)) {
                (false, true) => drop(found.of_docker.insert(name.to_owned())),
                (true, false) => drop(found.others.insert(name.to_owned())),
                (true, true) | (false, false) => {}
            }
        }
        found
    }
}

/// Docker names the bridge of a network after the first 12 digits of its id.
pub(super) fn is_of_network(name: &str) -> bool {
    name.strip_prefix(NETWORK_PREFIX)
        .is_some_and(|id| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

pub(super) fn is_of_engine(name: &str) -> bool {
    let number = name.trim_start_matches("cni-").strip_prefix("podman");
    [DEFAULT_BRIDGE, SWARM_BRIDGE].contains(&name)
        || is_of_network(name)
        || number.is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Returns the bridges that Docker's own rules protect, including those that users have named.
pub(crate) fn named_by_docker(tables: &[Table]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for table in tables {
        for (chain, rules) in &table.rules.chains {
            if table.name == DOCKER_BRIDGES {
                found.extend(chain.strip_prefix(CHAIN_PREFIX).map(str::to_owned));
            }

            let is_docker_s = chain.starts_with("DOCKER") && chain != DOCKER_USER;
            let jump = Expression::Verdict(Verdict::Jump("DOCKER".to_owned()));
            let own = rules
                .iter()
                .filter(|rule| is_docker_s || rule.expressions.contains(&jump));
            found.extend(own.filter_map(output_device));
        }
    }
    found
}

fn output_device(rule: &Rule) -> Option<String> {
    rule.expressions.windows(2).find_map(|pair| match pair {
        [
            Expression::Load {
                field: Field::Out, ..
            },
            Expression::Compare {
                is: Comparison::Equal,
                value,
                ..
            },
        ] => String::from_utf8(value.split(|byte| *byte == 0).next()?.to_vec()).ok(),
        _ => None,
    })
}
