//! The predecessor's side of a handover, after it has stopped everything except packet threads and
//! name servers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::{error, info};
use weft_carrier::Carrier;
use weft_host::containers::names_inside::NamesInside;
use weft_host::publish::PortServer;
use weft_host::publish::relays::Relays;

use super::{Inheritance, Successor};

/// How long to wait for other users of the carrier, such as a reader of its counters.
const CARRIER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long name servers may take to answer queries that were read before the handover. Only the
/// exit of this process waits for it.
const LAST_ANSWERS: Duration = Duration::from_secs(2);

/// A daemon that serves no more requests, with the parts that run until the successor takes over.
pub(crate) struct Handing {
    /// Name of weft's network namespace.
    pub(crate) netns: String,
    pub(crate) successor: Successor,
    pub(crate) inheritance: Inheritance,
    pub(crate) carrier: Option<Arc<Carrier>>,
    pub(crate) name_server: weft_dns::Handle,
    pub(crate) names_inside: Arc<NamesInside>,
    pub(crate) ports: PortServer,
}

/// Result of a handover.
pub(crate) enum Outcome {
    /// The successor runs. This process still relays connections.
    TakenOver(Relays),
    /// The successor failed. The descriptors are for a new start in this process.
    Returned(Inheritance),
}

impl Handing {
    /// Hands everything over. Afterwards, nothing in this process reads the descriptors.
    pub(crate) async fn finish(self) -> Outcome {
        let Self {
            mut successor,
            inheritance,
            carrier,
            name_server,
            names_inside,
            ports,
            netns: _,
        } = self;
        let prepared = successor.send_descriptors(&inheritance).await;

        // Ends the tasks. The inheritance keeps the listeners open.
        drop(ports);
        let mut unanswered = name_server.stop().await;
        // The inheritance owns the sockets on which the rules depend, so the rules remain.
        unanswered.extend(names_inside.leave_sockets().await);
        let answering = tokio::spawn(unanswered.answer(LAST_ANSWERS));
        stop(carrier).await;

        let taken = match prepared {
            Ok(()) => successor.resign().await,
            Err(error) => Err(error),
        };
        match taken {
            Ok(()) => {
                info!("another daemon has taken over");
                let _ = answering.await;
                Outcome::TakenOver(inheritance.relays)
            }
            Err(error) => {
                error!(%error, "the new daemon failed to start; this one continues");
                Outcome::Returned(inheritance)
            }
        }
    }
}

/// Waits until the packet threads have ended. With two readers, each would get only a part of the
/// packets.
async fn stop(carrier: Option<Arc<Carrier>>) {
    let begun = Instant::now();
    let mut left = carrier;
    while let Some(carrier) = left.take() {
        match Arc::try_unwrap(carrier) {
            Ok(carrier) => {
                // Joins the threads, which takes only a moment.
                let _ = tokio::task::spawn_blocking(move || carrier.stop()).await;
            }
            Err(shared) if begun.elapsed() < CARRIER_TIMEOUT => {
                left = Some(shared);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            Err(_) => error!("can't stop the packet threads: they are still in use"),
        }
    }
}
