//! One administrator with workers.

use weft_lab::{Host, Lab};

use crate::disks::warning;
use crate::removal::nodes;
use crate::terminal::in_terminal;

fn with_two_workers(lab: &Lab) -> [Host; 3] {
    let subnet = lab.subnet("a");
    let hosts = ["h1", "h2", "h3"].map(|name| lab.host(name, &subnet));
    hosts[0].up(&[]);
    for worker in &hosts[1..] {
        worker.join_with(&hosts[0].token(&["--worker"])).ok();
    }
    lab.wait_members(&hosts);
    lab.wait_voters(&hosts);
    hosts
}

#[test]
fn the_last_administrator_is_asked_and_its_workers_can_move_to_a_new_cluster() {
    let lab = Lab::new("last-admin");
    let hosts = with_two_workers(&lab);
    let [h1, h2, h3] = &hosts;
    h1.paste("weft network create blue; weft service create web --port 80")
        .ok();
    assert!(
        h2.weft(&["doctor"])
            .stdout
            .contains("note: h1 is the only administrator")
    );

    for next in ["down", "up"] {
        let declined = in_terminal(h1, "", "reset", "n\n");
        assert!(
            !declined.is_ok() && declined.stdout.contains("last administrator"),
            "{declined}"
        );
        h1.weft(&[next]).ok();
    }
    lab.wait_members(&hosts);
    let script = h1.weft(&["reset"]);
    assert!(
        script.is_ok() && script.stderr.contains("last administrator"),
        "{script}"
    );
    lab.wait("the workers warn", 20, || {
        warning(h2, "no-administrator").is_some()
    });
    assert!(!h2.weft(&["doctor"]).is_ok());

    // The steps of backups.md.
    let objects = h2.weft(&["export"]).ok();
    assert!(
        objects.contains("blue") && objects.contains("web"),
        "{objects}"
    );
    h2.paste("weft export > cluster.toml && weft reset && weft up && weft apply cluster.toml")
        .ok();
    assert!(!h3.weft(&["reset"]).stderr.contains("administrator"));
    h3.join(h2);
    lab.wait("the new cluster has the objects", 20, || {
        h3.weft(&["export"]).ok() == objects
    });
    assert!(!h2.weft(&["doctor"]).stdout.contains("administrator"));
}

#[test]
fn a_stolen_host_is_removed_without_its_approval_and_up_says_so_there() {
    let lab = Lab::new("no-approval");
    let [h1, h2, h3] = with_two_workers(&lab);
    h1.weft(&["node", "rm", "h3"]).ok();
    lab.wait("h3 knows", 20, || warning(&h3, "removed").is_some());
    assert!(
        h3.weft(&["up"])
            .fails_with(1)
            .contains("h1 removed this node")
    );
    lab.wait("that is the only warning", 20, || {
        h3.status()["warnings"].as_array().unwrap().len() == 1
    });
    assert!(!h3.weft(&["reset"]).stderr.contains("node rm"));

    h2.weft(&["down"]).ok();
    let report = h1.weft(&["node", "rm", "h2", "--stolen", "--force"]).ok();
    assert!(report.contains("weft backup"), "{report}");
    assert_eq!(nodes(&h1), ["h1"]);
}

#[test]
fn the_reset_of_a_stopped_host_advises_a_removal_only_for_a_member() {
    let lab = Lab::new("stopped-reset");
    let [h1, h2, h3] = with_two_workers(&lab);
    h1.weft(&["node", "rm", "h3"]).ok();
    lab.wait("h3 knows", 20, || warning(&h3, "removed").is_some());

    for (host, is_member) in [(h2, true), (h3, false)] {
        host.weft(&["down"]).ok();
        let reset = host.weft(&["reset"]);
        assert_eq!(
            reset.stderr.contains("remains a member"),
            is_member,
            "{reset}"
        );
    }
}

#[test]
fn a_backup_from_before_a_rekey_names_the_cause_and_invites_nobody() {
    let lab = Lab::new("old-backup");
    let [h1, h2, h3] = lab.trio();
    h1.paste("weft backup weft.tar").ok();
    assert!(
        h2.weft(&["node", "rekey", "--cluster"])
            .stderr
            .contains("weft backup")
    );
    lab.wait("the old secret is void", 20, || {
        [&h2, &h3].iter().all(|host| {
            host.paste("weft node rekey --cluster --status")
                .ok()
                .starts_with("all nodes")
        })
    });
    h1.paste("weft down && weft restore weft.tar && weft up")
        .ok();

    lab.wait("it warns", 40, || {
        warning(&h1, "restore-unconfirmed").is_some()
    });
    let diagnosis = h1.weft(&["doctor"]).stdout;
    assert!(
        diagnosis.contains("secret was replaced") && !diagnosis.contains("cable"),
        "{diagnosis}"
    );
    assert!(
        h1.join_with(&h2.token(&[]))
            .fails_with(1)
            .contains("after this host's backup")
    );
    assert!(
        h1.weft(&["token"])
            .fails_with(1)
            .contains("weft token --force")
    );
    h1.token(&["--force"]);

    h1.weft(&["down"]).ok();
    std::fs::rename(
        h1.state_dir().join("replaced.redb"),
        h1.state_dir().join("weft.redb"),
    )
    .unwrap();
    h1.up(&[]);
    lab.wait_members(&[h1, h2, h3]);
}
