//! Hosts that this node has been asked to call, so that they can join although they reach no member.
//!
//! This node alone keeps the list. In each round it asks the token's other members for one call.

use std::net::SocketAddr;
use std::time::Duration;

use super::tokens::{group_of, recorded};
use crate::node::io::CommandError;
use crate::node::replica::Replica;
use crate::session::join::Call;
use crate::token::{Token, TokenBody};
use weft_model::control::MAX_CALLED;
use weft_model::objects::{Kind, Object};
use weft_model::{ErrorKind, NodeId, Now};

const INTERVAL: Duration = Duration::from_secs(1);
/// Most tokens for which a node calls.
const MAX_TOKENS: usize = 64;

/// The calls of one member for one token.
#[derive(Clone)]
pub(in crate::node) struct Round {
    pub(in crate::node) member: NodeId,
    pub(in crate::node) call: Call,
    pub(in crate::node) at: Vec<SocketAddr>,
}

struct Entry {
    token: TokenBody,
    rounds: Vec<Round>,
    until: Now,
}

#[derive(Default)]
pub(in crate::node) struct Calls {
    entries: Vec<Entry>,
    next: Now,
}

impl Calls {
    pub(in crate::node) fn begin(
        &mut self,
        now: Now,
        token: &Token,
        at: &[SocketAddr],
        duration: Duration,
    ) -> Result<(), CommandError> {
        if at.len() > MAX_CALLED {
            let text = format!("an invitation can be for at most {MAX_CALLED} addresses");
            return Err(CommandError::new(ErrorKind::Invalid, text));
        }

        self.entries
            .retain(|entry| entry.token.id != token.body().id);
        if self.entries.len() >= MAX_TOKENS {
            return Err(CommandError::unavailable(format!(
                "this host calls new hosts for {MAX_TOKENS} invitations already; wait until some \
                 are used or expire, or end the calls: weft restart"
            )));
        }
        let rounds = token.body().contacts().map(|member| Round {
            member: member.id,
            call: Call::new(token, &member.id),
            at: at.to_vec(),
        });
        self.entries.push(Entry {
            token: token.body().clone(),
            rounds: rounds.collect(),
            until: now.plus(duration),
        });
        self.next = now;
        Ok(())
    }

    pub(in crate::node) fn deadline(&self) -> Option<Now> {
        (!self.entries.is_empty()).then_some(self.next)
    }

    /// `seconds` is the cluster's time, since 1970.
    pub(in crate::node) fn take_due(
        &mut self,
        now: Now,
        seconds: u64,
        replica: &Replica,
    ) -> Vec<Round> {
        self.next = now.plus(INTERVAL);
        self.entries.retain(|Entry { token, until, .. }| {
            now < *until && !token.is_expired(seconds) && !is_used_up(token, replica)
        });
        let rounds = self.entries.iter().flat_map(|entry| &entry.rounds);
        rounds.cloned().collect()
    }
}

fn is_used_up(token: &TokenBody, replica: &Replica) -> bool {
    let key = [group_of(&token.id)];
    match replica
        .catalog
        .own_object(&token.issuer, Kind::TOKEN_USES, &key)
    {
        Some(Object::TokenUses(uses)) => {
            !token.is_reusable() && recorded(&uses, &token.id) >= token.uses
        }
        _ => false,
    }
}
