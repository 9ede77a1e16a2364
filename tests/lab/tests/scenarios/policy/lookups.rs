//! A policy decides which names outside of the cluster containers of every kind can look up, and
//! what their answers open.

use std::time::Duration;

use weft_lab::{Host, Lab, Spawned, wait_for_answers};

use super::{reaches, suggested_rules};
use crate::names_inside::Boxed;

const API: &str = "api.example.com";

/// Runs a command in a container.
type Client<'a> = &'a dyn Fn(&[&str]) -> weft_lab::Out;

/// A host with an enforced network, and a machine outside that is its resolver and has every name.
pub(super) struct Scene {
    pub(super) host: Host,
    pub(super) outside: Host,
    pub(super) resolver: Spawned,
    _server: Spawned,
    pub(super) lab: Lab,
}

pub(super) fn serve(host: &Host) -> Spawned {
    let mut server = host.spawn_tool("server", &["serve", "--name", "outside", "--port", "80"]);
    server.wait_for("ready", Duration::from_secs(10));
    server
}

impl Scene {
    pub(super) fn new(name: &str) -> Self {
        let lab = Lab::new(name);
        let host = lab.host("h1", &lab.subnet("a"));
        let outside = lab.client("outside", &lab.subnet("o"));
        let ip = outside.v4().to_string();
        let mut resolver = outside.spawn_tool("dns", &["dns", &format!("{ip}:53"), &ip]);
        resolver.wait_for("ready", Duration::from_secs(10));
        host.use_name_server(outside.v4().into());
        host.up(&[]);
        host.weft(&["policy", "enforce", "default"]).ok();
        Self {
            _server: serve(&outside),
            host,
            outside,
            resolver,
            lab,
        }
    }

    pub(super) fn allow(&self, from: &str, to: &str) {
        self.host.weft(&["policy", "allow", from, to]).ok();
    }
}

const DIG: [&str; 3] = ["dig", "+tries=1", "+time=20"];

#[test]
fn no_name_leaves_without_a_rule() {
    let scene = Scene::new("lookups-refused");
    let Scene { host, outside, .. } = &scene;
    let (ip, resolver) = (outside.v4().to_string(), format!("@{}", outside.v4()));
    host.weft(&["network", "create", "back", "--internal"]).ok();
    for network in ["default", "back"] {
        let name = format!("shop-{network}");
        scene.allow(&name, "api.example.com:80");
        let program = host.serve_in(network, &name);
        let attached = Boxed::new(host, network);
        attached.attach(&["--name", &name, "--network", network]);
        let in_program = |args: &[&str]| program.run(&[&DIG, args].concat());
        // Docker's server, the host's resolver, and weft's own.
        let in_attached = ["@127.0.0.11", &resolver, "@10.47.0.1"].map(|server| {
            let attached = &attached;
            move |args: &[&str]| host.run(&attached.enter(&[&DIG[..], &[server], args].concat()))
        });
        let [a, b, c] = &in_attached;
        let clients: [Client; 4] = [&in_program, a, b, c];
        for dig in clients {
            for query in [&["A"][..], &["TXT"], &["+tcp", "A"]] {
                let out = dig(&[&["secret.example.com"], query].concat());
                assert!(out.stdout.contains("status: REFUSED"), "{out}");
            }
            assert_eq!(dig(&["+short", API]).ok(), ip);
            assert_eq!(dig(&["+short", "+tcp", API]).ok(), ip);
            // Resolvers try their search domains first.
            for known in [&name, API] {
                let out = dig(&[&format!("{known}.secret.example")]);
                assert!(out.stdout.contains("status: NXDOMAIN"), "{out}");
            }
        }
        let url = format!("http://{ip}/");
        host.run(&attached.enter(&["curl", "-sS", &url])).ok();
    }
    let log = scene.resolver.stdout();
    assert!(log.contains(API) && !log.contains("secret"), "{log}");
    // Any name may have an address of such a rule.
    scene.allow("crawler", "203.0.113.0/24");
    let crawler = host.serve("crawler", &[]);
    let found = crawler.run(&[&DIG[..], &["+short", "any.example.com"]].concat());
    assert_eq!(found.ok(), ip);
}

#[test]
fn a_container_s_own_server_opens_no_address() {
    let scene = Scene::new("lookups-forged");
    let Scene { host, lab, .. } = &scene;
    let forged = lab.client("forged", &lab.subnet("f"));
    let (_server, ip) = (serve(&forged), forged.v4().to_string());
    scene.allow("shop", "api.example.com:80");
    let (shop, other) = (host.serve("shop", &[]), Boxed::new(host, "other"));
    other.attach(&["--name", "other"]);
    let tool = Host::binary("lab-tool");
    let mut own = host.spawn("own", &other.enter(&[&tool, "dns", "127.0.0.53:53", &ip]));
    own.wait_for("ready", Duration::from_secs(10));
    for transport in ["+notcp", "+tcp"] {
        let dig = [&DIG[..], &["+short", transport, "@127.0.0.53", API]].concat();
        assert_eq!(host.run(&other.enter(&dig)).ok(), ip);
    }
    // This answer waits for the filter.
    assert!(reaches(&shop, API));
    assert!(!reaches(&shop, &ip));
}

#[test]
fn every_client_that_has_the_answer_can_connect() {
    let scene = Scene::new("lookups-at-once");
    let shop = scene.host.serve("shop", &[]);
    for round in 0..5 {
        let name = format!("api{round}.example.com");
        scene.allow("shop", &format!("{name}:80"));
        let urls = format!("http://{name}/[1-8]");
        let at_once = format!(
            "for i in 1 2 3 4; do curl --no-progress-meter -Z '{urls}' >/dev/null & done; wait"
        );
        assert_eq!(shop.run(&["sh", "-c", &at_once]).stderr, "");
        // All names have the same address.
        scene
            .host
            .weft(&["policy", "rm", "shop", &format!("{name}:80")])
            .ok();
    }
}

#[test]
fn a_rule_allows_an_added_name() {
    let scene = Scene::new("lookups-added");
    let Scene {
        host, outside, lab, ..
    } = &scene;
    let ip = outside.v4().to_string();
    for (name, client) in [("nas", "backup"), ("db.example.com", "shop")] {
        let container = host.serve(client, &[]);
        host.weft(&["dns", "add", name, &ip]).ok();
        assert!(!reaches(&container, name));
        scene.allow(client, &format!("{name}:80"));
        assert!(reaches(&container, name), "{name}");
        host.weft(&["dns", "rm", name]).ok();
        lab.wait("its address is closed", 20, || !reaches(&container, &ip));
    }
}

#[test]
fn thirty_two_threads_connect_to_two_hundred_names_at_once() {
    let scene = Scene::new("lookups-many");
    let Scene {
        host, outside, lab, ..
    } = &scene;
    outside
        .run(&["ip", "route", "add", "local", "198.19.0.0/24", "dev", "lo"])
        .ok();
    let via = outside.v4().to_string();
    lab.router()
        .run(&["ip", "route", "add", "198.19.0.0/24", "via", &via])
        .ok();
    scene.allow("shop", "*.example.com:80");
    let shop = host.serve("shop", &[]);
    let names = Vec::from_iter((1..=200).map(|n| format!("at-198-19-0-{n}.example.com")));
    let mut visit = vec!["visit-names", "32"];
    visit.extend(names.iter().map(String::as_str));
    let mut visits = shop.spawn_tool(host, "visits", &visit);
    visits.wait_for("connected", Duration::from_secs(120));
    assert_eq!(visits.stdout().trim(), "connected 6400 failed 0");
}

#[test]
fn an_underscore_in_a_name_is_no_hyphen() {
    let scene = Scene::new("lookups-underscore");
    let shop = scene.host.serve("shop", &[]);
    let is_found = |name: &str| {
        shop.run(&[&DIG[..], &[name]].concat())
            .ok()
            .contains("status: NOERROR")
    };
    scene.allow("*/shop", "a-b.example.com:80");
    assert!(is_found("a-b.example.com") && !is_found("a_b.example.com"));
    let replaced = scene
        .host
        .weft(&["policy", "allow", "*/shop", "a_b.example.com:80"])
        .ok();
    assert!(replaced.contains("it replaces the rule"), "{replaced}");
    assert!(reaches(&shop, "a_b.example.com") && !is_found("a-b.example.com"));
}

/// The addresses of the names are no longer open for new connections, so only the daemon's memory
/// keeps the old ones alive.
#[test]
fn connections_to_allowed_names_outlive_enforcement_and_restarts() {
    let scene = Scene::new("lookups-restarts");
    let Scene {
        host, outside, lab, ..
    } = &scene;
    host.weft(&["policy", "off", "default"]).ok();
    let (program, attached) = (host.serve("shop", &[]), Boxed::new(host, "shop"));
    attached.attach(&["--name", "shop"]);
    let other = lab.client("other", &lab.subnet("p"));
    let _server = serve(&other);
    let name_of =
        |host: &Host| format!("at-{}.example.com", host.v4().to_string().replace('.', "-"));
    let to = [outside, &other].map(|host| format!("{}:80", host.v4()));
    assert!(reaches(&program, &name_of(outside)));
    // The engine's server answers this one, which opens no address.
    host.run(&attached.enter(&[&DIG[..], &["@127.0.0.11", &name_of(&other)]].concat()))
        .ok();
    let tool = Host::binary("lab-tool");
    let mut open = [
        program.spawn_tool(host, "program", &["hold", &to[0]]),
        host.spawn("attached", &attached.enter(&[&tool, "hold", &to[1]])),
    ];
    open.iter_mut()
        .for_each(|one| one.wait_for("ok 1 ", Duration::from_secs(20)));
    scene.allow("shop", "*.example.com:80");
    host.weft(&["policy", "enforce", "default"]).ok();
    assert!(!reaches(&program, &to[1]));
    for _ in 0..20 {
        host.weft(&["restart"]).ok();
    }
    open.iter().for_each(|one| wait_for_answers(lab, one));
    host.weft(&["policy", "rm", "shop", "*.example.com:80"])
        .ok();
    for one in &mut open {
        one.wait(Duration::from_secs(20));
    }
}

#[test]
fn suggestions_survive_a_restart_and_name_each_client_s_own_site() {
    let scene = Scene::new("lookups-suggested");
    let Scene { host, lab, .. } = &scene;
    host.weft(&["policy", "watch", "default"]).ok();
    let (shop, blog) = (host.serve("shop", &[]), host.serve("blog", &[]));
    let unnamed = Boxed::new(host, "unnamed");
    unnamed.attach(&[]);
    assert!(reaches(&shop, "z.example.com") && reaches(&blog, "a.example.com"));
    host.run(&unnamed.enter(&["curl", "-sS", &format!("http://{}/", shop.ip())]))
        .ok();
    let suggest = || host.weft(&["policy", "suggest", "default"]).ok();
    let wanted = [
        "allow blog a.example.com:80",
        "allow shop z.example.com:80",
        "# weft policy allow network=default shop:80",
    ];
    lab.wait("all are suggested", 30, || {
        suggested_rules(&suggest()) == wanted
    });
    let before = suggest();
    assert!(before.contains("# recorded since 20"), "{before}");
    host.weft(&["restart"]).ok();
    assert_eq!(suggest(), before);
    // Not read from the kernel before the crash.
    assert!(reaches(&shop, &blog.ip().to_string()));
    host.kill9();
    host.up(&[]);
    let after = suggest();
    assert_eq!(suggested_rules(&after).len(), 4, "{after}");
    assert!(after.contains("allow shop blog:80"), "{after}");
}
