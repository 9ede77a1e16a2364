//! Passes the requests of other members to the part that answers them, and their answers to the
//! work that waits for them.
//!
//! A member's records are *in force* on a host once they are in the rules by which its kernel
//! selects backends. A host has all members confirm that before it stops a container, so it waits
//! no longer than necessary.

use super::Cluster;
use crate::node::admission::Attempt;
use crate::node::commands::services::port_in_use;
use crate::node::durable::Then;
use crate::node::io::{Answer, CommandError, Output, Reply, Request, fail};
use crate::node::purpose::Purpose;
use crate::node::removal::unconfirmed_farewell;
use crate::node::requests::{Caller, EarlyRequest, Waiting};
use crate::node::space::SpaceRequest;
use crate::roster::Rights;
use weft_model::objects::Liveness;
use weft_model::wire::Message;
use weft_model::{NodeId, Now, wire};

impl Cluster {
    /// Sends a request to `peers` and keeps `purpose` for the answer. Returns `purpose` if there
    /// are no peers or too many requests.
    pub(super) fn send_request(
        &mut self,
        now: Now,
        peers: impl IntoIterator<Item = NodeId>,
        request: &Request,
        purpose: Purpose,
    ) -> Result<(), Purpose> {
        let peers = peers.into_iter().collect();
        let message = self
            .requests
            .begin(now, &peers, request, purpose, self.peers.sessions())?;
        for peer in &peers {
            self.send(now, peer, &message);
        }
        Ok(())
    }

    /// Asks the live members to confirm that this node's records are in force. Returns `purpose` if
    /// too many requests wait.
    pub(super) fn request_in_force(
        &mut self,
        now: Now,
        purpose: Purpose,
        out: &mut Vec<Output>,
    ) -> Result<(), Purpose> {
        let me = self.replica.id();
        let mut peers = self.peers.alive();
        // A host that is just joining has no rules yet.
        peers.retain(|id| self.replica.catalog.node(id).is_some());
        if peers.is_empty() {
            self.conclude(now, purpose, Some((me, Answer::Granted)), out);
            return Ok(());
        }

        let upto = self.replica.catalog.state_of(&me).complete;
        self.send_request(now, peers, &Request::InForce { upto }, purpose)
    }

    /// Sends a request to one member, and answers the command with the result.
    pub(super) fn request_one(
        &mut self,
        now: Now,
        peer: NodeId,
        request: &Request,
        purpose: Purpose,
    ) -> Result<(), CommandError> {
        self.send_request(now, [peer], request, purpose)
            .map_err(|_| CommandError::too_many_requests())
    }

    /// Asks a returning member to answer once its kernel has routes to this host. Called again
    /// after each timeout.
    pub(super) fn request_routes(&mut self, now: Now, peer: NodeId) {
        if self.peers.awaits_routes(&peer) {
            let request = Request::InForce { upto: 0 };
            let sent = self.send_request(now, [peer], &request, Purpose::Routes { peer });
            if sent.is_ok() {
                return;
            }
        }

        self.peers.end_return(&peer, &mut self.changes);
    }

    pub(super) fn on_request(
        &mut self,
        now: Now,
        caller: Caller,
        body: &[u8],
        out: &mut Vec<Output>,
    ) {
        let Ok(request) = wire::decode::<Request>(body) else {
            return;
        };
        if let Request::Farewell(record) = &request {
            // Answer first: afterwards there is no session.
            self.answer(now, caller, &Answer::Granted);
            return self.apply_roster_record(now, caller.node, record);
        }

        if !self.lifecycle.is_ready() {
            return self.refuse(now, caller, "it is still starting; try again in a moment");
        }
        let writes = !matches!(
            request,
            Request::Publish(_)
                | Request::InForce { .. }
                | Request::Query(_)
                | Request::Call { .. }
        );
        if writes && self.writing.refusal().is_some() {
            return self.refuse(now, caller, "its disk is full or broken");
        }

        let rights = self.replica.roster().rights_of(&caller.node);
        match request {
            Request::Address(_)
            | Request::Space { .. }
            | Request::SpaceIn(_)
            | Request::Block(_) => {
                self.on_space_request(now, SpaceRequest::new(now, caller, request), out);
            }
            // Invented tokens would displace the counts of real ones, and make these valid again.
            Request::CountUse { .. } if !rights.has(Rights::INVITE) => {
                self.refuse(now, caller, "the requesting node has no right to invite");
            }
            Request::CountUse {
                token,
                expiry,
                joiner,
                uses,
            } => {
                let attempt = Attempt {
                    token,
                    expiry,
                    uses,
                    joiner,
                };
                match self.count_use(now, attempt, out) {
                    Ok(batch) => {
                        self.persist(now, batch, vec![Then::Answer(caller, Answer::Granted)], out);
                    }
                    Err(why) => self.refuse(now, caller, &why.to_string()),
                }
            }
            // Handled above, also before the node is ready.
            Request::Farewell(_) => {}
            Request::Publish(ports) => {
                let request = self.requests.begin_check(caller);
                out.push(Output::CheckPublish { request, ports });
            }
            Request::InForce { upto } => self.on_in_force_request(caller, upto, out),
            Request::Drain { id, begins } => {
                if !rights.has(Rights::PUBLISH) {
                    let why = "the requesting node has no right to publish services";
                    return self.refuse(now, caller, why);
                }

                let request = self.requests.begin_check(caller);
                out.push(Output::Drain {
                    request,
                    id,
                    begins,
                });
            }
            Request::Call { call, at } if rights.has(Rights::INVITE) => self.call(call, &at, out),
            Request::Call { .. } => {}
            Request::Query(question) => out.push(Output::Query {
                from: caller.node,
                request: self.requests.begin_check(caller),
                question,
            }),
        }
    }

    /// Has the shell answer once the kernel has applied the caller's records up to `upto`.
    fn on_in_force_request(&mut self, caller: Caller, upto: u64, out: &mut Vec<Output>) {
        // The records of a member that counts as down have no effect, and there are no routes to
        // it.
        let is_alive = self.peers.liveness(&caller.node) != Liveness::Down;
        if is_alive && self.replica.catalog.state_of(&caller.node).complete >= upto {
            let request = self.requests.begin_check(caller);
            out.push(Output::CheckInForce { request });
        } else {
            self.requests.postpone(EarlyRequest { caller, upto });
        }
    }

    /// Answers requests whose records have arrived, or whose sender is alive again.
    pub(super) fn retry_early_requests(&mut self, out: &mut Vec<Output>) {
        for EarlyRequest { caller, upto } in self.requests.take_postponed() {
            self.on_in_force_request(caller, upto, out);
        }
    }

    /// Passes on the shell's answer to another member's request.
    pub(super) fn on_checked(&mut self, now: Now, request: u64, answer: &Answer) {
        if let Some(caller) = self.requests.end_check(request) {
            self.answer(now, caller, answer);
        }
    }

    pub(super) fn answer(&mut self, now: Now, caller: Caller, answer: &Answer) {
        let message = Message::Answer {
            id: caller.id,
            body: wire::encode(answer),
        };
        self.send(now, &caller.node, &message);
    }

    pub(super) fn refuse(&mut self, now: Now, caller: Caller, why: &str) {
        self.answer(now, caller, &Answer::No(why.to_owned()));
    }

    pub(super) fn on_answer(
        &mut self,
        now: Now,
        from: NodeId,
        id: u64,
        body: &[u8],
        out: &mut Vec<Output>,
    ) {
        let Ok(mut answer) = wire::decode::<Answer>(body) else {
            return;
        };
        // The reason may be printed on a terminal.
        if let Answer::No(why) = &mut answer {
            why.retain(|c| !c.is_control());
        }

        if let Some(purpose) = self.requests.on_answer(from, id, &answer) {
            self.conclude(now, purpose, Some((from, answer)), out);
        }
    }

    pub(super) fn expire_requests(&mut self, now: Now, out: &mut Vec<Output>) {
        for id in self.requests.overdue(now) {
            let Some(waiting) = self.requests.take(id) else {
                continue;
            };

            if let Purpose::InForce { command } = waiting.purpose {
                let text = format!(
                    "{} did not confirm in time",
                    self.replica.names_of(&waiting.peers)
                );
                fail(command, CommandError::unavailable(text), out);
            } else {
                self.conclude(now, waiting.purpose, None, out);
            }
        }
    }

    /// Retries everything that waits for records.
    pub(super) fn retry_waiting(&mut self, now: Now, out: &mut Vec<Output>) {
        for id in self.requests.waiting_for_records() {
            let Some(waiting) = self.requests.take(id) else {
                continue;
            };

            if let Err(purpose) = self.try_again(now, waiting.purpose, out) {
                self.requests.resume(id, Waiting { purpose, ..waiting });
            }
        }
    }

    /// Continues the work that has waited for a request. `last` is the answer that ended the
    /// request, or `None` after a timeout.
    pub(super) fn conclude(
        &mut self,
        now: Now,
        purpose: Purpose,
        last: Option<(NodeId, Answer)>,
        out: &mut Vec<Output>,
    ) {
        let answer = last.as_ref().map(|(_, answer)| answer);
        let is_granted = answer == Some(&Answer::Granted);

        match purpose {
            Purpose::Publish { command, service } => match last {
                Some((node, Answer::Held(owner))) => {
                    let error = port_in_use(
                        &service.spec.published_spans(),
                        &self.replica.name_of(&node),
                        &owner,
                    );
                    fail(command, error, out);
                    self.release_unused_vip(now, &service, out);
                }
                // Nodes that did not answer in time check the ports when the record arrives, and
                // report conflicts.
                _ => self.store_service(now, command, *service, out),
            },
            Purpose::CheckPublished { command, spans } => {
                let result = match last {
                    Some((node, Answer::Held(owner))) => {
                        Err(port_in_use(&spans, &self.replica.name_of(&node), &owner))
                    }
                    _ => Ok(Reply::Done),
                };
                out.push(Output::Reply(command, result));
            }
            Purpose::CountUse { handle } => self.admissions.on_issuer_answer(handle, answer),
            Purpose::Attach(attach) => self.attach_failed(now, attach, last, out),
            Purpose::Vip {
                command,
                service,
                tried,
            } => self.vip_failed(now, command, service, tried, last, out),
            Purpose::Network {
                command,
                request,
                net,
            } => self.block_failed(now, command, *request, net, last, out),
            Purpose::SeparateServices { tried } => self.request_separate_vips(now, tried),
            Purpose::FirstSpace => self.space.delay_first_space(now),
            Purpose::Share(_) => {}
            Purpose::Reuse(reuse) => self.finish_reuse(now, reuse, is_granted, out),
            Purpose::Routes { peer } => match last {
                Some(_) => self.peers.end_return(&peer, &mut self.changes),
                None => self.request_routes(now, peer),
            },
            Purpose::Query { command, .. } => self.finish_query(command, last, out),
            Purpose::InForce { command } => match last {
                Some((node, Answer::No(why))) => {
                    let text = self.replica.quote(&node, &why);
                    fail(command, CommandError::unavailable(text), out);
                }
                _ => out.push(Output::Reply(command, Ok(Reply::Done))),
            },
            Purpose::Farewell { command } if is_granted => {
                out.push(Output::Reply(command, Ok(Reply::Done)));
            }
            Purpose::Farewell { command } => {
                fail(command, unconfirmed_farewell(&self.config.name), out);
            }
        }
    }

    fn finish_query(&self, command: u64, answer: Option<(NodeId, Answer)>, out: &mut Vec<Output>) {
        let text = match answer {
            Some((_, Answer::Data(data))) => {
                return out.push(Output::Reply(command, Ok(Reply::Data(data))));
            }
            Some((node, Answer::No(why))) => self.replica.quote(&node, &why),
            _ => "the node did not answer in time".to_owned(),
        };
        fail(command, CommandError::unavailable(text), out);
    }

    /// Continues the work if the requested addresses have arrived. Returns `purpose` otherwise.
    fn try_again(
        &mut self,
        now: Now,
        purpose: Purpose,
        out: &mut Vec<Output>,
    ) -> Result<(), Purpose> {
        match purpose {
            Purpose::Attach(attach) => {
                match self.space.find_address(&attach.request, &self.replica) {
                    Ok(ip) => {
                        self.store_endpoint(now, attach.command, attach.request, ip, out);
                        Ok(())
                    }
                    Err(_) => Err(Purpose::Attach(attach)),
                }
            }
            Purpose::Vip {
                command,
                mut service,
                tried,
            } => match self.space.allocate_vip() {
                Some(vip) => {
                    service.vip = vip;
                    self.check_everywhere(now, command, *service, out);
                    Ok(())
                }
                None => Err(Purpose::Vip {
                    command,
                    service,
                    tried,
                }),
            },
            Purpose::Network {
                command,
                request,
                net,
            } if self.space.allocator().is_own_block(&net) => {
                self.store_network(now, command, *request, net, out);
                Ok(())
            }
            Purpose::SeparateServices { .. }
                if self.space.allocator().free(&self.replica.plan.vips()) > 0 =>
            {
                self.separate_services(now, out);
                Ok(())
            }
            Purpose::FirstSpace if self.space.has_default_space(&self.replica.id()) => Ok(()),
            Purpose::Share(net) if self.space.allocator().free(&net) > 0 => Ok(()),
            other => Err(other),
        }
    }
}
