//! The records by which other hosts learn this host's reserved and closed ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use tokio::task::JoinHandle;
use tracing::debug;
use weft_core::node::Command;
use weft_model::objects::{Announcement, ClosedPorts, Object, Obstacle, PortReservation};
use weft_model::ports::PortTable;
use weft_model::view::View;

use crate::core_thread::Core;

/// Most records of closed ports. They must fit into the 64 KiB of level 7.
const MAX_CLOSED: usize = 128;
/// Most of these for one range, in which programs may use thousands of ports.
const MAX_OF_RANGE: usize = 16;

pub(super) struct Records {
    reservations: Vec<PortReservation>,
    closed: Vec<ClosedPorts>,
}

impl Records {
    /// `here`: the addresses in the table that this host has. `excluded` is announced also without
    /// a claim, so that other hosts can predict where a new port opens.
    pub(super) fn of(
        table: &PortTable<'_>,
        here: &BTreeSet<IpAddr>,
        excluded: Vec<ClosedPorts>,
    ) -> Self {
        let mut closed: BTreeMap<_, _> =
            excluded.into_iter().map(|c| ((c.ports, c.at), c)).collect();
        let mut counts: BTreeMap<_, usize> = BTreeMap::new();

        for (refused, ports) in table.closed() {
            // A declared service gets its record in a moment, or has a warning of its own.
            let is_here = refused.place.addr.is_none_or(|ip| here.contains(&ip));
            let count = counts.entry(refused.claim.place).or_default();
            if !is_here || ports.obstacle == Obstacle::NoService || *count == MAX_OF_RANGE {
                continue;
            }

            *count += 1;
            closed.insert((ports.ports, ports.at), ports.clone());
        }

        Self {
            reservations: table.reservations.clone(),
            closed: closed.into_values().take(MAX_CLOSED).collect(),
        }
    }

    /// Writes the differences to the view's records. The task ends when they are stored. The next
    /// update repeats a write that has failed.
    pub(super) fn write(self, core: &Core, view: &View) -> JoinHandle<()> {
        let reserved = view
            .reservations_of(view.me)
            .cloned()
            .map(Announcement::Port);
        let closed = view
            .closed_ports_of(view.me)
            .cloned()
            .map(Announcement::Closed);
        let mut present: BTreeMap<_, _> =
            reserved.chain(closed).map(|old| (key(&old), old)).collect();

        let reserved = self.reservations.into_iter().map(Announcement::Port);
        let mut commands = Vec::new();
        for wanted in reserved.chain(self.closed.into_iter().map(Announcement::Closed)) {
            if present.remove(&key(&wanted)).as_ref() != Some(&wanted) {
                commands.push(Command::Announce(wanted));
            }
        }
        commands.extend(present.into_values().map(Command::Retract));

        let answers: Vec<_> = commands
            .into_iter()
            .map(|command| core.ask(command))
            .collect();
        tokio::spawn(async move {
            for answer in answers {
                if let Err(error) = answer.await {
                    debug!(%error, "can't change the record of a port yet");
                }
            }
        })
    }
}

fn key(announcement: &Announcement) -> impl Ord + use<> {
    let object = Object::from(announcement.clone());
    (object.kind(), object.key())
}
