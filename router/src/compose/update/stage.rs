//! Does this host's part of a stage of `weft --on HOSTS compose up`.

use std::time::SystemTime;

use anyhow::Result;
use weft_compose::dependencies::awaited;
use weft_compose::stages::{Stage, stages};
use weft_compose::watch::stated_monitor;

use super::Update;
use crate::compose::docker;
use crate::compose::waiting::{Deferred, Waiter};
use crate::remote::STAGE_VARIABLE;

impl<'a> Update<'a> {
    /// Fails with [`Deferred::Stage`] unless the rest of the command is to run now. Returns the
    /// services that earlier stages have started. `all` are the command's services on all hosts.
    pub(in crate::compose) fn run_stage(
        &self,
        all: &[&'a String],
        selected: &[&String],
    ) -> Result<Vec<&'a String>> {
        let number = std::env::var(STAGE_VARIABLE).ok();
        let number = number.and_then(|text| text.parse::<usize>().ok());
        let Some(number) = number.filter(|_| self.starts() && !self.arguments.is_dry_run()) else {
            return Ok(Vec::new());
        };

        let stages = stages(self.model, all);
        match stages.get(number) {
            Some(Stage::Jobs(services)) => {
                for name in services.iter().filter(|name| self.here.contains(name)) {
                    self.run_alone(name, all, selected)?;
                }
                Err(Deferred::Stage.into())
            }
            Some(Stage::Unproven) if !self.has_unproven(&stages)? => Err(Deferred::Stage.into()),
            _ => Ok(started_by(&stages)),
        }
    }

    fn run_alone(&self, name: &String, all: &[&String], selected: &[&String]) -> Result<()> {
        let mut awaited = awaited(self.model, &[name]);
        awaited.retain(|name, _| all.contains(name) && self.wanted_count(name) > 0);
        let waiter = Waiter {
            client: self.client,
            project: &self.model.name,
            timeout: self.timeout,
            versions: Some(&self.versions),
        };
        self.get_images_of_twins()?;
        waiter.wait(awaited)?;

        let prepared = self.prepare_with(&[name], selected, true)?;
        self.start(name)?;
        self.watch(&prepared.replicas, name)?;
        self.state_versions(&[name])?;
        prepared.replicas.announce()
    }

    fn has_unproven(&self, stages: &[Stage<'_>]) -> Result<bool> {
        let started = started_by(stages);
        for name in self.here.iter().filter(|name| !started.contains(name)) {
            let Some(monitor) = stated_monitor(&self.model.services[*name]) else {
                continue;
            };
            let containers = docker::inspect(&docker::containers(&self.model.name, name)?)?;
            if containers
                .iter()
                .any(|one| one.is_unproven(monitor, SystemTime::now()))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn started_by<'a>(stages: &[Stage<'a>]) -> Vec<&'a String> {
    let services = stages.iter().flat_map(|stage| match stage {
        Stage::Jobs(services) => &services[..],
        Stage::Unproven | Stage::Rest => &[],
    });
    services.copied().collect()
}
