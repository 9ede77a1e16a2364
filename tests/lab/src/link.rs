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
    /// Number of frames that are lost in a row.
    pub burst: u32,
    pub mbit: u32,
    /// Frames beyond the rate are dropped instead of queued.
    pub is_policed: bool,
}

impl Link {
    /// A link without loss.
    pub const fn clean(delay_millis: u32, mbit: u32) -> Self {
        Self {
            delay_millis,
            loss_per_mille: 0,
            burst: 1,
            mbit,
            is_policed: false,
        }
    }

    pub const fn losing(self, loss_per_mille: u32) -> Self {
        Self {
            loss_per_mille,
            ..self
        }
    }
}

/// Dropping this connects the host directly again.
#[derive(Debug)]
pub struct LongLink {
    host: Host,
    forwarder: Option<Spawned>,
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
        let forwarder = self.forward(link);
        router
            .ip(&["link", "set", &self.router_interface(), "master", "br-link"])
            .ok();
        LongLink {
            host: self.clone(),
            forwarder: Some(forwarder),
        }
    }

    fn forward(&self, link: Link) -> Spawned {
        let router = &self.subnet().netns;
        let [delay, loss, burst, mbit] = [
            link.delay_millis,
            link.loss_per_mille,
            link.burst,
            link.mbit,
        ]
        .map(|n| n.to_string());
        let argv = router.enter(&[
            &Host::binary("lab-tool"),
            "link",
            "near-end",
            "far-end",
            &delay,
            &loss,
            &burst,
            &mbit,
            if link.is_policed { "police" } else { "queue" },
        ]);
        let mut forwarder = Spawned::start(&argv, &[], &self.dir().join("link"));
        forwarder.wait_for("ready", Duration::from_secs(10));
        forwarder
    }
}

impl LongLink {
    /// Lets the link run before all other programs. On a busy machine, its wait for a processor
    /// looks like a queue.
    pub fn in_real_time(self) -> Self {
        let forwarder = self.forwarder.as_ref().expect("the link is up");
        let pid = forwarder.pid().to_string();
        let argv = ["chrt", "--all-tasks", "--rr", "--pid", "1", &pid];
        self.host.subnet().netns.run(&argv).ok();
        self
    }

    /// Gives the link other properties. It loses its frames for a moment.
    pub fn change(&mut self, link: Link) {
        self.forwarder = None;
        self.forwarder = Some(self.host.forward(link));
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
