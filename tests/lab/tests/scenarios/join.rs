//! Founding a cluster, inviting, joining.

use weft_lab::{Host, Lab, words};

use crate::repairs::repair;

#[test]
fn three_hosts_join_and_see_each_other() {
    let lab = Lab::new("join");
    let hosts = lab.trio();
    for host in &hosts {
        let status = host.status();
        assert_eq!(status["name"], host.name());
        assert_eq!(status["port"], 6783);
        assert_eq!(status["range"], "10.32.0.0/12");
        assert_eq!(status["dns"], "10.47.0.1");
        assert_eq!(status["cluster"], hosts[0].status()["cluster"]);
        let nodes = host.weft(&["node", "ls", "--json"]).json();
        assert_eq!(nodes.as_array().map(Vec::len), Some(3), "{nodes}");
    }
    lab.wait("every host has a tunnel to every other", 20, || {
        hosts.iter().all(|host| {
            let peers = host.peers();
            peers.len() == 2 && peers.iter().all(|p| p["liveness"] == "alive")
        })
    });
}

#[test]
fn up_goes_to_the_background_and_says_what_is_next() {
    let lab = Lab::new("background");
    let host = lab.host("h1", &lab.subnet("a"));
    let out = host.up_with(&[], &[]);
    assert!(out.is_ok(), "{out}");
    assert!(
        out.stdout.contains("h1"),
        "the summary should name the node: {out}"
    );
    assert!(host.socket().exists());
    let again = host.up_with(&[], &[]);
    assert!(
        again.to_string().contains("already"),
        "a second `up` should say so: {again}"
    );
    host.weft(&["down"]).ok();
    assert!(!host.weft(&["status"]).is_ok());
}

#[test]
fn foreground_up_ends_cleanly_on_sigterm() {
    let lab = Lab::new("foreground");
    let host = lab.host("h1", &lab.subnet("a"));
    let weft = weft_lab::Host::binary("weft");
    let mut daemon = host.spawn("foreground", &[&weft, "up", "--name", "h1", "--foreground"]);
    lab.wait("the daemon answers", 20, || host.alive() == 1);
    daemon.signal(nix::sys::signal::Signal::SIGTERM);
    assert_eq!(
        daemon.wait(std::time::Duration::from_secs(20)),
        0,
        "{}",
        daemon.stderr()
    );
}

#[test]
fn hosts_join_over_an_ipv6_underlay() {
    let lab = Lab::new("join6");
    let [h1, h2] = lab.two();
    // Otherwise the hosts would use IPv4 if it answers sooner.
    [&h1, &h2].iter().for_each(|host| host.use_ipv6_alone());
    h1.up(&["--advertise", &h1.v6().to_string()]);
    let token = h1.token(&[]);
    h2.up_with(
        &["--advertise", &h2.v6().to_string(), "--join", "-"],
        token.as_bytes(),
    )
    .ok();
    lab.wait_members(&[h1.clone(), h2.clone()]);
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    lab.wait("containers talk", 20, || {
        a.ask("tcp", &format!("{}:80", b.ip())).is_ok()
    });
    a.ask("tcp", &format!("[{}]:80", b.ip6())).ok();
    let peer = h1.only_peer();
    let path = peer["path"].as_str().unwrap_or_default();
    assert!(path.starts_with("[2001:db8:"), "{peer}");
}

#[test]
fn a_host_behind_nat_joins() {
    let lab = Lab::new("joinnat");
    let a = lab.subnet("a");
    let home = lab.nat("home", &a);
    let (open, hidden) = (lab.host("open", &a), lab.host("hidden", &home));
    lab.cluster(&[open.clone(), hidden.clone()]);
    let (x, y) = (open.serve("x", &[]), hidden.serve("y", &[]));
    lab.wait("the hidden one reaches out", 20, || {
        y.pings(&x.ip().to_string())
    });
    lab.wait("and is reached through its own hole", 20, || {
        x.pings(&y.ip().to_string())
    });
}

#[test]
fn tokens_count_their_uses_and_say_when_they_are_spent() {
    let lab = Lab::new("uses");
    let a = lab.subnet("a");
    let [h1, h2, h3] = ["h1", "h2", "h3"].map(|n| lab.host(n, &a));
    h1.up(&[]);
    let token = h1.token(&[]);
    assert_eq!(token.lines().count(), 1, "the token alone");
    h2.join_with(&token).ok();
    let error = h3.join_with(&token).fails_with(1);
    assert!(error.contains("no uses left"), "{error}");
    assert!(
        !error.contains(&token),
        "an error must not repeat the token"
    );
    let reusable = h1.token(&["--reusable"]);
    h3.join_with(&reusable).ok();
    lab.wait_members(&[h1, h2, h3]);
}

/// A token names only the members whose addresses its issuer knows.
fn wait_for_addresses(lab: &Lab, issuer: &Host, member: &Host) {
    lab.wait("the issuer knows the member's addresses", 20, || {
        let nodes = issuer.weft(&["node", "ls", "--json"]).ok();
        nodes.contains(&format!("\"{}\"", member.v4()))
    });
}

#[test]
fn an_invitation_from_one_member_is_good_at_another() {
    let lab = Lab::new("via");
    let a = lab.subnet("a");
    let [h1, h2, h3] = ["h1", "h2", "h3"].map(|n| lab.host(n, &a));
    lab.cluster(&[h1.clone(), h2.clone()]);
    wait_for_addresses(&lab, &h1, &h2);
    let token = h1.token(&[]);
    h3.cut(&h1);
    h3.join_with(&token).ok();
    h3.heal(&h1);
    lab.wait_members(&[h1, h2, h3]);
}

#[test]
fn an_expired_token_says_so() {
    let lab = Lab::new("expired");
    let a = lab.subnet("a");
    let (h1, h2) = (lab.host("h1", &a), lab.host("h2", &a));
    h1.up(&[]);
    let token = h1.token(&["--ttl", "1s"]);
    // Only the passing of time matters here.
    std::thread::sleep(std::time::Duration::from_millis(2100));
    let error = h2.join_with(&token).fails_with(1);
    assert!(error.contains("expired"), "{error}");
}

#[test]
fn invalid_tokens_are_rejected_without_a_packet() {
    let lab = Lab::new("garbled");
    let a = lab.subnet("a");
    let (h1, h2) = (lab.host("h1", &a), lab.host("h2", &a));
    h1.up(&[]);
    let token = h1.token(&[]);
    let capture = h2.capture("garbled");
    let middle = token.len() / 2;
    let other = if token.as_bytes()[middle] == b'a' {
        'b'
    } else {
        'a'
    };
    let flipped = format!("{}{other}{}", &token[..middle], &token[middle + 1..]);
    for bad in [flipped.as_str(), &token[..middle], "nonsense", ""] {
        let error = h2.up_with(&["--join", "-"], format!("{bad}\n").as_bytes());
        assert!(matches!(error.code, 1 | 2), "{error}");
        let line = error.stderr.trim();
        assert!(
            !line.is_empty() && !line.contains(&token[..middle]),
            "{line}"
        );
    }
    assert!(
        !capture.stop().iter().any(|f| f.is_udp(6783)),
        "a bad token went on the wire"
    );
}

#[test]
fn a_host_of_another_cluster_finds_out_locally() {
    let lab = Lab::new("other");
    let a = lab.subnet("a");
    let (h1, h2) = (lab.host("h1", &a), lab.host("h2", &a));
    h1.up(&[]);
    h2.up(&[]);
    h2.weft(&["dns", "add", "printer", "192.0.2.9"]).ok();
    h2.weft(&["down"]).ok();
    let capture = h2.capture("other");
    let error = h2.join_with(&h1.token(&[])).fails_with(1);
    assert!(
        error.contains("name printer") && error.contains("reset"),
        "{error}"
    );
    assert!(
        !capture.stop().iter().any(|f| f.is_udp(6783)),
        "it asked the network"
    );
    h2.weft(&["reset"]).ok();
    h2.join(&h1);
    lab.wait_members(&[h1, h2]);
}

#[test]
fn a_join_without_an_answer_names_possible_causes() {
    let lab = Lab::new("silent");
    let a = lab.subnet("a");
    let (h1, h2) = (lab.host("h1", &a), lab.host("h2", &a));
    h1.up(&[]);
    let token = h1.token(&[]);
    h1.isolate();
    let error = h2.join_with(&token).fails_with(1);
    let address = h1.v4().to_string();
    for cause in words([&address, "6783", "firewall"]) {
        assert!(error.contains(&cause), "\"{cause}\" is missing in: {error}");
    }
}

#[test]
fn unauthenticated_datagrams_get_no_reply() {
    let lab = Lab::new("stranger");
    let a = lab.subnet("a");
    let (h1, stranger) = (lab.host("h1", &a), lab.host("stranger", &a));
    h1.up(&[]);
    let capture = stranger.capture("stranger");
    for (addr, seed) in [
        (format!("{}:6783", h1.v4()), "1"),
        (format!("[{}]:6783", h1.v6()), "2"),
    ] {
        let received = stranger.tool(&["garbage", &addr, "3000", seed]).ok();
        assert_eq!(received, "0", "{addr} answered a stranger");
    }
    let back = capture
        .stop()
        .into_iter()
        .filter(|f| h1.addrs().iter().any(|a| f.src == Some(*a)) && f.proto == Some(17));
    assert_eq!(back.count(), 0, "datagrams came back");
    assert_eq!(h1.alive(), 1, "the daemon is still there");
}

#[test]
fn hosts_that_share_only_a_bridge_join_at_its_address() {
    let lab = Lab::new("bridge");
    let [h1, h2] = lab.two();
    let (first, second) = (h1.netns(), h2.netns());
    let cable = ["link", "add", "eno2", "netns", first.name(), "type", "veth"];
    let end = ["peer", "name", "eno2", "netns", second.name()];
    first.ip(&[&cable[..], &end].concat()).ok();
    for (netns, address) in [(first, "10.9.0.1/24"), (second, "10.9.0.2/24")] {
        netns.ip(&["link", "add", "vmbr1", "type", "bridge"]).ok();
        let port = ["link", "set", "eno2", "master", "vmbr1", "up"];
        netns.ip(&port).ok();
        netns.ip(&["addr", "add", address, "dev", "vmbr1"]).ok();
        netns.ip(&["link", "set", "vmbr1", "up"]).ok();
    }
    h1.cut(&h2);
    h1.up(&[]);
    let flags = ["--via", "10.9.0.1", "--join", "-"];
    h2.up_with(&flags, h1.token(&[]).as_bytes()).ok();
    let hosts = [h1, h2];
    lab.wait_members(&hosts);

    for host in &hosts {
        host.weft(&["down"]).ok();
    }
    hosts
        .iter()
        .for_each(|host| host.up(&["--no-local-discovery"]));
    lab.wait_members(&hosts);
}

#[test]
fn machines_with_one_hostname_get_different_names() {
    let lab = Lab::new("image");
    let subnet = lab.subnet("a");
    let hosts = ["h1", "h2", "h3"].map(|name| lab.host(name, &subnet));
    let up = |host: &weft_lab::Host, hostname: &str, flags: &str| {
        let weft = host.program("weft");
        let line = format!("hostname {hostname}; {weft} up --esp never {flags}");
        host.run(&["unshare", "--uts", "sh", "-ec", &line]).ok();
        host.status()["name"].as_str().unwrap().to_owned()
    };
    let [h1, h2, h3] = &hosts;
    assert_eq!(up(h1, "debian", ""), "debian");

    let join = format!("--join {}", h1.token(&["--reusable"]));
    let mut names = std::thread::scope(|scope| {
        let joins = [h2, h3].map(|host| scope.spawn(|| up(host, "debian", &join)));
        joins.map(|join| join.join().unwrap())
    });
    h2.weft(&["down"]).ok();
    assert_eq!(up(h2, "debian", ""), names[0]);
    names.sort();
    assert_eq!(names, ["debian-2", "debian-3"]);

    h3.weft(&["down"]).ok();
    assert_eq!(up(h3, "store", ""), "store", "it follows the hostname");

    // A host that is down may return.
    lab.wait("h1 knows the name", 20, || !h1.peer("store").is_null());
    h3.weft(&["down"]).ok();
    lab.wait("h1 knows that it is down", 20, || h1.alive() == 2);
    h2.weft(&["reset"]).ok();
    assert_eq!(up(h2, "store", &join), "store-2");
    for host in &hosts {
        host.weft(&["down"]).ok();
    }
}

#[test]
fn duplicate_host_names_are_reported() {
    let lab = Lab::new("twins");
    let [h1, h2] = lab.two();
    h1.up(&["--name", "vps"]);
    let flags = ["--name", "vps", "--join", "-"];
    let joined = h2.up_with(&flags, h1.token(&[]).as_bytes()).ok();
    assert!(
        joined.contains("is also named vps") && joined.contains("weft up --name"),
        "{joined}"
    );
    let is_reported = |host: &weft_lab::Host| {
        let status = host.status();
        let mut all = status["warning_details"].as_array().into_iter().flatten();
        all.any(|warning| warning["code"] == "name-shared")
    };
    lab.wait("the first one hears of it", 20, || is_reported(&h1));
    repair(&lab, &h2, "name-shared", "vps-2");
    lab.wait("each has its own name", 20, || {
        !is_reported(&h1) && !is_reported(&h2)
    });
}

#[test]
fn a_token_without_its_proof_admits_nobody_and_stays_unused() {
    let lab = Lab::new("proof");
    let hosts = lab.two();
    let [h1, h2] = &hosts;
    h1.up(&[]);
    let token = h1.token(&[]);

    // A member that has watched a join can derive the text before the dot.
    let (derived, _) = token.split_once('.').unwrap();
    for text in [derived.to_owned(), format!("{derived}.{}", "A".repeat(22))] {
        let error = h2.join_with(&text).fails_with(1);
        assert!(error.contains("missing or wrong letters"), "{error}");
    }
    assert_eq!(h1.status()["nodes"], 1);

    h2.join_with(&token).ok();
    lab.wait_members(&hosts);
}

#[test]
fn a_reusable_token_admits_a_host_while_its_issuer_is_down() {
    let lab = Lab::new("issuer-down");
    let subnet = lab.subnet("a");
    let hosts = ["h1", "h2"].map(|name| lab.host(name, &subnet));
    lab.cluster(&hosts);
    let [h1, h2] = &hosts;
    wait_for_addresses(&lab, h1, h2);
    let token = h1.token(&["--reusable"]);
    h1.kill9();

    lab.host("h3", &subnet).join_with(&token).ok();
    assert_eq!(h2.status()["nodes"], 3);
}
