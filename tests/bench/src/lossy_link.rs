//! A lossy link between two hosts, and a third host with clean links to both.

use std::time::Duration;

use crate::contest::{Candidate, Contest};
use crate::measure::{Metric, Value, higher, number_after};
use crate::pair::Pair;
use crate::report::Rank;
use crate::tunnels::{nebula, weft, wireguard};

const LOSS_PERCENT: u8 = 10;

const ABOUT: &str = "\
After ten seconds of pings, the link between two hosts begins to lose 10 % of the packets in each direction. Ten seconds later,
a container sends 500 pings. A third host has clean links to both. It is a member for weft, and a configured relay for nebula.
WireGuard has no relays. `weft-no-repair` has `repair = false`, so it shows the detour alone. weft restarts before each round.";

pub(crate) const LOSSY_LINK: Contest = Contest {
    candidates: &[
        Candidate {
            name: "weft",
            rank: Rank::Ours,
            make: || weft::with_relay(weft::make()),
        },
        Candidate {
            name: "weft-no-repair",
            rank: Rank::Bound,
            make: || weft::with_relay(weft::make_without_repair()),
        },
        Candidate {
            name: "wireguard-go",
            rank: Rank::Peer,
            make: wireguard::make_go,
        },
        Candidate {
            name: "nebula",
            rank: Rank::Peer,
            make: nebula::make_with_relay,
        },
    ],
    metrics: &[Metric {
        name: "detour",
        rows: &[higher("answered pings, %")],
        take: answered,
    }],
    beside: &[],
    about: ABOUT,
    versions: &[&["wireguard-go", "--version"], &["nebula", "-version"]],
};

fn answered(pair: &Pair, _: Duration) -> Vec<Value> {
    let ping = |limit: &str| pair.near.run(&["ping", "-qi0.02", limit, &pair.address]);
    let lose = |percent: u8| {
        let [one, other] = &pair.hosts;
        one.drop_percent_to(&other.addrs(), percent);
        other.drop_percent_to(&one.addrs(), percent);
    };

    weft::forget_link(pair);
    ping("-w10");
    lose(LOSS_PERCENT);
    ping("-w10");
    let received = number_after(&ping("-c500").stdout, "transmitted, ");
    lose(0);
    vec![Value(received.0.map(|count| count / 5.0))]
}
