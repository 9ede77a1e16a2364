//! A long link between a host and its subnet.
//!
//! ```text
//! host -- bridge -- veth pair -- lab-tool link -- veth pair -- the subnet's bridge
//! ```

use std::time::Duration;

use crate::command::Spawned;
use crate::host::Host;

/// Properties of a link, in each direction.
#[derive(Clone, Copy, Debug)]
pub struct Link {
    pub delay_millis: u32,
    pub loss_per_mille: u32,
    pub mbit: u32,
}

/// Dropping this connects the host directly again.
#[derive(Debug)]
pub struct LongLink {
    host: Host,
    _forwarder: Spawned,
}

impl Host {
    /// Moves the host behind a link. A lab has at most one.
    pub fn behind(&self, link: Link) -> LongLink {
        let router = &self.subnet().netns;
        router
            .ip(&[
                "link",
                "add",
                "br-link",
                "up",
                "type",
                "bridge",
                "mcast_snooping",
                "0",
            ])
            .ok();
        for (end, bridge) in [("near", "br-link"), ("far", &self.subnet().bridge)] {
            router.ip_each(&[
                format!("link add {end} type veth peer name {end}-end"),
                format!("link set {end} master {bridge} up"),
                format!("link set {end}-end arp off up"),
            ]);
            // Frames must arrive as on a wire: segmented, and with checksums.
            router
                .run(&[
                    "ethtool",
                    "-K",
                    end,
                    "tx",
                    "off",
                    "tso",
                    "off",
                    "tx-udp-segmentation",
                    "off",
                ])
                .ok();
        }
        let [delay, loss, mbit] =
            [link.delay_millis, link.loss_per_mille, link.mbit].map(|n| n.to_string());
        let argv = router.enter(&[
            &Host::binary("lab-tool"),
            "link",
            "near-end",
            "far-end",
            &delay,
            &loss,
            &mbit,
        ]);
        let mut forwarder = Spawned::start(&argv, &[], &self.dir().join("link"));
        forwarder.wait_for("ready", Duration::from_secs(10));
        router
            .ip(&["link", "set", &self.router_interface(), "master", "br-link"])
            .ok();
        LongLink {
            host: self.clone(),
            _forwarder: forwarder,
        }
    }
}

impl Drop for LongLink {
    fn drop(&mut self) {
        let subnet = self.host.subnet();
        subnet.netns.ip(&[
            "link",
            "set",
            &self.host.router_interface(),
            "master",
            &subnet.bridge,
        ]);
        for device in ["near", "far", "br-link"] {
            subnet.netns.ip(&["link", "delete", device]);
        }
    }
}
