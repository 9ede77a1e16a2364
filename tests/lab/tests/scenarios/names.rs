//! Containers on different hosts reach each other by address and by name.

use weft_lab::{Container, Lab};

/// Directory of a program that resolves names like musl.
fn musl_resolver(lab: &Lab) -> String {
    if let Ok(prebuilt) = std::env::var("WEFT_LAB_MUSL_RESOLVER") {
        return prebuilt;
    }
    let program = lab
        .dir()
        .join("resolve-musl")
        .to_string_lossy()
        .into_owned();
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/c/resolve.c");
    let argv = ["musl-gcc", "-static", "-O1", "-o", &program, source].map(str::to_owned);
    weft_lab::run_command(&argv, &[], &[], std::time::Duration::from_secs(60)).ok();
    program
}

fn dig(from: &Container, args: &[&str]) -> Vec<String> {
    let all: Vec<&str> = ["dig", "+short", "+tries=2", "+time=2"]
        .iter()
        .chain(args)
        .copied()
        .collect();
    let mut lines: Vec<String> = from.run(&all).ok().lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

fn status_of(from: &Container, args: &[&str]) -> String {
    let all: Vec<&str> = ["dig", "+tries=2", "+time=2"]
        .iter()
        .chain(args)
        .copied()
        .collect();
    let out = from.run(&all).ok();
    let status = out
        .split_once("status: ")
        .map(|(_, rest)| rest.split(',').next().unwrap_or_default().to_owned());
    status.unwrap_or_else(|| panic!("no status in {out}"))
}

#[test]
fn containers_on_three_hosts_talk_by_address_and_by_name() {
    let lab = Lab::profiled("talk");
    let hosts = lab.trio();
    let all = ["one", "two", "three"].map(|n| n.to_owned());
    let boxes: Vec<Container> = hosts
        .iter()
        .zip(&all)
        .map(|(h, n)| h.serve(n, &[]))
        .collect();
    let musl = musl_resolver(&lab);
    for from in &boxes {
        for to in &boxes {
            lab.wait("the name is known", 20, || {
                dig(from, &[&format!("{}.weft.internal", to.name())]) == [to.ip().to_string()]
            });
            assert_eq!(
                dig(from, &["AAAA", &format!("{}.weft.internal", to.name())]),
                [to.ip6().to_string()]
            );
            assert_eq!(dig(from, &["+search", to.name()]), [to.ip().to_string()]);
            assert_eq!(
                dig(from, &["-x", &to.ip().to_string()]),
                [format!("{}.weft.internal.", to.name())]
            );
            assert_eq!(
                dig(from, &["-x", &to.ip6().to_string()]),
                [format!("{}.weft.internal.", to.name())]
            );
            lab.wait("IPv4 ping", 10, || from.pings(&to.ip().to_string()));
            lab.wait("IPv6 ping", 10, || from.pings(&to.ip6().to_string()));
            let glibc = from.run(&["getent", "ahosts", to.name()]).ok();
            let musl = from.run(&[&musl, to.name()]).ok();
            // Clients that use the first address reach servers that listen on IPv4 only.
            for (library, found) in [("glibc", &glibc), ("musl", &musl)] {
                assert!(
                    found.starts_with(&to.ip().to_string()),
                    "{library}: {found}"
                );
                assert!(found.contains(&to.ip6().to_string()), "{library}: {found}");
            }
            let alone = from.run(&["getent", "ahostsv6", to.name()]).ok();
            assert!(alone.contains(&to.ip6().to_string()), "{alone}");
            let page = from
                .run(&[
                    "curl",
                    "-sS",
                    "--max-time",
                    "10",
                    &format!("http://{}/", to.name()),
                ])
                .ok();
            assert!(page.starts_with(&format!("{} ", to.name())), "{page}");
        }
    }
}

#[test]
fn a_name_with_several_holders_answers_with_all_of_them_shuffled() {
    let lab = Lab::profiled("shuffle");
    let [h1, h2] = lab.pair();
    let (a, b, c) = (
        h1.serve("a", &["web"]),
        h2.serve("b", &["web"]),
        h2.serve("c", &["web"]),
    );
    let mut want = [a.ip(), b.ip(), c.ip()].map(|ip| ip.to_string());
    want.sort();
    lab.wait("all three are known", 20, || {
        dig(&a, &["web.weft.internal"]) == want
    });
    let mut firsts = std::collections::BTreeSet::new();
    lab.wait("more than one comes first", 20, || {
        let out = a.run(&["dig", "+short", "web.weft.internal"]).ok();
        firsts.extend(out.lines().next().map(str::to_owned));
        firsts.len() > 1
    });
}

#[test]
fn unknown_names_do_not_exist_and_are_never_forwarded() {
    let lab = Lab::profiled("nx");
    let host = lab.host("h1", &lab.subnet("a"));
    let gateway = host.subnet_gateway();
    let mut resolver = lab.spawn_on_router(
        "dns",
        &[
            &weft_lab::Host::binary("lab-tool"),
            "dns",
            &format!("{gateway}:53"),
        ],
    );
    resolver.wait_for("ready", std::time::Duration::from_secs(5));
    host.up(&[]);
    let a = host.serve("a", &[]);
    assert_eq!(status_of(&a, &["nobody.weft.internal"]), "NXDOMAIN");
    assert_eq!(status_of(&a, &["a.weft.internal", "MX"]), "NOERROR");
    assert!(dig(&a, &["a.weft.internal", "MX"]).is_empty());
    assert_eq!(status_of(&a, &["-x", "10.32.250.250"]), "NXDOMAIN");
    assert_eq!(status_of(&a, &["weft.internal", "SOA"]), "NOERROR");
    assert_eq!(
        dig(&a, &["outside.example"]),
        ["198.18.0.1"],
        "names of the outside are asked of the host's resolver"
    );
    assert_eq!(dig(&a, &["+tcp", "a.weft.internal"]), [a.ip().to_string()]);
    assert_eq!(
        dig(&a, &["+noedns", "a.weft.internal"]),
        [a.ip().to_string()]
    );
    assert_eq!(status_of(&a, &["nx.example"]), "NXDOMAIN");
    let response = resolver.stdout();
    assert!(
        response.contains("asked outside.example.") && !response.contains("weft.internal"),
        "{response}"
    );
    assert!(
        !response.contains("in-addr.arpa"),
        "PTR of the range must stay: {response}"
    );
}

#[test]
fn names_of_the_host_s_world_are_found_as_on_the_host() {
    let lab = Lab::profiled("world");
    let host = lab.host("h1", &lab.subnet("a"));
    let gateway = host.subnet_gateway();
    let tool = weft_lab::Host::binary("lab-tool");
    let (at, listed) = (format!("{gateway}:53"), "127.0.0.2");
    let mut resolver = lab.spawn_on_router("dns", &[&tool, "dns", &at, listed]);
    resolver.wait_for("ready", std::time::Duration::from_secs(5));
    host.write_resolv_conf(&format!("search corp.example\nnameserver {gateway}\n"));
    host.up(&[]);
    let a = host.serve("a", &[]);
    // An external name, and an answer of a blocklist, which points to the container itself.
    let found = a.run(&["getent", "ahostsv4", "fileserver"]).ok();
    assert!(found.starts_with(listed), "{found}");
    let response = resolver.stdout();
    assert!(
        response.contains("asked fileserver.corp.example."),
        "{response}"
    );
    assert!(!response.contains("asked fileserver.\n"), "{response}");
    // DHCP clients replace the file while programs run. A lab host can do that only with a copy of
    // /etc. Some files there are unreadable in a user namespace.
    let replace = r#"cp -a /etc "$0" 2>/dev/null; mount --bind "$0" /etc && "$1" run --name b -- sh -c '
        touch /etc/started; until [ -e /etc/replaced ]; do sleep 0.1; done
        for n in $(seq 50); do getent hosts a && exit; sleep 0.1; done; exit 1' &
        until [ -e /etc/started ]; do sleep 0.1; done
        echo nameserver 127.0.0.1 >/etc/new && mv /etc/new /etc/resolv.conf && touch /etc/replaced && wait $!"#;
    let etc = host.dir().join("etc").to_string_lossy().into_owned();
    let private = ["unshare", "--mount", "sh", "-c", replace];
    let found = host.run(&[&private[..], &[&etc, &host.program("weft")]].concat());
    assert!(found.ok().contains("a.weft.internal"));
    // A busy mail server.
    let busy = "for t in $(seq 20); do (for n in $(seq 50); do getent ahostsv4 n$n.t$t.example >/dev/null || echo lost; \
                done) & done; wait";
    assert_eq!(a.run(&["sh", "-c", busy]).ok(), "");
    let questions = &host.status()["questions"];
    assert_eq!(questions["refused"], 0, "{questions}");
    assert!(questions["forwarded"].as_u64() >= Some(1000), "{questions}");
}

#[test]
fn names_bound_by_hand_resolve_everywhere() {
    let lab = Lab::profiled("manual");
    let [h1, h2] = lab.pair();
    h1.weft(&["dns", "add", "printer", "192.0.2.200"]).ok();
    let b = h2.serve("b", &[]);
    lab.wait("the other host knows it", 20, || {
        dig(&b, &["printer.weft.internal"]) == ["192.0.2.200"]
    });
    let found = h2.weft(&["dns", "lookup", "printer"]).ok();
    assert!(found.contains("192.0.2.200"), "{found}");
    h2.weft(&["dns", "rm", "printer"]).ok();
    lab.wait("it is gone everywhere", 20, || {
        h1.weft(&["dns", "lookup", "printer"]).code != 0
    });
    assert_eq!(status_of(&b, &["printer.weft.internal"]), "NXDOMAIN");
}

#[test]
fn manual_names_may_have_dots_and_several_addresses() {
    let lab = Lab::profiled("bound");
    let [h1, h2] = lab.pair();
    let b = h2.serve("b", &[]);
    let (all, rest) = (
        ["192.0.2.1", "192.0.2.2", "192.0.2.3"],
        ["192.0.2.2", "192.0.2.3"],
    );
    for name in ["galera", "galera.example.com"] {
        for (host, ip) in [&h1, &h2, &h1].into_iter().zip(all) {
            host.weft(&["dns", "add", name, ip]).ok();
            lab.wait("both hosts know it", 20, || {
                [&h1, &h2]
                    .iter()
                    .all(|h| h.weft(&["dns", "lookup", name]).stdout.contains(ip))
            });
        }
        lab.wait("all are found", 20, || dig(&b, &["+search", name]) == all);
        assert_eq!(dig(&b, &[&format!("{name}.weft.internal")]), all);
        h2.weft(&["dns", "rm", name, all[0]]).ok();
        lab.wait("one is gone", 20, || dig(&b, &["+search", name]) == rest);
        h1.weft(&["dns", "rm", name]).ok();
        lab.wait("all are gone", 20, || {
            h2.weft(&["dns", "ls", "--json"]).json() == serde_json::json!([])
        });
    }
}

#[test]
fn much_data_goes_through_a_narrow_path() {
    let lab = Lab::profiled("narrow");
    let [h1, h2] = lab.pair();
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    lab.wait("the two talk", 20, || a.pings(&b.ip().to_string()));
    assert!(a.fetches(&b, 20_000_000), "20 MB over an ordinary path");
    h2.reduce_path_mtu(1300);
    lab.wait("20 MB over a path of 1300 bytes", 60, || {
        a.fetches(&b, 20_000_000)
    });
}

#[test]
fn the_mesh_works_under_loss() {
    let lab = Lab::profiled("lossy");
    let [h1, h2] = lab.pair();
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    h1.drop_percent(10);
    h2.drop_percent(10);
    lab.wait("names are known", 30, || {
        dig(&a, &["b.weft.internal"]) == [b.ip().to_string()]
    });
    for _ in 0..10 {
        lab.wait("an answer", 30, || {
            a.ask("tcp", &format!("{}:80", b.ip())).is_ok()
        });
    }
    assert_eq!(
        (h1.alive(), h2.alive()),
        (2, 2),
        "10 % loss must not cost a member"
    );
}

#[test]
fn strict_hosts_and_hosts_without_ipv6_take_part() {
    let lab = Lab::profiled("strict");
    let [h1, h2] = lab.two();
    let outside = lab.client("outside", &lab.subnet("o"));
    for key in ["all", "default", "eth0"] {
        h1.netns()
            .sysctl(&format!("net.ipv4.conf.{key}.rp_filter"), "1");
        h2.netns()
            .sysctl(&format!("net.ipv6.conf.{key}.disable_ipv6"), "1");
    }
    lab.cluster(&[h1.clone(), h2.clone()]);
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &["web"]));
    for (from, to) in [(&a, &b), (&b, &a)] {
        lab.wait("IPv4 between containers", 20, || {
            from.pings(&to.ip().to_string())
        });
        lab.wait("and IPv6, which the host has not", 20, || {
            from.pings(&to.ip6().to_string())
        });
    }
    h1.publish_web();
    for host in [&h1, &h2] {
        let to = format!("{}:8080", host.v4());
        lab.wait(&format!("{to} answers"), 20, || {
            outside.tool(&["ask", "tcp", &to, "--wait", "2"]).is_ok()
        });
    }
}

#[test]
fn servers_that_allow_clients_by_name_find_those_behind_a_service() {
    let lab = Lab::profiled("by-name");
    let [h1, h2] = lab.pair();
    let (db, app) = (h1.serve("db", &[]), h2.serve("app", &[]));
    h1.weft(&["service", "create", "app", "--port", "80"]).ok();
    let ip = app.ip().to_string();
    // As PostgreSQL verifies a name in pg_hba.conf.
    lab.wait("the address's name stands for the address", 20, || {
        let named = db.run(&["getent", "hosts", &ip]);
        let name = named.stdout.split_whitespace().nth(1).unwrap_or("none");
        name == "all.app.weft.internal" && db.run(&["getent", "ahosts", name]).stdout.contains(&ip)
    });
}

#[test]
fn servers_of_one_family_alone_are_reached_by_name() {
    let lab = Lab::profiled("families");
    let [h1, h2] = lab.pair();
    let tool = weft_lab::Host::binary("lab-tool");
    let serve = |name: &str, any: &str| {
        let command = [&tool, "serve", "--name", name, "--only", any];
        Container::start(&h2, name, &[], &command)
    };
    let (_old, new) = (serve("old", "0.0.0.0"), serve("new", "::"));
    let client = h1.serve("client", &[]);
    let page = |url: &str, flags: &[&str]| {
        let curl = ["curl", "-sS", "--max-time", "5", url];
        client.run(&[&curl[..], flags].concat()).stdout
    };
    for (url, flags, name) in [
        ("http://old/", &[][..], "old "),
        ("http://new/", &[], "new "),
        ("http://new/", &["-6"], "new "),
    ] {
        lab.wait(url, 20, || page(url, flags).starts_with(name));
    }
    // A client that tries only the first address, and one that uses UDP, reach the IPv4-only
    // server.
    let first = client.run(&["getent", "ahosts", "old"]).ok();
    let first = first.split_whitespace().next().unwrap_or("none");
    for proto in ["tcp", "udp"] {
        client.ask(proto, &format!("{first}:80")).ok();
    }
    // A deprecated address is still used as the source if the interface has no other.
    let bridge = "ip link add other type veth peer end && ip addr add fd99::5/64 dev other nodad && ip link set end up && \
                  ip link set other up";
    client.run(&["sh", "-c", bridge]).ok();
    let seen = page("http://new/", &["-6"]);
    assert!(seen.contains(&client.ip6().to_string()), "{seen}");
    assert!(new.pings(&client.ip6().to_string()));
}

#[test]
fn containers_that_an_earlier_release_attached_prefer_ipv4_too() {
    let lab = Lab::new("earlier");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    let a = host.serve("a", &[]);
    let (ip, ip6) = (a.ip().to_string(), a.ip6().to_string());
    let first = || a.run(&["getent", "ahosts", "a"]).ok();
    let as_earlier = [
        "ip",
        "addr",
        "change",
        &ip6,
        "dev",
        "eth0",
        "preferred_lft",
        "forever",
    ];
    a.run(&as_earlier).ok();
    assert!(first().starts_with(&ip6), "{}", first());
    host.weft(&["restart"]).ok();
    lab.wait("IPv4 comes first", 10, || first().starts_with(&ip));
}
