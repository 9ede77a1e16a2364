//! The cost of each scheduler for a new connection.

use weft_lab::{Container, Host};

use crate::contest::{Candidate, Contest};
use crate::measure::CONNECTIONS;
use crate::pair::{End, Pair, VISITED};
use crate::published::{by_haproxy, finish, testbed};
use crate::report::Rank;

const ABOUT: &str = "\
Measured from another machine to a published port with three backends on the same host. `proxy` is HAProxy with one backend.";

pub(crate) const SCHEDULERS: Contest = Contest {
    candidates: &[
        Candidate {
            name: "hash",
            rank: Rank::Ours,
            make: || weft("hash"),
        },
        Candidate {
            name: "round-robin",
            rank: Rank::Ours,
            make: || weft("round-robin"),
        },
        Candidate {
            name: "least-connections",
            rank: Rank::Ours,
            make: || weft("least-connections"),
        },
        Candidate {
            name: "source",
            rank: Rank::Ours,
            make: || weft("source"),
        },
        Candidate {
            name: "proxy",
            rank: Rank::Peer,
            make: by_haproxy,
        },
    ],
    metrics: &[CONNECTIONS],
    beside: &[
        ["round-robin", "hash"],
        ["least-connections", "hash"],
        ["source", "hash"],
    ],
    about: ABOUT,
    versions: &[],
};

fn weft(scheduler: &str) -> Pair {
    let (lab, hosts) = testbed(scheduler);
    let server = &hosts[0];
    server.up(&[]);
    let start =
        |name, command: &[&str]| Container::start(server, name, &["--name", "web"], command);
    let far = start("far", &["sh", "-c", "echo ready; exec sleep infinity"]);
    let tool = Host::binary("lab-tool");
    let others = ["second", "third"].map(|name| start(name, &[&tool, "host", VISITED]));

    let published = format!("{VISITED}:{VISITED}");
    let mut create = vec!["service", "create", "web", "--publish", &published];
    // Without the flag, earlier releases can be measured too.
    if scheduler != "hash" {
        create.extend(["--scheduler", scheduler]);
    }
    server.weft(&create).ok();
    let end = End::of_process(far.pid());
    finish(lab, hosts, end, vec![Box::new(far), Box::new(others)])
}
