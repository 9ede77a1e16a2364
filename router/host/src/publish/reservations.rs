//! Writes and removes this host's [reservations](weft_model::reach::reservations) of ports.

use std::collections::BTreeMap;

use tracing::{debug, info};
use weft_core::node::Command;
use weft_model::ErrorKind;
use weft_model::objects::{Announcement, PortReservation, Published, Span};
use weft_model::reach::reservations;
use weft_model::view::View;

use super::{Publisher, is_here};
use crate::error::ApiError;

impl Publisher {
    /// Reserves the ports that are contested. `programs` has the published ports that programs of
    /// this host use. Does not wait for the disk; the next call repeats a write that has failed.
    pub(super) fn reserve_contested(&self, view: &View, programs: &BTreeMap<Published, String>) {
        let present: Vec<&PortReservation> = view.reservations_of(view.me).collect();
        let wanted = reservations::wanted(view, programs, is_here);

        let is_replaced = |old: &PortReservation| {
            wanted
                .iter()
                .any(|new| (new.ports, new.addr) == (old.ports, old.addr))
        };
        let new = wanted.iter().filter(|new| !present.contains(new));
        let new = new.map(|new| Command::Announce(Announcement::Port(new.clone())));
        let gone = present.iter().filter(|old| !is_replaced(old));
        let gone = gone.map(|old| Command::Retract(Announcement::Port((*old).clone())));

        for command in new.chain(gone) {
            let answer = self.core.ask(command);
            tokio::spawn(async move {
                if let Err(error) = answer.await {
                    debug!(%error, "can't change the reservation of a port yet");
                }
            });
        }
    }

    /// Ends this host's reservations of these ports, and returns them.
    pub async fn release(&self, ports: Span) -> Result<Vec<PortReservation>, ApiError> {
        let view = self.core.current_view()?;
        let own = view.reservations_of(view.me);
        let ended: Vec<_> = own
            .filter(|r| r.ports.meets(&ports).is_some())
            .cloned()
            .collect();
        if ended.is_empty() {
            let text =
                format!("this host has not reserved {ports}; to list its ports: weft status");
            return Err(ApiError::new(ErrorKind::NotFound, text));
        }

        for reservation in &ended {
            let command = Command::Retract(Announcement::Port(reservation.clone()));
            self.core.command(command).await?;
            info!(ports = %reservation.ports, "released a reserved port");
        }
        self.serve().await?;
        Ok(ended)
    }
}
