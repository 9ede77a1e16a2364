//! Hosts that are too old, and what waits for the last host with 0.7.0.

use nix::sys::signal::Signal;
use serde_json::json;
use weft_lab::{Host, Lab, Release, Server};

use super::PREVIOUS;
use crate::cluster_status::states;
use crate::disks::warning;
use crate::labels::words;
use crate::servers::Laptop;

const TOO_OLD: Release = Release::Sixth;
/// So many rules exceed the 64 KiB of 0.7.0.
const RULES: usize = 600;

fn many_rules() -> String {
    String::from_iter((0..RULES).map(|nth| format!("allow app-{nth} db:5432\n")))
}

fn rule_count(host: &Host) -> usize {
    let rules = host.weft(&words("policy export")).ok();
    rules.matches("allow app-").count()
}

fn upgrade_stopped(host: &Host) {
    host.end(host.daemon_pid(), Signal::SIGTERM);
    host.install(Release::Current);
    host.up(&[]);
}

fn is_too_old(host: &Host, member: &Host) -> bool {
    let rows = host.weft(&words("node ls --json")).json();
    let mut rows = rows.as_array().unwrap().iter();
    rows.any(|row| row["name"] == member.name() && row["too_old"] == true)
}

fn wait_until_too_old(lab: &Lab, host: &Host, member: &Host) {
    lab.wait("the member is reported as too old", 30, || {
        is_too_old(host, member) && warning(host, "too-old").is_some()
    });
    assert_eq!(warning(host, "host-down"), None);

    let states = states(host);
    let too_old = json!([member.name(), "too-old"]);
    assert!(states.as_array().unwrap().contains(&too_old), "{states}");
    lab.wait("both are alone", 30, || {
        host.alive() == 1 && member.alive() == 1
    });
}

#[test]
fn member_with_0_6_0_is_too_old_and_returns_with_all_it_had() {
    let lab = Lab::new("too-old");
    let hosts = lab.two();
    let [h1, h2] = &hosts;
    let attached = lab.netns("attached");
    hosts.iter().for_each(|host| host.install(TOO_OLD));
    lab.cluster(&hosts);
    h2.weft(&["attach", "--netns", &attached.path(), "--name", "db"])
        .ok();
    let identity = || {
        let status = h2.status();
        ["node", "cluster", "host_ip"].map(|key| status[key].clone())
    };
    let before = identity();

    upgrade_stopped(h1);
    wait_until_too_old(&lab, h1, h2);
    h2.weft(&words("dns add printer 198.51.100.7")).ok();

    upgrade_stopped(h2);
    lab.wait_members(&hosts);
    assert_eq!(identity(), before);
    let client = h1.serve("client", &[]);
    lab.wait("its container and its name are known", 30, || {
        client.pings("db") && h1.weft(&words("dns ls")).ok().contains("printer")
    });
    assert!(!is_too_old(h1, h2));
    assert_eq!(warning(h1, "too-old"), None);
}

#[test]
fn join_of_0_6_0_is_refused_and_leaves_the_token_unused() {
    let lab = Lab::new("too-old-join");
    let hosts = lab.two();
    let [h1, h2] = &hosts;
    h1.up(&[]);
    let token = h1.token(&[]);

    h2.install(TOO_OLD);
    let error = h2.join_with(&token).fails_with(1);
    assert!(error.contains("too old for the cluster"), "{error}");
    assert_eq!(h1.status()["nodes"], 1);

    h2.install(Release::Current);
    h2.join_with(&token).ok();
    lab.wait_members(&hosts);
}

#[test]
fn upgrade_waits_for_a_member_with_0_6_0_and_going_back_ends_with_converted_data() {
    let lab = Lab::new("too-old-upgrade");
    let subnet = lab.subnet("a");
    let server = Server::boot(&lab.host("h1", &subnet));
    server.run(&[&PREVIOUS.binary("weft"), "install"]).ok();
    server.sh("weft up --esp never").ok();
    let old = lab.host("h2", &subnet);
    old.install(TOO_OLD);
    old.join_with(&server.sh("weft token").ok()).ok();
    let is_held_back = || server.status()["held_back_by"] == json!(["h2"]);
    lab.wait("0.7.0 lists the older member", 20, is_held_back);

    let today = |command: &str| server.sh(&format!("{} {command}", Host::binary("weft")));
    let daemons = || (server.status()["pid"].clone(), old.daemon_pid());
    let before = daemons();
    for (command, outcome) in [
        ("restart", "the running daemon continues"),
        ("config check", "the running daemon continues"),
        ("config set log debug", "the running daemon continues"),
        ("upgrade", "nothing was changed"),
    ] {
        let error = today(command).fails_with(1);
        let expected = format!("{outcome}, because h2 has a weft before 0.7.0");
        assert!(error.contains(&expected), "{error}");
    }
    old.install(Release::Current);
    let error = old.weft(&["restart"]).fails_with(1);
    assert!(error.contains("upgrade all hosts to 0.7.0"), "{error}");
    old.install(TOO_OLD);
    assert_eq!(daemons(), before);
    assert!(server.sh("weft --version").ok().contains("0.7.0"));

    old.install(PREVIOUS);
    old.weft(&["restart"]).ok();
    lab.wait("all hosts have 0.7.0", 30, || !is_held_back());
    today("upgrade").ok();
    old.install(Release::Current);
    old.weft(&["restart"]).ok();

    server.write("/root/rules", &many_rules());
    lab.wait("the rules fit", 30, || {
        server.sh("weft policy apply /root/rules").is_ok()
    });
    let error = today("upgrade --back").fails_with(1);
    assert!(error.contains("weft 0.7.0 can't read"), "{error}");
    assert_eq!(server.status()["version"], env!("CARGO_PKG_VERSION"));
}

#[test]
fn many_rules_wait_for_a_host_with_0_7_0_until_it_is_left_behind() {
    let lab = Lab::new("left-behind");
    let hosts = lab.two();
    let [new, old] = &hosts;
    hosts.iter().for_each(|host| host.install(PREVIOUS));
    lab.cluster(&hosts);
    upgrade_stopped(new);
    lab.wait_members(&hosts);
    let apply = || new.weft_with(&words("policy apply -"), many_rules().as_bytes());
    let leave_behind = || new.weft(&words("node leave-behind h2"));

    let error = apply().fails_with(1);
    assert!(
        error.contains("64 KiB") && error.contains("upgrade h2"),
        "{error}"
    );
    assert_eq!(rule_count(new), 0);
    let error = leave_behind().fails_with(1);
    assert!(error.contains("h2 is running"), "{error}");
    assert_ne!(new.status()["converted"], true);

    old.weft(&["down"]).ok();
    lab.wait("it is left behind", 30, || leave_behind().is_ok());
    apply().ok();
    assert_eq!(new.status()["converted"], true);
    assert!(!new.weft(&["status"]).ok().contains("wait for them"));

    old.up(&[]);
    wait_until_too_old(&lab, new, old);
    assert_eq!(rule_count(old), 0);

    new.weft(&["down"]).ok();
    new.install(PREVIOUS);
    let error = new.up_with(&[], &[]).fails_with(1);
    assert!(error.contains("use weft 0.8.0 or later"), "{error}");
    new.install(Release::Current);
    new.up(&[]);

    upgrade_stopped(old);
    lab.wait_members(&hosts);
    lab.wait("both have all rules", 30, || {
        hosts.iter().all(|host| rule_count(host) == RULES)
    });
}

#[test]
fn host_that_moves_to_another_cluster_leaves_its_level_behind() {
    let lab = Lab::new("level-moves");
    let hosts = lab.two();
    let [old, new] = &hosts;
    old.install(PREVIOUS);
    old.up(&[]);
    new.up(&[]);
    let apply = |rules: &str| new.weft_with(&words("policy apply -"), rules.as_bytes());
    apply(&many_rules()).ok();
    assert_eq!(new.status()["converted"], true);
    apply("allow web db\n").ok();
    new.weft(&words("policy rm web db")).ok();

    new.join(old);
    lab.wait_members(&hosts);
    new.weft(&["restart"]).ok();
    lab.wait_members(&hosts);
    assert_ne!(new.status()["converted"], true);
}

#[test]
fn up_on_names_a_host_that_is_too_old_and_an_installation_can_be_undone() {
    let lab = Lab::new("too-old-on");
    let subnet = lab.subnet("a");
    let laptop = Laptop::boot(&lab.host("laptop", &subnet));
    let servers = ["h1", "h2"].map(|name| Server::boot(&lab.host(name, &subnet)));
    let [h1, h2] = &servers;
    for server in &servers {
        laptop.may_enter(server, "root");
        server.run(&[&TOO_OLD.binary("weft"), "install"]).ok();
    }
    h1.sh("weft up --esp never").ok();
    let token = h1.sh("weft token").ok();
    h2.run_with(&words("weft up --esp never --join -"), token.as_bytes())
        .ok();

    let weft = Host::binary("weft");
    h1.sh(&format!(
        "systemctl stop weft; {weft} install; systemctl start weft"
    ))
    .ok();
    lab.wait("h2 is too old", 30, || {
        h1.status()["too_old"] == json!(["h2"])
    });
    let on = format!("root@{},root@{}", h1.host().v4(), h2.host().v4());
    let error = laptop.weft(&["up", "--on", &on]).fails_with(1);
    assert!(
        error.contains("is too old") && !error.contains("UDP"),
        "{error}"
    );

    h1.sh("weft upgrade --back").ok();
    lab.wait("both are in contact again", 30, || {
        h1.status()["nodes_alive"] == 2
    });
}
