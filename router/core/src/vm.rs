//! Protects keys in virtual machines that are resumed from a snapshot.
//!
//! Two machines that continue from one memory image have the same keys, counters and random
//! generators. They would encrypt different data with the same key and nonce, which breaks the
//! encryption. So each key belongs to the generation of the virtual machine in which it was made,
//! and encrypts nothing in a later one.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counter for machines that are never resumed.
static NEVER: AtomicU64 = AtomicU64::new(0);

/// A generation of this virtual machine.
#[derive(Clone, Copy, Debug)]
pub struct VmGeneration {
    counter: &'static AtomicU64,
    value: u64,
}

impl VmGeneration {
    /// The current generation. `counter` changes whenever the machine is resumed from a snapshot.
    pub fn present(counter: &'static AtomicU64) -> Self {
        let value = counter.load(Ordering::Acquire);
        Self { counter, value }
    }

    /// The next generation, if this one has ended.
    pub fn next(self) -> Option<Self> {
        let present = Self::present(self.counter);
        (present.value != self.value).then_some(present)
    }
}

impl Default for VmGeneration {
    fn default() -> Self {
        Self::present(&NEVER)
    }
}
