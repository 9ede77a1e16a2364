//! A node that joins a cluster: runs the handshake until it has a member's complete welcome.

use super::meta::{Meta, Welcome};
use crate::crypto::Random;
use crate::identity::Identity;
use crate::node::io::{CommandError, Input, JoinFailure, NodeConfig, Output, fail};
use crate::session::join::{JoinConfig, Joiner, JoinerEvent};
use crate::token::Token;
use weft_model::in_use::InUse;
use weft_model::path::Path;
use weft_model::underlay::UnderlayAddr;
use weft_model::{Generation, NodeId, Now, wire};

pub(in crate::node) struct Joining {
    me: NodeId,
    joiner: Joiner,
    began: Now,
    outcome: Option<Result<Meta, JoinFailure>>,
}

impl Joining {
    pub(in crate::node) fn new(
        identity: &Identity,
        config: &NodeConfig,
        token: Token,
        in_use: Vec<InUse>,
        generation: Generation,
        random: Random,
        now: Now,
    ) -> Self {
        let join = JoinConfig {
            name: config.name.clone(),
            generation,
            cipher: config.cipher,
            in_use,
        };
        let joiner = Joiner::new(identity.clone(), token, join, random, now);

        Self {
            me: identity.id(),
            joiner,
            began: now,
            outcome: None,
        }
    }

    pub(in crate::node) fn handle(&mut self, now: Now, input: Input<'_>, out: &mut Vec<Output>) {
        match input {
            Input::Datagram {
                from: Path::Direct(from),
                bytes,
            } => {
                let mut events = Vec::new();
                self.joiner.handle(now, from, bytes, &mut events);
                self.apply(now, events, out);
            }
            Input::Found { peer, at } => {
                let mut events = Vec::new();
                self.joiner.find(now, &peer, &at, &mut events);
                self.apply(now, events, out);
            }
            Input::Command(id, _) => {
                let text = "this host is still joining a cluster; check with: weft status";
                fail(id, CommandError::unavailable(text), out);
            }
            Input::Leave => out.push(Output::Left),
            _ => {}
        }
    }

    pub(in crate::node) fn expire(&mut self, now: Now, out: &mut Vec<Output>) {
        let mut events = Vec::new();
        self.joiner.expire(now, &mut events);
        self.apply(now, events, out);
    }

    pub(in crate::node) fn deadline(&self) -> Option<Now> {
        self.joiner.deadline()
    }

    /// The result, once joining has ended.
    pub(in crate::node) fn take_outcome(&mut self) -> Option<Result<Meta, JoinFailure>> {
        self.outcome.take()
    }

    fn apply(&mut self, now: Now, events: Vec<JoinerEvent>, out: &mut Vec<Output>) {
        for event in events {
            match event {
                JoinerEvent::Send { to, datagram } => out.push(Output::Send { to, datagram }),
                JoinerEvent::Refused(why) => {
                    self.outcome = Some(Err(JoinFailure::Refused(why.to_string())))
                }
                JoinerEvent::TimedOut { tried } => {
                    self.outcome = Some(Err(JoinFailure::NoAnswer {
                        tried,
                        after: now.since(self.began),
                    }));
                }
                JoinerEvent::Welcome {
                    member,
                    addr,
                    bytes,
                } => {
                    self.outcome = Some(self.welcome(&bytes, member, addr.far_end()));
                }
            }
        }
    }

    pub(in crate::node) fn welcome(
        &self,
        bytes: &[u8],
        member: NodeId,
        addr: UnderlayAddr,
    ) -> Result<Meta, JoinFailure> {
        let mut welcome: Welcome = wire::decode_long(bytes).map_err(unusable_welcome)?;

        // The address that just worked comes first.
        match welcome.seeds.iter_mut().find(|(id, _)| *id == member) {
            Some((_, addresses)) => addresses.insert(0, addr),
            None => welcome.seeds.push((member, vec![addr])),
        }
        Meta::welcomed(welcome, &self.me).map_err(unusable_welcome)
    }
}

fn unusable_welcome(why: impl std::fmt::Display) -> JoinFailure {
    JoinFailure::Refused(format!("the member's welcome can't be used: {why}"))
}
