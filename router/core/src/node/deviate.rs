//! Lets a node misbehave, for the simulator: it sends what a later version of weft or a lying
//! member might send. Like any member it can use only its own key and its own sessions.

use std::time::Duration;

use super::Node;
use super::Phase;
use super::cluster::Cluster;
use super::io::Output;
use crate::crypto::x25519_public;
use crate::roster::Rights;
use weft_model::objects::{Kind, Object};
use weft_model::wire::Message;
use weft_model::{Label, NodeId, Now, WallMicros};

/// Data that no honest node of this version sends.
#[derive(Clone, Debug)]
pub enum Deviation {
    /// A record with any content.
    Record {
        /// Any kind, also an unknown one.
        kind: u8,
        key: Vec<u8>,
        /// `None` for a tombstone.
        value: Option<Vec<u8>>,
        /// How far the stamp is ahead of the clock.
        ahead: Duration,
    },
    /// An object with any content, stamped so far ahead of the clock.
    Object(Box<Object>, Duration),
    /// Two different records with the same sequence, each sent to half of the peers.
    Twins,
    /// Two different roster records with the same index, each sent to half of the peers.
    Fork,
    /// Any message, sent to every live member.
    Say(Message),
}

impl Node {
    /// Misbehaves, if the node is a member.
    pub fn deviate(&mut self, now: Now, what: Deviation, out: &mut Vec<Output>) {
        if let Phase::Member(cluster) = &mut self.phase {
            cluster.deviate(now, what, out);
        }
    }
}

impl Cluster {
    fn deviate(&mut self, now: Now, what: Deviation, out: &mut Vec<Output>) {
        if !self.life.is_ready() {
            return;
        }
        match what {
            Deviation::Record {
                kind,
                key,
                value,
                ahead,
            } => self.write_as_is(now, (Kind(kind), key), value, ahead, out),
            Deviation::Object(object, ahead) => {
                let slot = (object.kind(), object.key());
                let value = object.encode(self.catalog.lineage_of(&slot, self.time(now)));
                self.write_as_is(now, slot, Some(value), ahead, out);
            }
            Deviation::Twins => self.write_twins(now, out),
            Deviation::Fork => self.fork_roster(now, out),
            Deviation::Say(message) => {
                for peer in self.peers.alive() {
                    self.send(now, &peer, &message);
                }
            }
        }
        self.pump(now, out);
    }

    fn write_as_is(
        &mut self,
        now: Now,
        slot: (Kind, Vec<u8>),
        value: Option<Vec<u8>>,
        ahead: Duration,
        out: &mut Vec<Output>,
    ) {
        let wall = self.time(now);
        let wall = WallMicros(wall.0.saturating_add(ahead.as_micros() as u64));
        let written = self
            .catalog
            .write_as_is(&slot, value.as_deref(), &self.me, wall);
        if let Ok(written) = written {
            self.publish(now, written, Vec::new(), out);
        }
    }

    /// Acts as if a copy of this node had signed the second record: the own catalog knows only the
    /// first.
    fn write_twins(&mut self, now: Now, out: &mut Vec<Output>) {
        let wall = self.time(now);
        let mut copy = self.catalog.clone();
        let slot = (Kind(0xe0), b"twin".to_vec());
        let other = copy.write_as_is(&slot, Some(b"one"), &self.me, wall);
        self.write_as_is(now, slot, Some(b"other".to_vec()), Duration::ZERO, out);
        let Some(other) = other
            .ok()
            .and_then(|written| written.records.into_iter().next())
        else {
            return;
        };
        self.send_to_half(now, 7, other.bytes());
    }

    fn fork_roster(&mut self, now: Now, out: &mut Vec<Output>) {
        let mut copy = self.meta.roster.clone();
        let admit = |roster: &mut crate::roster::Roster, number: u8| {
            let name = Label::parse("nobody").ok()?;
            let id = NodeId([number; 32]);
            let noise = x25519_public(&[number; 32]);
            let issued = roster.admit(&self.me, id, noise, name, Rights(0)).ok()?;
            Some(issued)
        };
        let (one, other) = (admit(&mut copy, 0xd1), admit(&mut self.meta.roster, 0xd2));
        if let (Some(one), Some(other)) = (one, other) {
            // Write the record to this node's own disk: without that, `on_synced` would never
            // release it to the peers.
            self.publish_roster(now, other, Vec::new(), out);
            self.send_to_half(now, 5, &one.bytes);
        }
    }

    /// Sends a sync frame with one record to every second live member.
    fn send_to_half(&mut self, now: Now, frame: u8, record: &[u8]) {
        let mut bytes = vec![frame];
        bytes.extend_from_slice(&(record.len() as u16).to_be_bytes());
        bytes.extend_from_slice(record);
        for peer in self.peers.alive().into_iter().step_by(2) {
            self.send(now, &peer, &Message::Sync(bytes.clone()));
        }
    }
}
