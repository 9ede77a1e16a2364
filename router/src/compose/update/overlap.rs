//! Runs a service's new containers beside the old ones, and then removes one side.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow};
use weft_compose::steps::restarting;
use weft_compose::watch::monitor;
use weft_model::compose::Replica;

use super::{Update, ids};
use crate::compose::docker;
use crate::compose::replicas::{NotServing, Replicas};

pub(super) struct Overlap<'a> {
    pub(super) update: &'a Update<'a>,
    pub(super) replicas: &'a Replicas<'a>,
    pub(super) service: &'a String,
    /// The service's containers that the command ends.
    pub(super) ending: &'a [&'a Replica],
}

impl Overlap<'_> {
    /// Removes the old containers once the new ones work, or else the new ones. `services` are
    /// those of the command.
    pub(super) fn run(&self, services: &[&String]) -> Result<()> {
        let ending = self.ending.iter().copied();
        let (old, stopped): (Vec<&Replica>, Vec<&Replica>) =
            ending.partition(|one| one.state.is_running());
        // Compose would start a stopped one again.
        docker::remove(&ids(&stopped), None)?;
        let old = ids(&old);

        let (update, name) = (self.update, self.service);
        eprintln!(
            "weft: starting new containers beside the old ones; if this is interrupted, repeat the command"
        );
        let scale = format!("--scale={name}={}", old.len() + update.wanted_count(name));
        let create = update.up(
            &["--no-start", "--no-recreate"],
            &update.with_dependencies(&[name]),
        );
        let start = update.up(&["--detach", "--no-recreate"], &[name]);
        let started = [create, start].into_iter().try_for_each(|mut words| {
            words.push(scale.clone());
            update.run(&words)
        });

        let mut new = docker::containers(&update.model.name, name)?;
        new.retain(|id| !old.contains(id.as_str()));
        let monitor = monitor(&update.model.services[name]);
        let result = started.and_then(|()| self.replicas.await_serving(&new, new.len(), monitor));
        let before = &self.replicas.before;
        let Err(error) = result else {
            return self.remove(&old, &restarting(update.model, before, services, &[name]));
        };

        // Only containers that this command has created are removed.
        new.retain(|id| before.iter().all(|one| one.id != *id));
        self.remove(&new.iter().map(String::as_str).collect(), &[])?;
        let failed: NotServing = error.downcast()?;
        Err(anyhow!("{failed}, so its service keeps the old containers"))
    }

    /// The dependents restart while names lead to the new containers, and the old ones still serve.
    fn remove(&self, removed: &BTreeSet<&str>, dependents: &[&Replica]) -> Result<()> {
        let all = self.replicas.current()?;
        self.replicas.drain(&(removed | &ids(dependents)))?;
        self.update.restart(dependents)?;

        for one in all.iter().filter(|one| removed.contains(one.id.as_str())) {
            eprintln!("weft: removing {}", one.name);
        }
        docker::remove(removed, self.replicas.arguments.stop_timeout())
    }
}
