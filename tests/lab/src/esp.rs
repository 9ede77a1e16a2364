//! Ordinary scenarios over ESP. With `WEFT_LAB_ESP=always`, hosts start with `--esp always`, and a
//! scenario fails unless they really use ESP.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;

use crate::host::Host;
use crate::lab::Lab;

const VARIABLE: &str = "WEFT_LAB_ESP";
/// Seconds until hosts have agreed on keys and probed them.
const AGREEMENT: u64 = 30;

/// Returns whether the scenarios run over ESP.
pub fn is_over_esp() -> bool {
    match std::env::var(VARIABLE).as_deref() {
        Ok("always") => true,
        Ok("never") | Err(_) => false,
        Ok(other) => panic!("{VARIABLE}: \"{other}\" must be always or never"),
    }
}

/// Checks that the hosts of one lab use ESP.
#[derive(Debug, Default)]
pub(crate) struct EspCheck {
    was_used: AtomicBool,
}

impl EspCheck {
    /// Waits until each host uses ESP to all others.
    pub(crate) fn wait(&self, lab: &Lab, hosts: &[Host]) {
        for host in hosts {
            let what = format!("{} uses ESP to all peers", host.name());
            lab.wait(&what, AGREEMENT, || {
                host.peers().iter().filter(|peer| uses_esp(peer)).count() == hosts.len() - 1
            });
        }
        self.was_used.fetch_or(hosts.len() > 1, Ordering::Relaxed);
    }

    /// Checks at the end of a scenario that its cluster used ESP, and has not fallen back to `udp`.
    pub(crate) fn finish(&self, lab: &Lab, hosts: &[Host]) -> Result<(), String> {
        if !hosts.iter().any(Host::has_joined) {
            println!("ESP: enabled but unused, because no host has a peer");
            return Ok(());
        }
        if !self.was_used.load(Ordering::Relaxed) {
            return Err("the scenario never waited for ESP: call Lab::wait_members".to_owned());
        }

        // A relay forwards only the `udp` carrier.
        let is_direct = |peer: &&Value| peer["liveness"] == "alive" && peer["relay"].is_null();
        for host in hosts {
            let all_use_esp = || host.peers().iter().filter(is_direct).all(uses_esp);
            if !lab.becomes_true(AGREEMENT, all_use_esp) {
                return Err(format!("{} no longer uses ESP to all peers", host.name()));
            }
        }
        println!("ESP: in use");
        Ok(())
    }
}

fn uses_esp(peer: &Value) -> bool {
    peer["carrier"] == "esp"
}
