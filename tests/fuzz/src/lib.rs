//! Fuzz targets for all of weft's parsers: plain functions of bytes. libFuzzer runs them
//! (`src/bin`), and `cargo test` runs them with any toolchain over the kept corpus and mutated
//! inputs.
//!
//! A target panics if one of these properties is violated: no input makes a parser panic; none
//! makes it allocate more than the target's limit; serializing a parsed value and parsing it again
//! gives the same value; and a parser accepts only inputs that signature, encryption and limits
//! allow. Where random bytes would never pass a signature or encryption, the target adds it with
//! its own keys.

pub mod bend;
pub mod kept;
mod memory;
pub mod pieces;
pub mod scene;
pub mod targets;
pub mod vectors;

use std::sync::LazyLock;

use weft_core::crypto::memo;

pub use targets::{Seen, TARGETS, Target};

thread_local! {
    /// Created once, so that signatures and shared secrets of earlier inputs are cached. They have
    /// the same values as when computed again, so the result of an input does not depend on earlier
    /// ones.
    static COMPUTED: () = memo::enable_for_this_thread();
}

impl Target {
    /// Finds the target with this name.
    pub fn named(name: &str) -> Option<&'static Target> {
        TARGETS.iter().find(|target| target.name == name)
    }

    /// Runs the target on `data`.
    ///
    /// # Panics
    /// A property is violated.
    pub fn run(&self, data: &[u8]) -> Seen {
        COMPUTED.with(|()| ());
        // These are created once, outside of the input's memory limit.
        LazyLock::force(&scene::SCENE);
        LazyLock::force(&targets::PARITY_TABLES);
        let data = &data[..data.len().min(self.longest)];
        let mut seen = Seen::Refused;
        let peak = memory::peak_of(|| seen = (self.body)(data));
        assert!(
            peak <= self.memory,
            "{}: {peak} bytes allocated for {} that came, {} at most",
            self.name,
            data.len(),
            self.memory
        );
        seen
    }
}
