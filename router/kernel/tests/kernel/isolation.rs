//! The chains for Kubernetes' NetworkPolicy. The scenarios `network_policy` test what they allow.

use std::collections::BTreeSet;

use weft_kernel::Rules;
use weft_kernel::filter::{host_isolation, netns_isolation};
use weft_kernel::nft::Where;
use weft_model::EndpointId;
use weft_model::PodId;
use weft_model::isolation::{Block, GroupId, Isolation, Permit, PodRules, PortRange, Transport};
use weft_model::objects::Endpoint;

use crate::lab::{on_a_host, sh};

/// Returns each combination of conditions.
fn permits(group: GroupId, first: u16) -> BTreeSet<Permit> {
    let range = |transport, last| {
        Some(PortRange {
            transport,
            first,
            last,
        })
    };
    let block = |cidr: &str, except: &str| {
        Some(Block {
            cidr: cidr.parse().unwrap(),
            except: vec![except.parse().unwrap()],
        })
    };

    let mut permits = BTreeSet::new();
    for ports in [
        None,
        range(Transport::Tcp, first),
        range(Transport::Udp, 65535),
        range(Transport::Sctp, 1000),
    ] {
        for group in [None, Some(group)] {
            for block in [
                block("0.0.0.0/0", "10.0.0.0/8"),
                block("::/0", "fd00::/8"),
                None,
            ] {
                permits.insert(Permit {
                    ports,
                    group,
                    block,
                });
            }
        }
    }
    permits.remove(&Permit::default());
    permits.retain(|permit| {
        permit.group.is_some()
            || permit.block.is_some()
            || permit.ports == range(Transport::Tcp, first)
    });
    permits
}

#[test]
fn all_forms_of_permits_are_loaded_and_changed_without_replacing_the_table() {
    on_a_host(|lab| {
        let labels = [
            ("weft.pod", "true"),
            ("kubernetes.namespace", "x"),
            ("kubernetes.uid", "1"),
        ];
        lab.view.endpoints.push(Endpoint {
            labels: labels
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            ..Endpoint::new(EndpointId([9; 8]), lab.view.me, [10, 32, 0, 9].into())
        });
        lab.local.resolvers = vec![[192, 0, 2, 53].into()];
        let pod = PodId::new("x", "1");

        let mut in_netns = Rules::default();
        let mut on_host = Rules::default();
        let mut handles = BTreeSet::new();
        for port in [80, 81] {
            let group = GroupId::new(&port.to_string());
            let rules = PodRules {
                ingress: Some(permits(group, port)),
                egress: Some(permits(group, port + 100)),
            };
            let isolation = Isolation {
                pods: [(pod, rules)].into(),
                groups: [(group, [pod].into())].into(),
                ..Isolation::default()
            };

            let table = netns_isolation(&lab.view, &lab.local, &isolation);
            in_netns
                .reconcile(Where::Netns(lab.weft_netns()), &[&table])
                .unwrap();
            let table = host_isolation(&lab.view, &lab.local, &isolation);
            on_host
                .reconcile(Where::Host(&lab.host), &[&table])
                .unwrap();

            let list = "nft -a list table inet weft";
            let listed = [lab.in_weft_netns(list), sh(list)];
            assert!(
                listed[0].contains(&format!("{port} : jump")),
                "{}",
                listed[0]
            );
            // An administrator can save the host's rules and load them at boot.
            sh("nft list ruleset | unshare --net nft -f -");
            handles.insert(listed.map(|text| text.lines().next().unwrap().to_owned()));
        }
        assert_eq!(handles.len(), 1, "{handles:?}");
    });
}
