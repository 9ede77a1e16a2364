//! Forwards datagrams between members that can't reach each other: out of one session, into
//! another.

use weft_model::wire::RelayHead;

use crate::counters::Dropped;
use crate::packet::run::Fill;
use crate::path::batch::{Batch, Wire};
use crate::path::route::Relayed;
use crate::path::shared::{CarrierEvent, Shared};
use crate::path::table::{Peer, Table};

/// Collects datagrams for one peer at a time, because datagrams that arrive together usually have
/// the same destination.
///
/// INVARIANT: it is empty between two rounds. The table may only change then.
#[derive(Default)]
pub(crate) struct RelayBatch {
    /// Destination of the batch, as an index in [`Table::peers`].
    next: Option<usize>,
    batch: Option<Batch>,
}

impl RelayBatch {
    /// Adds a datagram from the peer `from`.
    pub(crate) fn pass(
        &mut self,
        table: &Table,
        shared: &Shared,
        wire: &impl Wire,
        from: &Peer,
        relayed: Relayed<'_>,
    ) -> Result<(), Dropped> {
        let next = next_hop(table, shared, from, relayed.head)?;
        if self.next != Some(next) {
            self.flush(table, shared, wire);
        }

        let route = table.peers[next]
            .transit_route()
            .ok_or(Dropped::NotRelayed)?;
        self.next = Some(next);
        let batch = self.batch.get_or_insert_with(Batch::new);
        if batch.is_empty() && wire.fill(route.destination) == Fill::Full {
            return Err(Dropped::Congested);
        }

        let head = relayed.head.next();
        batch.pass_on(route, shared, wire, Relayed { head, ..relayed });
        Ok(())
    }

    /// Sends the collected datagrams.
    pub(crate) fn flush(&mut self, table: &Table, shared: &Shared, wire: &impl Wire) {
        let Some(next) = self.next.take() else {
            return;
        };
        if let Some(route) = table.peers[next].transit_route()
            && let Some(batch) = &mut self.batch
        {
            batch.flush(route, shared, wire);
        }
    }
}

/// Returns the next peer on the path: the receiver itself, or the relay through which this node
/// reaches it, unless the datagram was relayed before.
fn next_hop(
    table: &Table,
    shared: &Shared,
    from: &Peer,
    head: RelayHead,
) -> Result<usize, Dropped> {
    if !table.relays {
        return Err(Dropped::NotRelayed);
    }

    let index = table.index_for_relayed(head).ok_or(Dropped::NotRelayed)?;
    let peer = &table.peers[index];
    let Peer {
        transit: Some(path),
        transport: Some(_),
        ..
    } = peer
    else {
        if peer.state.wanted.is_due(shared.now_ms()) {
            shared.report(CarrierEvent::WantedForOther(peer.number));
        }
        return Err(Dropped::NotRelayed);
    };

    path.onward(peer.id, head, &from.id)
        .and_then(|next| table.index_of_id(&next))
        .ok_or(Dropped::NotRelayed)
}

#[cfg(test)]
mod tests;
