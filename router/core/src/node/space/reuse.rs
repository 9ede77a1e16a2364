//! Ends the rest of released addresses early if no other address is free. All live members must
//! have applied the release, so that none of them still sends the former container's traffic there,
//! or grants the new one its rights.

use ipnet::Ipv4Net;

use crate::node::cluster::Cluster;
use crate::node::commands::dispatch::AttachRequest;
use crate::node::io::Output;
use crate::node::requests::Purpose;
use weft_model::Now;

/// A wait for the members' confirmations.
pub(in crate::node) struct Reuse {
    net: Ipv4Net,
    /// Addresses that were released later are not confirmed.
    released_by: Now,
    /// The command that needs an address; `None` if another member does.
    pub(in crate::node) attach: Option<(u64, AttachRequest)>,
}

impl Cluster {
    pub(in crate::node) fn can_reuse(&self, net: &Ipv4Net) -> bool {
        self.space.allocator.has_resting(net) && self.confirming_peers() == self.peers.alive()
    }

    pub(in crate::node) fn request_reuse(
        &mut self,
        now: Now,
        net: Ipv4Net,
        attach: Option<(u64, AttachRequest)>,
        out: &mut Vec<Output>,
    ) {
        let reuse = Reuse {
            net,
            released_by: now,
            attach,
        };
        if let Err(purpose) = self.request_in_force(now, Purpose::Reuse(reuse), out) {
            self.conclude(now, purpose, None, out);
        }
    }

    pub(in crate::node) fn finish_reuse(
        &mut self,
        now: Now,
        reuse: Reuse,
        is_confirmed: bool,
        out: &mut Vec<Output>,
    ) {
        if is_confirmed {
            let is_for_member = reuse.attach.is_none();
            let batch = self
                .space
                .allocator
                .end_rest(&reuse.net, reuse.released_by, is_for_member);
            self.persist(now, batch, Vec::new(), out);
        }
        match reuse.attach {
            Some((command, request)) if is_confirmed => self.attach(now, command, request, out),
            Some((command, request)) => {
                let cause = "not all hosts confirmed in time that a released address is unused";
                self.fail_exhausted(command, &request.network, reuse.net, cause, out);
            }
            None => self.space.wake(now),
        }
    }
}
