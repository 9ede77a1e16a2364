//! A tunnel in userspace that does nothing but forward, as the limit for requests.

use std::time::Duration;

use crate::pair::{Pair, Testbed};

const DEVICE: &str = "bare0";

pub(super) fn make() -> Pair {
    let testbed = Testbed::new("bare");
    let mut parts = Vec::new();
    for (host, other, prefix) in testbed.sides() {
        let peer = format!("{}:6783", other.v4());
        let mut tunnel = host.spawn_tool("bare", &["bare", DEVICE, &peer]);
        tunnel.wait_for("ready", Duration::from_secs(10));
        parts.push(Box::new(tunnel) as _);

        let netns = host.netns();
        netns.ip(&["link", "set", DEVICE, "mtu", "1420", "up"]).ok();
        netns.ip(&["route", "add", &prefix, "dev", DEVICE]).ok();
    }
    testbed.finish(parts)
}
