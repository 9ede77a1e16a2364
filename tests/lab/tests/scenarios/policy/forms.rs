//! Rules with several conditions, for the internet and for hosts; declarations; and rules that can
//! never match.

use weft_lab::{Host, Lab};

use super::lookups::serve;
use super::{reaches, refused_by};

fn allow(host: &Host, from: &str, to: &str) -> String {
    host.weft(&["policy", "allow", from, to]).ok()
}

#[test]
fn the_internet_is_no_lan_member_or_metadata_service() {
    let lab = Lab::new("policy-internet");
    let subnets = ["a", "b", "c", "d"].map(|name| lab.subnet(name));
    let hosts = [("h1", 0), ("h2", 1)].map(|(name, at)| lab.host(name, &subnets[at]));
    let [h1, h2] = &hosts;
    let [lan, public, private] = [("lan", 0), ("public", 2), ("private", 3)]
        .map(|(name, at)| lab.client(name, &subnets[at]));
    let metadata = "169.254.169.254";
    private
        .run(&["ip", "addr", "add", metadata, "dev", "lo"])
        .ok();
    lab.router()
        .run(&[
            "ip",
            "route",
            "add",
            metadata,
            "via",
            &private.v4().to_string(),
        ])
        .ok();
    let _servers = [h2, &lan, &public, &private].map(serve);
    lab.cluster(&hosts);
    let crawler = h1.serve("crawler", &[]);
    let at = |host: &Host| [format!("{}:80", host.v4()), format!("[{}]:80", host.v6())];
    let mut others = [at(h2), at(&lan)].concat();
    others.extend([format!("{}:80", private.v4()), format!("{metadata}:80")]);
    for to in &others {
        lab.wait(&format!("{to} answers without a policy"), 20, || {
            reaches(&crawler, to)
        });
    }
    h1.weft(&["policy", "enforce", "default"]).ok();
    let added = allow(h1, "crawler", "@internet:80,443");
    assert_eq!(
        added,
        "crawler@default may connect to @internet:80\ncrawler@default may connect to @internet:443"
    );
    for to in at(&public) {
        lab.wait(&format!("{to} answers"), 20, || reaches(&crawler, &to));
    }
    for to in &others {
        assert!(!reaches(&crawler, to), "{to}");
        let repair = refused_by(h1, "crawler", to);
        assert!(
            repair.starts_with("weft policy allow crawler "),
            "{to}: {repair}"
        );
    }
    // A range opens no member's address, unless it is that address.
    allow(h1, "crawler", "0.0.0.0/0:80");
    assert!(reaches(&crawler, metadata) && !reaches(&crawler, &others[0]));
    allow(h1, "crawler", &others[0]);
    assert!(reaches(&crawler, &others[0]));
    h1.weft(&["policy", "rm", "crawler", "@internet:80,443"])
        .ok();
    assert!(!reaches(&crawler, &at(&public)[1]));
}

#[test]
fn a_rule_can_need_several_conditions_and_name_a_host() {
    let lab = Lab::new("policy-conditions");
    let [h1, h2] = lab.pair_with(&lab.subnet("a"), [&[], &["--allow-host", "80"]]);
    let _program = serve(&h2);
    h1.weft(&["network", "create", "blue"]).ok();
    let (blue, other) = (
        h1.serve_in("blue", "web"),
        h1.serve_with("other", &["--name", "web"]),
    );
    let [prod, test] = ["prod", "test"].map(|env| {
        h2.serve_with(
            env,
            &["--label", "tier=db", "--label", &format!("env={env}")],
        )
    });
    let file = "enforce default\nenforce blue\nallow web,network=blue tier=db,env=prod:80\nallow other @host/h2:80";
    h2.weft_with(&["policy", "apply", "-"], file.as_bytes())
        .ok();
    let (prod, test, host) = (
        prod.ip().to_string(),
        test.ip().to_string(),
        "h2.node.weft.internal",
    );
    lab.wait("all conditions hold", 20, || reaches(&blue, &prod));
    lab.wait("the rest is refused", 20, || !reaches(&other, &prod));
    assert!(!reaches(&blue, &test));
    assert!(reaches(&other, host) && !reaches(&blue, host));
    assert_eq!(
        refused_by(&h1, &blue.ip().to_string(), "h2:80"),
        "weft policy allow web@blue @host/h2:80"
    );
    let closed = allow(&h1, "other", "@host/h2:81");
    assert!(closed.contains("h2 does not open port 81/tcp"), "{closed}");
    lab.wait("events name the host that made each change", 20, || {
        let events = h1.weft(&["events"]).ok();
        events.contains("h2 changed the policy: enforce blue")
            && events.contains("h2 changed the policy: allow other@default @host/h2:80")
            && events.contains("h1 changed the policy: allow other@default @host/h2:81")
    });
    h2.weft(&["policy", "rm", "other", "@host/h2:80"]).ok();
    lab.wait("also a removal", 20, || {
        h1.weft(&["events"])
            .ok()
            .contains("h2 changed the policy: rm other@default @host/h2:80")
    });
}

#[test]
fn a_host_without_the_right_to_publish_lifts_no_client_s_restrictions() {
    let lab = Lab::new("policy-declared");
    let hosts = lab.two();
    let [h1, worker] = &hosts;
    h1.up(&[]);
    worker.join_with(&h1.token(&["--no-publish"])).ok();
    lab.wait_members(&hosts);
    h1.weft(&["network", "create", "back", "--internal"]).ok();
    h1.weft(&["network", "create", "blue"]).ok();
    let (db, web) = (h1.serve_in("back", "db"), h1.serve_in("blue", "web"));
    let declaration = ["--allow-from", "network=back,web"];
    let (sink, own) = (
        worker.serve_with("sink", &declaration),
        h1.serve_with("own", &declaration),
    );
    lab.wait("an unrestricted client is admitted", 20, || {
        reaches(&web, &sink.ip().to_string())
    });
    assert!(!reaches(&db, &sink.ip().to_string()));
    assert!(reaches(&db, &own.ip().to_string()));
    for listing in ["ls", "export"] {
        let output = h1.weft(&["policy", listing]).ok();
        let line = |name: &str| {
            output
                .lines()
                .find(|line| line.contains(name))
                .unwrap_or_default()
        };
        assert!(
            line("sink").contains("network=back,web (not for clients in internal"),
            "{output}"
        );
        assert!(line("own ").ends_with("network=back,web"), "{output}");
    }
    lab.wait("its host warns", 20, || {
        worker
            .weft(&["status"])
            .ok()
            .contains("sink does not lift the restrictions of db")
    });
}

#[test]
fn a_rule_that_can_never_match_is_refused_with_the_form_that_would() {
    let lab = Lab::new("policy-useless");
    let h1 = lab.host("h1", &lab.subnet("a"));
    h1.up(&[]);
    let _containers = ["web", "db"].map(|name| h1.serve(name, &[]));
    for (to, advice) in [
        ("db.default:80", "write: db,network=default"),
        ("all.db", "write: db"),
        ("h1.node", "write: @host/h1"),
        ("@host/h9", "is no host of the cluster"),
        ("198.51.100.300", "is no valid address"),
        ("tier!=web", "can't be negated"),
        ("239.1.2.3", "is never routed"),
        ("10.32.0.9", "is in the cluster"),
    ] {
        let error = h1.weft(&["policy", "allow", "web", to]).fails_with(1);
        assert!(error.contains(advice), "{to}: {error}");
    }
    assert_eq!(h1.weft(&["policy", "export"]).ok(), "# no rules");
    assert_eq!(
        allow(&h1, "web", "api.example.com"),
        "web@default may connect to api.example.com"
    );
    // An exported file may have such a rule.
    let apply = |file: &str| h1.weft_with(&["policy", "apply", "-"], file.as_bytes());
    let applied = apply("allow web db.default");
    assert!(
        applied.is_ok() && applied.stderr.contains("never matches"),
        "{applied}"
    );
    assert!(
        h1.weft(&["policy", "ls"])
            .ok()
            .contains("warning: the rule \"web@default db.default\" never matches")
    );
    // More rules than a host can store.
    let large: String = (1..=10_001)
        .map(|port| format!("allow web db:{port}\n"))
        .collect();
    apply(&large).fails_with(1);
    assert_eq!(
        h1.weft(&["policy", "export"]).ok(),
        "allow web@default db.default"
    );
    let status = h1.weft(&["status"]).ok();
    assert!(
        status.contains("to remove it: weft policy rm web@default db.default"),
        "{status}"
    );
    h1.weft(&["policy", "rm", "web", "db.default"]).ok();
}
