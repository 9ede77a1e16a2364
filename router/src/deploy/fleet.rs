//! The hosts of a deployment. They are in one cluster, and no other deployment of the project uses them.

use anyhow::{Context, Result, anyhow, bail};
use weft_deploy::history::History;
use weft_deploy::host::Container;
use weft_model::command;

use super::link::Link;
use super::progress::Progress;
use super::request::{Identity, Request};
use crate::remote::{self, Host, Ssh};

pub(super) struct Fleet<'a> {
    /// In the order of the rollout.
    pub(super) links: Vec<Link<'a>>,
}

impl<'a> Fleet<'a> {
    pub(super) fn open(
        ssh: &Ssh,
        names: &[String],
        project: &str,
        progress: &'a Progress,
    ) -> Result<Self> {
        eprintln!("weft: connecting to {}", names.join(", "));
        let (hosts, silent) = remote::connect(ssh, names)?;
        if !silent.is_empty() {
            bail!(
                "nothing was changed, because not all hosts answer; to leave those out: {} ...",
                command!("weft deploy --without {}", silent.join(","))
            );
        }
        let joining = || command!("weft up --on {}", names.join(","));
        if let Some(host) = hosts.iter().find(|host| !host.has_weft()) {
            bail!(
                "weft is not installed on {}; first run: {}",
                host.name,
                joining()
            );
        }

        let open = |host: &Host<'_>| Link::open(host, progress).with_context(|| host.name.clone());
        let mut fleet = Self {
            links: hosts.iter().map(open).collect::<Result<_>>()?,
        };
        fleet.each(|_, link| {
            let identity: Option<Identity> = link.call(&Request::Identify)?;
            link.identity = identity
                .with_context(|| format!("weft does not run there; first run: {}", joining()))?;
            Ok(())
        })?;
        for (at, link) in fleet.links.iter().enumerate() {
            let first = &fleet.links[0];
            if link.identity.cluster != first.identity.cluster {
                bail!(
                    "{} and {} are in different clusters; to see how to join them: {}",
                    first.name,
                    link.name,
                    joining()
                );
            }
            if let Some(same) = fleet.links[..at]
                .iter()
                .find(|one| one.identity.id == link.identity.id)
            {
                bail!("{} and {} are the same host", same.name, link.name);
            }
        }

        // All deployments lock in this order, so that two can't wait for each other.
        let mut sorted: Vec<&mut Link<'_>> = fleet.links.iter_mut().collect();
        sorted.sort_by_key(|link| link.identity.id.clone());
        for link in sorted {
            link.call::<()>(&Request::Lock(project.to_owned()))
                .with_context(|| link.name.clone())?;
        }
        fleet.each(|_, link| {
            link.inventory = link.call(&Request::Inventory)?;
            Ok(())
        })?;

        // A host that joins the project must have the file that the present ones have by then.
        fleet
            .links
            .sort_by_key(|link| link.inventory.containers.is_empty());
        Ok(fleet)
    }

    /// Works on all hosts at the same time. `work` also gets the index of its host.
    pub(super) fn each<T: Send>(
        &mut self,
        work: impl Fn(usize, &mut Link<'a>) -> Result<T> + Sync,
    ) -> Result<Vec<T>> {
        let work = &work;
        std::thread::scope(|scope| {
            let threads = self.links.iter_mut().enumerate().map(|(at, link)| {
                scope.spawn(move || work(at, link).with_context(|| link.name.clone()))
            });
            let threads: Vec<_> = threads.collect();
            let results = threads.into_iter().map(|thread| thread.join());
            results
                .map(|result| result.unwrap_or_else(|_| Err(anyhow!("a thread has failed"))))
                .collect()
        })
    }

    /// Returns the latest history that a host has.
    pub(super) fn history(&self) -> History {
        let all = self.links.iter().map(|link| &link.inventory.record.history);
        History::of_hosts(all)
    }

    /// Returns the project's containers on all hosts.
    pub(super) fn containers(&self) -> impl Iterator<Item = &Container> {
        self.links
            .iter()
            .flat_map(|link| &link.inventory.containers)
    }
}
