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
            --weight a=3 --proxy-protocol --description='- "ü" \ # x'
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

    let _web = new.serve("web", &[]);
    let _shop = new.serve_with("shop", &["-p", "7000:80"]);
    assert_eq!(export(&new), file);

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
fn refused_change_ends_the_run_and_the_applied_ones_are_named() {
    let lab = Lab::new("apply-refused");
    let [h1, h2] = lab.pair();
    let _program = program_on_port_9000(&lab, &h2);
    h1.publish_web();
    let before = export(&h1);
    let file = "[networks.blue]\n[services.web]\nport = 81\n[services.late]\npublish = '9000:80'";

    let here = apply(&h2, file, &["--dry-run"]).fails_with(1);
    assert!(here.contains("line 4: can't publish 9000"), "{here}");
    assert_eq!(export(&h1), before);

    let elsewhere = apply(&h1, &format!("{file}\n[names]\nnas = '192.0.2.1'"), &[]);
    assert!(!elsewhere.is_ok(), "{elsewhere}");
    for start in [
        "applied: network create blue",
        "failed: service create late",
        "not applied: dns add nas",
    ] {
        assert!(
            elsewhere.stderr.lines().any(|line| line.starts_with(start)),
            "{elsewhere}"
        );
    }
    assert!(export(&h1).contains("[networks.blue]"));
}

#[test]
fn parallel_runs_succeed_and_keep_all_objects() {
    let lab = Lab::new("apply-parallel");
    let [h1, h2] = lab.pair();

    for round in 0..4 {
        let file = format!("[networks.n{round}]\n[services.s{round}]\nport = 80");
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

    apply(&h1, "[networks.a]\n[policy]\nenforce = 'a'", &[]).ok();
    apply(&h1, "[networks]", &["--prune"]).ok();
    apply(&h1, "[networks.a]", &[]).ok();
    assert!(
        !export(&h1).contains("\"a\""),
        "the mode has outlived its network"
    );
}
