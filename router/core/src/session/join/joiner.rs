//! The side of the joining node. It sends initiations to the members in the token until one
//! accepts, and then fetches the welcome from that member.
//!
//! INVARIANT: the last event is `Welcome`, `Refused` or `TimedOut`, and nothing is sent after it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::{
    BURST, CHUNK, Call, JoinAnswer, JoinMessage, JoinPayload, JoinRefusal, MAX_WELCOME, Verdict,
    claim, prologue, ready,
};
use crate::crypto::{Cipher, Random};
use crate::identity::Identity;
use crate::session::cookie::{Cookie, MacKeys, index_at};
use crate::session::extra;
use crate::session::handshake::Capabilities;
use crate::session::noise::{Noise, Terms};
use crate::session::registry::JOIN_BIT;
use crate::session::transport::Transport;
use crate::token::{Token, TokenMember};
use weft_model::claims;
use weft_model::in_use::{InUse, free_range, losers, named};
use weft_model::objects::Level;
use weft_model::underlay::UnderlayAddr;
use weft_model::wire;
use weft_model::wire::{DataHeader, DatagramType, FrameKind};
use weft_model::{AddressPlan, Generation, NodeId, NodeName, Now};

/// Time without an answer or progress after which joining fails.
const TIMEOUT: Duration = Duration::from_secs(15);
const RETRY: Duration = Duration::from_millis(250);
const MAX_RETRY: Duration = Duration::from_secs(1);
/// Longest time for one initiation to each address.
const MAX_ROUND: Duration = Duration::from_secs(5);
/// Most initiations that wait for a response.
const ATTEMPTS: usize = 16;
/// Most addresses that calls add. Each call can be a replay from any address.
const MAX_CALLS: usize = 32;
/// Maximum number of chunks that are requested per round trip.
const MAX_WINDOW: usize = 8 * BURST;

#[derive(Clone, Debug)]
pub struct JoinConfig {
    /// Wanted name for people.
    pub name: NodeName,
    /// Generation of this start.
    pub generation: Generation,
    /// AEAD that this host computes fast.
    pub cipher: Cipher,
    /// Addresses in use on this host. The node joins no cluster that needs any of them.
    pub in_use: Vec<InUse>,
}

/// An effect of [`Joiner`].
#[derive(Debug, PartialEq, Eq)]
pub enum JoinerEvent {
    Send {
        to: UnderlayAddr,
        datagram: Vec<u8>,
    },
    /// The node was admitted, and the welcome is complete. This is the last event.
    Welcome {
        /// The member that admitted the node.
        member: NodeId,
        addr: UnderlayAddr,
        bytes: Vec<u8>,
    },
    /// The node was refused. This is the last event.
    Refused(JoinRefusal),
    /// No member answered, or the one that did stopped answering. This is the last event.
    TimedOut {
        /// All addresses that were tried.
        tried: Vec<UnderlayAddr>,
    },
}

struct Target {
    member: TokenMember,
    addr: UnderlayAddr,
}

struct Attempt {
    index: u32,
    noise: Noise,
    mac1: [u8; 16],
    member: TokenMember,
    to: UnderlayAddr,
}

struct Session {
    transport: Arc<Transport>,
    member: NodeId,
    addr: UnderlayAddr,
    hash: Vec<u8>,
    chunks: Vec<Option<Vec<u8>>>,
    /// Requested chunks that have not arrived. At zero the next ones are requested at once.
    awaited: usize,
    /// Number of chunks to request at a time. It grows while none is lost.
    window: usize,
}

enum Phase {
    Initiating(Vec<Attempt>),
    Answered(Session),
    Over,
}

/// Joins a cluster through one of the members in the token: tries one address after the other until
/// one answers.
pub struct Joiner {
    identity: Identity,
    token: Token,
    config: JoinConfig,
    macs: MacKeys,
    random: Random,
    targets: Vec<Target>,
    cookie: Option<(Cookie, UnderlayAddr)>,
    tries: usize,
    /// Addresses that calls have added.
    calls: usize,
    next: Now,
    give_up: Now,
    refusal: Option<JoinRefusal>,
    refused_by: Vec<NodeId>,
    phase: Phase,
}

impl Joiner {
    /// The first initiation is sent by [`Self::expire`].
    pub fn new(
        identity: Identity,
        token: Token,
        config: JoinConfig,
        random: Random,
        now: Now,
    ) -> Self {
        let targets = targets(&token.body().members);
        Self {
            macs: MacKeys::new(token.secret()),
            identity,
            token,
            config,
            random,
            targets,
            cookie: None,
            tries: 0,
            calls: 0,
            next: now,
            give_up: now.plus(TIMEOUT),
            refusal: None,
            refused_by: Vec::new(),
            phase: Phase::Initiating(Vec::new()),
        }
    }

    pub fn handle(
        &mut self,
        now: Now,
        from: UnderlayAddr,
        bytes: &mut [u8],
        out: &mut Vec<JoinerEvent>,
    ) {
        // Drop invalid datagrams silently: anybody may send some.
        let _ = match DatagramType::of(bytes) {
            Some(DatagramType::JoinResponse) => self.on_response(now, from, bytes, out),
            Some(DatagramType::Cookie) => self.on_cookie(now, bytes, out),
            Some(DatagramType::Data) => self.on_data(now, from, bytes, out),
            _ => None,
        };
    }

    /// Adds addresses of a member in the token, and tries them at once.
    pub fn find(
        &mut self,
        now: Now,
        member: &NodeId,
        at: &[SocketAddr],
        out: &mut Vec<JoinerEvent>,
    ) {
        let mut members = self.token.body().members.iter();
        let Some(member) = members.find(|known| known.id == *member).cloned() else {
            return;
        };

        for addr in at.iter().copied().map(UnderlayAddr::Udp) {
            if self.targets.iter().any(|target| target.addr == addr) {
                continue;
            }
            self.targets.push(Target {
                member: member.clone(),
                addr,
            });
            self.next = now.plus(RETRY);
            self.initiate_at(member.clone(), addr, out);
        }
    }

    pub fn expire(&mut self, now: Now, out: &mut Vec<JoinerEvent>) {
        if matches!(self.phase, Phase::Over) {
            return;
        }

        let may_find_more = self.refusal.is_none() && !self.token.body().names().is_empty();
        let is_hopeless = self.targets.is_empty() && !may_find_more;
        if now >= self.give_up || is_hopeless {
            self.fail(out);
            return;
        }

        if now < self.next {
            return;
        }
        match self.phase {
            Phase::Initiating(_) => self.initiate(now, out),
            _ => self.request_chunks(now, out),
        }
    }

    /// When to call [`Self::expire`] next; `None` after the last event.
    pub fn deadline(&self) -> Option<Now> {
        match self.phase {
            Phase::Over => None,
            _ => Some(self.next.min(self.give_up)),
        }
    }

    fn fail(&mut self, out: &mut Vec<JoinerEvent>) {
        self.phase = Phase::Over;
        out.push(match self.refusal.take() {
            Some(refusal) => JoinerEvent::Refused(refusal),
            None => JoinerEvent::TimedOut {
                tried: self
                    .targets
                    .iter()
                    .map(|target| target.addr.far_end())
                    .collect(),
            },
        });
    }

    fn initiate(&mut self, now: Now, out: &mut Vec<JoinerEvent>) {
        let count = self.targets.len();
        if count == 0 {
            // DNS has returned no address yet.
            self.next = self.give_up;
            return;
        }

        let round = (self.tries / count) as u32 + 1;
        self.next = now.plus((RETRY * round).min(MAX_RETRY).min(MAX_ROUND / count as u32));
        let target = &self.targets[self.tries % count];
        self.tries += 1;
        self.initiate_at(target.member.clone(), target.addr, out);
    }

    fn initiate_at(&mut self, member: TokenMember, to: UnderlayAddr, out: &mut Vec<JoinerEvent>) {
        let index = self.random.u64() as u32 | JOIN_BIT;
        let Some((noise, datagram, mac1)) = self.initiation(&member, to, index) else {
            return;
        };
        let Phase::Initiating(attempts) = &mut self.phase else {
            return;
        };

        if attempts.len() >= ATTEMPTS {
            attempts.remove(0);
        }
        attempts.push(Attempt {
            index,
            noise,
            mac1,
            member,
            to,
        });
        out.push(JoinerEvent::Send { to, datagram });
    }

    fn initiation(
        &mut self,
        member: &TokenMember,
        to: UnderlayAddr,
        index: u32,
    ) -> Option<(Noise, Vec<u8>, [u8; 16])> {
        let body = self.token.body();
        let noise_public = self.identity.noise_public();
        let claim = claim(&body.cluster, &body.id, &noise_public, &member.noise_key);
        let proof = self.token.proof().map(extra::of_proof);
        let payload = JoinPayload {
            node: self.identity.id(),
            signature: self.identity.sign(&claim).to_vec(),
            name: self.config.name.clone(),
            generation: self.config.generation,
            capabilities: Capabilities::new(self.config.cipher),
            extra: [extra::of_level(Level::OURS), proof.unwrap_or_default()].concat(),
        };

        let terms = Terms {
            identity: &self.identity,
            prologue: &prologue(&body.cluster),
            psk: Some(self.token.secret()),
        };
        let mut noise = Noise::initiator(&terms, &member.noise_key, &mut self.random).ok()?;
        let message = noise.write(&wire::encode(&payload)).ok()?;

        let signed = self.token.signed();
        let mut datagram = DatagramType::JoinInit.head().to_vec();
        datagram.extend_from_slice(&index.to_le_bytes());
        datagram.extend_from_slice(&u16::try_from(signed.len()).ok()?.to_le_bytes());
        datagram.extend_from_slice(signed);
        datagram.extend_from_slice(&message);

        let cookie = self.cookie.filter(|(_, at)| *at == to).map(|(c, _)| c);
        let mac1 = self.macs.finish(&mut datagram, cookie.as_ref());
        Some((noise, datagram, mac1))
    }

    /// Tries the address of a calling member, unless that member has refused. The token's addresses
    /// get their first try before, because a call may come along a path that only SSH should take.
    fn on_call(
        &mut self,
        caller: NodeId,
        from: UnderlayAddr,
        out: &mut Vec<JoinerEvent>,
    ) -> Option<()> {
        let mut members = self.token.body().members.iter();
        let member = members.find(|member| member.id == caller)?.clone();
        let is_same =
            |target: &Target| target.member.id == caller && target.addr.far_end() == from.far_end();
        if self.calls >= MAX_CALLS
            || self.refused_by.contains(&caller)
            || self.targets.iter().any(is_same)
        {
            return None;
        }
        self.calls += 1;

        let has_tried_all = self.tries >= self.targets.len();
        self.targets.push(Target {
            member: member.clone(),
            addr: from,
        });
        if has_tried_all {
            self.initiate_at(member, from, out);
        }
        Some(())
    }

    fn on_response(
        &mut self,
        now: Now,
        from: UnderlayAddr,
        bytes: &[u8],
        out: &mut Vec<JoinerEvent>,
    ) -> Option<()> {
        let checked = self.macs.check(bytes).ok()?;
        if let Some(caller) = Call::caller(checked.body) {
            return self.on_call(caller, from, out);
        }
        let Phase::Initiating(attempts) = &mut self.phase else {
            return None;
        };

        let index = index_at(checked.body, 8)?;
        let position = attempts.iter().position(|a| a.index == index)?;
        let plaintext = attempts[position]
            .noise
            .read(checked.body.get(12..)?)
            .ok()?;
        let answer: JoinAnswer = wire::decode(&plaintext).ok()?;
        let attempt = attempts.remove(position);

        match answer.verdict {
            Verdict::Accepted => {
                // Check this before the member admits the node.
                if let Some(conflict) = self.range_conflict(&answer.extra) {
                    self.refuse(conflict, out);
                    return Some(());
                }
                let remote = index_at(checked.body, 4)?;
                self.on_accepted(now, attempt, remote, &answer.capabilities, out);
            }
            Verdict::Expired => self.refuse(JoinRefusal::Expired, out),
            Verdict::UsedUp => self.refuse(JoinRefusal::UsedUp, out),
            // Another member may accept the node.
            Verdict::Refused(reason) => {
                self.refusal = Some(JoinRefusal::Refused(reason));
                let refused = attempt.member.id;
                self.refused_by.push(refused);
                self.targets.retain(|target| target.member.id != refused);
                self.expire(now, out);
            }
        }
        Some(())
    }

    /// Checks the cluster's range against the addresses in use.
    fn range_conflict(&self, extra: &[u8]) -> Option<JoinRefusal> {
        let range = extra::range(extra)?;
        let plan = AddressPlan::new(range, &self.token.body().cluster).ok()?;
        let claimed = claims::from_the_start(&plan);
        let losers = losers(&claimed, &self.config.in_use);
        (!losers.is_empty()).then(|| JoinRefusal::InUse {
            users: named(&losers),
            claimed,
            free: free_range(&self.config.in_use),
        })
    }

    fn refuse(&mut self, refusal: JoinRefusal, out: &mut Vec<JoinerEvent>) {
        self.refusal = Some(refusal);
        self.fail(out);
    }

    fn on_accepted(
        &mut self,
        now: Now,
        attempt: Attempt,
        remote: u32,
        theirs: &Capabilities,
        out: &mut Vec<JoinerEvent>,
    ) {
        let hash = attempt.noise.hash();
        let cipher = Capabilities::new(self.config.cipher).agree(theirs);
        let keys = attempt.noise.into_keys(cipher, None);
        let member = attempt.member.id;

        self.phase = Phase::Answered(Session {
            transport: Arc::new(Transport::new(member, attempt.index, remote, &keys)),
            member,
            addr: attempt.to,
            hash,
            chunks: Vec::new(),
            awaited: 0,
            window: BURST,
        });

        self.give_up = now.plus(TIMEOUT);
        self.request_chunks(now, out);
    }

    /// Sends `Ready` until the first chunk arrives, then requests missing chunks.
    fn request_chunks(&mut self, now: Now, out: &mut Vec<JoinerEvent>) {
        let Phase::Answered(session) = &mut self.phase else {
            return;
        };
        self.next = now.plus(RETRY);
        if session.chunks.is_empty() {
            let signature = self.identity.sign(&ready(&session.hash)).to_vec();
            return session.send(&JoinMessage::Ready { signature }, out);
        }

        session.window = match session.awaited {
            0 => MAX_WINDOW.min(2 * session.window),
            _ => BURST.max(session.window / 2),
        };
        let missing = session.missing();
        session.awaited = missing.len();
        for indices in missing.chunks(BURST).map(<[u16]>::to_vec) {
            session.send(&JoinMessage::Missing { indices }, out);
        }
    }

    fn on_cookie(&mut self, now: Now, bytes: &[u8], out: &mut Vec<JoinerEvent>) -> Option<()> {
        let Phase::Initiating(attempts) = &self.phase else {
            return None;
        };
        let index = index_at(bytes, 4)?;
        let attempt = attempts.iter().find(|a| a.index == index)?;
        let cookie = self.macs.open_cookie(bytes, &attempt.mac1)?;

        let received = Some((cookie, attempt.to));
        if self.cookie != received {
            self.cookie = received;
            self.next = now.plus(RETRY);
            self.initiate_at(attempt.member.clone(), attempt.to, out);
        }
        Some(())
    }

    fn on_data(
        &mut self,
        now: Now,
        from: UnderlayAddr,
        bytes: &mut [u8],
        out: &mut Vec<JoinerEvent>,
    ) -> Option<()> {
        let Phase::Answered(session) = &mut self.phase else {
            return None;
        };
        if DataHeader::parse(bytes)?.receiver != session.transport.local_index() {
            return None;
        }
        let (kind, body) = session.transport.open(bytes).ok()?;
        if FrameKind::of(kind) != Some(FrameKind::Control) {
            return None;
        }

        let JoinMessage::Chunk {
            index,
            total,
            bytes,
        } = wire::decode(body).ok()?
        else {
            return None;
        };

        let is_new = session.put(index, total, bytes)?;
        if is_new {
            self.give_up = now.plus(TIMEOUT);
        }

        if session.chunks.iter().rev().all(Option::is_some) {
            session.send(&JoinMessage::Done, out);
            let bytes = session.chunks.iter().flatten().flatten().copied().collect();
            let member = session.member;
            out.push(JoinerEvent::Welcome {
                member,
                addr: from,
                bytes,
            });
            self.phase = Phase::Over;
        } else if session.awaited == 0 {
            self.request_chunks(now, out);
        }
        Some(())
    }
}

/// Order of addresses: every member's best one, then every member's second best, and so on. TCP
/// comes last: a stateful firewall that permits UDP should see no TCP connections.
fn targets(members: &[TokenMember]) -> Vec<Target> {
    let ranks = members.iter().map(|member| member.addresses.len()).max();
    let mut targets = Vec::new();
    for addresses_of in [TokenMember::udp, TokenMember::tcp] {
        for rank in 0..ranks.unwrap_or_default() {
            for member in members {
                if let Some(&addr) = addresses_of(member).get(rank) {
                    targets.push(Target {
                        member: member.clone(),
                        addr,
                    });
                }
            }
        }
    }
    targets
}

impl Session {
    fn send(&self, message: &JoinMessage, out: &mut Vec<JoinerEvent>) {
        let mut datagram = Vec::new();
        let body = wire::encode(message);
        let sealed = self
            .transport
            .seal(FrameKind::Control, &body, &mut datagram);
        if sealed.is_ok() {
            let to = self.addr;
            out.push(JoinerEvent::Send { to, datagram });
        }
    }

    fn missing(&self) -> Vec<u16> {
        let missing = self.chunks.iter().enumerate().filter(|(_, c)| c.is_none());
        missing.map(|(i, _)| i as u16).take(self.window).collect()
    }

    /// Keeps a chunk. Returns whether it is new; `None` if it is invalid.
    fn put(&mut self, index: u16, total: u16, bytes: Vec<u8>) -> Option<bool> {
        let total = usize::from(total);
        if total == 0 || total > MAX_WELCOME.div_ceil(CHUNK) || bytes.len() > CHUNK {
            return None;
        }

        if self.chunks.is_empty() {
            self.chunks.resize(total, None);
            // The member sends the first chunks without a request.
            self.awaited = total.min(BURST);
        }
        if self.chunks.len() != total {
            return None;
        }

        let slot = self.chunks.get_mut(usize::from(index))?;
        let is_new = slot.is_none();
        if is_new {
            *slot = Some(bytes);
            self.awaited = self.awaited.saturating_sub(1);
        }
        Some(is_new)
    }
}
