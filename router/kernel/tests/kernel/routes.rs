//! Routes of containers in several networks.

use std::os::fd::AsFd;

use weft_kernel::{RoutedBy, apply_container_routes};
use weft_model::host::LocalVeth;

use crate::lab::{Container, Lab, network, on_a_host, sh};

/// Creates further networks. `10.32.0.0/16` exists already.
fn make_networks(lab: &mut Lab) {
    for (name, net) in [("blue", "10.33.0.0/20"), ("green", "10.34.0.0/20")] {
        let net = net.parse().unwrap();
        lab.view.networks.push(network(name, net));
    }
}

/// Attaches the container to another network.
fn further(lab: &mut Lab, container: &Container, ip: [u8; 4], ifname: &str) -> Container {
    let [_, b, c, d] = ip;
    let further = Container {
        id: weft_model::EndpointId([b, c, d, 9, 9, 9, 9, 9]),
        ip: ip.into(),
        fd: container.fd.try_clone().unwrap(),
    };
    lab.local.veths.push(LocalVeth {
        id: further.id,
        ip: further.ip,
    });
    lab.bring_up();
    let mut spec = lab.spec(&further);
    spec.ifname = ifname;
    lab.weft_netns().attach(&spec).unwrap();
    further
}

/// Checks both directions and both IP versions. The filter drops packets with a wrong source
/// address.
fn meets(lab: &Lab, container: &Container, addresses: &[Container], others: &[&Container]) {
    for other in others {
        assert!(container.pings(other.ip), "to {}", other.ip);
        assert!(container.pings(lab.view.plan.v6(other.ip)));
    }
    assert!(container.pings("10.47.0.1"), "the name server");
    for address in addresses {
        // The host's own address is in the first network.
        sh(&format!("ping -n -c1 -W2 {}", address.ip));
        sh(&format!("ping -n -c1 -W2 {}", lab.view.plan.v6(address.ip)));
    }
}

#[test]
fn a_container_in_three_networks_uses_its_address_in_each() {
    on_a_host(|lab| {
        make_networks(lab);
        let others = [[10, 32, 0, 3], [10, 33, 0, 3], [10, 34, 0, 3]].map(|ip| lab.container(ip));
        for other in &others {
            lab.attach(other).unwrap();
        }
        let first = lab.container([10, 32, 0, 2]);
        lab.attach(&first).unwrap();
        assert!(!rules(&first).contains("6783"), "nothing to choose from");
        let blue = further(lab, &first, [10, 33, 0, 2], "eth1");
        let green = further(lab, &first, [10, 34, 0, 2], "eth2");
        lab.bring_up();
        let [a, b, c] = &others;
        let mut addresses = vec![first, blue, green];
        meets(lab, &addresses[0], &addresses, &[a, b, c]);

        let settle = |container: &Container| {
            let (plan, networks) = (&lab.view.plan, &lab.view.networks);
            apply_container_routes(container.fd.as_fd(), plan, networks, RoutedBy::Weft, |_| {
                Default::default()
            })
            .unwrap();
        };
        // After the interface with the default route is removed, another one gets it.
        let first = addresses.remove(0);
        lab.weft_netns().detach(&first.id).unwrap();
        settle(&first);
        meets(lab, &first, &addresses, &[b, c]);
        let green = addresses.remove(1);
        lab.weft_netns().detach(&green.id).unwrap();
        settle(&first);
        meets(lab, &first, &addresses, &[b]);
        assert!(
            !rules(&first).contains("6783"),
            "as if it had always been alone"
        );
    });
}

fn rules(container: &Container) -> String {
    let rules = container.run("ip rule; ip -6 rule").stdout;
    String::from_utf8(rules).unwrap()
}

#[test]
fn two_networks_work_beside_a_bridge_with_the_default_route() {
    on_a_host(|lab| {
        make_networks(lab);
        let others = [[10, 32, 0, 3], [10, 33, 0, 3]].map(|ip| lab.container(ip));
        for other in &others {
            lab.attach(other).unwrap();
        }
        let container = lab.container([10, 32, 0, 2]);
        container.run(
            "ip link add eth0 type veth peer name bridge; ip link set eth0 up; ip link set bridge up",
        );
        // Podman adds the route with a metric.
        container.run(
            "ip addr add 198.51.100.2/24 dev eth0; ip route add default via 198.51.100.1 metric 100",
        );
        let first = further(lab, &container, [10, 32, 0, 2], "eth1");
        let blue = further(lab, &container, [10, 33, 0, 2], "eth2");
        lab.bring_up();
        meets(lab, &container, &[first, blue], &[&others[0], &others[1]]);
        let routes = String::from_utf8(container.run("ip route").stdout).unwrap();
        let default: Vec<_> = routes
            .lines()
            .filter(|l| l.starts_with("default"))
            .collect();
        assert_eq!(default.len(), 1, "{routes}");
        assert!(default[0].contains("via 198.51.100.1"), "{routes}");
    });
}

#[test]
fn two_interfaces_in_one_network_both_reply() {
    on_a_host(|lab| {
        let other = lab.container([10, 32, 0, 3]);
        lab.attach(&other).unwrap();
        let first = lab.container([10, 32, 0, 2]);
        lab.attach(&first).unwrap();
        let second = further(lab, &first, [10, 32, 0, 4], "eth1");
        lab.bring_up();
        assert!(other.pings(first.ip) && other.pings(second.ip));
        meets(lab, &first, &[second], &[&other]);
    });
}
