use super::*;
use weft_model::public::is_public;

const OWN: [&str; 2] = ["172.20.0.5:6783", "[2001:db8::5]:6783"];
const WORKER: u8 = 9;
const FIRST: &str = "192.0.2.1:6783";
const SECOND: &str = "192.0.2.2:6783";

#[derive(Default)]
struct Host {
    reflexive: Reflexive,
    disk: Stored,
    now: Now,
}

impl Host {
    /// Returns whether the report causes a write.
    fn report(&mut self, peer: u8, addr: &str) -> bool {
        let addr: SocketAddr = addr.parse().unwrap();
        // A peer has one path for each scope.
        let port = u16::from(addr.is_ipv6()) + 2 * u16::from(is_public(addr.ip()));
        self.report_along(port, peer, addr)
    }

    fn report_along(&mut self, port: u16, peer: u8, addr: SocketAddr) -> bool {
        let own = OWN.map(|own| own.parse().unwrap());
        let seen = Sighting {
            addr,
            witness: NodeId([peer; 32]),
            rights: if peer == WORKER {
                Rights::RELAY
            } else {
                Rights::ALL
            },
        };
        let path = SocketAddr::from(([203, 0, 113, peer], port)).into();
        let batch = self.reflexive.note(self.now, path, seen, &own);
        batch.inspect(|batch| self.disk.apply(batch)).is_some()
    }

    fn reboot(&mut self) {
        self.reflexive = Reflexive::restore(&self.disk);
    }

    fn kept(&self) -> Vec<String> {
        let kept = self.reflexive.kept(Rights(0));
        kept.map(|addr| addr.to_string()).collect()
    }
}

#[test]
fn public_address_outlasts_its_witness_a_reboot_and_other_paths() {
    let mut host = Host::default();
    assert!(host.report(1, FIRST));
    host.reflexive.forget(&NodeId([1; 32]));
    host.reboot();
    for own in OWN {
        assert!(!host.report(2, own));
    }
    assert!(!host.report(2, FIRST));
    assert_eq!(host.kept(), [FIRST]);
}

#[test]
fn address_that_stops_working_is_replaced() {
    let mut host = Host::default();
    host.report(1, FIRST);
    host.reboot();
    host.report(1, SECOND);
    assert_eq!(host.kept(), [SECOND]);

    // The first peer has changed to another path, and reports no more.
    host.report(2, FIRST);
    assert_eq!(host.kept(), [FIRST, SECOND]);
    host.now = host.now.plus(REPORT_LIFETIME);
    host.report(2, FIRST);
    assert_eq!(host.kept(), [FIRST]);
}

#[test]
fn host_that_is_seen_at_its_own_address_drops_that_of_the_nat() {
    let mut host = Host::default();
    host.report(1, "[2001:db8:1::1]:6783");
    host.report(1, OWN[1]);
    host.reboot();
    assert!(host.kept().is_empty());
}

#[test]
fn nat_with_random_ports_causes_one_write_and_keeps_a_forwarded_port() {
    let mut host = Host::default();
    assert!(host.report(1, "192.0.2.1:50001"));
    assert!(!host.report(2, "192.0.2.1:40002"));
    assert!(!host.report(1, "192.0.2.1:50001"));

    host.report(3, FIRST);
    host.reboot();
    host.report(1, "192.0.2.1:50004");
    assert_eq!(host.kept(), [FIRST, "192.0.2.1:50004"]);
}

#[test]
fn lie_loses_against_two_peers() {
    for (truth, lie) in [(FIRST, SECOND), (OWN[0], "172.20.0.9:6783")] {
        let mut host = Host::default();
        host.report(1, truth);
        host.report(2, truth);
        assert!(!host.report(WORKER, lie));
    }
}

#[test]
fn address_has_the_rights_of_its_best_witness_and_ends_with_a_doubtful_one() {
    let mut host = Host::default();
    let for_administrators = |host: &Host| host.reflexive.kept(Rights::ALL).count();
    host.report(WORKER, FIRST);
    host.report(WORKER, "[2001:db8:9::9]:1");
    assert_eq!((host.kept().len(), for_administrators(&host)), (2, 0));

    host.report(1, FIRST);
    host.reboot();
    assert!(!host.report(WORKER, FIRST));
    assert_eq!(for_administrators(&host), 1);
    host.reflexive
        .drop_if(|kept| kept.witness == NodeId([WORKER; 32]));
    assert_eq!(host.kept(), [FIRST]);
}

#[test]
fn reports_along_two_paths_of_one_peer_cause_one_write() {
    let mut host = Host::default();
    let (lan, vpn) = (OWN[0].parse().unwrap(), "100.64.0.5:6783".parse().unwrap());
    let each = [(1, lan), (2, vpn), (1, lan), (2, vpn)];
    let writes = each.map(|(path, addr)| host.report_along(path, 1, addr));
    assert_eq!(writes, [false, true, false, false]);
}

#[test]
fn unusable_addresses_are_ignored() {
    let mut host = Host::default();
    for addr in [
        "127.0.0.1:1",
        "0.0.0.0:1",
        "224.0.0.1:1",
        "192.0.2.1:0",
        "[::1]:1",
        "[fe80::1]:1",
    ] {
        assert!(!host.report(1, addr), "{addr}");
    }
}

#[test]
fn row_keeps_its_format() {
    let mut host = Host::default();
    host.report(1, FIRST);
    let row = host.disk.get(Table::Cluster, &[ROW]).unwrap();
    let hex = data_encoding::HEXLOWER.encode(row);
    assert!(
        crate::vectors::UNRELEASED.contains(&format!(" {hex}\n")),
        "{hex}"
    );
}
