//! Hosts that are far apart.

use std::time::Duration;

use weft_lab::{Container, Host, Link};

use crate::contest::{Candidate, Contest};
use crate::measure::{Metric, Value, during_stream, higher, lower, number_after, requests};
use crate::pair::{End, Pair};
use crate::report::{Rank, Results};
use crate::tunnels::{kernel, weft, wireguard};

const LONG: Link = Link::clean(40, 1000);
const SLOW: Link = Link::clean(40, 50);
/// Time for TCP's slow start.
const WARM_UP: Duration = Duration::from_secs(2);

const ABOUT: &str = "\
A program between two hosts delays each frame by 40 ms in each direction. Like a modem, it has a queue of 100 ms that the
hosts can't see. The first two seconds of a stream do not count.";

pub(crate) const LONG_LINKS: Contest = Contest {
    candidates: &[
        Candidate {
            name: "weft",
            rank: Rank::Ours,
            make: weft::make,
        },
        Candidate {
            name: "wireguard-go",
            rank: Rank::Peer,
            make: wireguard::make_go,
        },
        Candidate {
            name: "no-tunnel",
            rank: Rank::Bound,
            make: kernel::make_routed,
        },
    ],
    metrics: &[
        Metric {
            name: "long",
            rows: &[
                higher("1 Gbit/s: a CUBIC stream, Mbit/s"),
                lower("a request beside it, ms"),
                higher("a BBR stream, Mbit/s"),
                lower("a request beside it, ms"),
            ],
            take: |pair, time| over(LONG, pair, time),
        },
        Metric {
            name: "slow",
            rows: &[
                higher("50 Mbit/s: a CUBIC stream, Mbit/s"),
                lower("a request beside it, ms"),
                higher("a BBR stream, Mbit/s"),
                lower("a request beside it, ms"),
            ],
            take: |pair, time| over(SLOW, pair, time),
        },
    ],
    beside: &[],
    about: ABOUT,
    versions: &[],
};

fn over(link: Link, pair: &Pair, time: Duration) -> Vec<Value> {
    let _link = pair.hosts[0].behind(link);
    let with = |congestion| {
        let flags = ["--congestion", congestion];
        let (stream, rate) = during_stream(pair, &flags, WARM_UP, time, || requests(pair, time));
        [stream, Value(rate.0.map(|rate| 1e3 / rate))]
    };
    ["cubic", "bbr"].map(with).concat()
}

/// Returns a table with the time of the first ping from a container of `host` to each of `targets`,
/// whose hosts have no session with it.
pub(crate) fn first_pings(host: &Host, from: &Container, targets: &[&Container]) -> String {
    let (peer, plain) = (wireguard::make_go(), kernel::make_routed());
    let _links = [host, &peer.hosts[0], &plain.hosts[0]].map(|host| host.behind(LONG));
    let columns = LONG_LINKS.candidates.iter().map(|one| (one.name, one.rank));
    let mut results = Results::new(
        columns.collect(),
        vec![lower("first ping without a session, 40 ms each way, ms")],
    );
    let ping = |from: &End, to: &str| number_after(&from.run(&["ping", "-c1", to]).stdout, "time=");
    for target in targets {
        results.add(
            0,
            0,
            ping(&End::of_process(from.pid()), &target.ip().to_string()),
        );
        wireguard::end_session(&peer);
        results.add(1, 0, ping(&peer.near, &peer.address));
        results.add(2, 0, ping(&plain.near, &plain.address));
    }
    results.to_markdown(&[])
}
