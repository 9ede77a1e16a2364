//! The same encrypted tunnel, with weft installed in each of the documented ways.

use std::any::Any;
use std::process::Command;
use std::time::Duration;

use weft_lab::{Engine, Host, Lab};

use crate::busy::BUSY;
use crate::contest::{Candidate, Contest};
use crate::measure::{REQUESTS, TCP};
use crate::pair::Pair;
use crate::report::Rank;
use crate::tunnels::weft::{between, make, testbed};

/// Number of idle containers on a crowded host.
const CROWD: &str = "100";

pub(crate) const DEPLOYMENTS: Contest = Contest {
    candidates: &[
        deployment("by-hand", make),
        deployment("unit", by_unit),
        deployment("image", by_image),
        deployment("unprivileged", unprivileged),
        deployment("crowded", crowded),
        deployment("no-multicast", without_multicast),
    ],
    metrics: &[TCP, REQUESTS, BUSY],
    beside: &[],
    about: "\
Measured between containers on two hosts, encrypted by weft.

| column | both hosts |
|---|---|
| `by-hand` | run `weft up` without a service manager, as in all other sections |
| `unit` | run systemd with the shipped unit |
| `image` | run weft's container image with Docker |
| `unprivileged` | are unprivileged containers, which can't load BPF programs |
| `crowded` | have 100 further containers each |
| `no-multicast` | are like `by-hand`, with multicast switched off in the network |",
    versions: &[],
};

const fn deployment(name: &'static str, make: fn() -> Pair) -> Candidate {
    let rank = Rank::Bound;
    Candidate { name, rank, make }
}

fn by_unit() -> Pair {
    let (lab, hosts) = testbed("unit");
    hosts.iter().for_each(Host::boot_systemd);
    lab.cluster(&hosts);
    between(lab, hosts)
}

fn by_image() -> Pair {
    let (lab, hosts) = testbed("image");
    let weft = Host::binary("weft");
    let packed = Command::new("packaging/image")
        .args(["--built", weft.trim_end_matches("/weft")])
        .env("CARGO_TARGET_DIR", lab.dir())
        .output()
        .expect("the benchmark runs in the repository");
    assert!(packed.status.success(), "{packed:?}");
    let load = format!("docker load --input {}/package/*.tar", lab.dir().display());
    let start = |host: &Host, join: &[&str]| {
        let engine = Engine::privileged_docker(host);
        host.run(&["sh", "-c", &load]).ok();
        let run = format!(
            "run -d --privileged --network host --pid host -v /run:/run:rshared -v {dir}:{dir} \
             weft up --foreground --esp never --name {} --run-dir {} --state-dir {}",
            host.name(),
            host.run_dir().display(),
            host.state_dir().display(),
            dir = host.dir().display(),
        );
        let run: Vec<&str> = run.split(' ').chain(join.iter().copied()).collect();
        engine.run(&run).ok();
        lab.wait("it is up", 60, || host.weft(&["status"]).is_ok());
        engine
    };
    let first = start(&hosts[0], &[]);
    let second = start(&hosts[1], &["--join", &hosts[0].token(&[])]);
    with(between(lab, hosts), (first, second))
}

fn unprivileged() -> Pair {
    let lab = Lab::new("unprivileged");
    let wire = lab.subnet("a");
    let hosts = ["h1", "h2"].map(|name| lab.unprivileged(name, &wire));
    lab.cluster(&hosts);
    between(lab, hosts)
}

fn crowded() -> Pair {
    let (lab, hosts) = testbed("crowded");
    lab.cluster(&hosts);
    let crowds = hosts.each_ref().map(|host| {
        let mut idle = host.spawn_tool("idle", &["idle", CROWD, &host.program("weft")]);
        idle.wait_for("ready", Duration::from_secs(60));
        idle
    });
    with(between(lab, hosts), crowds)
}

fn without_multicast() -> Pair {
    let (lab, hosts) = testbed("no-multicast");
    lab.cluster(&hosts);
    let off = ["network", "set", "default", "--multicast", "off"];
    hosts[0].weft(&off).ok();
    between(lab, hosts)
}

fn with(mut pair: Pair, part: impl Any + Send + Sync) -> Pair {
    pair.parts.push(Box::new(part));
    pair
}
