//! Requests between members. Every request has a deadline. A request to several members ends with
//! the first refusal, the last answer, or the deadline.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ipnet::Ipv4Net;

use super::cluster::Cluster;
use super::commands::dispatch::AttachRequest;
use super::commands::networks::NetworkRequest;
use super::durable::Then;
use super::in_force::EarlyRequest;
use super::io::{Answer, CommandError, Output, Reply, Request};
use super::space::reuse::Reuse;
use crate::session::join::{JoinHandle, Verdict};
use weft_model::objects::Service;
use weft_model::warning;
use weft_model::wire;
use weft_model::wire::Message;
use weft_model::{ErrorKind, NodeId, Now};

/// Most requests of this node that may wait for answers at a time.
pub(super) const MAX_WAITING: usize = 256;
/// Most requests of other members that may wait for the shell at a time.
pub(super) const MAX_CHECKS: usize = 64;
/// Granted addresses arrive as records, a moment after the answer.
const GRANT_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(2);
/// A user waits for the result of `weft why`.
const QUERY_TIMEOUT: Duration = Duration::from_millis(1600);
/// A member that drains an endpoint waits for all other members itself.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(12);

/// How this node uses the answer to a request.
pub(super) enum Purpose {
    /// Gives an attachment an address.
    Attach {
        command: u64,
        request: AttachRequest,
        tried: BTreeSet<NodeId>,
    },
    /// Gives a service a virtual IP.
    Vip {
        command: u64,
        service: Box<Service>,
        tried: BTreeSet<NodeId>,
    },
    /// Stores a service once all nodes have checked its published ports.
    Publish { command: u64, service: Box<Service> },
    /// Admits a joining node once the token's issuer has counted the use.
    CountUse { handle: JoinHandle },
    /// Gives a new virtual IP to a service that shares one with another service.
    SeparateServices { tried: BTreeSet<NodeId> },
    /// Gets this node its first part of the address range.
    FirstSpace,
    /// Gets this node a part of a network before it needs one.
    Share(Ipv4Net),
    /// Frees a released address early.
    Reuse(Reuse),
    /// Completes a command once this node's records are in force on all members.
    InForce { command: u64 },
    /// Lets a member that was down get connections again.
    Routes { peer: NodeId },
    /// Completes a command with another member's observations.
    Query { command: u64 },
    /// Completes a command once a member knows that this node leaves.
    Farewell { command: u64 },
    /// Creates a network from a block of addresses.
    Network {
        command: u64,
        request: NetworkRequest,
        net: Ipv4Net,
    },
}

impl Purpose {
    /// Whether the request ends with the arrival of records instead of the answer.
    fn waits_for_records(&self) -> bool {
        matches!(
            self,
            Purpose::Attach { .. }
                | Purpose::Vip { .. }
                | Purpose::SeparateServices { .. }
                | Purpose::FirstSpace
                | Purpose::Share(_)
                | Purpose::Network { .. }
        )
    }
}

struct Waiting {
    purpose: Purpose,
    peers: BTreeSet<NodeId>,
    deadline: Now,
}

/// Requests that wait for answers.
#[derive(Default)]
pub(super) struct Requests {
    next: u64,
    waiting: BTreeMap<u64, Waiting>,
    /// Requests of other members that the shell works on: the member and its number for the
    /// request.
    checks: BTreeMap<u64, (NodeId, u64)>,
    /// Requests about records that have not arrived yet, oldest first.
    early: VecDeque<EarlyRequest>,
}

impl Requests {
    pub(super) fn deadline(&self) -> Option<Now> {
        self.waiting.values().map(|waiting| waiting.deadline).min()
    }

    /// Returns how many requests wait for answers, and how many for the shell.
    pub(super) fn sizes(&self) -> (usize, usize) {
        (self.waiting.len(), self.checks.len())
    }

    /// Address blocks that this node has requested.
    pub(super) fn blocks(&self) -> impl Iterator<Item = Ipv4Net> {
        self.waiting.values().filter_map(|w| match w.purpose {
            Purpose::Network { net, .. } => Some(net),
            _ => None,
        })
    }

    /// Keeps a request that the shell works on, and returns its number. Drops the oldest if there
    /// are too many: by then its sender has given up.
    pub(super) fn check(&mut self, from: NodeId, id: u64) -> u64 {
        if self.checks.len() >= MAX_CHECKS {
            self.checks.pop_first();
        }
        self.next += 1;
        self.checks.insert(self.next, (from, id));
        self.next
    }

    /// Returns the member that sent a request, and its number there.
    pub(super) fn checked(&mut self, request: u64) -> Option<(NodeId, u64)> {
        self.checks.remove(&request)
    }

    /// Keeps a request until the records that it is about arrive. Drops the oldest if there are too
    /// many: by then its sender has given up.
    pub(super) fn postpone(&mut self, request: EarlyRequest) {
        if self.early.len() >= MAX_CHECKS {
            self.early.pop_front();
        }
        self.early.push_back(request);
    }

    pub(super) fn take_postponed(&mut self) -> VecDeque<EarlyRequest> {
        std::mem::take(&mut self.early)
    }

    pub(super) fn wait_for(&self, is_it: impl Fn(&Purpose) -> bool) -> bool {
        self.waiting.values().any(|waiting| is_it(&waiting.purpose))
    }
}

impl Cluster {
    /// Sends a request to `peers` and keeps `purpose` for the answer. Returns `purpose` if there
    /// are no peers or too many requests.
    pub(super) fn send_request(
        &mut self,
        now: Now,
        peers: BTreeSet<NodeId>,
        request: &Request,
        purpose: Purpose,
    ) -> Result<(), Purpose> {
        if peers.is_empty() || self.requests.waiting.len() >= MAX_WAITING {
            return Err(purpose);
        }
        self.requests.next += 1;
        let id = self.requests.next;
        let timeout = match request {
            Request::Address(_)
            | Request::Space { .. }
            | Request::SpaceIn(_)
            | Request::Block(_) => GRANT_TIMEOUT,
            Request::CountUse { .. }
            | Request::Publish(_)
            | Request::Farewell(_)
            | Request::InForce { .. } => TIMEOUT,
            Request::Drain { .. } => DRAIN_TIMEOUT,
            Request::Query(_) => QUERY_TIMEOUT,
        };
        // This request is repeated until an answer counts, so a late one must count, too.
        let lateness = match &purpose {
            Purpose::Routes { peer } => self.sessions.rtt(peer) * 2,
            _ => Duration::ZERO,
        };
        for peer in &peers {
            self.send(
                now,
                peer,
                &Message::Request {
                    id,
                    body: wire::encode(request),
                },
            );
        }
        self.requests.waiting.insert(
            id,
            Waiting {
                purpose,
                peers,
                deadline: now.plus(timeout + lateness),
            },
        );
        Ok(())
    }

    pub(super) fn on_request(
        &mut self,
        now: Now,
        from: NodeId,
        id: u64,
        body: &[u8],
        out: &mut Vec<Output>,
    ) {
        let Ok(request) = wire::decode::<Request>(body) else {
            return;
        };
        if let Request::Farewell(record) = &request {
            return self.on_farewell(now, from, id, record);
        }
        if !self.life.is_ready() {
            return self.answer(
                now,
                &from,
                id,
                &Answer::No("it is still starting; try again in a moment".to_owned()),
            );
        }
        let writes = !matches!(
            request,
            Request::Publish(_) | Request::InForce { .. } | Request::Query(_)
        );
        if writes && self.writing.refusal().is_some() {
            let why = "its disk is full or broken".to_owned();
            return self.answer(now, &from, id, &Answer::No(why));
        }
        match request {
            Request::Address(_)
            | Request::Space { .. }
            | Request::SpaceIn(_)
            | Request::Block(_) => {
                self.on_space_request(now, from, id, request, out);
            }
            Request::CountUse {
                token,
                expiry,
                joiner,
                uses,
            } => match self.count_use(now, token, expiry, uses, joiner, out) {
                Ok(batch) => {
                    let (to, answer) = (from, Answer::Granted);
                    self.persist(now, batch, vec![Then::Answer { to, id, answer }], out);
                }
                Err(why) => self.answer(now, &from, id, &Answer::No(why.to_owned())),
            },
            // Handled above, also before the node is ready.
            Request::Farewell(_) => {}
            Request::Publish(ports) => {
                let request = self.requests.check(from, id);
                out.push(Output::CheckPublish { request, ports });
            }
            Request::InForce { upto } => self.on_in_force_request(from, id, upto, out),
            Request::Drain { id: which, begins } => {
                self.on_drain_request(now, from, id, (which, begins), out)
            }
            Request::Query(question) => self.on_query(from, id, question, out),
        }
    }

    pub(super) fn on_publish_checked(&mut self, now: Now, request: u64, owner: Option<String>) {
        if let Some((from, id)) = self.requests.checked(request) {
            let answer = owner.map_or(Answer::Granted, |owner| {
                Answer::Held(owner.chars().take(120).collect())
            });
            self.answer(now, &from, id, &answer);
        }
    }

    pub(super) fn answer(&mut self, now: Now, to: &NodeId, id: u64, answer: &Answer) {
        self.send(
            now,
            to,
            &Message::Answer {
                id,
                body: wire::encode(answer),
            },
        );
    }

    pub(super) fn on_answer(
        &mut self,
        now: Now,
        from: NodeId,
        id: u64,
        body: &[u8],
        out: &mut Vec<Output>,
    ) {
        let Ok(answer) = wire::decode::<Answer>(body) else {
            return;
        };
        let Some(waiting) = self.requests.waiting.get_mut(&id) else {
            return;
        };
        if !waiting.peers.remove(&from) {
            return;
        }
        let all_answered = waiting.peers.is_empty();
        let waits_for_records = waiting.purpose.waits_for_records();
        let one_is_enough = matches!(waiting.purpose, Purpose::Farewell { .. });
        let goes_on =
            answer == Answer::Granted && (waits_for_records || !all_answered) && !one_is_enough;
        if goes_on {
            return;
        }
        if let Some(waiting) = self.requests.waiting.remove(&id) {
            self.conclude(now, waiting.purpose, Some((from, answer)), out);
        }
    }

    pub(super) fn expire_requests(&mut self, now: Now, out: &mut Vec<Output>) {
        let due: Vec<u64> = self
            .requests
            .waiting
            .iter()
            .filter(|(_, w)| w.deadline <= now)
            .map(|(id, _)| *id)
            .collect();
        for id in due {
            match self.requests.waiting.remove(&id) {
                Some(Waiting {
                    purpose: Purpose::InForce { command },
                    peers,
                    ..
                }) => self.fail_unconfirmed(command, &peers, out),
                Some(waiting) => self.conclude(now, waiting.purpose, None, out),
                None => {}
            }
        }
    }

    /// Retries everything that waits for records.
    pub(super) fn retry_waiting(&mut self, now: Now, out: &mut Vec<Output>) {
        let ids: Vec<u64> = self
            .requests
            .waiting
            .iter()
            .filter(|(_, w)| w.purpose.waits_for_records())
            .map(|(id, _)| *id)
            .collect();
        for id in ids {
            let Some(waiting) = self.requests.waiting.remove(&id) else {
                continue;
            };
            match self.try_again(now, waiting.purpose, out) {
                Ok(()) => {}
                Err(purpose) => {
                    self.requests
                        .waiting
                        .insert(id, Waiting { purpose, ..waiting });
                }
            }
        }
    }

    pub(super) fn conclude(
        &mut self,
        now: Now,
        purpose: Purpose,
        last: Option<(NodeId, Answer)>,
        out: &mut Vec<Output>,
    ) {
        match (purpose, last) {
            (Purpose::Publish { command, service }, Some((node, Answer::Held(owner)))) => {
                // The text comes from another host: drop control characters, which could change the
                // terminal.
                let owner: String = owner
                    .chars()
                    .filter(|c| !c.is_control())
                    .take(120)
                    .collect();
                let text = format!(
                    "can't publish {}: on node {} the port is in use by {owner}; choose another port, or stop that program",
                    super::commands::dispatch::published_text(&service),
                    self.name_of(&node)
                );
                fail(command, ErrorKind::Conflict, text, out);
            }
            // Nodes that did not answer in time check the ports when the record arrives, and report
            // conflicts.
            (Purpose::Publish { command, service }, _) => {
                self.store_service(now, command, *service, out)
            }
            (Purpose::CountUse { handle }, Some((_, Answer::Granted))) => {
                self.answer_join(now, handle, Verdict::Accepted)
            }
            (Purpose::CountUse { handle }, Some(_)) => {
                self.answer_join(now, handle, Verdict::UsedUp)
            }
            (Purpose::CountUse { handle }, None) => {
                let why = "the member that made this token does not answer, and only it can count its uses; \
                           make one on a host that is up, or a --reusable one";
                self.answer_join(now, handle, Verdict::Refused(why.to_owned()));
            }
            (
                Purpose::Attach {
                    command,
                    request,
                    tried,
                },
                answer,
            ) => {
                self.attach_failed(now, command, request, tried, answer, out);
            }
            (
                Purpose::Vip {
                    command,
                    service,
                    tried,
                },
                answer,
            ) => {
                self.vip_failed(now, command, service, tried, answer, out);
            }
            (
                Purpose::Network {
                    command,
                    request,
                    net,
                },
                answer,
            ) => {
                self.block_failed(now, command, request, net, answer, out);
            }
            (Purpose::SeparateServices { tried }, _) => self.request_separate_vips(now, tried),
            (Purpose::FirstSpace, _) => self.delay_first_space(now),
            (Purpose::Share(_), _) => {}
            (Purpose::Reuse(reuse), last) => {
                let is_confirmed = matches!(last, Some((_, Answer::Granted)));
                self.finish_reuse(now, reuse, is_confirmed, out);
            }
            (Purpose::Routes { peer }, Some(_)) => self.end_return(&peer),
            (Purpose::Routes { peer }, None) => self.request_routes(now, peer),
            (Purpose::Query { command }, answer) => self.finish_query(command, answer, out),
            (Purpose::InForce { command }, Some((node, Answer::No(why)))) => {
                fail(
                    command,
                    ErrorKind::Unavailable,
                    self.quote(&node, &why),
                    out,
                );
            }
            (Purpose::InForce { command }, _)
            | (Purpose::Farewell { command }, Some((_, Answer::Granted))) => {
                out.push(Output::Reply(command, Ok(Reply::Done)));
            }
            (Purpose::Farewell { command }, _) => self.fail_farewell(command, out),
        }
    }

    fn try_again(
        &mut self,
        now: Now,
        purpose: Purpose,
        out: &mut Vec<Output>,
    ) -> Result<(), Purpose> {
        match purpose {
            Purpose::Attach {
                command,
                request,
                tried,
            } => match self.find_address(&request) {
                Ok(ip) => {
                    self.store_endpoint(now, command, request, ip, out);
                    Ok(())
                }
                Err(_) => Err(Purpose::Attach {
                    command,
                    request,
                    tried,
                }),
            },
            Purpose::Vip {
                command,
                mut service,
                tried,
            } => match self.space.allocator.allocate_vip() {
                Ok(vip) => {
                    service.vip = vip;
                    self.check_everywhere(now, command, *service, out);
                    Ok(())
                }
                Err(_) => Err(Purpose::Vip {
                    command,
                    service,
                    tried,
                }),
            },
            Purpose::Network {
                command,
                request,
                net,
            } if self.space.allocator.is_own_block(&net) => {
                self.store_network(now, command, request, net, out);
                Ok(())
            }
            Purpose::SeparateServices { .. }
                if self.space.allocator.free(&self.space.plan.vips()) > 0 =>
            {
                self.separate_services(now, out);
                Ok(())
            }
            Purpose::FirstSpace if self.has_default_space() => Ok(()),
            Purpose::Share(net) if self.space.allocator.free(&net) > 0 => Ok(()),
            other => Err(other),
        }
    }

    /// Quotes an error of another node, without control characters, which could change the
    /// terminal.
    pub(super) fn quote(&self, node: &NodeId, words: &str) -> String {
        let words: String = words
            .chars()
            .filter(|c| !c.is_control())
            .take(200)
            .collect();
        format!("node {} says: {words}", self.name_of(node))
    }

    pub(super) fn names_of(&self, nodes: &BTreeSet<NodeId>) -> String {
        let names: Vec<String> = nodes.iter().map(|id| self.name_of(id)).collect();
        names.join(", ")
    }

    pub(super) fn name_of(&self, id: &NodeId) -> String {
        self.describe_node(id).to_string()
    }

    /// The node's id and, if its record has arrived, its name.
    pub(super) fn describe_node(&self, id: &NodeId) -> warning::Node {
        let name = self.catalog.node(id).map(|info| info.name.clone());
        warning::Node { id: *id, name }
    }
}

pub(super) fn fail(command: u64, kind: ErrorKind, text: String, out: &mut Vec<Output>) {
    out.push(Output::Reply(command, Err(CommandError::new(kind, text))));
}
