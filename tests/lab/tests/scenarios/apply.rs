//! `weft export` and `weft apply`.

use serde_json::json;
use weft_lab::{Host, Lab, Out, Spawned};

fn apply(host: &Host, text: &str, flags: &[&str]) -> Out {
    host.weft_with(
        &[&["apply", "-", "--json"], flags].concat(),
        text.as_bytes(),
    )
}

fn export(host: &Host) -> String {
    host.weft(&["export"]).ok()
}

pub(crate) fn program_on_port_9000(lab: &Lab, host: &Host) -> Spawned {
    let program = host.spawn_tool("program", &["serve", "--name", "x", "--port", "9000"]);
    lab.wait("it listens", 20, || {
        host.paste("curl -fm 3 http://127.0.0.1:9000/").is_ok()
    });
    program
}

#[test]
fn exported_file_rebuilds_the_cluster_and_prunes_only_on_request() {
    let lab = Lab::new("export");
    let [old, new] = lab.two();
    old.up(&[]);
    new.up(&[]);
    old.paste(
        r#"weft network create back --internal --no-multicast
        weft service create web -p 8080:80
        weft service create all --port 80:81 --port 100-110/udp -p 90:80 -p 101-102:101-102/udp \
            --publish-from 192.0.2.0/24 --select a=b --health http:/x=204 --health-port 9 \
            --health-interval 1500ms --when-unready refuse --affinity 90m --prefer near \
            --scheduler wlc --slow-start 90s --weight a=3 --proxy-protocol --description='- "ü" \ # x'
        weft dns add nas.lan 192.0.2.1; weft dns add nas.lan 2001:db8::1
        weft policy allow web '*.example.com:443'; weft policy enforce back"#,
    )
    .ok();
    let file = export(&old);

    let empty = export(&new);
    let planned = apply(&new, &file, &["--dry-run"]).json();
    assert_eq!(export(&new), empty);
    assert_eq!(
        apply(&new, &file, &[]).json()["changes"],
        planned["changes"]
    );
    assert_eq!(export(&new), file);
    assert_eq!(
        apply(&new, &file, &["--prune"]).json()["changes"],
        json!([])
    );
    let settings = |host: &Host| {
        host.paste("weft service inspect all --json | grep -v vip")
            .ok()
    };
    assert_eq!(settings(&new), settings(&old));

    let _shop = new.serve_with("shop", &["-p", "7000:80"]);
    assert_eq!(export(&new), file);
    let _web = new.serve("web", &[]);
    assert!(export(&new).contains("web@default"));

    let swapped = "[services.web]\npublish = '90:80'\n[services.all]\npublish = '8080:80'\n[names]";
    assert_eq!(
        apply(&new, swapped, &[]).json()["surplus"],
        json!(["name nas.lan"])
    );
    assert_eq!(apply(&new, swapped, &[]).json()["changes"], json!([]));
    lab.wait("the port has moved", 20, || {
        new.paste("curl -fm 3 http://127.0.0.1:90/").is_ok()
    });

    let pruned = apply(&new, "[services]", &["--prune"]).json();
    assert_eq!(
        pruned["changes"],
        json!(["service rm all", "service rm web"])
    );
}

#[test]
fn refusal_comes_before_the_first_change_also_in_a_dry_run() {
    let lab = Lab::new("apply-refused");
    let [h1, h2] = lab.pair();
    let _program = program_on_port_9000(&lab, &h2);
    h1.paste(
        "weft network create used --subnet 10.40.0.0/20
        ip link add lan type veth peer name lan2; ip link set lan up; ip link set lan2 up
        ip address add 10.41.0.1/24 dev lan",
    )
    .ok();
    let _box = h1.serve_in("used", "box");
    let before = export(&h1);
    lab.wait("h2 has the network", 20, || export(&h2) == before);

    let long: Vec<_> = (0..40)
        .map(|n| format!("label-number-{n}=some-long-value"))
        .collect();
    let large = format!("[services.a]\nport = 1\nselect = {long:?}");
    let late = "[services.late]\npublish = '9000:80'";
    let free = |n| format!("[services.s{n}]\npublish = '{}:80'\n", 10_000 + n);
    let [above, below] = [0..40, 40..80].map(|range| String::from_iter(range.map(free)));
    let among = format!("{above}{late}\n{below}[names]\ns0 = '192.0.2.1'");
    for (host, text, wanted) in [
        (
            &h1,
            among.as_str(),
            "line 83: can't publish 9000/tcp: on node h2",
        ),
        (
            &h2,
            late,
            "line 3: can't publish 9000/tcp: in use on this host",
        ),
        (&h1, late, "line 3: can't publish 9000/tcp: on node h2"),
        (
            &h1,
            "[networks.node]",
            "line 3: the name \"node\" is reserved",
        ),
        (
            &h1,
            "[networks.a]\nsubnet = '10.40.0.0/20'",
            "line 3: 10.40.0.0/20 overlaps network \"used\"",
        ),
        (
            &h1,
            "[networks.a]\nsubnet = '10.42.0.0/20'\n[networks.b]\nsubnet = '10.42.0.0/19'",
            "line 5: 10.42.0.0/19 overlaps network \"a\"",
        ),
        (
            &h1,
            "[networks.a]\nsubnet = '10.41.0.0/20'",
            "line 3: 10.41.0.0/20 is in use on this host",
        ),
        (
            &h1,
            "[names]\nbox = '192.0.2.1'",
            "line 4: the name \"box\" already belongs to an endpoint",
        ),
        (
            &h1,
            "[services.a]\nport = 1\n[names]\na = '192.0.2.1'",
            "line 6: the name \"a\" already belongs to a service",
        ),
        (&h1, large.as_str(), "line 3: names, labels and ports"),
    ] {
        let file = format!("[networks.blue]\n[networks.used]\n{text}");
        for flags in [&["--dry-run"][..], &[]] {
            let error = apply(host, &file, flags).fails_with(1);
            assert!(error.contains(wanted), "{text}: {error}");
        }
    }
    let error = apply(&h1, "[networks.blue]", &["--prune"]).fails_with(1);
    assert!(
        error.contains("--prune: network \"used\" is in use by box"),
        "{error}"
    );
    assert_eq!(export(&h1), before);
    assert_eq!(export(&h2), before);

    // The checks have reserved neither a block nor a name.
    let file = "[networks.a]\nsubnet = '10.42.0.0/20'\n[names]\na = '192.0.2.1'";
    apply(&h1, file, &[]).ok();
    lab.wait("h2 has the changes", 20, || export(&h2) == export(&h1));
}

#[test]
fn worker_learns_in_a_dry_run_that_it_may_change_nothing() {
    let lab = Lab::new("apply-worker");
    let [h1, h2] = lab.two();
    h1.up(&[]);
    h2.join_with(&h1.token(&["--worker"])).ok();

    let error = apply(&h2, "[networks.blue]", &["--dry-run"]).fails_with(1);
    assert!(error.contains("without the right to change"), "{error}");
    assert_eq!(apply(&h2, &export(&h1), &[]).json()["changes"], json!([]));
}

#[test]
fn parallel_runs_succeed_and_keep_all_objects() {
    let lab = Lab::new("apply-parallel");
    let [h1, h2] = lab.pair();

    for round in 0..4 {
        let file = format!("[networks.n{round}]\ninternal = true\n[services.s{round}]\nport = 80");
        let run = |host: &Host| host.weft_with(&["apply", "-f", "-"], file.as_bytes()).ok();
        std::thread::scope(|scope| {
            scope.spawn(|| run(&h1));
            scope.spawn(|| run(&h1));
            run(&h2);
        });
        for host in [&h1, &h2] {
            lab.wait("nothing is missing", 20, || {
                apply(host, &file, &["--dry-run"]).json()["changes"] == json!([])
            });
        }
    }

    for warning in h1.status()["warning_details"].as_array().unwrap() {
        let is_named = warning["subject"]["name"].is_string();
        assert!(warning["code"] != "created-twice" || is_named, "{warning}");
    }

    apply(&h1, "[networks.a]\n[policy]\nenforce = 'a'", &[]).ok();
    apply(&h1, "[networks]", &["--prune"]).ok();
    apply(&h1, "[networks.a]", &[]).ok();
    assert!(
        !export(&h1).contains("\"a\""),
        "the mode has outlived its network"
    );
}

#[test]
fn new_host_creates_and_removes_many_published_services_at_once() {
    let lab = Lab::new("apply-many");
    let [h1, h2] = lab.pair();
    let services = (0..80).map(|n| format!("s{n}.publish = '{}:80'\n", 10_000 + n));
    let file = format!("[services]\n{}", String::from_iter(services));

    let created = apply(&h2, &file, &[]);
    assert!(!created.stderr.contains("no longer needed"), "{created}");
    assert_eq!(created.json()["changes"].as_array().unwrap().len(), 80);
    lab.wait("all ports are open on both hosts", 20, || {
        let listed = h1.weft(&["port", "ls", "--json"]).json();
        let rows = listed["ports"].as_array().unwrap().iter();
        rows.filter(|row| row["open_on"][1].is_object()).count() == 80
    });
    let rows = h1.weft(&["service", "ls", "--json"]).json();
    let vips = rows
        .as_array()
        .unwrap()
        .iter()
        .map(|row| row["vip"].as_str());
    assert_eq!(std::collections::BTreeSet::from_iter(vips).len(), 80);

    apply(&h1, "[services]", &["--prune"]).ok();
    assert_eq!(h1.weft(&["service", "ls", "--json"]).json(), json!([]));
}
