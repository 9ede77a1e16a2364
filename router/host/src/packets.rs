//! Handle to the threads that carry packets between hosts.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use weft_carrier::{Carrier, Counters};

/// The carrier while the daemon runs. Clones share it. It is taken out at the end, because its
/// threads must end before weft's network namespace is removed.
#[derive(Clone)]
pub struct Packets(Arc<Mutex<Option<Arc<Carrier>>>>);

impl Packets {
    pub fn new(carrier: Arc<Carrier>) -> Self {
        Self(Arc::new(Mutex::new(Some(carrier))))
    }

    pub fn carrier(&self) -> Option<Arc<Carrier>> {
        self.lock().clone()
    }

    pub fn counters(&self) -> Counters {
        self.carrier()
            .map(|carrier| carrier.counters())
            .unwrap_or_default()
    }

    pub fn take(&self) -> Option<Arc<Carrier>> {
        self.lock().take()
    }

    fn lock(&self) -> MutexGuard<'_, Option<Arc<Carrier>>> {
        self.0.lock()
    }
}
