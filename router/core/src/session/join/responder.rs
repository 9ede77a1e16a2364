//! The side of the member that admits a node. It keeps an *applicant* for each pair of node and
//! token, until the node has been silent for [`FORGET_AFTER`].
//!
//! INVARIANT: an applicant causes at most one `Request`, one `Confirmed` and one `Done`, however
//! often its messages are repeated. Only a confirmed applicant gets the welcome.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;

use super::{
    BURST, CHUNK, JoinAnswer, JoinMessage, JoinPayload, MAX_REASON, MAX_WELCOME, Verdict, claim,
    is_join_index, prologue, ready,
};
use crate::crypto::{Cipher, Random, is_sound_noise_key, verify};
use crate::former::Former;
use crate::identity::Identity;
use crate::secrets::Secrets;
use crate::session::cookie::{Gate, MacKeys, index_at};
use crate::session::drops::{DropReason, Drops};
use crate::session::extra;
use crate::session::handshake::Capabilities;
use crate::session::noise::{Noise, Terms};
use crate::session::registry::JOIN_BIT;
use crate::session::transport::Transport;
use crate::session::{Frame, cookie};
use crate::token::{TokenBody, read_body, secret_of};
use crate::vm::VmGeneration;
use weft_model::objects::Level;
use weft_model::underlay::UnderlayAddr;
use weft_model::wire;
use weft_model::wire::{DataHeader, DatagramType, FrameKind, MAX_DATAGRAM};
use weft_model::{ClusterId, Generation, NodeId, NodeName, Now, Secret};

/// Most nodes that may join at a time.
const MAX_JOINERS: usize = 64;
/// Time without a message after which a joining node is forgotten. It may start again.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// Most responded handshakes per joining node.
const SESSIONS: usize = 4;
const REPLACED: &str =
    "the cluster's secret was replaced after this invitation; create a new one with: weft token";
/// An honest node lacks the proof only if its release does not know proofs.
const UNPROVEN: &str =
    "this host's weft is too old for the cluster's new invitations; install weft 0.8.0 or later";

/// Identifies a joining node from [`JoinEvent::Request`] to [`JoinEvent::Done`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JoinHandle(u64);

/// A host with a valid token wants to join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinRequest {
    pub handle: JoinHandle,
    /// Its id. A signature shows that the key is its own, unless that was replayed.
    /// [`JoinEvent::Confirmed`] proves it.
    pub id: NodeId,
    /// Its X25519 key, which is not a low-order one.
    pub noise_key: [u8; 32],
    /// Wanted name.
    pub name: NodeName,
    pub generation: Generation,
    pub level: Level,
    /// Its token: signed by `token.issuer`, proven, and not expired. Whether the issuer is a member
    /// is not checked.
    pub token: TokenBody,
}

/// An effect of [`JoinResponder`].
#[derive(Debug)]
pub enum JoinEvent {
    Send {
        to: UnderlayAddr,
        datagram: Vec<u8>,
    },
    /// A node wants to join. Decide with [`JoinResponder::answer`], now or later. Sent once per
    /// node.
    Request(JoinRequest),
    /// Datagrams for this transport may arrive.
    Accepting {
        transport: Arc<Transport>,
    },
    /// The node has proven its identity: admit it, make that durable, then call
    /// [`JoinResponder::welcome`]. Sent once per node.
    Confirmed(JoinRequest),
    /// The node has the complete welcome.
    Done {
        handle: JoinHandle,
    },
    /// The session with this index has ended.
    Retired {
        local_index: u32,
    },
}

struct Session {
    transport: Arc<Transport>,
    hash: Vec<u8>,
}

/// The joining node and the token's id. They make one use.
type Key = (NodeId, [u8; 16]);

/// An initiation that waits for the decision.
struct Waiting {
    noise: Noise,
    remote_index: u32,
    from: UnderlayAddr,
    theirs: Capabilities,
}

struct Applicant {
    request: JoinRequest,
    secret: Secret<32>,
    verdict: Option<Verdict>,
    waiting: Option<Waiting>,
    sessions: Vec<Session>,
    /// Index of the session in use, and the node's address.
    confirmed: Option<(u32, UnderlayAddr)>,
    welcome: Vec<Vec<u8>>,
    /// [`JoinEvent::Request`] was sent.
    is_requested: bool,
    is_done: bool,
    last_seen: Now,
}

/// Handles handshakes of joining nodes. The caller decides which nodes may join.
pub struct JoinResponder {
    identity: Identity,
    cluster: ClusterId,
    /// Former clusters that had only this node. Their tokens are still valid, and admit hosts to
    /// the current cluster.
    former: Vec<Former>,
    range: Ipv4Net,
    capabilities: Capabilities,
    random: Random,
    vm: VmGeneration,
    gate: Gate,
    drops: Drops,
    applicants: BTreeMap<Key, Applicant>,
    serial: u64,
}

impl JoinResponder {
    pub fn new(
        identity: Identity,
        cluster: ClusterId,
        range: Ipv4Net,
        cipher: Cipher,
        mut random: Random,
        vm: VmGeneration,
        now: Now,
    ) -> Self {
        Self {
            identity,
            cluster,
            former: Vec::new(),
            range,
            capabilities: Capabilities::new(cipher),
            gate: Gate::new(&mut random, now),
            random,
            vm,
            drops: Drops::default(),
            applicants: BTreeMap::new(),
            serial: 0,
        }
    }

    /// Replaces the random generator after the virtual machine was resumed. Sessions of earlier
    /// generations end.
    pub fn renew(&mut self, random: Random, vm: VmGeneration) {
        self.random = random;
        self.vm = vm;
    }

    /// Accepts the tokens of these former clusters, too.
    pub(crate) fn with_former(mut self, former: Vec<Former>) -> Self {
        self.former = former;
        self
    }

    /// Handles a join-init, or a data datagram with the index of a joining node. `wall` is in
    /// seconds since 1970.
    pub fn handle(
        &mut self,
        now: Now,
        wall: u64,
        from: UnderlayAddr,
        bytes: &mut [u8],
        secrets: &Secrets,
        out: &mut Vec<JoinEvent>,
    ) {
        let result = match DatagramType::of(bytes) {
            Some(DatagramType::JoinInit) => self.on_init(now, wall, from, bytes, secrets, out),
            Some(DatagramType::Data) => self.on_data(now, from, bytes, out),
            _ => Err(DropReason::Malformed),
        };
        if let Err(reason) = result {
            self.drops.count(reason);
        }
    }

    /// Sends the decision to a joining node. Repeated initiations get the same answer. A refusal is
    /// not kept: the next initiation leads to a new [`JoinEvent::Request`].
    pub fn answer(&mut self, handle: JoinHandle, verdict: Verdict, out: &mut Vec<JoinEvent>) {
        let verdict = match verdict {
            Verdict::Refused(reason) => Verdict::Refused(shorten(reason)),
            other => other,
        };

        if let Some(key) = self.key(handle) {
            if let Some(applicant) = self.applicants.get_mut(&key) {
                applicant.verdict.get_or_insert(verdict);
            }
            self.respond(&key, out);
        }
    }

    /// Sends the welcome to a confirmed node. `None` if the welcome is too long, or the node is
    /// gone.
    pub fn welcome(
        &mut self,
        handle: JoinHandle,
        bytes: &[u8],
        out: &mut Vec<JoinEvent>,
    ) -> Option<()> {
        let key = self.key(handle)?;
        let applicant = self.applicants.get_mut(&key)?;
        if bytes.len() > MAX_WELCOME || bytes.is_empty() || applicant.confirmed.is_none() {
            return None;
        }

        applicant.welcome = bytes.chunks(CHUNK).map(<[u8]>::to_vec).collect();
        applicant.send_first(out);
        Some(())
    }

    /// Ends the joins that are not confirmed yet, and refuses the tokens of former clusters.
    pub(crate) fn void_invitations(&mut self, out: &mut Vec<JoinEvent>) {
        self.former.clear();
        self.forget(|applicant| applicant.confirmed.is_none(), out);
    }

    /// Forgets silent nodes.
    pub fn expire(&mut self, now: Now, out: &mut Vec<JoinEvent>) {
        self.forget(
            |applicant| now.since(applicant.last_seen) >= FORGET_AFTER,
            out,
        );
    }

    fn forget(&mut self, is_gone: impl Fn(&Applicant) -> bool, out: &mut Vec<JoinEvent>) {
        let gone: Vec<Key> = self
            .applicants
            .iter()
            .filter(|(_, applicant)| is_gone(applicant))
            .map(|(key, _)| *key)
            .collect();

        for key in gone {
            if let Some(applicant) = self.applicants.remove(&key) {
                applicant.retire(out);
            }
        }
    }

    /// When to call [`Self::expire`] next.
    pub fn deadline(&self) -> Option<Now> {
        let last_seen = self.applicants.values().map(|a| a.last_seen);
        Some(last_seen.min()?.plus(FORGET_AFTER))
    }

    /// Indices of joining nodes' sessions, for which data datagrams may arrive.
    pub fn indices(&self) -> impl Iterator<Item = u32> + '_ {
        let sessions = self.applicants.values().flat_map(|a| &a.sessions);
        sessions.map(|session| session.transport.local_index())
    }

    /// Dropped datagrams by reason.
    pub fn drops(&self) -> &Drops {
        &self.drops
    }

    fn key(&self, handle: JoinHandle) -> Option<Key> {
        self.applicants
            .iter()
            .find(|(_, applicant)| applicant.request.handle == handle)
            .map(|(key, _)| *key)
    }

    fn on_init(
        &mut self,
        now: Now,
        wall: u64,
        from: UnderlayAddr,
        bytes: &[u8],
        secrets: &Secrets,
        out: &mut Vec<JoinEvent>,
    ) -> Result<(), DropReason> {
        if bytes.len() > MAX_DATAGRAM {
            return Err(DropReason::Malformed);
        }

        let (signed, message) = split_init(bytes).ok_or(DropReason::Malformed)?;
        let (cluster, secret) = self.invited_to(secrets, signed, bytes);
        let macs = MacKeys::new(&secret);
        let checked = macs.check(bytes)?;

        match self
            .gate
            .check(now, from.into(), &checked, &mut self.random)
        {
            cookie::Verdict::Pass => {}
            cookie::Verdict::Refuse(reason) => return Err(reason),
            cookie::Verdict::DemandCookie(cookie) => {
                let datagram = macs.seal_cookie(&checked, &cookie, &mut self.random);
                out.push(JoinEvent::Send { to: from, datagram });
                return Err(DropReason::CookieAsked);
            }
        }

        // The sender has the secret, and the secret is derived from this very body.
        let token = read_body(signed).ok_or(DropReason::BadHandshake)?;
        if token.cluster != cluster {
            return Err(DropReason::NotAMember);
        }
        let (noise, payload) = self.read(message, &cluster, &secret)?;
        let noise_key = self.check_claim(&noise, &payload, &token)?;

        let waiting = Waiting {
            noise,
            remote_index: index_at(bytes, 4).ok_or(DropReason::Malformed)?,
            from,
            theirs: payload.capabilities,
        };
        let is_replaced = cluster == self.cluster && secret != secret_of(secrets.latest(), signed);
        let refusal = if !token.is_proven_by(extra::proof(&payload.extra).as_ref()) {
            Some(Verdict::Refused(UNPROVEN.to_owned()))
        } else if is_replaced {
            Some(Verdict::Refused(REPLACED.to_owned()))
        } else {
            token.is_expired(wall).then_some(Verdict::Expired)
        };
        let key = (payload.node, token.id);
        let request = JoinRequest {
            handle: JoinHandle(self.serial),
            id: payload.node,
            noise_key,
            name: payload.name,
            generation: payload.generation,
            level: extra::level(&payload.extra),
            token,
        };

        self.note_applicant(now, key, request, secret, waiting, out)?;
        if let Some(refusal) = refusal
            && let Some(applicant) = self.applicants.get_mut(&key)
        {
            // A node that was accepted in time may complete its join.
            applicant.verdict.get_or_insert(refusal);
        }

        self.respond(&key, out);
        self.request(&key, out);
        Ok(())
    }

    /// The cluster that a token was made for, and the token's secret. It is the current cluster
    /// unless a former one matches.
    fn invited_to(
        &self,
        secrets: &Secrets,
        signed: &[u8],
        bytes: &[u8],
    ) -> (ClusterId, Secret<32>) {
        let derived = |secret| (self.cluster, secret_of(secret, signed));
        let former = self.former.iter().map(|former| {
            let secret = secret_of(&former.secret(), signed);
            (former.cluster, secret)
        });

        let mut others = secrets.all().skip(1).map(derived).chain(former);
        let fits = others.find(|(_, secret)| MacKeys::new(secret).check(bytes).is_ok());
        fits.unwrap_or_else(|| derived(secrets.first()))
    }

    fn read(
        &mut self,
        message: &[u8],
        cluster: &ClusterId,
        secret: &Secret<32>,
    ) -> Result<(Noise, JoinPayload), DropReason> {
        let terms = Terms {
            identity: &self.identity,
            prologue: &prologue(cluster),
            psk: Some(secret),
        };
        let mut noise =
            Noise::responder(&terms, &mut self.random).map_err(|_| DropReason::BadHandshake)?;

        let plaintext = noise.read(message).map_err(|_| DropReason::BadHandshake)?;
        let payload = wire::decode(&plaintext).map_err(|_| DropReason::BadHandshake)?;
        Ok((noise, payload))
    }

    fn check_claim(
        &self,
        noise: &Noise,
        payload: &JoinPayload,
        token: &TokenBody,
    ) -> Result<[u8; 32], DropReason> {
        let noise_key = noise.remote_static().ok_or(DropReason::BadHandshake)?;
        let ours = self.identity.noise_public();
        let claim = claim(&token.cluster, &token.id, &noise_key, &ours);
        let is_own = verify(&payload.node, &claim, &payload.signature);
        if is_own && is_sound_noise_key(&noise_key) && payload.node != self.identity.id() {
            Ok(noise_key)
        } else {
            Err(DropReason::NotAMember)
        }
    }

    fn note_applicant(
        &mut self,
        now: Now,
        key: Key,
        request: JoinRequest,
        secret: Secret<32>,
        waiting: Waiting,
        out: &mut Vec<JoinEvent>,
    ) -> Result<(), DropReason> {
        if let Some(applicant) = self.applicants.get_mut(&key)
            && applicant.request.noise_key == request.noise_key
        {
            applicant.last_seen = now;
            applicant.waiting = Some(waiting);
            return Ok(());
        }

        // The node has a new X25519 key, as after losing its disk: start again.
        if let Some(former) = self.applicants.remove(&key) {
            former.retire(out);
        }
        if self.applicants.len() >= MAX_JOINERS {
            return Err(DropReason::Full);
        }

        self.serial += 1;
        let applicant = Applicant {
            request,
            secret,
            verdict: None,
            waiting: Some(waiting),
            sessions: Vec::new(),
            confirmed: None,
            welcome: Vec::new(),
            is_requested: false,
            is_done: false,
            last_seen: now,
        };
        self.applicants.insert(key, applicant);
        Ok(())
    }

    /// Sends [`JoinEvent::Request`] once per joining node.
    fn request(&mut self, key: &Key, out: &mut Vec<JoinEvent>) {
        if let Some(applicant) = self.applicants.get_mut(key)
            && applicant.verdict.is_none()
            && !applicant.is_requested
        {
            applicant.is_requested = true;
            out.push(JoinEvent::Request(applicant.request.clone()));
        }
    }

    /// Responds to the node's latest initiation, once the decision is known.
    fn respond(&mut self, key: &Key, out: &mut Vec<JoinEvent>) {
        let index = self.draw_index();
        let capabilities = self.capabilities;
        let Some(applicant) = self.applicants.get_mut(key) else {
            return;
        };
        let Some(verdict) = applicant.verdict.clone() else {
            return;
        };
        let Some(mut waiting) = applicant.waiting.take() else {
            return;
        };

        let is_accepted = verdict == Verdict::Accepted;
        let answer = JoinAnswer {
            verdict,
            capabilities,
            extra: extra::with_range(&self.range),
        };
        let Ok(message) = waiting.noise.write(&wire::encode(&answer)) else {
            return;
        };

        let mut datagram = DatagramType::JoinResponse.head().to_vec();
        datagram.extend_from_slice(&index.to_le_bytes());
        datagram.extend_from_slice(&waiting.remote_index.to_le_bytes());
        datagram.extend_from_slice(&message);
        MacKeys::new(&applicant.secret).finish(&mut datagram, None);

        if is_accepted {
            let hash = waiting.noise.hash();
            let keys = waiting
                .noise
                .into_keys(capabilities.agree(&waiting.theirs), None);
            let peer = applicant.request.id;
            let transport = Transport::new(peer, index, waiting.remote_index, &keys);
            let transport = Arc::new(transport.within(self.vm));
            applicant.add_session(Session { transport, hash }, out);
        }

        let to = waiting.from;
        out.push(JoinEvent::Send { to, datagram });
        // After a refusal the node may try again, since the reason may be gone. Nor may an
        // invalid invitation occupy the places of other nodes.
        if !is_accepted {
            self.applicants.remove(key);
        }
    }

    fn draw_index(&mut self) -> u32 {
        loop {
            let index = self.random.u64() as u32 | JOIN_BIT;
            if self.find(index).is_none() {
                return index;
            }
        }
    }

    fn find(&self, index: u32) -> Option<(Key, Arc<Transport>)> {
        self.applicants.iter().find_map(|(key, applicant)| {
            let session = applicant.session(index)?;
            Some((*key, session.transport.clone()))
        })
    }

    fn on_data(
        &mut self,
        now: Now,
        from: UnderlayAddr,
        bytes: &mut [u8],
        out: &mut Vec<JoinEvent>,
    ) -> Result<(), DropReason> {
        let header = DataHeader::parse(bytes).ok_or(DropReason::Malformed)?;
        let (_, transport) = self
            .find(header.receiver)
            .ok_or(DropReason::UnknownSession)?;
        let (kind, body) = transport.open(bytes)?;
        self.on_frame(now, header.receiver, from, Frame { kind, body }, out)
    }

    fn on_frame(
        &mut self,
        now: Now,
        local_index: u32,
        from: UnderlayAddr,
        Frame { kind, body }: Frame<'_>,
        out: &mut Vec<JoinEvent>,
    ) -> Result<(), DropReason> {
        if !is_join_index(local_index) {
            return Err(DropReason::UnknownSession);
        }
        let (key, _) = self.find(local_index).ok_or(DropReason::UnknownSession)?;
        if FrameKind::of(kind) != Some(FrameKind::Control) {
            return Err(DropReason::UnknownKind);
        }
        let message = wire::decode(body).map_err(|_| DropReason::BadFrame)?;

        let applicant = self
            .applicants
            .get_mut(&key)
            .ok_or(DropReason::UnknownSession)?;
        applicant.last_seen = now;
        applicant.on_message(local_index, from, message, out)
    }
}

impl Applicant {
    fn retire(&self, out: &mut Vec<JoinEvent>) {
        for session in &self.sessions {
            session.retire(out);
        }
    }

    fn session(&self, index: u32) -> Option<&Session> {
        self.sessions
            .iter()
            .find(|session| session.transport.local_index() == index)
    }

    fn add_session(&mut self, session: Session, out: &mut Vec<JoinEvent>) {
        // Replayed initiations must not end the session in use.
        if self.sessions.len() >= SESSIONS {
            let in_use = self.confirmed.map(|(index, _)| index);
            let oldest = self
                .sessions
                .iter()
                .position(|s| Some(s.transport.local_index()) != in_use);
            if let Some(oldest) = oldest {
                self.sessions.remove(oldest).retire(out);
            }
        }

        let transport = session.transport.clone();
        self.sessions.push(session);
        out.push(JoinEvent::Accepting { transport });
    }

    fn on_message(
        &mut self,
        index: u32,
        from: UnderlayAddr,
        message: JoinMessage,
        out: &mut Vec<JoinEvent>,
    ) -> Result<(), DropReason> {
        match message {
            JoinMessage::Ready { signature } => {
                let session = self.session(index).ok_or(DropReason::UnknownSession)?;
                if !verify(&self.request.id, &ready(&session.hash), &signature) {
                    return Err(DropReason::Forged);
                }

                let is_first = self.confirmed.is_none();
                self.confirmed = Some((index, from));
                if is_first {
                    out.push(JoinEvent::Confirmed(self.request.clone()));
                }
                self.send_first(out);
                Ok(())
            }
            // All other messages need a confirmed identity.
            _ if self.confirmed.is_none_or(|(used, _)| used != index) => {
                Err(DropReason::NotAMember)
            }
            JoinMessage::Missing { indices } => {
                self.confirmed = Some((index, from));
                for index in indices.into_iter().take(BURST) {
                    self.send_chunk(usize::from(index), out);
                }
                Ok(())
            }
            JoinMessage::Done => {
                let handle = self.request.handle;
                if !self.is_done {
                    self.is_done = true;
                    out.push(JoinEvent::Done { handle });
                }

                // The keys protect the welcome, so they must not outlast it.
                self.retire(out);
                self.sessions.clear();
                Ok(())
            }
            JoinMessage::Chunk { .. } => Err(DropReason::BadFrame),
        }
    }

    fn send_first(&self, out: &mut Vec<JoinEvent>) {
        for index in 0..self.welcome.len().min(BURST) {
            self.send_chunk(index, out);
        }
    }

    fn send_chunk(&self, index: usize, out: &mut Vec<JoinEvent>) {
        let (Some(bytes), Some((used, to))) = (self.welcome.get(index), self.confirmed) else {
            return;
        };
        let Some(session) = self.session(used) else {
            return;
        };

        let chunk = JoinMessage::Chunk {
            index: index as u16,
            total: self.welcome.len() as u16,
            bytes: bytes.clone(),
        };

        let body = wire::encode(&chunk);
        let mut datagram = Vec::new();
        let sealed = session
            .transport
            .seal(FrameKind::Control, &body, &mut datagram);
        if sealed.is_ok() {
            out.push(JoinEvent::Send { to, datagram });
        }
    }
}

impl Session {
    fn retire(&self, out: &mut Vec<JoinEvent>) {
        let local_index = self.transport.local_index();
        out.push(JoinEvent::Retired { local_index });
    }
}

/// Splits a join-init into the signed token body and the Noise message. The MACs are not checked.
pub(in crate::session) fn split_init(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let body = bytes.get(..bytes.len().checked_sub(cookie::MACS)?)?;
    let len = u16::from_le_bytes(*body.get(8..)?.first_chunk()?);
    body.get(10..)?.split_at_checked(usize::from(len))
}

fn shorten(mut reason: String) -> String {
    let mut end = reason.len().min(MAX_REASON);
    while !reason.is_char_boundary(end) {
        end -= 1;
    }
    reason.truncate(end);
    reason
}
