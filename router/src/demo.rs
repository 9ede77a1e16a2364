//! `weft demo`: three simulated hosts on this machine, made of network namespaces, and a guided
//! tour of weft's features.
//!
//! ```text
//!              router (forwards; the hosts have no other connection)
//!   alpha ── 192.0.2.0/24 ──┤├── 198.51.100.0/24 ── beta
//!   gamma ─ 203.0.113.0/24 ─┤├── 198.18.7.0/24 ──── laptop (no weft: a client from outside)
//! ```
//!
//! Real daemons (this program) run in them. Everything is removed at the end, also after a failure
//! and after ctrl-C. What a killed demo leaves is removed by the next one.

mod container;
mod net;
mod part;
mod shop;
mod story;
mod tell;
mod testbed;
mod update;
mod wire;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::{SigSet, Signal};

pub(crate) use part::Part;
pub(crate) use part::run as run_part;
pub(crate) use testbed::PART;

#[derive(Clone, Copy, Debug)]
pub(crate) struct DemoOptions {
    /// Keep it running at the end, until ctrl-C.
    pub(crate) keep: bool,
    /// Print the results as JSON, and the tour on standard error.
    pub(crate) json: bool,
}

/// Runs the demo, and removes everything that it created.
pub(crate) fn run(options: &DemoOptions) -> anyhow::Result<()> {
    let stop = Arc::new(AtomicBool::new(false));
    watch_signals(Arc::clone(&stop))?;
    let mut testbed = testbed::Testbed::new(stop);
    if let Err(error) = testbed.build() {
        testbed.clean_up();
        return Err(error);
    }

    let mut story = story::Story {
        testbed,
        figures: story::Figures::default(),
        output: tell::Output::new(options.json),
    };
    let outcome = story.tell(options.keep);

    story.line("");
    story.line("Removing everything.");
    let left = story.testbed.clean_up();
    outcome?;
    if left.is_empty() {
        story.success("everything is removed: namespaces, processes and files");
    } else {
        story.line(&format!("could not be removed: {}", left.join(", ")));
    }

    story.figures.leftovers = left;
    if options.json {
        println!("{}", serde_json::to_string_pretty(&story.figures)?);
    } else {
        story.end();
    }
    Ok(())
}

/// Signals only set a flag, which all waiting functions check, so that the demo cleans up as usual.
fn watch_signals(stop: Arc<AtomicBool>) -> anyhow::Result<()> {
    let signals: SigSet = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP]
        .into_iter()
        .collect();
    // Before other threads are started, so that all inherit the blocked signals. Child processes
    // do, too: weft's own commands unblock them, and the others end by themselves.
    signals.thread_block()?;
    std::thread::spawn(move || {
        while signals.wait().is_ok() {
            stop.store(true, Ordering::Relaxed);
        }
    });
    Ok(())
}
