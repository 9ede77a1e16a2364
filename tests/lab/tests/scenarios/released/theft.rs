//! Workers and stolen hosts beside hosts with 0.5.0, which know neither seals nor confirmations.

use std::net::Ipv4Addr;

use serde_json::{Value, json};
use weft_lab::{Container, Host, Lab, Release};

use super::{reported, row, runs};
use crate::removal::{nodes, unowned};
use crate::theft::advised;

pub(super) fn change_to(host: &Host, release: Release) {
    let before = runs(host);
    host.install(release);
    host.weft(&["restart"]).ok();
    assert_ne!(runs(host), before);
}

/// Each member with its addresses, according to `host`.
fn owners(host: &Host) -> Vec<Value> {
    let rows = reported(host, &["node", "ls"]);
    let rows = rows.as_array().unwrap().iter();
    let mut owners = Vec::from_iter(rows.map(|row| json!([row["node"], row["prefixes"]])));
    owners.sort_by_key(Value::to_string);
    owners
}

/// Waits until exactly these hosts are members, and the containers connect. Returns the owners of
/// addresses, on which all hosts agree.
fn settled(lab: &Lab, hosts: &[Host], containers: &[Container]) -> Vec<Value> {
    lab.wait_members(hosts);
    let mut agreed = Vec::new();
    lab.wait("all hosts have equal members and addresses", 30, || {
        agreed = owners(&hosts[0]);
        agreed.len() == hosts.len()
            && hosts
                .iter()
                .all(|host| owners(host) == agreed && unowned(host) == 0)
    });
    for from in containers {
        lab.wait("the containers connect", 20, || {
            containers.iter().all(|to| from.pings(&to.ip().to_string()))
        });
    }
    agreed
}

/// Starts a container with an address that the host "worker" must give away.
fn serve_in_workers_part(host: &Host, name: &str) -> Container {
    let worker = row(host, "node", "worker");
    let prefixes = worker["prefixes"].as_array().unwrap().iter();
    let (first, _) = prefixes
        .filter_map(|prefix| prefix.as_str()?.split_once('/'))
        .find(|(_, len)| len.parse::<u8>().unwrap() <= 24)
        .unwrap();
    let ip = Ipv4Addr::from(u32::from(first.parse::<Ipv4Addr>().unwrap()) + 40);
    host.serve_with(name, &["--ip", &ip.to_string()])
}

#[test]
fn worker_and_stolen_name_a_host_of_0_5_0_until_it_is_upgraded() {
    let lab = Lab::new("older-theft");
    let subnet = lab.subnet("a");
    let hosts = ["h1", "older", "h3"].map(|name| lab.host(name, &subnet));
    let [h1, older, _] = &hosts;
    older.install(Release::Fifth);
    lab.cluster(&hosts);
    let warning = || h1.weft(&["token", "--worker"]).stderr;
    lab.wait("the warning names it", 20, || {
        warning().trim_end().ends_with("upgrade: older")
    });

    let text = h1.weft(&["node", "rm", "h3", "--stolen"]).ok();
    assert!(text.contains("can undo its removal: older\n"), "{text}");
    assert_eq!(text.matches("\n* ").count(), 2, "{text}");
    assert_eq!(nodes(older), ["h1", "older"]);

    change_to(older, Release::Current);
    lab.wait("the warning ends", 20, || warning().is_empty());
    let text = h1.paste(advised(&text, "--stolen")).ok();
    assert_eq!(text.matches("\n* ").count(), 1, "{text}");
}

#[test]
fn members_and_addresses_survive_going_back_to_0_5_0_after_a_theft() {
    let lab = Lab::new("theft-back");
    let subnet = lab.subnet("a");
    let hosts = ["h1", "h2", "worker", "new"].map(|name| lab.host(name, &subnet));
    let [h1, h2, worker, new] = &hosts;
    let [retired, stolen] = ["retired", "stolen"].map(|name| lab.host(name, &subnet));
    lab.cluster(&[h1.clone(), h2.clone(), retired, stolen.clone()]);
    worker.join_with(&h1.token(&["--worker"])).ok();
    let mut containers = vec![worker.serve("a", &[])];
    lab.wait("all know the worker's part", 20, || {
        [h1, h2].iter().all(|host| owners(host) == owners(worker))
    });
    containers.push(serve_in_workers_part(h1, "b"));
    containers.push(h2.serve("c", &[]));
    stolen.weft(&["dns", "add", "printer", "192.0.2.9"]).ok();
    let has_name = |host: &Host| host.weft(&["dns", "ls"]).ok().contains("printer");
    lab.wait("h2 has the name", 20, || has_name(h2));

    h1.weft(&["node", "rm", "retired"]).ok();
    let report = h2
        .weft(&["node", "rm", "stolen", "--stolen", "--json"])
        .json();
    assert_eq!(report["stolen"]["sealed"], true, "{report}");
    let before = settled(&lab, &hosts[..3], &containers);

    for host in [h2, worker] {
        change_to(host, Release::Fifth);
    }
    assert_eq!(settled(&lab, &hosts[..3], &containers), before);

    // This admission follows the seal in h2's chain.
    new.join(h2);
    settled(&lab, &hosts, &containers);
    containers.push(serve_in_workers_part(new, "d"));
    containers.push(worker.serve("e", &[]));
    let before = settled(&lab, &hosts, &containers);
    assert!(hosts.iter().all(has_name));

    for host in [h2, worker] {
        change_to(host, Release::Current);
    }
    assert_eq!(settled(&lab, &hosts, &containers), before);
    assert!(hosts.iter().all(has_name));
}

#[test]
fn commands_say_that_the_daemon_still_runs_0_5_0() {
    let lab = Lab::new("older-daemon");
    let host = lab.host("h1", &lab.subnet("a"));
    host.install(Release::Fifth);
    host.up(&[]);
    host.install(Release::Current);

    for command in [
        "token --worker",
        "node rekey --cluster",
        "node rm h2 --stolen",
    ] {
        let stderr = host.weft(&Vec::from_iter(command.split(' '))).stderr;
        assert!(
            stderr.contains("still runs 0.5.0; run: weft restart"),
            "{stderr}"
        );
    }
}

#[test]
fn a_removal_without_approvals_holds_on_0_6_0_and_keeps_0_5_0_out() {
    let lab = Lab::new("exempt-back");
    let subnet = lab.subnet("a");
    let hosts = ["h1", "h2", "h3", "h4"].map(|name| lab.host(name, &subnet));
    let [h1, h2, h3, h4] = &hosts;
    lab.cluster(&[h1.clone(), h3.clone(), h4.clone()]);
    // An administrator with 0.6.0 would admit the older host.
    h2.install(Release::Sixth);
    h2.join_with(&h1.token(&["--worker"])).ok();
    lab.wait_members(&hosts);
    h1.paste("weft node rm h4 && weft node rm h3 --stolen --force")
        .ok();
    let before = settled(&lab, &hosts[..2], &[]);

    let older = lab.host("older", &subnet);
    older.install(Release::Fifth);
    assert!(
        older
            .join_with(&h1.token(&[]))
            .fails_with(1)
            .contains("install 0.6.0")
    );

    h1.paste("weft backup weft.tar && weft down && weft restore weft.tar")
        .ok();
    h1.install(Release::Sixth);
    h1.up(&[]);
    assert_eq!(settled(&lab, &hosts[..2], &[]), before);

    change_to(h1, Release::Current);
    change_to(h2, Release::Fifth);
    lab.wait("h1 warns", 90, || {
        crate::disks::warning(h1, "members-differ").is_some()
    });
}
