//! The interface that tells a routing daemon whether this host serves a LAN.

use std::os::fd::OwnedFd;

use parking_lot::Mutex;
use weft_model::layout::LAN_MARKER;

pub(super) struct LanMarker(Mutex<State>);

enum State {
    Absent,
    Present(OwnedFd),
    Failed(std::io::Error),
    /// The daemon stops, or the next one has the interface.
    Closed,
}

impl LanMarker {
    pub(super) fn new(interface: Option<OwnedFd>) -> Self {
        Self(Mutex::new(interface.map_or(State::Absent, State::Present)))
    }

    pub(super) fn is_absent(&self) -> bool {
        matches!(*self.0.lock(), State::Absent)
    }

    /// Creates or removes the interface. Blocks until the kernel has done so.
    pub(super) fn reconcile(&self, is_wanted: bool) {
        let mut state = self.0.lock();
        match *state {
            State::Closed => {}
            _ if !is_wanted => *state = State::Absent,
            State::Present(_) => {}
            State::Absent | State::Failed(_) => {
                let created = weft_carrier::create_marker(LAN_MARKER);
                *state = created.map_or_else(State::Failed, State::Present);
            }
        }
    }

    pub(super) fn failure(&self) -> Option<String> {
        match &*self.0.try_lock()? {
            State::Failed(error) => {
                Some(format!("can't create the interface {LAN_MARKER}: {error}"))
            }
            _ => None,
        }
    }

    pub(super) fn close(&self) -> Option<OwnedFd> {
        match std::mem::replace(&mut *self.0.lock(), State::Closed) {
            State::Present(interface) => Some(interface),
            _ => None,
        }
    }
}
