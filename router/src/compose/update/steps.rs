//! Updates a host's services in the order of their dependencies.

use anyhow::Result;
use weft_compose::model::Condition;
use weft_compose::steps::{Steps, condition, restarting};
use weft_model::compose::Replica;

use super::overlap::Overlap;
use super::{FORCING, Update, ids};
use crate::compose::replicas::Replicas;

pub(super) struct Executor<'a> {
    pub(super) update: &'a Update<'a>,
    pub(super) replicas: &'a Replicas<'a>,
    /// Services that get new containers although Compose sees no change.
    pub(super) forced: &'a [&'a String],
    /// The containers that Compose would end if it got all services at once. The steps end no others.
    pub(super) outdated: &'a [&'a Replica],
}

impl Executor<'_> {
    /// Updates and starts the early services. Then updates the late ones, without starting them.
    pub(super) fn run(&self, steps: &Steps<'_>) -> Result<()> {
        // With `--remove-orphans`, the first step removes these.
        let mut orphans = self.outdated.to_vec();
        orphans.retain(|one| !self.update.model.services.contains_key(&one.service));
        self.replicas.drain(&ids(&orphans))?;

        let services = [&steps.early[..], &steps.late].concat();
        let mut replaced = Vec::new();
        for &name in &steps.early {
            let containers = self.replicas.current()?;
            let ending = self.ending(&containers, &[name])?;
            if self.update.starts_first(name, &containers, &ending) {
                let overlap = Overlap {
                    update: self.update,
                    replicas: self.replicas,
                    service: name,
                    ending: &ending,
                };
                overlap.run(&services)?;
            } else {
                self.recreate(&[name], &ending, &replaced)?;
                replaced.extend((!ending.is_empty()).then_some(name));
            }
            self.start(name, &services)?;
        }

        let containers = self.replicas.current()?;
        let ending = self.ending(&containers, &steps.late)?;
        for name in &steps.late {
            // This only prints the notes: no late service asks for `start-first`.
            self.update.starts_first(name, &containers, &ending);
        }
        self.recreate(&steps.late, &ending, &replaced)
    }

    fn ending<'r>(&self, all: &'r [Replica], services: &[&String]) -> Result<Vec<&'r Replica>> {
        let mut outdated = self.outdated.iter();
        if !outdated.any(|one| services.contains(&&one.service)) {
            return Ok(Vec::new());
        }
        let mut ending = self.update.ending(all, services, self.forced)?;
        ending.retain(|one| services.contains(&&one.service));
        Ok(ending)
    }

    /// Drains and replaces the `ending` containers of these services, without starting the new
    /// ones. Restarts their other containers if the file asks for that after a `replaced` service.
    fn recreate(
        &self,
        services: &[&String],
        ending: &[&Replica],
        replaced: &[&String],
    ) -> Result<()> {
        if services.is_empty() {
            return Ok(());
        }

        let update = self.update;
        let mut restarted = restarting(update.model, &self.replicas.before, services, replaced);
        restarted.retain(|one| ending.iter().all(|other| other.service != one.service));
        let drained = &ids(ending) | &ids(&restarted);
        self.replicas
            .drain_for_update(&drained, &update.replaced(ending))?;

        let mut forced = services.to_vec();
        forced.retain(|name| self.forced.contains(name));
        if !forced.is_empty() {
            let up = update.up(&["--no-start", FORCING[0]], &forced);
            update.run(&[up, update.arguments.written(&FORCING[1..])].concat())?;
        }
        update.run(&update.up(&["--no-start"], &update.with_dependencies(services)))?;
        update.restart(&restarted)
    }

    /// Starts a service, and waits until it meets the conditions of its `dependents`.
    fn start(&self, name: &String, dependents: &[&String]) -> Result<()> {
        let update = self.update;
        if update.wanted_count(name) == 0 {
            return Ok(());
        }

        let needed = condition(update.model, name, dependents);
        let is_needed = |wanted| needed.is_some_and(|how| how.condition == wanted);
        let mode = if is_needed(Condition::Healthy) {
            "--wait"
        } else {
            "--detach"
        };
        let mut up = update.up(&[mode, "--no-recreate"], &[name]);
        up.extend(update.arguments.written(&["--wait-timeout"]));
        let result = update
            .run(&up)
            .and_then(|()| match is_needed(Condition::Completed) {
                true => self.replicas.await_job(name),
                false => update.watch(self.replicas, name),
            });
        match result {
            Err(error) if needed.is_some_and(|how| !how.required) => {
                eprintln!("weft: {error}; going on, because {name} is not required");
                Ok(())
            }
            result => result,
        }
    }
}
