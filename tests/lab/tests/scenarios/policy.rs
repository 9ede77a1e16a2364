//! Policy rules: which containers may connect to which.

mod changes;
mod forms;
mod generated;
mod lookups;
mod mistakes;
mod published;
mod sandbox;
mod starts;
mod suggested;

use std::time::Duration;

use serde_json::Value;
use weft_lab::{Container, Host, Lab, hold, wait_for_answers};

/// Whether the web server at `to` answers.
pub(crate) fn reaches(from: &Container, to: &str) -> bool {
    let url = format!("http://{to}/bytes/1");
    from.run(&["curl", "-sS", "--max-time", "3", "-o", "/dev/null", &url])
        .is_ok()
}

/// The new rules in the output of `weft policy suggest`.
fn suggested_rules(output: &str) -> Vec<&str> {
    let new = output
        .lines()
        .skip_while(|line| *line != "# suggested")
        .skip(1);
    let rules = new.filter_map(|line| line.split("   #").next());
    rules
        .map(|line| line.trim_start_matches("weft policy "))
        .collect()
}

fn refused_by(host: &Host, from: &str, to: &str) -> String {
    let output = host.weft(&["why", from, to, "--json"]);
    let why: Value = serde_json::from_str(&output.stdout).expect("JSON");
    assert_eq!(why["works"], false, "{why}");
    why["repair"].as_str().unwrap_or_default().to_owned()
}

#[test]
fn a_rule_opens_an_internal_network_for_one_pair_and_port() {
    let lab = Lab::profiled("policy-rule");
    let [h1, h2] = lab.pair();
    h1.weft(&["network", "create", "back", "--internal"]).ok();
    let db = h1.serve_in("back", "db");
    let (web, job) = (h2.serve("web", &[]), h2.serve("job", &[]));
    let repair = refused_by(&h2, "web", &format!("{}:80", db.ip()));
    assert_eq!(repair, "weft policy allow web db:80");
    let allowed = h2.weft(&["policy", "allow", "web", "db:80"]).ok();
    assert_eq!(allowed, "web@default may connect to db@back:80");
    for to in [
        "db:80".to_owned(),
        format!("{}:80", db.ip()),
        format!("[{}]:80", db.ip6()),
    ] {
        lab.wait(&format!("web reaches {to}"), 20, || reaches(&web, &to));
    }
    assert!(!reaches(&job, &format!("{}:80", db.ip())), "no rule for it");
    assert!(
        !reaches(&db, &format!("{}:80", web.ip())),
        "only in one direction"
    );
    assert!(!web.pings(&db.ip().to_string()), "only the port");
    let rows = h1.weft(&["policy", "ls", "--json"]).json();
    let rule = &rows["rules"][0];
    assert_eq!(
        (&rule["from"], &rule["to"]),
        (&"web@default".into(), &"db@back:80".into())
    );
    assert_eq!((&rule["clients"], &rule["servers"]), (&1.into(), &1.into()));
    // Open connections end with the rule.
    let mut open = hold(&h2, [&web, &db], 3, 20);
    h1.weft(&["policy", "rm", "web", "db:80"]).ok();
    open.wait(Duration::from_secs(10));
    assert!(!reaches(&web, &format!("{}:80", db.ip())));
    let absent = h1.weft(&["policy", "rm", "web", "db:80"]).fails_with(1);
    assert!(
        absent.contains("there is no rule \"web db:80\""),
        "{absent}"
    );
}

#[test]
fn an_enforced_policy_refuses_what_no_rule_allows() {
    let lab = Lab::profiled("policy-enforced");
    let [h1, h2] = lab.pair();
    let outside = lab.client("outside", &lab.subnet("o"));
    let db = h1.serve_with("db", &["--label", "tier=data"]);
    let (web, job) = (h2.serve("web", &[]), h2.serve("job", &[]));
    h1.publish("db");
    let direct = format!("{}:80", db.ip());
    lab.wait("the service answers", 20, || reaches(&web, "db:80"));
    h2.weft(&["policy", "allow", "web", "tier=data:80"]).ok();
    h2.weft(&["policy", "allow", "job", "web:80"]).ok();
    // Their logs are in the directories of different hosts.
    let (allowed, mut refused) = (hold(&h2, [&web, &db], 3, 20), hold(&h1, [&job, &db], 3, 20));
    // Connection tracking does not know this one, because no virtual IP leads to its server.
    let unknown = hold(&outside, [&job, &web], 3, 20);
    h1.weft(&["policy", "enforce", "default"]).ok();
    lab.wait("other containers are refused", 20, || {
        !reaches(&job, &direct)
    });
    lab.wait("by the virtual IP as well", 20, || !reaches(&job, "db:80"));
    wait_for_answers(&lab, &allowed);
    refused.wait(Duration::from_secs(10));
    wait_for_answers(&lab, &allowed);
    wait_for_answers(&lab, &unknown);
    for to in ["db:80", &direct] {
        assert!(reaches(&web, to), "{to}");
    }
    assert_eq!(
        refused_by(&h2, "job", "db:80"),
        "weft policy allow job db:80"
    );
    assert!(
        !web.pings(&outside.v4().to_string()),
        "nothing leaves the cluster"
    );
    for host in [&h1, &h2] {
        let published = format!("{}:8080", host.v4());
        assert!(
            outside.tool(&["ask", "tcp", &published]).is_ok(),
            "{published}"
        );
        assert!(
            host.run(&["ping", "-c1", "-w3", &db.ip().to_string()])
                .is_ok()
        );
    }
    lab.wait("an event tells of it", 20, || {
        let events = h2.weft(&["events"]).ok();
        events.contains("connections, most from job to db:80")
    });
    // A container that starts under the policy has its rules.
    let late = h1.serve("web", &[]);
    lab.wait("a new container of that name is allowed", 20, || {
        reaches(&late, &direct)
    });
    h2.weft(&["policy", "off", "default"]).ok();
    lab.wait("all reach each other again", 20, || reaches(&job, &direct));
}

#[test]
fn a_watched_network_names_the_rules_that_its_traffic_needs() {
    let lab = Lab::profiled("policy-watched");
    let [h1, h2] = lab.pair();
    let outside = lab.client("outside", &lab.subnet("o"));
    // What containers declare needs no rule.
    let db = h1.serve_with("db", &["--allow-from", "web:80"]);
    let (web, job) = (h2.serve("web", &[]), h2.serve("job", &[]));
    let early = h2.weft(&["policy", "suggest", "default"]).fails_with(1);
    assert!(early.contains("weft policy watch default"), "{early}");
    h1.weft(&["policy", "watch", "default"]).ok();
    let watched = || h2.weft(&["policy", "ls"]).ok().contains("watch: default");
    lab.wait("the other host knows", 20, watched);
    let (far, direct) = (outside.v4().to_string(), format!("{}:80", db.ip()));
    let serve = ["serve", "--name", "outside", "--port", "80"];
    let _server = outside.spawn_tool("server", &serve);
    for (from, to) in [
        (&web, &direct),
        (&job, &direct),
        (&job, &format!("[{}]:80", db.ip6())),
    ] {
        lab.wait("nothing is refused", 20, || reaches(from, to));
    }
    lab.wait("nor outside of the cluster", 20, || reaches(&job, &far));
    let wanted = ["allow job db:80", &format!("allow job {far}:80")];
    lab.wait("both hosts know what needs a rule", 20, || {
        [&h1, &h2].iter().all(|host| {
            let output = host.weft(&["policy", "suggest", "default"]).ok();
            suggested_rules(&output) == wanted
        })
    });
    // A suggestion has even the latest connection. Its port is closed.
    assert!(!reaches(&job, &format!("{far}:81")));
    let latest = h1.weft(&["policy", "suggest", "default"]).ok();
    assert!(latest.contains(&format!("allow job {far}:81")), "{latest}");
    // The suggestions are a policy file.
    let suggested = h2.weft(&["policy", "suggest", "default"]).ok();
    let file = h2.dir().join("policy");
    std::fs::write(&file, format!("{suggested}\r\nenforce default\r\n")).unwrap();
    let file = file.to_str().unwrap();
    let planned = h2.weft(&["policy", "apply", file, "--dry-run"]).ok();
    assert!(planned.contains("enforce default"), "{planned}");
    assert!(
        h2.weft(&["policy", "export"])
            .ok()
            .starts_with("watch default")
    );
    assert_eq!(h2.weft(&["policy", "apply", file]).ok(), planned);
    assert_eq!(
        h2.weft(&["policy", "apply", file]).ok(),
        "the policy is as in the file"
    );
    // Suggestions remove no rule, and end no enforcement.
    let policy = h2.weft(&["policy", "export"]).ok();
    let suggested = h2.weft(&["policy", "suggest", "default"]).ok();
    let apply = |text: &str, flags: &[&str]| {
        h2.weft_with(
            &[&["policy", "apply", "-"], flags].concat(),
            text.as_bytes(),
        )
    };
    apply(&suggested, &[]).ok();
    for flags in [&["--dry-run"][..], &[]] {
        let error = apply("allow a b\nenforce defualt", flags).fails_with(1);
        assert!(error.contains("there is no network \"defualt\""), "{error}");
    }
    let weaker = apply("watch default", &["--dry-run"]);
    assert!(weaker.stderr.contains("from enforce to watch"), "{weaker}");
    assert_eq!(h2.weft(&["policy", "export"]).ok(), policy);
    for from in [&web, &job] {
        lab.wait("all of it is allowed", 20, || reaches(from, &direct));
    }
    assert!(reaches(&job, &far) && !reaches(&web, &far));
    let explain = |from: &str, to: &str| h1.weft(&["policy", "explain", from, to]);
    let why = explain("web", "db:80").ok();
    assert!(
        why.starts_with("allowed: the policy rule \"weft.allow-from of db\""),
        "{why}"
    );
    let why = explain("db", "web:80");
    assert!(
        why.stdout
            .contains("to allow it: weft policy allow db web:80"),
        "{why}"
    );
    lab.wait("other traffic is refused", 20, || {
        !reaches(&db, &format!("{}:80", web.ip()))
    });
}

#[test]
fn a_rule_allows_a_name_outside_of_the_cluster_whatever_its_address() {
    let lab = Lab::profiled("policy-name");
    let [h1, h2] = lab.pair();
    let [first, second] = ["one", "two"].map(|name| lab.client(name, &lab.subnet(name)));
    let serve = ["serve", "--name", "outside", "--port", "80"];
    let _servers = [&first, &second].map(|host| host.spawn_tool("server", &serve));
    let resolver = format!("{}:53", first.v4());
    let answering = |host: &Host| {
        let dns = ["dns", &resolver, &host.v4().to_string()];
        first.spawn_tool(&format!("dns-{}", host.name()), &dns)
    };
    let mut dns = answering(&first);
    for host in [&h1, &h2] {
        host.use_name_server(first.v4().into());
    }
    h1.weft(&["network", "create", "back", "--internal"]).ok();
    h1.weft(&["policy", "enforce", "default"]).ok();
    let (shop, web) = (h1.serve("shop", &[]), h1.serve("web", &[]));
    let agent = h2.serve_in("back", "agent");
    let api = "api.example.com";
    assert!(!reaches(&shop, api));
    for client in ["shop", "agent"] {
        h1.weft(&["policy", "allow", client, "api.example.com:80"])
            .ok();
    }
    for from in [&shop, &agent] {
        lab.wait("the name is reached", 20, || reaches(from, api));
    }
    let other = "www.example.com";
    assert!(
        !reaches(&agent, other),
        "its network is internal, so it is not looked up"
    );
    assert!(!reaches(&web, api), "another container");
    lab.wait("the suggested rule has the name", 20, || {
        let output = h1.weft(&["policy", "suggest", "default"]).ok();
        output.contains("weft policy allow web api.example.com   # ")
    });
    assert!(!reaches(&web, &first.v4().to_string()));
    lab.wait("also after a connection to its address", 20, || {
        let output = h1.weft(&["policy", "suggest", "default"]).ok();
        output.contains("weft policy allow web api.example.com:80 ")
    });
    let why = h1.weft(&["why", "shop", "api.example.com:80"]);
    assert!(why.is_ok(), "{why}");
    // Connections by an address that was looked up before continue to work after a restart.
    h1.weft(&["restart"]).ok();
    assert!(reaches(&shop, &first.v4().to_string()));
    dns.terminate(Duration::from_secs(5));
    let _dns = answering(&second);
    lab.wait("the name has another address", 60, || {
        let found = shop.run(&["dig", "+short", "+tries=1", "+time=2", api]);
        found.stdout.trim() == second.v4().to_string()
    });
    assert!(reaches(&shop, api));
}
