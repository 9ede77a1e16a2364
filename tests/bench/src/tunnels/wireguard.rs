//! WireGuard, in userspace and in the kernel.

use std::path::PathBuf;

use weft_lab::{Host, WireGuardDaemon};

use crate::pair::{Pair, Testbed};

const PORT: &str = "51820";

/// One end with its device and keys. All control sockets are in one directory.
struct Side<'a> {
    host: &'a Host,
    device: String,
    prefix: String,
    private: PathBuf,
    public: String,
}

pub(crate) fn make_go() -> Pair {
    make("wgo", &["wireguard-go", "--foreground"])
}

pub(super) fn make_gotatun() -> Pair {
    let flags = ["--foreground", "--disable-drop-privileges"];
    let quiet = ["--verbosity", "error"];
    make("wgt", &[&["gotatun"], &flags[..], &quiet[..]].concat())
}

pub(super) fn make_boringtun() -> Pair {
    let flags = ["--foreground", "--disable-drop-privileges"];
    make("wbt", &[&["boringtun-cli"], &flags[..]].concat())
}

pub(super) fn make_kernel() -> Pair {
    let testbed = Testbed::new("wgk");
    let sides = testbed
        .sides()
        .map(|(host, _, prefix)| side("wgk", host, prefix));
    for (own, other) in [(&sides[0], &sides[1]), (&sides[1], &sides[0])] {
        let add = ["link", "add", &own.device, "type", "wireguard"];
        own.host.netns().ip(&add).ok();
        connect(own, other);
    }

    drop(sides);
    testbed.finish(Vec::new())
}

/// The last argument of `command` is the device.
fn make(short: &str, command: &[&str]) -> Pair {
    let testbed = Testbed::new(short);
    let sides: Vec<Side<'_>> = testbed
        .sides()
        .into_iter()
        .map(|(host, _, prefix)| side(short, host, prefix))
        .collect();
    let mut daemons = Vec::new();
    for (own, other) in [(&sides[0], &sides[1]), (&sides[1], &sides[0])] {
        daemons.push(WireGuardDaemon::start(
            &testbed.lab,
            own.host,
            command,
            &own.device,
        ));
        connect(own, other);
    }
    let parts = daemons.into_iter().map(|daemon| Box::new(daemon) as _);
    let parts = parts.collect();
    drop(sides);
    testbed.finish(parts)
}

fn side<'a>(short: &str, host: &'a Host, prefix: String) -> Side<'a> {
    let private = host.dir().join("private");
    let key = host.run(&["wg", "genkey"]).ok();
    let public = host.run_with(&["wg", "pubkey"], key.as_bytes()).ok();
    std::fs::write(&private, key).expect("writing a key");
    Side {
        host,
        device: device(short, host),
        prefix,
        private,
        public,
    }
}

fn connect(own: &Side<'_>, other: &Side<'_>) {
    let private = own.private.to_str().expect("the lab's paths are text");
    let endpoint = format!("{}:{PORT}", other.host.v4());
    let listen = [
        "wg",
        "set",
        &own.device,
        "listen-port",
        PORT,
        "private-key",
        private,
    ];
    let peer = [
        "peer",
        &other.public,
        "endpoint",
        &endpoint,
        "allowed-ips",
        "0.0.0.0/0",
    ];
    own.host.run(&[&listen[..], &peer[..]].concat()).ok();
    let netns = own.host.netns();
    netns
        .ip(&["link", "set", &own.device, "mtu", "1420", "up"])
        .ok();
    netns
        .ip(&["route", "add", &own.prefix, "dev", &own.device])
        .ok();
}

/// Makes the near host of [`make_go`] forget its session, by replacing its peer.
pub(crate) fn end_session(pair: &Pair) {
    let host = &pair.hosts[0];
    let device = device("wgo", host);
    let config = host.run(&["wg", "showconf", &device]).ok();
    host.run_with(&["wg", "setconf", &device, "/dev/stdin"], config.as_bytes())
        .ok();
}

fn device(short: &str, host: &Host) -> String {
    format!("{short}{}-{}", std::process::id(), host.name())
}
