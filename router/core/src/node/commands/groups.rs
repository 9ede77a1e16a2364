//! Multicast groups of this host's endpoints.

use crate::node::cluster::Cluster;
use crate::node::durable::Then;
use crate::node::io::{Output, Reply};
use crate::node::requests::fail;
use weft_model::objects::{Groups, Object};
use weft_model::{EndpointId, Now};

impl Cluster {
    /// Stores the groups that an endpoint has joined.
    pub(super) fn set_groups(
        &mut self,
        now: Now,
        id: u64,
        which: &EndpointId,
        groups: &Groups,
        out: &mut Vec<Output>,
    ) {
        let mut endpoint = match self.own_endpoint(which) {
            Ok(endpoint) => endpoint,
            Err(error) => return out.push(Output::Reply(id, Err(error))),
        };
        endpoint.set_groups(groups);
        let mut written = self.write(now, &Object::Endpoint(endpoint.clone()));
        if written.is_err() {
            // The record may have no room for a list.
            endpoint.set_groups(&Groups::Every);
            written = self.write(now, &Object::Endpoint(endpoint));
        }
        match written {
            Ok(written) => self.publish(now, written, vec![Then::Reply(id, Reply::Done)], out),
            Err(error) => fail(id, error.kind, error.text, out),
        }
    }
}
