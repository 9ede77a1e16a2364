//! Runs wireguard-go, or another program with its control socket.

use std::os::unix::net::UnixStream;
use std::time::Duration;

use crate::{Host, Lab, Spawned};

/// A WireGuard in userspace, which `wg` can configure.
#[derive(Debug)]
pub struct WireGuardDaemon(Spawned);

impl WireGuardDaemon {
    /// Runs `command` with `device` as its last argument. All devices on this machine need
    /// different names, because their sockets share one directory.
    pub fn start(lab: &Lab, host: &Host, command: &[&str], device: &str) -> Self {
        let daemon = Self(host.spawn("wireguard", &[command, &[device]].concat()));

        // `wg` deletes a socket that refuses it, as a new one does between `bind` and `listen`.
        let socket = format!("/var/run/wireguard/{device}.sock");
        let is_listening = lab.becomes_true(10, || UnixStream::connect(&socket).is_ok());
        assert!(is_listening, "{socket} is closed: {}", daemon.0.output());
        daemon
    }

    pub(crate) fn pid(&self) -> u32 {
        self.0.pid()
    }
}

impl Drop for WireGuardDaemon {
    /// It removes its control socket only if it ends gracefully.
    fn drop(&mut self) {
        self.0.terminate(Duration::from_secs(5));
    }
}
