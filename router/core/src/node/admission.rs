//! Admits joining nodes: counts the use of their token, stores their admission, and then sends the
//! welcome.
//!
//! INVARIANT: the use of a token is durable before the node is accepted, and the admission is
//! durable before the welcome is sent.

pub(super) mod calls;
pub(super) mod tokens;

use std::sync::Arc;

use super::entry::meta::{Meta, Welcome};
use super::io::{Answer, NodeConfig};
use super::naming::admitted_name;
use super::peers::Peers;
use super::replica::Replica;
use crate::crypto::Random;
use crate::former::Former;
use crate::identity::Identity;
use crate::mutation;
use crate::mutation::Mutation;
use crate::roster::{Issued, Rights, Roster};
use crate::secrets::Secrets;
use crate::session::guard::Guard;
use crate::session::join::{
    JoinEvent, JoinHandle, JoinRequest, JoinResponder, MAX_WELCOME, Verdict,
};
use crate::store::{Batch, Stored};
use crate::vm::VmGeneration;
use tokens::{Count, Tokens, group_of, recorded, with_use};
use weft_model::objects::{Kind, Object, TokenUses, reached_at};
use weft_model::underlay::UnderlayAddr;
use weft_model::{NodeId, Now, wire};

/// Most members whose addresses a welcome contains.
const SEEDS: usize = 64;
/// Largest roster, in bytes, that a welcome has room for. The rest is for seeds, and for nodes that
/// join in the meantime.
pub(super) const MAX_ROSTER: usize = MAX_WELCOME - (1 << 20);

/// Why the use of a token does not count.
#[derive(Debug, thiserror::Error)]
pub(super) enum UseError {
    #[error("the invitation has expired")]
    Expired,
    #[error("the invitation has no uses left")]
    UsedUp,
}

impl UseError {
    pub(super) fn verdict(self) -> Verdict {
        match self {
            Self::Expired => Verdict::Expired,
            Self::UsedUp => Verdict::UsedUp,
        }
    }
}

/// The verdict for a refusal by a token's issuer, which sends its reason only as text.
fn issuer_refusal(why: &str) -> Verdict {
    let known = [UseError::UsedUp, UseError::Expired];
    match known.into_iter().find(|error| error.to_string() == why) {
        Some(error) => error.verdict(),
        None => Verdict::Refused(format!("the member that made this token says: {why:.100}")),
    }
}

/// A node's attempt to join with one of this node's tokens.
pub(super) struct Attempt {
    pub(super) token: [u8; 16],
    /// Seconds since 1970.
    pub(super) expiry: u64,
    /// Number of uses that the token permits.
    pub(super) uses: u32,
    pub(super) joiner: NodeId,
}

/// Handshakes of joining nodes, and everything that shows whether they may join.
pub(super) struct Admissions {
    responder: JoinResponder,
    guard: Arc<Guard>,
    events: Vec<JoinEvent>,
    tokens: Tokens,
}

impl Admissions {
    pub(super) fn new(
        me: &Identity,
        config: &NodeConfig,
        meta: &Meta,
        stored: &Stored,
        random: Random,
        now: Now,
    ) -> Self {
        let former = Former::restore(stored);
        let guard = Arc::new(Guard::new(meta.secrets.clone()).with_former(&former));
        let responder = JoinResponder::new(
            me.clone(),
            meta.cluster,
            meta.range,
            config.cipher,
            random,
            config.vm,
            now,
        );

        Self {
            responder: responder.with_former(former),
            guard,
            events: Vec::new(),
            tokens: Tokens::restore(stored),
        }
    }

    pub(super) fn guard(&self) -> Arc<Guard> {
        self.guard.clone()
    }

    /// Local indices of the sessions with joining nodes.
    pub(super) fn joiners(&self) -> Vec<u32> {
        self.responder.indices().collect()
    }

    pub(super) fn take_events(&mut self) -> Vec<JoinEvent> {
        std::mem::take(&mut self.events)
    }

    pub(super) fn deadline(&self) -> Option<Now> {
        self.responder.deadline()
    }

    pub(super) fn expire(&mut self, now: Now) {
        self.responder.expire(now, &mut self.events);
    }

    /// `seconds` is the cluster's time, since 1970.
    pub(super) fn handle_datagram(
        &mut self,
        now: Now,
        seconds: u64,
        from: UnderlayAddr,
        bytes: &mut [u8],
        secrets: &Secrets,
    ) {
        self.responder
            .handle(now, seconds, from, bytes, secrets, &mut self.events);
    }

    pub(super) fn rekey(&mut self, random: Random, vm: VmGeneration) {
        self.responder.renew(random, vm);
    }

    pub(super) fn set_secrets(&mut self, secrets: &Secrets) {
        self.guard = Arc::new(self.guard.with_secrets(secrets.clone()));
    }

    /// Handles a new secret of the cluster. Returns the changes to write.
    pub(super) fn void_invitations(&mut self) -> Batch {
        self.responder.void_invitations(&mut self.events);
        Former::deletion()
    }

    pub(super) fn answer(&mut self, handle: JoinHandle, verdict: Verdict) {
        self.responder.answer(handle, verdict, &mut self.events);
    }

    pub(super) fn refuse(&mut self, handle: JoinHandle, why: &str) {
        self.answer(handle, Verdict::Refused(why.to_owned()));
    }

    /// Passes on the answer of the token's issuer to the joining node. `None` is a timeout.
    pub(super) fn on_issuer_answer(&mut self, handle: JoinHandle, answer: Option<&Answer>) {
        match answer {
            Some(Answer::Granted) => self.answer(handle, Verdict::Accepted),
            Some(Answer::No(why)) => self.answer(handle, issuer_refusal(why)),
            Some(_) => self.answer(handle, Verdict::UsedUp),
            None => {
                let why = "the member that made this token does not answer, and only it can count \
                    its uses; make one on a host that is up, or a --reusable one";
                self.refuse(handle, why);
            }
        }
    }

    /// Counts the use of a token. Returns the batch that stores the count, and the record that
    /// replicates it, or `None` if this node was counted before.
    pub(super) fn count_use(
        &mut self,
        attempt: Attempt,
        seconds: u64,
        replica: &Replica,
    ) -> Result<Option<(Batch, TokenUses)>, UseError> {
        let Attempt {
            token,
            expiry,
            uses,
            joiner,
        } = attempt;
        if expiry <= seconds {
            return Err(UseError::Expired);
        }

        let group = group_of(&token);
        let shared = match replica
            .catalog
            .own_object(&replica.id(), Kind::TOKEN_USES, &[group])
        {
            Some(Object::TokenUses(uses)) if !mutation::is_on(Mutation::ForgetTokenUses) => uses,
            _ => TokenUses {
                group,
                tokens: Vec::new(),
            },
        };

        let tokens = &mut self.tokens;
        // Uses that only the record has were counted before a backup was restored.
        let forgotten = recorded(&shared, &token).saturating_sub(tokens.uses_of(&token));
        match tokens.count(token, expiry, uses.saturating_sub(forgotten), joiner) {
            Count::Counted(None) => Ok(None),
            Count::Counted(Some(batch)) => {
                let count = forgotten + tokens.uses_of(&token);
                let shared = with_use(shared, &token, expiry, count, seconds);
                Ok(Some((batch, shared)))
            }
            Count::UsedUp => Err(UseError::UsedUp),
        }
    }

    /// Signs the admission of a node, or refuses the node if the roster can't take it.
    pub(super) fn admit(&mut self, request: &JoinRequest, replica: &mut Replica) -> Option<Issued> {
        let name = admitted_name(&request.name, replica);
        // The issuer signed the token's rights itself, so they prove nothing.
        let rights = replica
            .rights()
            .and(replica.roster().rights_of(&request.token.issuer));
        let issued = replica.meta.roster.admit(
            &replica.me,
            request.id,
            request.noise_key,
            name,
            rights.and(request.token.rights()),
        );

        match issued {
            Ok(issued) => Some(issued),
            Err(error) => {
                let why = format!("the roster can't take another node: {error}");
                self.refuse(request.handle, &why);
                None
            }
        }
    }

    pub(super) fn welcome(
        &mut self,
        handle: JoinHandle,
        config: &NodeConfig,
        replica: &Replica,
        peers: &Peers,
    ) {
        let welcome = Welcome {
            cluster: replica.meta.cluster,
            secret: *replica.meta.secrets.first().expose(),
            range: replica.meta.range,
            roster: replica
                .roster()
                .records()
                .into_iter()
                .map(<[u8]>::to_vec)
                .collect(),
            seeds: seeds(config, replica, peers),
        };

        // The size fits: see `MAX_ROSTER`.
        let _ = self
            .responder
            .welcome(handle, &wire::encode(&welcome), &mut self.events);
    }
}

/// Returns the message for a joining node, if the roster does not let the member `me` admit it.
pub(super) fn roster_refusal(
    request: &JoinRequest,
    me: &NodeId,
    roster: &Roster,
) -> Option<&'static str> {
    let why = if !roster.is_member(&request.token.issuer) {
        "the node that created this invitation was removed; create a new one with: weft token"
    } else if !roster.rights_of(&request.token.issuer).has(Rights::INVITE) {
        "the node that created this invitation may not invite; use an invitation from another one"
    } else if roster.revoked().contains_key(&request.id) {
        "this node was removed from the cluster; to join again with a new identity run: weft reset"
    } else if roster
        .pending()
        .iter()
        .any(|pending| pending.subject == *me)
    {
        // The joining node might be removed together with this member.
        "this member is about to be removed; use an invitation from another one"
    } else if roster.size() > MAX_ROSTER {
        "the roster is full: it remembers all hosts that ever came, also those that were removed; \
         a new cluster has room again"
    } else if roster.is_restored() {
        "this member was restored from a backup and has reached no other; run there: weft status"
    } else if !roster.is_member(me) {
        "the member that answered was removed; create a new invitation with: weft token"
    } else if !roster.rights_of(me).has(Rights::INVITE) {
        "this member has no right to admit others; use an invitation from another one"
    } else {
        return None;
    };
    Some(why)
}

/// Addresses of members for a welcome, live members first.
fn seeds(
    config: &NodeConfig,
    replica: &Replica,
    peers: &Peers,
) -> Vec<(NodeId, Vec<UnderlayAddr>)> {
    let mut members: Vec<NodeId> = replica.member_ids().collect();
    members.sort_by_key(|id| peers.is_down(id));

    let mut seeds: Vec<_> = members
        .into_iter()
        .filter_map(|id| Some((id, replica.catalog.node(&id)?.reached_at())))
        .take(SEEDS)
        .collect();
    if !seeds.iter().any(|(id, _)| *id == replica.id()) {
        let own = reached_at(&config.underlay, config.tcp_port);
        seeds.push((replica.id(), own));
    }
    seeds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_issuer_in_trouble_does_not_use_up_a_token() {
        assert!(matches!(
            issuer_refusal("the invitation has no uses left"),
            Verdict::UsedUp
        ));
        assert!(matches!(
            issuer_refusal("the invitation has expired"),
            Verdict::Expired
        ));
        assert!(matches!(
            issuer_refusal("its disk is full or broken"),
            Verdict::Refused(_)
        ));
    }
}
