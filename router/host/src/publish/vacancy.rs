//! Notices a program that binds a published port while weft leaves that port to podman. The host's
//! rules still redirect the program's clients to weft, which must not send them to another server.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::sync::Notify;
use weft_model::objects::Published;

use super::sockets::bind;
use crate::system::port_owner::listening;

/// The published port of one placeholder. Clones share their state.
#[derive(Clone)]
pub(super) struct Vacancy {
    port: Published,
    /// Whether neither the placeholder nor a runtime has bound the port for weft.
    is_unbound: Arc<AtomicBool>,
    port_taken: Arc<Notify>,
}

impl Vacancy {
    pub(super) fn new(port: Published, port_taken: Arc<Notify>) -> Self {
        Self {
            port,
            is_unbound: Arc::default(),
            port_taken,
        }
    }

    pub(super) fn set_unbound(&self, is_unbound: bool) {
        self.is_unbound.store(is_unbound, Relaxed);
    }

    /// Whether an unknown socket has the port. It may be that of an outgoing connection.
    pub(super) fn has_socket(&self) -> bool {
        self.is_unbound.load(Relaxed)
            && bind(self.port).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    }

    /// Returns whether a program listens on the port. If so, requests a check of the host, which
    /// gives the port to that program.
    pub(super) fn report_program(&self) -> bool {
        let Published { proto, port, .. } = self.port;
        let is_taken = self.has_socket() && listening(proto).iter().any(|one| one.port == port);
        if is_taken {
            self.port_taken.notify_one();
        }
        is_taken
    }
}
