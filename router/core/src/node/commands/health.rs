//! Health and draining of this host's endpoints, from health checks and commands. Both are stored
//! in one label, which other changes of an endpoint's labels leave alone.

use std::collections::{BTreeMap, BTreeSet};

use crate::node::cluster::Cluster;
use crate::node::durable::Then;
use crate::node::io::{CommandError, Output, Reply, Request};
use crate::node::requests::fail;
use weft_model::objects::{CheckResult, Endpoint, Health, Kind, Object, endpoint_key};
use weft_model::{EndpointId, ErrorKind, NodeId, Now, ServiceName};

impl Cluster {
    /// Stores the results of health checks.
    pub(super) fn set_health(
        &mut self,
        now: Now,
        id: u64,
        which: &EndpointId,
        found: BTreeMap<ServiceName, CheckResult>,
        out: &mut Vec<Output>,
    ) {
        self.change_health(
            now,
            id,
            which,
            |health, time| health.set_results(found, time),
            out,
        );
    }

    pub(super) fn listen_on_ipv4(
        &mut self,
        now: Now,
        id: u64,
        which: &EndpointId,
        only: bool,
        out: &mut Vec<Output>,
    ) {
        self.change_health(now, id, which, |health, _| health.ipv4_only = only, out);
    }

    /// Stops or resumes new connections to an endpoint.
    pub(super) fn drain(
        &mut self,
        now: Now,
        id: u64,
        which: &EndpointId,
        begins: bool,
        out: &mut Vec<Output>,
    ) {
        if let Some(owner) = self.owner_of(which) {
            let request = Request::Drain { id: *which, begins };
            return self.request_one(now, id, owner, &request, out);
        }
        let change = |health: &mut Health, time| {
            let since = health.draining.unwrap_or(time);
            health.draining = begins.then_some(since);
        };
        self.change_health(now, id, which, change, out);
    }

    /// Node of the endpoint, if it is another one.
    fn owner_of(&self, which: &EndpointId) -> Option<NodeId> {
        let endpoints = self.catalog.endpoints(&BTreeSet::new());
        let found = endpoints.into_iter().find(|e| e.id == *which);
        found.map(|e| e.node).filter(|node| *node != self.me.id())
    }

    fn change_health(
        &mut self,
        now: Now,
        id: u64,
        which: &EndpointId,
        change: impl FnOnce(&mut Health, u64),
        out: &mut Vec<Output>,
    ) {
        let mut endpoint = match self.own_endpoint(which) {
            Ok(endpoint) => endpoint,
            Err(error) => return out.push(Output::Reply(id, Err(error))),
        };
        let mut health = endpoint.health().clone();
        change(&mut health, self.time(now).0 / 1_000_000);
        let mut written = Err(CommandError::new(ErrorKind::Conflict, ""));
        // Without the reasons the label is shorter, if the record would become too long.
        for reasons in [true, false] {
            endpoint.set_health(&health, reasons);
            written = self.write(now, &Object::Endpoint(endpoint.clone()));
            if written.is_ok() {
                break;
            }
        }
        match written {
            Ok(written) => self.publish(now, written, vec![Then::Reply(id, Reply::Done)], out),
            Err(error) => fail(id, error.kind, error.text, out),
        }
    }

    pub(super) fn own_endpoint(&self, which: &EndpointId) -> Result<Endpoint, CommandError> {
        let key = endpoint_key(which);
        match self.catalog.own_object(&self.me.id(), Kind::ENDPOINT, &key) {
            Some(Object::Endpoint(endpoint)) => Ok(endpoint),
            _ => {
                let text = format!("this host has no endpoint with the id {which}");
                Err(CommandError::new(ErrorKind::NotFound, text))
            }
        }
    }
}
