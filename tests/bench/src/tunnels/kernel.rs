//! The kernel without encryption, as an upper bound, and the tunnels that it can encrypt.

use std::process::Command;

use crate::pair::{Pair, Testbed};

pub(super) const ESP: &str = "weft-esp";
pub(super) const WIREGUARD: &str = "wireguard";

/// Whether the kernel lacks what this candidate needs.
pub(crate) fn lacks(candidate: &str) -> bool {
    match candidate {
        ESP => weft_kernel::esp_available().is_err(),
        WIREGUARD => {
            let add = ["--net", "ip", "link", "add", "wg0", "type", "wireguard"];
            let output = Command::new("unshare").args(add).output();
            let output = output.expect("unshare is installed");
            let error = String::from_utf8_lossy(&output.stderr);
            let is_unknown = error.contains("Unknown device type");
            assert!(output.status.success() || is_unknown, "{error}");
            is_unknown
        }
        _ => false,
    }
}

/// No tunnel: the hosts route.
pub(crate) fn make_routed() -> Pair {
    let testbed = Testbed::new("routed");
    for (host, other, prefix) in testbed.sides() {
        let via = other.v4().to_string();
        host.netns()
            .ip(&["route", "add", &prefix, "via", &via])
            .ok();
    }
    testbed.finish(Vec::new())
}

/// VXLAN with static forwarding entries.
pub(super) fn make_vxlan() -> Pair {
    let testbed = Testbed::new("vxlan");
    for (place, (host, other, prefix)) in testbed.sides().into_iter().enumerate() {
        let (own, peer) = (1 + place, 2 - place);
        let local = host.v4().to_string();
        let remote = other.v4().to_string();
        let netns = host.netns();
        let add = [
            "link", "add", "vx0", "type", "vxlan", "id", "42", "dstport", "4789",
        ];
        let ends = ["local", &local, "remote", &remote, "dev", "eth0"];
        netns.ip(&[&add[..], &ends[..]].concat()).ok();
        netns
            .ip(&["addr", "add", &format!("10.98.0.{own}/24"), "dev", "vx0"])
            .ok();
        netns.ip(&["link", "set", "vx0", "up"]).ok();
        let via = format!("10.98.0.{peer}");
        netns.ip(&["route", "add", &prefix, "via", &via]).ok();
    }
    testbed.finish(Vec::new())
}
