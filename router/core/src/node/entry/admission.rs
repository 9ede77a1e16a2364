//! Admits joining nodes: counts the use of their token, stores their admission, and then sends the
//! welcome.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::meta::{Meta, Welcome};
use super::tokens::{Count, Tokens, group_of, recorded, with_use};
use crate::crypto::Random;
use crate::former::Former;
use crate::identity::Identity;
use crate::mutation;
use crate::mutation::Mutation;
use crate::node::cluster::Cluster;
use crate::node::durable::Then;
use crate::node::io::{NodeConfig, Output, Request};
use crate::node::requests::Purpose;
use crate::roster::Rights;
use crate::session::guard::Guard;
use crate::session::join::{
    JoinEvent, JoinHandle, JoinRequest, JoinResponder, MAX_WELCOME, Verdict,
};
use crate::store::{Batch, Stored};
use weft_model::objects::{Abilities, Kind, Object, TokenUses, reached_at};
use weft_model::underlay::UnderlayAddr;
use weft_model::wire;
use weft_model::{NodeId, Now};

/// Most members whose addresses a welcome contains.
const SEEDS: usize = 64;
/// Largest roster, in bytes, that a welcome has room for. The rest is for seeds, and for nodes that
/// join in the meantime.
pub(in crate::node) const MAX_ROSTER: usize = MAX_WELCOME - (1 << 20);
/// The same for a joining host with weft 0.3.0 or older.
const RELEASED_MAX_ROSTER: usize = 960 << 10;

/// Handshakes of joining nodes, and everything that shows whether they may join.
pub(in crate::node) struct Admissions {
    pub(in crate::node) responder: JoinResponder,
    pub(in crate::node) guard: Arc<Guard>,
    tokens: Tokens,
}

impl Admissions {
    pub(in crate::node) fn new(
        me: &Identity,
        config: &NodeConfig,
        meta: &Meta,
        stored: &Stored,
        random: Random,
        now: Now,
    ) -> Self {
        let former = Former::restore(stored);
        let guard = Arc::new(Guard::new(meta.secrets.clone()).with_former(&former));
        let cluster = (meta.cluster, meta.range);
        let random = (random, config.vm);
        let responder = JoinResponder::new(me.clone(), cluster, config.cipher, random, now);
        Self {
            responder: responder.with_former(former),
            guard,
            tokens: Tokens::restore(stored),
        }
    }
}

impl Cluster {
    pub(in crate::node) fn on_join(&mut self, now: Now, event: JoinEvent, out: &mut Vec<Output>) {
        match event {
            JoinEvent::Send { to, datagram } => out.push(Output::Send { to, datagram }),
            JoinEvent::Request(request) => self.on_join_request(now, &request, out),
            JoinEvent::Confirmed(request) => self.admit(now, request, out),
            // The core decrypts joining nodes' datagrams itself, but the carrier must know their
            // session indices.
            JoinEvent::Accepting { .. } | JoinEvent::Retired { .. } => out.push(Output::Tunnels),
            JoinEvent::Done { .. } => {}
        }
    }

    fn on_join_request(&mut self, now: Now, request: &JoinRequest, out: &mut Vec<Output>) {
        let token = &request.token;
        if self.life.is_leaving() || !self.life.is_ready() {
            let why = "this member is starting or stopping; try again in a moment";
            return self.answer_join(now, request.handle, Verdict::Refused(why.to_owned()));
        }
        if self.writing.refusal().is_some() {
            let why = "this member's disk is full or broken; run there: weft status";
            return self.answer_join(now, request.handle, Verdict::Refused(why.to_owned()));
        }
        if !self.roster().is_member(&token.issuer) {
            let why = "the node that created this invitation was removed; create a new one with: weft token";
            return self.answer_join(now, request.handle, Verdict::Refused(why.to_owned()));
        }
        if self.roster().revoked().contains_key(&request.id) {
            let why = "this node was removed from the cluster; to join again with a new identity run: weft reset";
            return self.answer_join(now, request.handle, Verdict::Refused(why.to_owned()));
        }
        if self.is_being_removed() {
            let why = "this member is about to be removed; use an invitation from another one";
            return self.answer_join(now, request.handle, Verdict::Refused(why.to_owned()));
        }
        if self.roster().size() > MAX_ROSTER {
            let why = "the roster is full: it remembers all hosts that ever came, also those that were removed; a new \
                       cluster has room again";
            return self.answer_join(now, request.handle, Verdict::Refused(why.to_owned()));
        }
        if self.roster().size() > RELEASED_MAX_ROSTER && !request.abilities.has(Abilities::CLEANUP)
        {
            let why = "the cluster has had more hosts than this version of weft can read; install 0.4.0 or later";
            return self.answer_join(now, request.handle, Verdict::Refused(why.to_owned()));
        }
        if !self.rights().has(Rights::INVITE) {
            let why =
                "this member has no right to admit others; use an invitation from another one";
            return self.answer_join(now, request.handle, Verdict::Refused(why.to_owned()));
        }
        if token.is_reusable() {
            return self.answer_join(now, request.handle, Verdict::Accepted);
        }
        if token.issuer == self.me.id() {
            return match self.count_use(
                now,
                token.id,
                token.expires_at,
                token.uses,
                request.id,
                out,
            ) {
                Ok(_) if mutation::is_on(Mutation::ForgetTokenUses) => {
                    self.answer_join(now, request.handle, Verdict::Accepted);
                }
                Ok(batch) => self.persist(now, batch, vec![Then::AcceptJoin(request.handle)], out),
                Err(_) => self.answer_join(now, request.handle, Verdict::UsedUp),
            };
        }
        let count_use = Request::CountUse {
            token: token.id,
            expiry: token.expires_at,
            joiner: request.id,
            uses: token.uses,
        };
        let purpose = Purpose::CountUse {
            handle: request.handle,
        };
        if self
            .send_request(now, BTreeSet::from([token.issuer]), &count_use, purpose)
            .is_err()
        {
            let why = "too many hosts are joining; try again in a moment";
            self.answer_join(now, request.handle, Verdict::Refused(why.to_owned()));
        }
    }

    /// Counts a use of one of this node's own tokens. The batch must be durable before the joining
    /// node is accepted.
    pub(in crate::node) fn count_use(
        &mut self,
        now: Now,
        token: [u8; 16],
        expires_at: u64,
        uses: u32,
        joiner: NodeId,
        out: &mut Vec<Output>,
    ) -> Result<Batch, &'static str> {
        let seconds = self.time(now).0 / 1_000_000;
        if expires_at <= seconds {
            return Err("the invitation has expired");
        }
        let group = group_of(&token);
        let shared = match self
            .catalog
            .own_object(&self.me.id(), Kind::TOKEN_USES, &[group])
        {
            Some(Object::TokenUses(uses)) if !mutation::is_on(Mutation::ForgetTokenUses) => uses,
            _ => TokenUses {
                group,
                tokens: Vec::new(),
            },
        };
        let tokens = &mut self.admissions.tokens;
        // Uses that only the record has were counted before a backup was restored.
        let forgotten = recorded(&shared, &token).saturating_sub(tokens.uses_of(&token));
        match tokens.count(token, expires_at, uses.saturating_sub(forgotten), joiner) {
            Count::Counted(None) => Ok(Batch::new()),
            Count::Counted(Some(batch)) => {
                let count = forgotten + tokens.uses_of(&token);
                let shared = with_use(shared, &token, (expires_at, count), seconds);
                // If the log is full, only this node's disk has the count.
                let _ = self.put(now, &Object::TokenUses(shared), Vec::new(), out);
                Ok(batch)
            }
            Count::UsedUp => Err("the invitation has no uses left"),
        }
    }

    pub(in crate::node) fn answer_join(&mut self, _now: Now, handle: JoinHandle, verdict: Verdict) {
        self.admissions
            .responder
            .answer(handle, verdict, &mut self.events.joins);
    }

    fn admit(&mut self, now: Now, request: JoinRequest, out: &mut Vec<Output>) {
        if self.roster().is_member(&request.id) {
            return self.persist(now, Batch::new(), vec![Then::Welcome(request.handle)], out);
        }
        // A node can grant only rights that it has, and founders of older clusters lack newer ones.
        let own = self.roster().member(&self.me.id()).map(|me| me.rights);
        let issued = self.meta.roster.admit(
            &self.me,
            request.id,
            request.noise_key,
            request.name.clone(),
            own.unwrap_or(Rights(0)).and(request.token.rights()),
        );
        let issued = match issued {
            Ok(issued) => issued,
            Err(error) => {
                let why = format!("the roster can't take another node: {error}");
                return self.answer_join(now, request.handle, Verdict::Refused(why));
            }
        };
        // If the log is full, the new node gets no part of the range now and requests one later.
        let donations = self.space.allocator.donation_for_newcomer(request.id);
        let donations = donations.into_iter().map(Object::Grant);
        let donations = donations
            .filter_map(|donation| self.write(now, &donation).ok())
            .collect();
        self.publish_admission(now, issued, donations, Then::Welcome(request.handle), out);
        self.on_roster(now, out);
    }

    pub(in crate::node) fn welcome(&mut self, handle: JoinHandle) {
        let welcome = Welcome {
            cluster: self.meta.cluster,
            secret: *self.meta.secrets.first().expose(),
            range: self.meta.range,
            roster: self
                .roster()
                .records()
                .into_iter()
                .map(<[u8]>::to_vec)
                .collect(),
            seeds: self.seeds(),
        };
        // The size fits: see `MAX_ROSTER`.
        let _ = self.admissions.responder.welcome(
            handle,
            &wire::encode(&welcome),
            &mut self.events.joins,
        );
    }

    fn seeds(&self) -> Vec<(NodeId, Vec<UnderlayAddr>)> {
        let mut members = Vec::from_iter(self.roster().members().map(|member| member.id));
        members.sort_by_key(|id| self.is_down(id));
        let seed = |id| Some((id, self.catalog.node(&id)?.reached_at()));
        let mut seeds = Vec::from_iter(members.into_iter().filter_map(seed).take(SEEDS));
        if !seeds.iter().any(|(id, _)| *id == self.me.id()) {
            let own = reached_at(&self.config.underlay, self.config.tcp_port);
            seeds.push((self.me.id(), own));
        }
        seeds
    }
}
