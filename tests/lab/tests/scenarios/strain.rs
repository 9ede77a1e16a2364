//! Diagnosis is true on slow and lossy links, and on overloaded hosts.

use weft_lab::{CpuQuota, Host, Lab, Link, hold};

fn warns_of(host: &Host, code: &str) -> bool {
    let status = host.status();
    let warnings = status["warning_details"].as_array().unwrap();
    warnings.iter().any(|warning| warning["code"] == code)
}

#[test]
fn a_delay_of_a_second_is_shown_as_such_and_not_as_loss() {
    let lab = Lab::new("strain-delay");
    let [h1, h2] = lab.pair();
    let client = h1.serve("client", &[]);
    let server = h2.serve("server", &[]);
    let _traffic = hold(&h1, [&client, &server], 3, 30);

    let _link = h2.behind(Link::clean(500, 100));
    lab.wait("the figures are true", 60, || {
        let peer = h1.only_peer();
        let paths = peer["paths"].as_array().unwrap();
        peer["liveness"] == "alive"
            && peer["rtt_ms"].as_f64() >= Some(950.0)
            && paths
                .iter()
                .any(|path| path["in_use"] == true && path["loss_percent"] == 0)
    });
}

#[test]
fn why_and_doctor_name_packet_loss_while_it_lasts() {
    let lab = Lab::new("strain-loss");
    let [h1, h2] = lab.pair();
    let _containers = [h1.serve("client", &[]), h2.serve("server", &[])];
    let commands: [&[&str]; 2] = [&["doctor"], &["why", "client", "server:80"]];

    h2.drop_percent(20);
    for command in commands {
        lab.wait("the loss is named", 30, || {
            h1.weft(command).stdout.contains("packet loss")
        });
    }

    h2.drop_percent(0);
    for command in commands {
        let output = h1.weft(command).stdout;
        assert!(!output.contains("packet loss"), "{output}");
    }
}

#[test]
fn a_peer_that_sends_but_receives_nothing_causes_a_warning() {
    let lab = Lab::new("strain-deaf");
    let [h1, h2] = lab.pair();

    h2.netns().nft(
        "table inet deaf { chain in { type filter hook input priority 0; \
         iifname eth0 meta l4proto { udp, tcp } drop; }; }",
    );
    lab.wait("status warns", 30, || warns_of(&h1, "peer-deaf"));
    let doctor = h1.weft(&["doctor"]);
    assert!(
        doctor.stdout.contains("peer-deaf: packets of h2"),
        "{doctor}"
    );

    h2.netns().nft("delete table inet deaf");
    lab.wait("the warning ends", 30, || !warns_of(&h1, "peer-deaf"));
}

#[test]
fn an_overloaded_host_says_so() {
    let lab = Lab::new("strain-cpu");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);

    let neighbour = host.spawn("busy", &["nice", "-n", "-15", "sha256sum", "/dev/zero"]);
    let quota = CpuQuota::new(&[host.daemon_pid(), neighbour.pid()], 0.05);
    lab.wait("status warns", 60, || {
        host.weft(&["status"])
            .stdout
            .contains("this host is overloaded")
    });

    drop(neighbour);
    drop(quota);
    lab.wait("the warning ends", 60, || !warns_of(&host, "overloaded"));
}
