//! Schedulers and affinity beside 0.6.0.

use weft_lab::{Host, Lab, Pool, Release, shares};

use crate::labels::words;
use crate::schedulers::{clients, port, service, settle};

fn switch(host: &Host, release: Release) {
    host.install(release);
    host.weft(&["restart"]).ok();
}

#[test]
fn older_host_keeps_hashing_and_keeps_the_setting() {
    let lab = Lab::new("older-scheduler");
    let hosts = lab.two();
    let [new, old] = &hosts;
    old.install(Release::Sixth);
    lab.cluster(&hosts);
    let outside = lab.host("outside", &lab.subnet("o"));
    let _backends = [new.serve("a", &["web"]), old.serve("b", &["web"])];
    let through = |host| shares(Pool::on(&outside).tcp(&port(host), 40));

    let out = new.weft(&words("service create web -p 8080:80 --scheduler lc"));
    assert!(out.stderr.contains("on h2 until weft is upgraded"), "{out}");
    settle(&lab, &hosts, 2);
    assert_eq!(through(new), "a=20 b=20");
    assert!(through(old).contains(" b="));
    let text = new.weft(&words("service inspect web")).ok();
    assert!(
        text.contains("round robin while a count is unknown"),
        "{text}"
    );

    switch(new, Release::Sixth);
    settle(&lab, &hosts, 2);
    service(new, "update web --description edited");
    assert!(through(new).contains(" b="));
    switch(new, Release::Current);
    assert_eq!(
        service(new, "inspect web")["scheduling"]["scheduler"],
        "least-connections"
    );
}

#[test]
fn affinity_changes_its_table_with_the_last_upgrade_and_keeps_its_clients() {
    let lab = Lab::new("older-affinity");
    let hosts = lab.two();
    let [new, old] = &hosts;
    old.install(Release::Sixth);
    lab.cluster(&hosts);
    let outside = lab.host("outside", &lab.subnet("o"));
    let clients = clients(&outside, 60);
    let (early, late) = clients.split_at(30);
    let _backends = [new.serve("a", &["web"]), old.serve("b", &["web"])];
    let through = |host, clients| Pool::on(&outside).tcp_from(&port(host), clients);

    service(new, "create web -p 8080:80 --affinity 10m");
    settle(&lab, &hosts, 2);
    let before = through(old, early);
    assert_eq!(through(new, early), before);

    switch(old, Release::Current);
    for host in &hosts {
        lab.wait("the host has the new table", 30, || {
            host.weft(&words("exec -- nft list table inet weft"))
                .ok()
                .contains("mod 4096")
        });
    }
    settle(&lab, &hosts, 2);
    for host in &hosts {
        assert_eq!(through(host, early), before);
    }
    assert_eq!(through(new, late), through(old, late));
}
