//! Runs new containers beside the old ones, and then removes one side.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Result, bail};
use weft_compose::start_first::monitor;
use weft_model::compose::Replica;

use super::{Update, ids};
use crate::compose::docker;
use crate::compose::replicas::Replicas;

pub(super) struct Overlap<'a> {
    pub(super) update: &'a Update<'a>,
    pub(super) replicas: &'a Replicas<'a>,
    /// The services whose new containers start first.
    pub(super) services: &'a [&'a String],
    /// The containers that the command ends, also those of other services.
    pub(super) ending: &'a [&'a Replica],
}

impl Overlap<'_> {
    /// Starts the services in `early`, which are the overlapping ones and their dependencies. Then
    /// removes the old containers, or else the new ones of a service that does not become ready.
    /// `late` are the command's other services.
    pub(super) fn run(&self, early: &[&String], late: &[&String]) -> Result<()> {
        // Compose would start a stopped one again.
        let own = self
            .ending
            .iter()
            .filter(|one| self.services.contains(&&one.service));
        let stopped: Vec<&Replica> = own.filter(|one| !one.state.is_running()).copied().collect();
        docker::remove(&ids(&stopped), None)?;

        let mut up = self.update.up(&["--detach", "--no-recreate"], early);
        for name in self.services {
            let count = self.old(name).count() + self.update.wanted_count(name);
            up.push(format!("--scale={name}={count}"));
        }
        eprintln!(
            "weft: starting new containers beside the old ones; if this is interrupted, repeat the command"
        );
        let started = self.update.run(&up);

        let end = Instant::now() + self.update.timeout;
        let mut removed = Vec::new();
        let mut replaced = Vec::new();
        let mut failures = Vec::new();
        for &name in self.services {
            let mut new = docker::containers(&self.update.model.name, name)?;
            new.retain(|id| self.old(name).all(|old| old != id));
            if started.is_ok() {
                let monitor = monitor(&self.update.model.services[name]);
                let Some(failed) = self.replicas.await_serving(&new, new.len(), end, monitor)?
                else {
                    removed.extend(self.old(name).cloned());
                    replaced.push(name);
                    continue;
                };
                failed.show_log();
                failures.push(failed.to_string());
            }

            // Only containers that this command has created are removed.
            new.retain(|id| self.replicas.before.iter().all(|one| one.id != *id));
            removed.extend(new);
        }
        self.remove(&removed, &self.dependents(&replaced, late))?;

        started?;
        if !failures.is_empty() {
            bail!(
                "{}, so its service keeps the old containers",
                failures.join("; ")
            );
        }
        Ok(())
    }

    /// Returns the ids of a service's running containers that the command ends.
    fn old<'s>(&'s self, service: &'s str) -> impl Iterator<Item = &'s String> {
        let own = self.ending.iter().filter(move |one| one.service == service);
        own.filter(|one| one.state.is_running()).map(|one| &one.id)
    }

    /// Returns the running containers of these services that restart with a replaced one.
    fn dependents(&self, replaced: &[&String], services: &[&String]) -> Vec<&Replica> {
        let restarts = |one: &&Replica| {
            let mut dependencies = self.update.model.dependencies(&one.service);
            services.contains(&&one.service)
                && one.state.is_running()
                && dependencies.any(|(name, how)| how.restart && replaced.contains(&name))
        };
        self.replicas.before.iter().filter(restarts).collect()
    }

    /// The dependents restart while names lead to the new containers, and the old ones still serve.
    fn remove(&self, removed: &[String], dependents: &[&Replica]) -> Result<()> {
        let removed: BTreeSet<&str> = removed.iter().map(String::as_str).collect();
        let all = self.replicas.current()?;
        self.replicas.drain(&(&removed | &ids(dependents)))?;
        if !dependents.is_empty() {
            let services = dependents.iter().map(|one| one.service.as_str());
            let restart = ["restart", "--no-deps"].into_iter().chain(services);
            self.update.run(&restart.collect::<Vec<_>>())?;
        }

        for one in all.iter().filter(|one| removed.contains(one.id.as_str())) {
            eprintln!("weft: removing {}", one.name);
        }
        docker::remove(&removed, self.replicas.arguments.stop_timeout())
    }
}
