//! Clients that connect by name use all replicas, whatever their resolver.

use std::collections::BTreeSet;

use super::placement::on_both;
use super::two_hosts;

/// Half of the clients are in a second network.
const FILE: &str = "services:
  api: { image: server, command: api, scale: 2 }
  one: { image: server, entrypoint: [sleep, '9999'], scale: 10 }
  two: { image: server, entrypoint: [sleep, '9999'], scale: 10, networks: [default, back] }
networks: { back: {} }";

#[test]
fn twenty_clients_with_glibc_musl_and_go_use_four_replicas() {
    let engines = two_hosts("spreading");
    let parts = on_both(&engines, "shop", FILE);
    let [first, second] = &parts;
    first.run("weft compose up -d api one").ok();
    second.run("weft compose up -d api two").ok();
    let lookup = |flags: &str| {
        let line =
            format!("docker exec shop-one-1 nslookup {flags} api | grep -c '^Name:' || true");
        first.run(&line).ok()
    };
    let interface =
        "docker exec shop-one-2 sh -c 'ip -o -4 addr | grep -v 127.0.0.1; ip route; hostname -i'";
    let before = first.run(interface).ok();
    engines
        .scene
        .lab
        .wait("the name has all replicas", 30, || lookup("-type=a") == "4");

    let accepted = || {
        let read = "for n in 1 2; do docker exec shop-api-$n awk '/^Tcp: [0-9]/ { print $7 }' /proc/net/snmp; done";
        let counts = parts.each_ref().map(|part| part.run(read).ok()).join("\n");
        Vec::from_iter(counts.lines().map(|count| count.parse::<usize>().unwrap()))
    };
    // Docker's client is written in Go.
    let go = "for _ in 1 2 3 4 5 6 7 8; do GODEBUG=netdns=go nsenter -n -t $(docker inspect -f '{{.State.Pid}}' CLIENT) \
              docker -H tcp://api:80 version; done >/dev/null 2>&1 || true";
    let probe = |library| {
        format!(
            "docker exec CLIENT probe-{library}{}",
            " tcp:80:api".repeat(12)
        )
    };
    for command in [probe("glibc"), probe("musl"), go.to_owned()] {
        let start = accepted();
        for (part, service) in parts.iter().zip(["one", "two"]) {
            for number in 1..=10 {
                let answers = part
                    .run(&command.replace("CLIENT", &format!("shop-{service}-{number}")))
                    .ok();
                let replicas = BTreeSet::from_iter(answers.lines().map(str::trim));
                assert!(
                    command == go || replicas.len() > 1,
                    "{command} in {service}: {answers}"
                );
            }
        }
        let counts = Vec::from_iter(accepted().iter().zip(start).map(|(now, then)| now - then));
        println!("{counts:?}: {command}");
        let total: usize = counts.iter().sum();
        assert!(
            total >= 160 && counts.iter().all(|count| count * 8 >= total),
            "{counts:?}"
        );
    }

    assert_eq!(first.run(interface).ok(), before);
    assert_eq!(lookup("-type=aaaa"), "4");
    let all = first
        .run("docker exec shop-one-1 probe-glibc name:api")
        .ok();
    assert_eq!(all.matches("api@").count(), 4, "{all}");
}
