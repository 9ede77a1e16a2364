//! Earlier releases in a cluster that has deleted obsolete records.

use weft_lab::{Host, Lab, Release};

#[test]
fn hosts_of_0_3_0_agree_with_a_cluster_that_has_swept() {
    let lab = Lab::new("released-sweeps");
    let [h1, h2] = lab.pair();
    let apply = |round: usize| {
        let file =
            String::from_iter((0..100).map(|nth| format!("allow app-{round}-{nth} db:5432\n")));
        lab.wait("the rules fit", 10, || {
            h1.weft_with(&["policy", "apply", "-"], file.as_bytes())
                .is_ok()
        });
    };
    (0..8).for_each(apply);
    let export = |host: &Host| host.weft(&["policy", "export"]).ok();
    lab.wait("both have the rules", 20, || export(&h1) == export(&h2));
    let backup = h2.dir().join("weft.tar").display().to_string();
    h2.weft(&["backup", &backup]).ok();
    h2.weft(&["down"]).ok();
    h2.weft(&["restore", &backup]).ok();
    let h3 = lab.host("h3", h2.subnet());
    [&h2, &h3]
        .iter()
        .for_each(|host| host.install(Release::Third));
    h2.up(&[]);
    h3.join(&h1);
    h3.weft(&["policy", "allow", "web", "db"]).ok();
    h1.weft(&["policy", "allow", "web", "cache"]).ok();
    lab.wait("all have the same rules", 30, || {
        export(&h1).lines().count() == 102
            && [&h2, &h3].iter().all(|host| export(host) == export(&h1))
    });
    h2.weft(&["node", "rm", "h3"]).ok();
}

#[test]
fn hosts_of_0_3_0_work_in_a_cluster_that_has_replaced_many_hosts() {
    let lab = Lab::new("released-turnover");
    let [h1, h2, h3] = lab.trio();
    h3.weft(&["service", "create", "web", "--port", "80"]).ok();
    let _first = h3.serve("first", &[]);
    let has = |host: &Host, words: &[&str], text: &str| host.weft(words).stdout.contains(text);
    lab.wait("the container is known", 10, || has(&h1, &["ps"], "first"));
    h1.weft(&["node", "rm", "h3"]).ok();
    let _client = h1.serve("client", &[]);
    let is_remembered = || {
        let out = h1.weft(&["why", "client", "first:80"]);
        (out.stdout + &out.stderr).contains("h3")
    };
    assert!(is_remembered());
    for _ in 0..33 {
        h3.weft(&["reset"]).ok();
        h3.join(&h1);
    }
    // Its addresses return to h1.
    h2.weft(&["node", "rm", "h3", "--force"]).ok();
    h3.weft(&["reset"]).ok();
    lab.wait("the records of removed hosts are deleted", 20, || {
        !is_remembered()
    });
    h2.weft(&["down"]).ok();
    [&h2, &h3]
        .iter()
        .for_each(|host| host.install(Release::Third));
    h2.up(&[]);
    h3.join(&h1);
    let web = h3.serve("web", &[]);
    h3.weft(&["service", "create", "db", "--port", "80"]).ok();
    for host in [&h1, &h2, &h3] {
        let other = host.serve("other", &[]);
        lab.wait(
            "the services exist, and the new host is reachable",
            30,
            || {
                ["web", "db"]
                    .iter()
                    .all(|name| has(host, &["service", "ls"], name))
                    && other.pings(&web.ip().to_string())
            },
        );
        assert!(!has(host, &["status"], "was removed"));
    }
}

#[test]
fn hosts_of_0_4_0_read_and_continue_a_log_with_a_gap() {
    let lab = Lab::new("released-gaps");
    let [h1, h2] = lab.pair();
    let go_back = |host: &Host| {
        host.weft(&["down"]).ok();
        host.install(Release::Fourth);
        host.up(&[]);
    };
    go_back(&h2);
    crate::records::restore_and_sweep_while_cut_off(&lab, &h1, &h2);

    go_back(&h1);
    h1.weft(&["service", "create", "blog", "--port", "80"]).ok();
    lab.wait("the other host has both services", 30, || {
        let services = h2.weft(&["service", "ls"]).ok();
        services.contains("shop") && services.contains("blog")
    });
}

/// After a gap, sequences are far beyond 32 bits.
#[test]
fn hosts_before_0_4_0_read_and_continue_a_log_with_a_gap() {
    for release in [Release::First, Release::Second, Release::Third] {
        let lab = Lab::new("released-early-gaps");
        let subnet = lab.subnet("a");
        let [h1, h2] = ["h1", "h2"].map(|name| lab.host(name, &subnet));
        h2.install(release);
        lab.cluster(&[h1.clone(), h2.clone()]);

        let backup = h1.dir().join("weft.tar").display().to_string();
        h1.weft(&["backup", &backup]).ok();
        create_and_share(&lab, &h1, &h2, "shop");
        h1.weft(&["down"]).ok();
        h1.isolate();
        h1.weft(&["restore", &backup]).ok();
        h1.up(&[]);
        lab.wait("it accepts commands alone", 90, || {
            h1.weft(&["service", "create", "blog", "--port", "80"])
                .is_ok()
        });

        h1.reconnect();
        lab.wait("both have both services", 120, || {
            has_service(&h1, "shop") && has_service(&h2, "blog")
        });

        h1.weft(&["down"]).ok();
        h1.install(release);
        h1.up(&[]);
        create_and_share(&lab, &h1, &h2, "wiki");
        assert!(has_service(&h1, "shop") && has_service(&h1, "blog"));
    }
}

fn has_service(host: &Host, name: &str) -> bool {
    host.weft(&["service", "ls"]).ok().contains(name)
}

fn create_and_share(lab: &Lab, writer: &Host, reader: &Host, name: &str) {
    writer
        .weft(&["service", "create", name, "--port", "80"])
        .ok();
    lab.wait("the other host has the service", 30, || {
        has_service(reader, name)
    });
}
