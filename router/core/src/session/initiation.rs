//! Establishes sessions: sends handshake initiations, responses, and the cookies that a busy peer
//! demands.
//!
//! INVARIANT: only a member whose Noise key is the one in the roster gets a session. If both sides
//! initiate at once, the node with the lower id insists on its own handshake for [`INSIST_TIME`].

use std::net::SocketAddr;
use std::sync::Arc;

use super::budget::{Cost, Urgency};
use super::cookie::{Verdict, index_at};
use super::drops::DropReason;
use super::handshake::{
    Capabilities, InitPayload, Received, Refusal, ResponsePayload, read_answer,
};
use super::hybrid::Offer;
use super::link::{ATTEMPTS, Answer, Attempt, Live, Pending, ReceivedCookie};
use super::timers::{COOKIE_USE, INSIST_TIME, POLL, retry_after};
use super::transport::Transport;
use super::{MAX_HALF_OPEN, SessionEvent, Sessions, Trust, extra, link_at};
use weft_model::path::Path;
use weft_model::underlay::UnderlayAddr;
use weft_model::wire::{MAX_DATAGRAM, MAX_RELAYED};
use weft_model::{Generation, NodeId, Now, Secret};

/// Tries along each path after which a handshake counts towards the host's budget.
const FREE_ROUNDS: u32 = 3;
/// Stretch from which all handshakes count. Its own would leave such a host no time to answer any.
const STARVED_STRETCH: u32 = 8;

/// The ways to send a handshake initiation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Complete,
    /// Complete, to a broadcast or multicast address.
    Broadcast,
    /// Without the key share and the chain of admissions.
    Knock,
}

/// The recipient of an initiation, and the path to it.
#[derive(Clone, Copy)]
pub(super) struct Recipient {
    pub(super) peer: NodeId,
    pub(super) noise_key: [u8; 32],
    pub(super) path: Path,
}

/// Returns the Noise key of `peer` if it is a member.
fn member_key(peer: &NodeId, trust: &impl Trust) -> Option<[u8; 32]> {
    let noise_key = trust.noise_key(peer)?;
    trust.is_member(peer).then_some(noise_key)
}

impl Sessions {
    pub(super) fn dial(
        &mut self,
        now: Now,
        peer: &NodeId,
        trust: &impl Trust,
        out: &mut Vec<SessionEvent>,
    ) {
        let Some(link) = self.links.get_mut(peer) else {
            return;
        };
        link.start_dial(now);
        if link.dial.is_some_and(|dial| dial.next <= now) {
            self.initiate(now, peer, None, trust, out);
        }
    }

    /// Sends a handshake initiation along `path`, or along the next path to try.
    pub(super) fn initiate(
        &mut self,
        now: Now,
        peer: &NodeId,
        path: Option<Path>,
        trust: &impl Trust,
        out: &mut Vec<SessionEvent>,
    ) {
        let is_full = self.half_open() >= MAX_HALF_OPEN;
        let Some(link) = self.links.get_mut(peer) else {
            return;
        };
        let urgency = link.urgency(now);
        let (Some(noise_key), Some(dial)) = (member_key(peer, trust), &mut link.dial) else {
            return self.close_session(peer, out);
        };

        let paths = link.paths.to_try();
        let count = paths.len().max(1);
        let tries = dial.tries as usize;
        let rounds = (tries / count) as u32;
        let pause = retry_after(rounds, &mut self.registry.random);
        dial.next = now.plus(pause + self.registry.grace());

        let is_unpromising = path.is_none() && (dial.is_for_silence || rounds >= FREE_ROUNDS);
        let is_budgeted = is_unpromising || self.registry.stretch >= STARVED_STRETCH;
        if is_budgeted && !self.registry.spend(now, Cost::Handshake, urgency) {
            // The next check of the links wakes this host anyway.
            dial.next = self.next_poll.max(now).plus(POLL);
            return;
        }

        if is_full {
            return;
        }
        let next = paths.get(tries % count).copied();
        let Some(path) = path.or(next) else {
            return;
        };
        dial.tries = dial.tries.saturating_add(1);
        let recipient = Recipient {
            peer: *peer,
            noise_key,
            path,
        };
        self.send_initiation(now, recipient, Form::Complete, trust, out);
    }

    /// Sends handshake initiations to all of these addresses at once.
    pub(crate) fn initiate_at(
        &mut self,
        now: Now,
        peer: &NodeId,
        addresses: &[UnderlayAddr],
        trust: &impl Trust,
        out: &mut Vec<SessionEvent>,
    ) {
        for addr in addresses.iter().take(ATTEMPTS) {
            if let Some(link) = self.link(now, *peer) {
                link.start_dial(now);
                self.initiate(now, peer, Some(Path::Direct(*addr)), trust, out);
            }
        }
    }

    /// Searches for a peer on these links by broadcast or multicast. Only the peer can decrypt the
    /// initiation, and its response shows its address.
    pub(crate) fn broadcast_initiation(
        &mut self,
        now: Now,
        peer: &NodeId,
        links: &[SocketAddr],
        trust: &impl Trust,
        out: &mut Vec<SessionEvent>,
    ) {
        if self.half_open() >= MAX_HALF_OPEN {
            return;
        }
        let Some(noise_key) = member_key(peer, trust) else {
            return;
        };

        let link = self.links.open(*peer, &self.registry, now);
        if link.is_none() {
            return;
        }
        if !self.registry.spend(now, Cost::Handshake, Urgency::Traffic) {
            return;
        }

        for broadcast in links.iter().take(ATTEMPTS) {
            let recipient = Recipient {
                peer: *peer,
                noise_key,
                path: Path::from(*broadcast),
            };
            self.send_initiation(now, recipient, Form::Broadcast, trust, out);
        }
    }

    /// Sends a handshake initiation and its key share to a peer along a path.
    pub(super) fn send_initiation(
        &mut self,
        now: Now,
        recipient: Recipient,
        form: Form,
        trust: &impl Trust,
        out: &mut Vec<SessionEvent>,
    ) {
        let datagrams = self.initiation(now, recipient, form, trust);
        for datagram in datagrams.into_iter().flatten() {
            out.push(SessionEvent::send(recipient.path, recipient.peer, datagram));
        }
    }

    /// Creates a handshake initiation with its key share, and waits for the response.
    fn initiation(
        &mut self,
        now: Now,
        recipient: Recipient,
        form: Form,
        trust: &impl Trust,
    ) -> Option<Vec<Vec<u8>>> {
        let capabilities = self.capabilities();
        let link = self.links.get_mut(&recipient.peer)?;
        let to = recipient.path;
        let cookie = link
            .cookie
            .filter(|cookie| cookie.path == to && now.since(cookie.since) < COOKIE_USE)
            .map(|cookie| cookie.value);

        self.counter += 1;
        if link.offer.is_none() {
            link.offer = Offer::new(&mut self.registry.random);
        }
        let mut payload = InitPayload {
            node: self.registry.me,
            generation: self.config.generation,
            counter: self.counter,
            instance: self.instance,
            capabilities,
            chain: match form {
                Form::Complete | Form::Broadcast => trust.admit_chain(&self.registry.me),
                Form::Knock => Vec::new(),
            },
            extra: extra::of_level(self.config.level),
        };
        let offer = link.offer.as_ref();
        if let Some(offer) = offer {
            payload.extra.extend(&offer.field);
        }

        let index = self.registry.draw(recipient.peer);
        let max_len = match to {
            Path::Direct(_) => MAX_DATAGRAM,
            Path::Relayed(_) => MAX_RELAYED,
        };
        let initiation = self.context.initiate(
            &recipient.noise_key,
            index,
            max_len,
            &mut payload,
            cookie.as_ref(),
            &mut self.registry.random,
        );
        let Some(initiation) = initiation else {
            self.registry.release(index);
            return None;
        };

        let share = match form {
            Form::Complete | Form::Broadcast => {
                offer.map(|offer| offer.share.to_datagram(&initiation.macs))
            }
            Form::Knock => None,
        };
        let attempt = Attempt {
            index,
            noise: initiation.noise,
            mac1: initiation.mac1,
            to,
            is_broadcast: form == Form::Broadcast,
            sent: now,
            answer: None,
        };
        link.paths.on_initiation(to);
        link.add_attempt(attempt, &mut self.registry);
        Some(std::iter::once(initiation.datagram).chain(share).collect())
    }

    pub(super) fn on_init(
        &mut self,
        now: Now,
        from: Path,
        bytes: &[u8],
        trust: &mut impl Trust,
        out: &mut Vec<SessionEvent>,
    ) -> Result<(), DropReason> {
        let (checked, macs) = self.context.macs.check(bytes)?;
        let verdict = self
            .gate
            .check(now, from, &checked, &mut self.registry.random);
        match (verdict, from) {
            (Verdict::Pass, _) => {}
            (Verdict::Refuse(reason), _) => return Err(reason),
            (Verdict::DemandCookie(cookie), Path::Direct(to)) => {
                let random = &mut self.registry.random;
                let datagram = macs.seal_cookie(&checked, &cookie, random);
                out.push(SessionEvent::Send { to, datagram });
                return Err(DropReason::CookieAsked);
            }
            // The sender is not known yet, and a cookie through a relay proves no address.
            (Verdict::DemandCookie(_), Path::Relayed(_)) => return Err(DropReason::TooMany),
        }

        let arrived =
            self.context
                .read_initiation(checked.body, macs.clone(), &mut self.registry.random)?;
        let peer = arrived.payload.node;
        if let Err(reason) = self.check_initiator(&arrived, trust) {
            let record = trust.why_no_member(&peer, &arrived.noise_key, &arrived.payload.chain);
            if let Some(record) = record {
                self.refuse(now, from, arrived, Refusal::NoMember(record), out);
            }
            return Err(reason);
        }

        let is_full = self.half_open() >= MAX_HALF_OPEN;
        let me = self.registry.me;
        let link = self.link(now, peer).ok_or(DropReason::Full)?;
        let generation = arrived.payload.generation;
        let serial = (generation, arrived.payload.counter);
        if link.starts.is_old(serial) {
            let is_copy = link.starts.note_old(now, serial);
            if is_copy {
                out.push(SessionEvent::CloneSuspected { peer });
            }
            let latest = link.starts.latest();
            if generation < latest {
                self.refuse(now, from, arrived, Refusal::Outdated(latest), out);
            }
            return Err(DropReason::Stale);
        }

        let is_copy = link.starts.note(now, serial, arrived.payload.instance);
        if is_copy {
            out.push(SessionEvent::CloneSuspected { peer });
            // Copies that started in the same second share a generation. Tell one of them, so that
            // it continues as a later start.
            self.refuse(now, from, arrived, Refusal::Outdated(generation), out);
            return Err(DropReason::Stale);
        }

        let insists = me < peer
            && !link.attempts.is_empty()
            && link
                .dial
                .is_some_and(|dial| now.since(dial.since) < INSIST_TIME);
        let is_untried = link.attempts.iter().all(|attempt| attempt.to != from);
        self.check_level(peer, generation, &arrived.payload.extra, out)?;
        if insists {
            // The peer is alive at this address, so send our own initiation there.
            if is_untried {
                self.initiate(now, &peer, Some(from), trust, out);
            }
            return Err(DropReason::Yielded);
        }

        if is_full {
            return Err(DropReason::Full);
        }
        self.respond(now, from, arrived, out)
    }

    /// Reports the level in an authenticated handshake, and refuses one that is too low.
    fn check_level(
        &self,
        peer: NodeId,
        generation: Generation,
        extra: &[u8],
        out: &mut Vec<SessionEvent>,
    ) -> Result<(), DropReason> {
        let level = extra::level(extra);
        out.push(SessionEvent::Announced {
            peer,
            generation,
            level,
        });
        if level < self.lowest_level {
            return Err(DropReason::TooOld);
        }
        Ok(())
    }

    fn check_initiator(
        &self,
        arrived: &Received,
        trust: &mut impl Trust,
    ) -> Result<(), DropReason> {
        let node = arrived.payload.node;
        if node == self.registry.me {
            return Err(DropReason::NotAMember);
        }
        if trust.noise_key(&node).is_none() {
            let admitted = trust.learn_chain(&arrived.payload.chain);
            if admitted != Some(node) {
                trust.note_stranger(&node);
                return Err(DropReason::NotAMember);
            }
        }

        if member_key(&node, trust) == Some(arrived.noise_key) {
            Ok(())
        } else {
            Err(DropReason::NotAMember)
        }
    }

    /// Responds to an initiation whose sender may have a session, and whose key share has arrived.
    pub(super) fn answer(
        &mut self,
        now: Now,
        from: Path,
        arrived: Received,
        out: &mut Vec<SessionEvent>,
    ) -> Result<(), DropReason> {
        let peer = arrived.payload.node;
        let remote_index = arrived.index;
        let capabilities = arrived.payload.capabilities;
        let generation = arrived.payload.generation;

        let mut payload = self.response(None);
        let link = self.links.get_mut(&peer).ok_or(DropReason::Full)?;
        let accepted = link.accepted.as_ref().ok_or(DropReason::BadHandshake)?;
        let field = extra::of_share(&accepted.share.id(), &[]);
        payload.extra.extend(field);
        let share = accepted.share.to_datagram(&arrived.macs);
        let secret = Some(&accepted.secret);

        let index = self.registry.draw(peer);
        let answer = self.context.answer(arrived, index, &payload, secret);
        let Some((datagram, keys)) = answer else {
            self.registry.release(index);
            return Err(DropReason::BadHandshake);
        };

        let transport = Transport::new(peer, index, remote_index, &keys);
        let transport = Arc::new(transport.within(self.config.vm));
        let live = Live::new(transport.clone(), false, now, generation, capabilities);

        link.yield_dial(now);
        link.add_pending(Pending { live, from }, &mut self.registry, out);
        out.push(SessionEvent::Accepting { peer, transport });
        for datagram in [datagram, share] {
            out.push(SessionEvent::send(from, peer, datagram));
        }
        Ok(())
    }

    /// Payload of the response to a handshake initiation.
    pub(super) fn response(&self, refusal: Option<Refusal>) -> ResponsePayload {
        ResponsePayload {
            generation: self.config.generation,
            instance: self.instance,
            capabilities: self.capabilities(),
            refusal,
            extra: extra::of_level(self.config.level),
        }
    }

    pub(super) fn on_response(
        &mut self,
        now: Now,
        from: Path,
        bytes: &[u8],
        trust: &impl Trust,
        out: &mut Vec<SessionEvent>,
    ) -> Result<(), DropReason> {
        let (checked, _) = self.context.macs.check(bytes)?;
        let index = index_at(checked.body, 8).ok_or(DropReason::Malformed)?;
        if index == 0 {
            return self.on_share(now, checked.body, out);
        }

        let link = link_at(&mut self.links, &self.registry, index)?;
        let peer = link.peer;
        let position = link
            .attempts
            .iter()
            .position(|attempt| attempt.index == index)
            .ok_or(DropReason::UnknownSession)?;
        let (remote_index, payload) =
            read_answer(&mut link.attempts[position].noise, checked.body)?;
        let attempt = link.attempts.remove(position);

        if !trust.is_member(&peer) {
            self.registry.release(index);
            return Err(DropReason::NotAMember);
        }
        if let Some(refusal) = payload.refusal {
            self.registry.release(index);
            out.push(SessionEvent::Refused { peer, refusal });
            return Ok(());
        }
        if payload.generation < link.starts.latest() {
            self.registry.release(index);
            return Err(DropReason::Stale);
        }

        let start = (payload.generation, 0);
        let is_copy = link.starts.note(now, start, payload.instance);
        if is_copy {
            out.push(SessionEvent::CloneSuspected { peer });
        }
        self.check_level(peer, payload.generation, &payload.extra, out)
            .inspect_err(|_| self.registry.release(index))?;
        let answer = Answer {
            remote_index,
            payload,
            from,
        };
        self.conclude(now, peer, attempt, answer, out)
    }

    /// Uses the session of a complete own handshake. `shared` is the secret of the ML-KEM exchange.
    pub(super) fn establish(
        &mut self,
        now: Now,
        peer: NodeId,
        attempt: Attempt,
        answer: Answer,
        shared: &Secret<32>,
        out: &mut Vec<SessionEvent>,
    ) {
        let Some(link) = self.links.get_mut(&peer) else {
            return;
        };
        let Answer {
            remote_index,
            payload,
            from,
        } = answer;

        let cipher = Capabilities::new(self.config.cipher).agree(&payload.capabilities);
        let keys = attempt.noise.into_keys(cipher, Some(shared));
        let transport = Transport::new(peer, attempt.index, remote_index, &keys);
        let transport = Arc::new(transport.within(self.config.vm));
        let live = Live::new(
            transport,
            true,
            now,
            payload.generation,
            payload.capabilities,
        );

        // If the response came from the address that the initiation went to, the kernel uses the
        // right source address as well.
        let is_there = attempt.is_broadcast || from.far_end() == attempt.to.far_end();
        let path = if is_there { from } else { attempt.to };
        link.adopt(now, live, path, &mut self.registry, out);
        link.challenge(now, from, &mut self.registry, out);
    }

    pub(super) fn on_cookie(
        &mut self,
        now: Now,
        bytes: &[u8],
        trust: &impl Trust,
        out: &mut Vec<SessionEvent>,
    ) -> Result<(), DropReason> {
        if bytes.len() > MAX_DATAGRAM {
            return Err(DropReason::Malformed);
        }

        let index = index_at(bytes, 4).ok_or(DropReason::Malformed)?;
        let link = link_at(&mut self.links, &self.registry, index)?;
        let peer = link.peer;
        let attempt = link
            .attempts
            .iter()
            .find(|attempt| attempt.index == index)
            .ok_or(DropReason::UnknownSession)?;

        let cookie = self
            .context
            .macs
            .all()
            .find_map(|keys| keys.open_cookie(bytes, &attempt.mac1))
            .ok_or(DropReason::Forged)?;

        let to = attempt.to;
        // One initiation per new cookie: a replayed cookie is the same again.
        let is_new = link.cookie.is_none_or(|old| old.value != cookie);
        link.cookie = Some(ReceivedCookie {
            value: cookie,
            path: to,
            since: now,
        });
        if is_new && link.dial.is_some() {
            self.initiate(now, &peer, Some(to), trust, out);
        }
        Ok(())
    }
}
