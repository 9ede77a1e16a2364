//! Compares a file with the cluster, and orders the steps that make the cluster follow the file.
//! The daemon checks the steps.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use weft_host::services::objects::Objects;
use weft_model::objects::{
    Binding, MAX_ADDRESSES, MulticastSpec, NameSpec, NetworkSpec, NetworkView, PolicyMode,
    ServiceSpec, Span, WhenUnready, default_network,
};
use weft_model::{Label, NetworkName, command};

use super::export::{addresses_by_name, service_fields};
use super::file::{ClusterFile, Listed, Name, at};
use super::publications::Publications;
use super::step::Step;
use crate::cli::policy::{self, file::PolicyFile};

#[derive(Debug, thiserror::Error)]
enum Conflict {
    #[error(
        "the {1} of network {0} can't change; correct the file, or first run: {advice}",
        advice = command!("weft network rm {}", .0)
    )]
    Fixed(NetworkName, &'static str),
    #[error(
        "there would be no network {0}; start its Compose project first, or add [networks.{0}]"
    )]
    NoNetwork(NetworkName),
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    /// Objects that stay, although their section lacks them.
    pub(super) surplus: Vec<String>,
    pub(super) notes: Vec<String>,
    prunes: bool,
}

impl Plan {
    /// Removals come last, so that a run that stops early has deleted as little as possible.
    pub(super) fn new(
        file: &ClusterFile,
        now: &Objects,
        policy: &PolicyFile,
        prunes: bool,
    ) -> Result<Self> {
        let mut plan = Self {
            prunes,
            ..Self::default()
        };

        let mut old_networks = Vec::new();
        if let Some(wanted) = &file.networks {
            plan.put_networks(wanted, now)?;
            old_networks = plan.pruned_networks(wanted, now);
        }
        for (line, set) in &file.modes {
            let is_listed = file
                .networks
                .iter()
                .flatten()
                .any(|(_, spec)| spec.name == set.network);
            let is_pruned = old_networks.contains(&set.network);
            if !is_listed && (is_pruned || now.network(&set.network).is_none()) {
                return at(*line, Err(Conflict::NoNetwork(set.network.clone())));
            }
        }

        let mut old_services = Vec::new();
        if let Some(wanted) = &file.services {
            old_services = plan.pruned_services(wanted, now);
            let ports = resulting_ports(wanted, &old_services, now)?;
            plan.put_services(wanted, &mut old_services, now, &ports);
        }

        plan.put_policy(file, policy, &old_networks)?;
        plan.steps
            .extend(old_services.into_iter().map(Step::RemoveService));
        // After the services, because a name can replace one.
        if let Some(wanted) = &file.names {
            plan.put_names(wanted, now);
        }
        plan.steps
            .extend(old_networks.into_iter().map(Step::RemoveNetwork));
        Ok(plan)
    }

    /// Takes the objects that the file lacks. Returns them with `--prune`, and else lists them.
    fn prune<T>(
        &mut self,
        absent: impl IntoIterator<Item = T>,
        describe: impl Fn(T) -> String,
    ) -> Vec<T> {
        if self.prunes {
            return absent.into_iter().collect();
        }
        self.surplus.extend(absent.into_iter().map(describe));
        Vec::new()
    }

    fn put_networks(&mut self, wanted: &Listed<NetworkSpec>, now: &Objects) -> Result<()> {
        // A network without a subnet could take the subnet of a later one.
        let mut wanted: Vec<_> = wanted.iter().collect();
        wanted.sort_by_key(|(_, spec)| spec.subnet.is_none());

        for (line, spec) in wanted {
            let Some(used) = now
                .networks
                .iter()
                .find(|used| used.network.name == spec.name)
            else {
                self.steps.push(Step::CreateNetwork(spec.clone()));
                continue;
            };

            // A project that started first has chosen the subnet.
            let mut spec = spec.clone();
            let net = used.network.net;
            if used.is_of_project && spec.subnet.take_if(|wanted| *wanted != net).is_some() {
                self.notes.push(format!(
                    "network {} keeps the subnet {net} of its Compose project",
                    spec.name
                ));
            }
            self.steps
                .extend(at(*line, network_update(&spec, &used.network))?);
        }
        Ok(())
    }

    fn pruned_networks(&mut self, wanted: &Listed<NetworkSpec>, now: &Objects) -> Vec<NetworkName> {
        let absent = now.networks.iter().filter(|used| {
            let name = &used.network.name;
            !used.is_of_project
                && *name != default_network()
                && !wanted.iter().any(|(_, spec)| spec.name == *name)
        });

        let absent = absent.map(|used| used.network.name.clone());
        self.prune(absent, |name| format!("network {name}"))
    }

    fn pruned_services(&mut self, wanted: &Listed<ServiceSpec>, now: &Objects) -> Vec<ServiceSpec> {
        self.prune(unlisted(wanted, now).cloned(), |old| {
            format!("service {}", old.name)
        })
    }

    fn put_services(
        &mut self,
        wanted: &Listed<ServiceSpec>,
        pruned: &mut [ServiceSpec],
        now: &Objects,
        resulting: &Publications<'_>,
    ) {
        for old in pruned {
            *old = self.release_ports(old, resulting);
        }

        let present = by_name(&now.services);
        let mut steps = Vec::new();
        for (_, new) in wanted {
            let old = present.get(&new.name).copied();
            let new = with_when_unready(new, old);
            steps.extend(match old {
                None => Some(Step::CreateService(new)),
                Some(old) => service_update(
                    &self.release_ports(old, resulting),
                    &with_binding_of(old, &new),
                ),
            });
        }
        self.steps.extend(steps);
    }

    /// Closes the published ports that move to another service. Returns the service without them.
    fn release_ports(&mut self, old: &ServiceSpec, resulting: &Publications<'_>) -> ServiceSpec {
        let mut released = old.clone();
        for port in &mut released.ports {
            let (proto, count) = (port.proto, port.count);
            port.publish.retain(|at| {
                let span = Span::new(proto, at.port, count);
                resulting.check(span, &old.name).is_ok()
            });
        }

        self.steps.extend(service_update(old, &released));
        released
    }

    fn put_policy(
        &mut self,
        file: &ClusterFile,
        now: &PolicyFile,
        pruned: &[NetworkName],
    ) -> Result<()> {
        let mut wanted = now.clone();
        if let Some(rules) = &file.rules {
            let rules = &now.with_bindings(rules).context("[policy]")?;
            wanted.rules.extend(rules.iter().cloned());
            for rule in self.prune(now.rules.difference(rules), |rule| format!("rule {rule}")) {
                wanted.rules.remove(rule);
            }
        }

        wanted.modes.retain(|set| {
            !file
                .modes
                .iter()
                .any(|(_, listed)| listed.network == set.network)
        });
        if file.rules.is_some() || !file.modes.is_empty() {
            // The mode of a pruned network ends with it, and stays if the removal fails.
            let staying = wanted
                .modes
                .iter()
                .filter(|set| !pruned.contains(&set.network));
            self.notes.extend(staying.map(|set| {
                format!(
                    "network {0} keeps the mode {1}; to end it, add to [policy]: off = [\"{0}\"]",
                    set.network, set.mode
                )
            }));
        }
        let listed = file.modes.iter().map(|(_, set)| set.clone());
        wanted
            .modes
            .extend(listed.filter(|set| set.mode != PolicyMode::Off));

        let changes = policy::changes(now.clone(), wanted);
        if !changes.is_empty() {
            self.steps.push(Step::Policy(changes));
        }
        Ok(())
    }

    fn put_names(&mut self, wanted: &Listed<Name>, now: &Objects) {
        let mut present = addresses_by_name(now);
        for (_, Name { name, ips }) in wanted {
            let old = present.remove(name).unwrap_or_default();
            let spec = |&ip| NameSpec {
                name: name.clone(),
                ip,
            };
            let mut removals = old.difference(ips).map(spec).map(Step::RemoveName);

            // Additions come first while the name has room, so that it always resolves.
            for (count, ip) in (old.len()..).zip(ips.difference(&old)) {
                if count >= MAX_ADDRESSES {
                    self.steps.extend(removals.next());
                }
                self.steps.push(Step::AddName(spec(ip)));
            }
            self.steps.extend(removals);
        }

        for (name, ips) in self.prune(present, |(name, _)| format!("name {name}")) {
            let specs = ips.into_iter().map(|ip| NameSpec {
                name: name.clone(),
                ip,
            });
            self.steps.extend(specs.map(Step::RemoveName));
        }
    }
}

fn network_update(spec: &NetworkSpec, present: &NetworkView) -> Result<Option<Step>, Conflict> {
    let network = spec.name.clone();
    if spec.subnet.is_some_and(|net| net != present.net) {
        return Err(Conflict::Fixed(network, "subnet"));
    }
    if spec
        .prefix_len
        .is_some_and(|size| size != present.net.prefix_len())
    {
        return Err(Conflict::Fixed(network, "size"));
    }
    if spec.internal != present.internal {
        return Err(Conflict::Fixed(network, "setting internal"));
    }

    let multicast = spec.multicast.unwrap_or(true);
    Ok((multicast != present.multicast)
        .then_some(Step::SetMulticast(MulticastSpec { network, multicast })))
}

/// A file without `when-unready` ends `refuse`. Both other values have been the default, so they stay.
fn with_when_unready(new: &ServiceSpec, old: Option<&ServiceSpec>) -> ServiceSpec {
    let old = old.filter(|old| old.when_unready != Some(WhenUnready::Refuse));
    ServiceSpec {
        when_unready: Some(new.when_unready_over(old)),
        ..new.clone()
    }
}

/// A bare name in the file keeps the meaning that it has in the existing service.
fn with_binding_of(old: &ServiceSpec, new: &ServiceSpec) -> ServiceSpec {
    let mut new = new.clone();
    if let (Some(Binding::Unbound), Some(present)) = (&new.binding, old.binding_in_force()) {
        new.binding = Some(present.clone());
    }
    new
}

fn service_update(old: &ServiceSpec, new: &ServiceSpec) -> Option<Step> {
    (service_fields(old) != service_fields(new)).then(|| Step::UpdateService {
        old: Box::new(old.clone()),
        new: Box::new(new.clone()),
    })
}

/// Returns the published ports after the change. Fails if two services would share one.
fn resulting_ports<'a>(
    wanted: &'a Listed<ServiceSpec>,
    pruned: &[ServiceSpec],
    now: &'a Objects,
) -> Result<Publications<'a>> {
    let pruned = by_name(pruned);
    let mut all = Publications::default();
    for old in unlisted(wanted, now).filter(|old| !pruned.contains_key(&old.name)) {
        all.add(old);
    }

    for (line, spec) in wanted {
        for span in spec.published_spans() {
            at(*line, all.check(span, &spec.name))?;
        }
        all.add(spec);
    }
    Ok(all)
}

fn by_name(services: &[ServiceSpec]) -> BTreeMap<&Label, &ServiceSpec> {
    services.iter().map(|spec| (&spec.name, spec)).collect()
}

/// Returns the services that the file lacks.
fn unlisted<'a>(
    wanted: &'a Listed<ServiceSpec>,
    now: &'a Objects,
) -> impl Iterator<Item = &'a ServiceSpec> {
    let listed: BTreeSet<&Label> = wanted.iter().map(|(_, spec)| &spec.name).collect();
    let all = now.services.iter();
    all.filter(move |old| !listed.contains(&old.name))
}
