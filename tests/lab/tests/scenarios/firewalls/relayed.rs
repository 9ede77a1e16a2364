//! IPv6 clients of published ports whose verdict only the kernel knows.

use serde_json::Value;
use weft_lab::{Container, Firewall, Host, Lab, Snapshot, cpu_time, wait_for_answers};

use crate::labels::words;
use crate::ports::also_at;

const RELAYED: &str = "ipv6-clients-relayed";

/// A host with a firewall, whose port 8080 is served on another host, and two outside clients.
pub(crate) struct Stage {
    _web: Container,
    pub(crate) h1: Host,
    friend: Host,
    stranger: Host,
    lab: Lab,
}

impl Stage {
    pub(crate) fn with(name: &str, prepare: fn(&Host)) -> Self {
        let lab = Lab::new(name);
        let [h1, h2] = lab.two();
        prepare(&h1);
        lab.cluster(&[h1.clone(), h2.clone()]);
        let outside = lab.subnet("o");
        Self {
            _web: h2.serve_with("web", &words("-p 8080:80 -p 8080:80/udp")),
            h1,
            friend: lab.client("friend", &outside),
            stranger: lab.client("stranger", &outside),
            lab,
        }
    }

    fn new(name: &str) -> Self {
        Self::with(name, |_| ())
    }

    /// These rules also drop the replies of backends.
    pub(crate) fn admit_by_ipset(&self) {
        let script = format!(
            "ipset create friends hash:ip family inet6; ipset add friends {}
            ip6tables -A INPUT -p ipv6-icmp -j ACCEPT
            ip6tables -A INPUT -p udp --dport 6783 -j ACCEPT
            ip6tables -A INPUT -m set --match-set friends src -j ACCEPT
            ip6tables -P INPUT DROP",
            self.friend.v6()
        );
        self.h1.netns().run(&["sh", "-ec", &script]).ok();
    }

    /// Whether the client gets an answer from a server that sees its address.
    fn serves(&self, client: &Host, proto: &str, port: u16) -> bool {
        let to = format!("[{}]:{port}", self.h1.v6());
        let answer = client.tool(&["ask", proto, &to, "--wait", "1"]);
        answer.stdout.contains(&format!(" {} ", client.v6()))
    }

    pub(crate) fn serves_only_the_friend(&self, proto: &str, port: u16) {
        let to = format!("[{}]:{port}", self.h1.v6());
        let ask = ["ask", proto, &to, "--wait", "1"];
        let is_right = self.lab.becomes_true(30, || {
            !self.stranger.tool(&ask).is_ok() && self.serves(&self.friend, proto, port)
        });
        assert!(
            is_right,
            "{port}/{proto}: {}",
            self.h1.paste("nft -t list ruleset")
        );
        assert!(!self.stranger.tool(&ask).is_ok());
    }

    fn relays(&self, ports: &str) {
        self.lab.wait(&format!("h1 relays {ports:?}"), 30, || {
            noted_ports(&self.h1, RELAYED) == ports
        });
    }
}

/// Returns the ports in the notes of `weft doctor` with this code.
pub(crate) fn noted_ports(host: &Host, code: &str) -> String {
    let all: Value = serde_json::from_str(&host.weft(&words("doctor --json")).stdout).unwrap();
    let notes = all["notes"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|note| note["code"] == code);
    Vec::from_iter(notes.map(|note| note["fields"]["ports"].as_str().unwrap())).join(", ")
}

/// Returns a table that drops this client, and so many other prefixes, at these hooks.
fn block_list(client: &Host, count: u32, hooks: &[&str]) -> String {
    let prefixes = (0..count).map(|n| format!("3fff:{:x}:{:x}::/48", n >> 14, (n & 0x3fff) * 2));
    let chains = hooks.iter().map(|hook| {
        format!("chain at_{hook} {{ type filter hook {hook} priority 0; ip6 saddr @bans drop; }}\n")
    });
    format!(
        "table inet mine; delete table inet mine; table inet mine {{
            set bans {{ type ipv6_addr; flags interval; elements = {{ {}, {} }}; }}
            {}
        }}",
        client.v6(),
        Vec::from_iter(prefixes).join(", "),
        String::from_iter(chains)
    )
}

#[test]
fn an_ipset_decides_and_connections_outlast_changes() {
    let stage = Stage::new("relay-ipset");
    let Stage {
        lab, h1, friend, ..
    } = &stage;
    stage.admit_by_ipset();
    for proto in ["tcp", "udp"] {
        stage.serves_only_the_friend(proto, 8080);
    }
    stage.relays("8080/tcp, 8080/udp");
    h1.weft(&["doctor"]).ok();

    let connection = friend.spawn_tool("hold", &["hold", &format!("[{}]:8080", h1.v6())]);
    wait_for_answers(lab, &connection);
    h1.paste("ip6tables-save | ip6tables-restore; weft restart")
        .ok();
    stage.serves_only_the_friend("tcp", 8080);
    wait_for_answers(lab, &connection);

    // The policy still drops the replies of backends.
    for proto in ["tcp", "udp"] {
        h1.paste(&format!(
            "ip6tables -I INPUT -p {proto} --dport 8080 -j ACCEPT"
        ))
        .ok();
    }
    stage.relays("");
    assert!(stage.serves(&stage.stranger, "tcp", 8080));
    wait_for_answers(lab, &connection);
}

#[test]
fn relayed_clients_obey_other_restrictions_and_leave_no_trace() {
    let stage = Stage::new("relay-others");
    let Stage {
        h1,
        friend,
        stranger,
        ..
    } = &stage;
    h1.weft(&words("down --yes")).ok();
    h1.netns().nft(&format!(
        "table inet mine {{
            chain in {{ type filter hook input priority 0; meta mark 7 drop; }}
            chain routed {{ type filter hook forward priority 0;
                ip6 saddr {} udp dport 80 drop; }}
        }}",
        stranger.v6()
    ));
    let before = Snapshot::take(h1);
    h1.up(&[]);
    let create = "weft service create web --port 80 --publish 8081:80 --publish-from";
    h1.paste(&format!("{create} {}/128", friend.v6())).ok();

    stage.relays("8080-8081/tcp, 8080/udp");
    stage.serves_only_the_friend("udp", 8080);
    stage.serves_only_the_friend("tcp", 8081);
    stage
        .lab
        .netns("booting")
        .nft(&h1.paste("nft list ruleset").ok());

    h1.weft(&words("down --yes")).ok();
    let difference = before.difference(&Snapshot::take(h1));
    assert!(difference.is_empty(), "{difference}");
}

#[test]
fn defaults_of_firewalld_keep_the_fast_path_and_its_rate_limits_apply() {
    let stage = Stage::new("relay-firewalld");
    let firewalld = Firewall::firewalld(&stage.h1);
    let rule = format!(
        "rule family=ipv6 source address={} port port=8080",
        stage.friend.v6()
    );
    firewalld.run(&format!(
        "firewall-cmd --add-port=6783/udp; firewall-cmd --add-rich-rule='{rule} protocol=udp accept'"
    ));
    stage.serves_only_the_friend("udp", 8080);
    stage.relays("");

    firewalld.run(&format!(
        "firewall-cmd --add-rich-rule='{rule} protocol=tcp accept limit value=100/s'"
    ));
    stage.relays("8080/tcp");
    stage.serves_only_the_friend("tcp", 8080);
}

#[test]
fn a_long_list_is_copied_only_for_a_port_that_needs_it() {
    let stage = Stage::new("relay-list");
    let h1 = &stage.h1;
    let is_copied = || h1.paste("nft list table inet weft").ok().contains("3fff:");
    for (hooks, relayed) in [
        (&["input"][..], "8080/tcp, 8080/udp"),
        (&["input", "forward"], ""),
    ] {
        h1.netns().nft(&block_list(&stage.stranger, 3000, hooks));
        stage.relays(relayed);
        stage.serves_only_the_friend("tcp", 8080);
        assert!(!is_copied());
    }

    h1.netns()
        .nft(&block_list(&stage.stranger, 3000, &["input"]));
    let media = h1.serve_with("media", &words("-p 20000-20999:20000-20999/udp"));
    let _servers = also_at(&media, h1, &[20500]);
    stage.serves_only_the_friend("udp", 20500);
    assert!(is_copied());

    // The range can't be relayed, which must not affect the other ports.
    let rules = block_list(&stage.stranger, 3000, &["input", "forward"]);
    h1.netns().nft(&format!(
        "{rules}\nadd rule inet mine at_input udp dport 20500 meta mark 7 drop"
    ));
    stage.relays("");
    stage.serves_only_the_friend("udp", 20500);
    assert!(!is_copied());
}

#[test]
fn a_long_list_for_the_published_number_of_forwarded_traffic_applies() {
    let stage = Stage::new("relay-number");
    let rules = block_list(&stage.stranger, 3000, &["forward"]);
    stage
        .h1
        .netns()
        .nft(&rules.replace("@bans drop", "@bans tcp dport 8080 drop"));
    stage.serves_only_the_friend("tcp", 8080);
}

#[test]
fn a_transparent_listener_does_not_capture_outgoing_connections() {
    let stage = Stage::new("relay-capture");
    let Stage { h1, friend, .. } = &stage;
    stage.admit_by_ipset();
    let media = h1.serve_with("media", &words("-p 20000-20999:20000-20999"));
    stage.relays("8080/tcp, 20000-20999/tcp, 8080/udp");

    let rules = h1.paste("nft list chain inet weft lb_listeners").ok();
    let (_, rest) = rules.split_once(" to :").unwrap();
    let port = rest.split_whitespace().next().unwrap();
    let _server = crate::external::serve(friend);
    friend.netns().nft(&format!(
        "table inet mine {{ chain moved {{ type nat hook prerouting priority -100;
            tcp dport {port} redirect to :80; }}; }}"
    ));
    media.ask("tcp", &format!("[{}]:{port}", friend.v6())).ok();
}

#[test]
#[ignore = "a measurement"]
fn measure_starts_beside_a_long_list() {
    const STARTS: u32 = 10;

    let lab = Lab::new("relay-cost");
    let [h1, banned] = lab.two();
    h1.up(&[]);
    let cost = || {
        let run = |port| {
            h1.paste(&format!("weft run --drain 0s -p {port}:80 -- true"))
                .ok()
        };
        run(8000);
        let before = cpu_time(&[h1.daemon_pid()]);
        for nth in 1..=STARTS {
            run(8000 + nth);
        }
        cpu_time(&[h1.daemon_pid()]).saturating_sub(before) / STARTS
    };

    let plain = cost();
    let report = |case: &str| {
        let beside = cost();
        let ratio = beside.div_duration_f64(plain);
        println!("{case}: {beside:?} against {plain:?} for a start and a stop, {ratio:.2} times");
    };
    for hooks in [&["input", "forward"][..], &["input"]] {
        h1.netns().nft(&block_list(&banned, 100_000, hooks));
        report(&hooks.join(" and "));
    }
}
