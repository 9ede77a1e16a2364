//! Ten thousand handshakes a second from outside the cluster: running traffic continues, and
//! members still get in. `tests/bench/run --flood` measures the effect on a stream.

use std::time::Duration;

use weft_lab::{Container, Host, Lab, Spawned};

/// Datagrams per second.
const RATE: &str = "10000";
/// From a single source, and from as many as possible.
const FEW: &str = "10.66.0.1";
const MANY: &str = "10.66.0.0/16";
const PORT: u16 = 6783;

/// Two hosts with a container each, and an outside machine on the second host's subnet.
struct Scene {
    lab: Lab,
    hosts: [Host; 2],
    a: Container,
    b: Container,
    stranger: Host,
}

fn scene(name: &str) -> Scene {
    let lab = Lab::new(name);
    let hosts = lab.pair();
    let a = hosts[0].serve("a", &[]);
    let b = Container::drain(&hosts[1], "b", &[]);
    let stranger = lab.host("stranger", hosts[1].subnet());
    let ping = ["ping", "-c1", "-w3", &hosts[1].v4().to_string()];
    stranger.run(&ping).ok();
    Scene {
        lab,
        hosts,
        a,
        b,
        stranger,
    }
}

impl Scene {
    /// Starts a flood that continues until this is dropped.
    fn flood(&self, kind: &str, from: &str) -> Spawned {
        let to = format!("{}:{PORT}", self.hosts[1].v4());
        let flood = ["flood", &to, kind, from, RATE, "600000"];
        let mut flood = self.stranger.spawn_tool("flood", &flood);
        flood.wait_for("at ", Duration::from_secs(5));
        flood
    }

    /// Number of outside datagrams that the second host has rejected.
    fn refused(&self) -> u64 {
        let drops = self.hosts[1].status()["drops"].clone();
        let of = |reason: &str| drops[reason].as_u64().unwrap_or_default();
        of("stranger") + of("handshake-flood")
    }
}

/// A stream during the flood arrives complete, and no datagram of the flood is answered.
#[test]
fn outside_handshakes_do_not_interrupt_a_stream() {
    let s = scene("hsflood");
    let [h1, h2] = &s.hosts;
    h2.netns().nft(&format!(
        "table ip lab {{ chain answers {{ type filter hook output priority 0; ip daddr {MANY} counter; }}; }}\n"
    ));
    for (kind, from) in [("init", FEW), ("join", MANY), ("all", MANY)] {
        let before = s.refused();
        let mut flood = s.flood(kind, from);
        s.a.uploads(s.b.ip(), 32);
        s.lab.wait("thousands are refused", 10, || {
            s.refused() > before + 10_000
        });
        assert_eq!(flood.ended(), None, "{kind} from {from}");
    }
    let answers = h2.run(&["nft", "list", "chain", "ip", "lab", "answers"]);
    let answers = answers.ok();
    assert!(answers.contains("counter packets 0 "), "{answers}");
    assert_eq!((h1.alive(), h2.alive()), (2, 2));
}

/// The flood continues while the host restarts and another one joins through it. It also uses the
/// member's own address, which must not consume that member's rate limit.
#[test]
fn restarting_and_joining_hosts_get_in_during_a_flood() {
    let s = scene("hsrestart");
    let [h1, h2] = &s.hosts;
    let (b, member) = (s.b.ip().to_string(), h1.v4().to_string());
    for from in [&member, MANY] {
        let mut flood = s.flood("all", from);
        h2.kill9();
        h2.up(&[]);
        s.lab
            .wait("its containers are reached again", 5, || s.a.pings(&b));
        if from == MANY {
            let token = h2.token(&[]);
            let h3 = s.lab.host("h3", h1.subnet());
            h3.join_with(&token).ok();
            s.lab.wait_members(&[h1.clone(), h2.clone(), h3]);
        }
        assert_eq!(flood.ended(), None, "from {from}");
    }
}
