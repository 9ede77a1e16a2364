//! Tunnels between two hosts.

mod bare;
pub(crate) mod kernel;
pub(crate) mod nebula;
pub(crate) mod weft;
pub(crate) mod wireguard;

use crate::busy::BUSY;
use crate::contest::{Candidate, Contest};
use crate::measure::{
    CONNECTIONS, REQUESTS, RTT, RTT_LOAD, TCP, TCP_4, TCP_LOSS, UDP_64, UDP_1400, UDP_AFTER,
    UDP_BESIDE, UDP_RUNS,
};
use crate::report::Rank;

const ABOUT_TUNNELS: &str = "\
Measured between containers on two hosts.

| column | |
|---|---|
| `weft` | encrypted by weft, the default between hosts |
| `weft-vxlan` | between hosts that trust the network: not encrypted |
| `wireguard-go`, `gotatun`, `boringtun`, `nebula` | other userspace tunnels, encrypted |
| `weft-esp`, `wireguard` | encrypted by the kernel, if it supports them |
| `bare` | one thread that forwards each packet, not encrypted: the limit for requests in userspace |
| `vxlan` | a VXLAN device configured by hand, not encrypted |

Beside busy containers, two loops run for each processor, and the client pauses for 2 ms between requests. Each loop, client,
server and tunnel has a control group with the default weight.

nebula runs without offloads (`tun.use_offloads`), which 1.11.0, the version in Debian sid, lacks.";

/// weft beside alternatives, and the kernel alone. The ratio compares it with the encrypting ones.
pub(crate) const TUNNELS: Contest = Contest {
    candidates: &CANDIDATES,
    metrics: &[
        RTT,
        REQUESTS,
        BUSY,
        CONNECTIONS,
        RTT_LOAD,
        TCP,
        TCP_4,
        TCP_LOSS,
        UDP_1400,
        UDP_RUNS,
        UDP_64,
        UDP_AFTER,
        UDP_BESIDE,
    ],
    beside: &[
        ["weft", "bare"],
        ["weft-vxlan", "vxlan"],
        [kernel::ESP, kernel::WIREGUARD],
    ],
    about: ABOUT_TUNNELS,
    versions: &[
        &["wireguard-go", "--version"],
        &["gotatun", "--version"],
        &["boringtun-cli", "--version"],
        &["nebula", "-version"],
    ],
};

const ABOUT_RULES: &str = "\
Measured between containers on two hosts that use VXLAN: with 1,000 published services for the server's port, and under an
enforced policy that allows 10,000 pairs of containers.";

/// The cost of many services and rules for other traffic.
pub(crate) const RULES: Contest = Contest {
    candidates: &[
        Candidate {
            name: "plain",
            rank: Rank::Bound,
            make: weft::make_vxlan,
        },
        Candidate {
            name: "with-services",
            rank: Rank::Bound,
            make: weft::make_services,
        },
        Candidate {
            name: "with-policy",
            rank: Rank::Bound,
            make: weft::make_policy,
        },
    ],
    metrics: &[TCP, CONNECTIONS],
    beside: &[["with-services", "plain"], ["with-policy", "plain"]],
    about: ABOUT_RULES,
    versions: &[],
};

/// A container with a bandwidth limit.
pub(crate) const LIMITS: Contest = Contest {
    candidates: &[
        Candidate {
            name: "egress",
            rank: Rank::Bound,
            make: || weft::make_limited("egress", [&["--limit-egress", "50mbit"], &[]]),
        },
        Candidate {
            name: "ingress",
            rank: Rank::Bound,
            make: || weft::make_limited("ingress", [&[], &["--limit-ingress", "50mbit"]]),
        },
    ],
    metrics: &[TCP_4, RTT_LOAD],
    beside: &[],
    about: "\
Measured between containers on two hosts, with a limit of 50 Mbit/s for the sender (`egress`) or the receiver (`ingress`).",
    versions: &[],
};

const CANDIDATES: [Candidate; 10] = [
    Candidate {
        name: "weft",
        rank: Rank::Ours,
        make: weft::make,
    },
    Candidate {
        name: "weft-vxlan",
        rank: Rank::Bound,
        make: weft::make_vxlan,
    },
    Candidate {
        name: "wireguard-go",
        rank: Rank::Peer,
        make: wireguard::make_go,
    },
    Candidate {
        name: "gotatun",
        rank: Rank::Peer,
        make: wireguard::make_gotatun,
    },
    Candidate {
        name: "boringtun",
        rank: Rank::Peer,
        make: wireguard::make_boringtun,
    },
    Candidate {
        name: "nebula",
        rank: Rank::Peer,
        make: nebula::make,
    },
    Candidate {
        name: kernel::ESP,
        rank: Rank::Bound,
        make: weft::make_esp,
    },
    Candidate {
        name: kernel::WIREGUARD,
        rank: Rank::Peer,
        make: wireguard::make_kernel,
    },
    Candidate {
        name: "bare",
        rank: Rank::Bound,
        make: bare::make,
    },
    Candidate {
        name: "vxlan",
        rank: Rank::Bound,
        make: kernel::make_vxlan,
    },
];
