//! Bandwidth limits of containers.

use std::collections::BTreeMap;

use weft_kernel::veth_name;
use weft_model::EndpointId;
use weft_model::objects::Limits;

use crate::lab::{Container, Lab, on_a_host};

const BOTH: [&str; 2] = ["20mbit", "30mbit"];

fn limits([egress, ingress]: [&str; 2]) -> Limits {
    Limits {
        egress: egress.parse().ok(),
        ingress: ingress.parse().ok(),
    }
}

fn limited(lab: &mut Lab, ip: [u8; 4]) -> Container {
    let container = lab.container(ip);
    lab.local.limits.insert(container.id, limits(BOTH));
    lab.attach(&container).unwrap();
    container
}

/// Applies these limits, and returns the number of changes.
fn reconcile(lab: &Lab, id: &EndpointId, limits: Limits) -> usize {
    let wanted = BTreeMap::from([(veth_name(id), limits)]);
    let report = lab.weft_netns().reconcile_limits(&wanted).unwrap();
    assert!(report.refused.is_empty(), "{report:?}");
    report.changes
}

#[test]
fn a_container_is_limited_from_the_start_and_traffic_flows() {
    on_a_host(|lab| {
        let a = limited(lab, [10, 32, 0, 2]);
        assert_eq!(reconcile(lab, &a.id, limits(BOTH)), 0);
        let queues = lab.in_weft_netns("tc qdisc show");
        assert!(queues.contains("rate 20Mbit"), "{queues}");
        assert!(queues.contains("rate 30Mbit"), "{queues}");
        assert!(a.pings("10.32.0.1"));
        for device in [veth_name(&a.id), veth_name(&a.id).replacen("wv", "wl", 1)] {
            let queue = lab.in_weft_netns(&format!("tc -s qdisc show dev {device} root"));
            assert!(!queue.contains("Sent 0 bytes"), "{queue}");
        }
    });
}

#[test]
fn removed_limits_are_restored() {
    on_a_host(|lab| {
        let a = limited(lab, [10, 32, 0, 2]);
        let veth = veth_name(&a.id);
        let delaying = veth.replacen("wv", "wl", 1);
        for command in [
            format!("tc qdisc del dev {veth} root"),
            format!("tc qdisc del dev {veth} clsact"),
            format!("tc qdisc del dev {delaying} root"),
            format!("tc qdisc replace dev {veth} root tbf rate 1gbit burst 1m limit 1m"),
            format!("ip link set {delaying} down"),
            format!("ip link del {delaying}"),
        ] {
            lab.in_weft_netns(&command);
            assert!(reconcile(lab, &a.id, limits(BOTH)) > 0, "{command}");
            assert_eq!(reconcile(lab, &a.id, limits(BOTH)), 0, "{command}");
            assert!(a.pings("10.32.0.1"), "{command}");
        }
    });
}

#[test]
fn limits_change_and_end_with_their_container() {
    on_a_host(|lab| {
        let a = limited(lab, [10, 32, 0, 2]);
        reconcile(lab, &a.id, limits(["2mbit", ""]));
        let queues = lab.in_weft_netns("tc qdisc show");
        assert!(
            queues.contains("rate 2Mbit") && !queues.contains("30Mbit"),
            "{queues}"
        );
        // A plan without the container may be older than the container.
        let report = lab.weft_netns().reconcile_limits(&BTreeMap::new()).unwrap();
        assert_eq!(report.changes, 0);
        reconcile(lab, &a.id, Limits::default());
        let is_clean = |lab: &Lab| {
            let left = lab.in_weft_netns("tc qdisc show; ip link show type ifb");
            !left.contains("tbf") && !left.contains("wl")
        };
        assert!(is_clean(lab));
        assert!(a.pings("10.32.0.1"));

        reconcile(lab, &a.id, limits(BOTH));
        lab.weft_netns().detach(&a.id).unwrap();
        assert!(is_clean(lab));
        // The interface of a container that has ended disappears without a call.
        let b = limited(lab, [10, 32, 0, 3]);
        b.run("ip link del eth0");
        assert_eq!(lab.weft_netns().veths().unwrap().len(), 0);
        lab.weft_netns().reconcile_limits(&BTreeMap::new()).unwrap();
        assert!(is_clean(lab));
    });
}
