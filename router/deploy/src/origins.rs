//! Decides where the image of a service comes from.

use std::time::Duration;

use weft_compose::model::Model;

use crate::history::History;
use crate::host::Container;
use crate::images::{Pin, SUFFIX, prefix_of, stem_of};

const DAY: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, PartialEq, Eq)]
pub enum Origin<'a> {
    /// The image of an earlier deployment.
    Kept(&'a Pin),
    /// The image of containers that were started without `weft deploy`.
    Running(Vec<&'a Container>),
    /// Contains the service that has the `build`.
    Built(&'a String),
    Pulled,
    /// The image of the deploying machine, which pulls it only if it lacks it.
    Local,
}

/// Returns the time after which a `pull_policy` asks for the next pull.
fn pull_interval(policy: &str) -> Option<Duration> {
    match policy {
        "always" => Some(Duration::ZERO),
        "daily" => Some(DAY),
        "weekly" => Some(7 * DAY),
        other => humantime::parse_duration(other.strip_prefix("every_")?).ok(),
    }
}

/// The facts from which the origins of a project's images follow.
pub struct Resolver<'a> {
    pub model: &'a Model,
    pub history: &'a History,
    /// The project's containers on all hosts.
    pub containers: &'a [Container],
    /// In seconds since 1970.
    pub now: u64,
}

impl<'a> Resolver<'a> {
    /// `must_pull` stands for `--pull always`.
    pub fn origin(&self, name: &String, must_pull: bool) -> Origin<'a> {
        let source = self.model.image_of(name);
        let policy = self.model.services[name].source["pull_policy"]
            .as_str()
            .unwrap_or_default();
        let mut builders =
            self.model.services.iter().filter(|(other, service)| {
                service.is_built() && self.model.image_of(other) == source
            });
        let builder = builders
            .clone()
            .find(|(other, _)| *other == name)
            .or(builders.next());
        if let Some((builder, _)) = builder.filter(|_| policy != "always") {
            return Origin::Built(builder);
        }
        if policy == "never" {
            return Origin::Local;
        }

        let all = self.history.all().rev().flat_map(|version| &version.pins);
        let mut pins = all.filter(|(_, pin)| pin.source == source);
        let own_pin = pins.clone().find(|(service, _)| *service == name);
        let pin = own_pin.or(pins.next()).map(|(_, pin)| pin);
        let age = pin.map_or(u64::MAX, |pin| self.now.saturating_sub(pin.resolved_at));
        if must_pull || pull_interval(policy).is_some_and(|interval| age >= interval.as_secs()) {
            return Origin::Pulled;
        }

        let of_service = self.containers.iter().filter(|one| one.service == *name);
        let (plain, deployed): (Vec<_>, Vec<_>) =
            of_service.partition(|one| !one.image.starts_with(&prefix_of(&self.model.name)));
        let with_tag = |all: Vec<&'a Container>| {
            all.into_iter()
                .filter(|one| one.image == source)
                .collect::<Vec<_>>()
        };
        let own = with_tag(plain);
        if deployed.is_empty() && !own.is_empty() {
            return Origin::Running(own);
        }

        // The history no longer has a service that the last files have lacked.
        let stem = stem_of(&self.model.name, &source);
        let mut forgotten = deployed;
        forgotten.retain(|one| {
            one.image
                .strip_prefix(&stem)
                .is_some_and(|rest| rest.len() == SUFFIX)
                && self
                    .history
                    .all()
                    .all(|version| !version.pins.contains_key(name))
        });
        let of_others = with_tag(self.containers.iter().collect());
        match pin {
            _ if !forgotten.is_empty() => Origin::Running(forgotten),
            Some(pin) => Origin::Kept(pin),
            None if !of_others.is_empty() => Origin::Running(of_others),
            None => Origin::Local,
        }
    }
}

#[cfg(test)]
mod tests;
