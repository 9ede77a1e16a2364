//! Checks a series of changes for `weft apply`. Each runs the functions of its real command, on a
//! copy of the catalog. The caller keeps the copy, so that a long series does not block the node.

use std::collections::BTreeSet;

use super::Cluster;
use crate::node::commands::names::{add_name, remove_name};
use crate::node::commands::networks::{
    check_removable, network_request, next_block, no_block, set_multicast, write_network,
};
use crate::node::commands::policy::PolicyEdits;
use crate::node::commands::services::{new_service, ports_to_check, updated_service};
use crate::node::io::{Command, CommandError, Output, Rehearsal, Reply, Request};
use crate::node::purpose::Purpose;
use weft_model::in_use::InUse;
use weft_model::objects::{Kind, Network, NetworkSpec, ServiceSpec, label_key};
use weft_model::{ErrorKind, Now, WallMicros};

impl Cluster {
    /// Handles [`Command::Rehearse`].
    pub(super) fn rehearse(
        &mut self,
        now: Now,
        id: u64,
        mut rehearsal: Rehearsal,
        change: Command,
        out: &mut Vec<Output>,
    ) -> Result<(), CommandError> {
        let time = self.time(now);
        let copy = rehearsal.catalog.take();
        let mut copy = copy.unwrap_or_else(|| Box::new(self.replica.catalog.clone()));

        std::mem::swap(&mut *copy, &mut self.replica.catalog);
        let result = self.try_change(change, time, &mut rehearsal);
        std::mem::swap(&mut *copy, &mut self.replica.catalog);
        rehearsal.catalog = Some(copy);

        result?;
        out.push(Output::Reply(id, Ok(Reply::Rehearsed(rehearsal))));
        Ok(())
    }

    /// Handles [`Command::CheckPublished`].
    pub(super) fn check_published(
        &mut self,
        now: Now,
        id: u64,
        specs: &[ServiceSpec],
        out: &mut Vec<Output>,
    ) {
        let ports: Vec<_> = specs.iter().flat_map(ports_to_check).collect();
        let mut peers = self.peers.alive();
        if ports.is_empty() {
            peers.clear();
        }
        let purpose = Purpose::CheckPublished {
            command: id,
            spans: specs
                .iter()
                .flat_map(ServiceSpec::published_spans)
                .collect(),
        };
        if let Err(purpose) = self.send_request(now, peers, &Request::Publish(ports), purpose) {
            self.conclude(now, purpose, None, out);
        }
    }

    /// Changes only the catalog and `rehearsal`.
    fn try_change(
        &mut self,
        change: Command,
        time: WallMicros,
        rehearsal: &mut Rehearsal,
    ) -> Result<(), CommandError> {
        let replica = &mut self.replica;
        let mut service = None;

        match change {
            Command::CreateService(spec) => {
                service = Some(new_service(spec, replica, &self.peers)?);
                rehearsal.services += 1;
                self.check_vips(rehearsal.services)?;
            }
            Command::UpdateService(spec) => {
                service = Some(updated_service(spec, replica, &self.peers)?);
            }
            Command::RemoveService(name) => {
                replica.remove(Kind::SERVICE, &label_key(&name), time)?;
            }
            Command::AddName(spec) => _ = add_name(&spec, time, replica)?,
            Command::RemoveName(name, ip) => _ = remove_name(&name, ip, time, replica)?,
            Command::CreateNetwork(spec, in_use) => {
                // A real network may have taken a block since, and must keep it.
                let mut held = rehearsal.blocks.clone();
                held.retain(|net| self.space.allocator().check_block(net).is_ok());

                held.iter().for_each(|net| self.space.hold_block(*net));
                let result = self.try_network(spec, in_use, time, rehearsal);
                held.iter().for_each(|net| self.space.drop_block(net));
                result?;
            }
            Command::RemoveNetwork(name) => {
                check_removable(&name, replica)?;
                replica.remove(Kind::NETWORK, &label_key(&name), time)?;
            }
            Command::SetMulticast(network, on) => _ = set_multicast(&network, on, time, replica)?,
            Command::ChangePolicy(changes) => {
                PolicyEdits::prepare(&changes, time, replica)?.write(time, replica)?;
            }
            _ => {
                let text = "this command can't be checked in advance";
                return Err(CommandError::new(ErrorKind::Invalid, text));
            }
        }

        if let Some(service) = &service {
            let replica = &mut self.replica;
            replica.catalog.put_service(service, &replica.me, time)?;
        }
        Ok(())
    }

    fn try_network(
        &mut self,
        spec: NetworkSpec,
        in_use: Vec<InUse>,
        time: WallMicros,
        rehearsal: &mut Rehearsal,
    ) -> Result<(), CommandError> {
        let (replica, peers, space) = (&mut self.replica, &self.peers, &mut self.space);
        let existing = self.occupancy.networks(replica, space);
        let request = network_request(spec, in_use, &existing, replica, space)?;
        let block = next_block(&request, replica, peers, space, &self.requests);
        let net = block
            .ok_or_else(|| no_block(&request, replica, peers, space))?
            .net;

        let network = Network {
            name: request.name,
            net,
        };
        write_network(&network, request.settings, time, replica, space)?;
        space.drop_block(&net);
        rehearsal.blocks.push(net);
        Ok(())
    }

    /// Fails if this node has fewer free virtual IPs, and no live member can grant more.
    fn check_vips(&self, needed: u64) -> Result<(), CommandError> {
        let vips = self.replica.plan.vips();
        let has_donor = || {
            self.space
                .best_donor(vips, &BTreeSet::new(), &self.replica, &self.peers)
                .is_some()
        };
        if self.space.allocator().free(&vips) >= needed || has_donor() {
            return Ok(());
        }
        Err(self.no_vip())
    }
}
