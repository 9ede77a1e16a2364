//! Sends calls to hosts that are about to join.

use std::net::SocketAddr;

use super::Cluster;
use crate::node::admission::calls::Round;
use crate::node::io::{Output, Request};
use crate::session::join::Call;
use weft_model::control::MAX_CALLED;
use weft_model::wire::Message;
use weft_model::{Now, wire};

impl Cluster {
    pub(super) fn expire_calls(&mut self, now: Now, out: &mut Vec<Output>) {
        if self.calls.deadline().is_none_or(|at| now < at) {
            return;
        }

        let seconds = self.trusted_seconds(now);
        for Round { member, call, at } in self.calls.take_due(now, seconds, &self.replica) {
            if member == self.replica.id() {
                self.call(call, &at, out);
            } else {
                let body = wire::encode(&Request::Call { call, at });
                self.send(now, &member, &Message::Request { id: 0, body });
            }
        }
    }

    pub(super) fn call(&self, call: Call, at: &[SocketAddr], out: &mut Vec<Output>) {
        let datagram = call.datagram(&self.replica.id());
        out.extend(at.iter().take(MAX_CALLED).map(|to| Output::Send {
            to: (*to).into(),
            datagram: datagram.clone(),
        }));
    }
}
