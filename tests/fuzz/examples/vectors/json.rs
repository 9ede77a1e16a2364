//! JSON that daemons and plugins exchange or store for the next daemon: one of every kind, with
//! every field.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use serde::Serialize;
use weft_fuzz::scene::{identity, label};
use weft_fuzz::vectors::Json;
use weft_model::control::{Subject, SubjectKind};
use weft_model::diagnostics::bench::{FarEnd, Served};
use weft_model::diagnostics::mesh::Reached;
use weft_model::diagnostics::placement::PairTraffic;
use weft_model::diagnostics::{
    DetailsPart, Observations, PathCheck, PathRole, Question, Readers, Step,
};
use weft_model::events::Event;
use weft_model::objects::{
    BackendPorts, DetachRequest, DeviceRow, Presence, Sent, Span, UnmatchedRow, Which,
};
use weft_model::ports::rows::{Closure, HostRow, Opening, PortState, Publication};
use weft_model::reach::Traffic;
use weft_model::routing::Routes;
use weft_model::{EndpointId, Proto};

const ENDPOINT: EndpointId = EndpointId([7; 8]);
const WEB: Ipv4Addr = Ipv4Addr::new(10, 32, 0, 1);
const SHOP: Ipv4Addr = Ipv4Addr::new(10, 47, 0, 2);

/// One line of JSON for each.
pub(crate) fn lines<T: Serialize>(all: &[T]) -> String {
    let line = |one| serde_json::to_string(one).expect("plain data always encodes") + "\n";
    all.iter().map(line).collect()
}

pub(crate) fn exchanged() -> Vec<Json> {
    let questions = questions().into_iter().map(Json::Question);
    questions.chain(answers()).collect()
}

fn questions() -> Vec<Question> {
    let to = IpAddr::from(SHOP);
    let begins = |name: Option<&str>, traffic| PathRole::Begins {
        name: name.map(str::to_owned),
        to,
        traffic,
    };
    let answers = |back, traffic, through| PathRole::Answers {
        back,
        traffic,
        through,
    };
    let parts = [
        begins(Some("shop"), Traffic::Port(Proto::Tcp, 80)),
        begins(None, Traffic::Echo),
        answers(
            Some(WEB.into()),
            Traffic::Port(Proto::Udp, 53),
            Some((label("shop"), 80)),
        ),
        answers(None, Traffic::Echo, None),
        PathRole::Passes,
    ];
    let paths = parts.map(|part| {
        Question::CheckPath(PathCheck {
            endpoint: ENDPOINT,
            part,
        })
    });
    let [(_, rule), ..] = crate::records::rules();
    let backends = vec![BackendPorts {
        ip: WEB,
        ports: Span::new(Proto::Tcp, 80, 2),
    }];
    let others = [
        Question::Events { after: 41 },
        Question::Paths { after: None },
        Question::Paths {
            after: Some(identity(2).id().short()),
        },
        Question::Traffic { after: None },
        Question::Traffic {
            after: Some((WEB, None)),
        },
        Question::Traffic {
            after: Some((WEB, Some(SHOP))),
        },
        Question::Open { endpoint: None },
        Question::Open {
            endpoint: Some(ENDPOINT),
        },
        Question::Unmatched { after: None },
        Question::Unmatched { after: Some(rule) },
        Question::Routes {
            after: Some(ENDPOINT),
        },
        Question::Details {
            endpoint: ENDPOINT,
            offset: 1000,
        },
        Question::Readers,
        Question::Devices {
            after: Some(ENDPOINT),
        },
        Question::Status { skip: 1 },
        Question::Ports {
            after: ports().pop().map(Box::new),
        },
        Question::Map { after: Some(7) },
        Question::Load {
            backends: backends.clone(),
        },
        Question::Sent { backends },
        Question::Bench(FarEnd {
            from: WEB,
            key: "0123456789abcdef".repeat(2),
            seconds: 10,
        }),
    ];
    paths.into_iter().chain(others).collect()
}

fn ports() -> Vec<HostRow> {
    let address = IpAddr::from([192, 0, 2, 1]);
    let open = PortState::Open(Opening {
        public: true,
        nat: false,
        only_at: vec![address],
        firewall: None,
    });
    let closed = PortState::Closed(Closure {
        code: "program".to_owned(),
        reason: "nginx (pid 812)".to_owned(),
        at: Some(address),
        firewall: None,
    });
    let row = |state| HostRow {
        publication: Publication {
            ports: Span::new(Proto::Tcp, 80, 2),
            address: Some(address),
            leads_to: "web".to_owned(),
            service: Some(label("web")),
            project: Some("shop".to_owned()),
        },
        state,
    };
    vec![row(open), row(closed)]
}

fn answers() -> Vec<Json> {
    let step = |ok: bool| Step {
        step: "listener".to_owned(),
        subject: (!ok).then(|| Subject {
            kind: SubjectKind::Container,
            name: "web-1".to_owned(),
        }),
        place: "web-1 on host-1".to_owned(),
        ok,
        text: "nothing listens at port 8080".to_owned(),
        fault: (!ok).then(|| "no-listener".to_owned()),
        since: (!ok).then_some(1_800_000_000),
        repair_by: (!ok).then(|| "host-1".to_owned()),
        repair: (!ok).then(|| "weft run --name web -- CMD".to_owned()),
    };
    let reached = |by: Option<&str>| Reached {
        detour: by.map(|_| "the direct path loses 10 %".to_owned()),
        to: identity(2).id().short(),
        by: by.map(str::to_owned),
        relay: by.map(|_| identity(3).id().short()),
        tcp: by.is_some(),
        rtt: by.map(|_| 812),
        loss: by.map(|_| 3),
    };
    let talk = |there| PairTraffic {
        here: WEB,
        there,
        bytes: 1 << 40,
    };
    let left = [
        Which::Id(ENDPOINT),
        Which::Container("weft/0123456789ab".to_owned(), "eth0".to_owned()),
    ];
    let unmatched = crate::records::rules().map(|(_, rule)| UnmatchedRow {
        rule,
        networks: [label("blue"), label("default")].into(),
        connections: 3,
        last: 1_800_000_000,
        counted_as: None,
        unnamed: false,
        refused: false,
    });
    let refused = UnmatchedRow {
        refused: true,
        ..unmatched[0].clone()
    };
    let qualified = UnmatchedRow {
        rule: crate::records::qualified_rule(),
        counted_as: Some(unmatched[0].rule.clone()),
        ..unmatched[0].clone()
    };
    let devices = [
        (Presence::Connected, Some(12)),
        (Presence::Disconnected, Some(600)),
        (Presence::Revoked, None),
        (Presence::Unknown, None),
    ];
    let devices = devices.map(|(state, handshake_age_secs)| {
        let row = DeviceRow {
            state,
            handshake_age_secs,
        };
        (ENDPOINT, row)
    });
    let mut answers = vec![
        Json::Way(Observations {
            steps: vec![step(true), step(false)],
            rtt_micros: Some(812),
        }),
        Json::Way(Observations::default()),
        Json::Events(events()),
        Json::Paths(vec![reached(Some("udp")), reached(None)]),
        Json::Talks(vec![talk(Some(SHOP)), talk(None)]),
        Json::Open(17),
        Json::Unmatched(unmatched.into()),
        Json::Unmatched(vec![refused]),
        Json::Unmatched(vec![qualified]),
        Json::Devices(devices.into()),
        Json::Ports(ports()),
        Json::Load(vec![Some(17), None]),
        Json::Sent(vec![Sent {
            total: 40,
            refused: 2,
        }]),
        Json::Bench(Served { port: 40_001 }),
        Json::Routes(vec![Routes {
            endpoints: vec![ENDPOINT],
            to_cluster: Some(ENDPOINT),
            to_services: Some(ENDPOINT),
            to_outside: None,
        }]),
        Json::Details(DetailsPart {
            revision: 7,
            length: 2,
            text: "{}".to_owned(),
        }),
        Json::Readers(Readers {
            current: 9,
            oldest: Some(8),
        }),
    ];
    answers.extend(left.map(|which| Json::Left(DetachRequest { which })));
    answers
}

pub(crate) fn events() -> Vec<Event> {
    let event = |seq, event: &str, text: &str, fields: BTreeMap<String, String>| Event {
        seq,
        time_ms: 1_800_000_000_000 + seq,
        node: "host-1".to_owned(),
        node_id: identity(1).id().short(),
        event: event.to_owned(),
        text: text.to_owned(),
        fields,
    };
    let peer = BTreeMap::from([("peer".to_owned(), "host-2".to_owned())]);
    vec![
        event(41, "stopped", "weft ends on this host", BTreeMap::new()),
        event(42, "node-down", "host-2 is down", peer),
    ]
}
