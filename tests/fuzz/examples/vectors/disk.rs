//! Stored state of a host after two hosts founded and joined a cluster, created objects of every
//! kind and removed some of them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use weft_core::node::{Command, Input, Reply, Start, cluster_of};
use weft_core::store::{Stored, Table};
use weft_core::token::Token;
use weft_fuzz::scene::{Host, Received, commands, label, talk};
use weft_fuzz::vectors::{Entry, table_name};
use weft_model::control::TokenRequest;
use weft_model::objects::{
    ALLOW_FROM_LABEL, ALLOW_LABEL, Attached, CheckResult, Condition, EndpointKind, Engine, Groups,
    LIMIT_EGRESS_LABEL, ModeSpec, NetworkSpec, PolicyChange, PolicyMode, ServiceSpec, Target,
};
use weft_model::{AddressPlan, ClusterId, EndpointId, Now, Secret};

/// Result of the run.
pub(crate) struct Played {
    pub(crate) cluster: ClusterId,
    pub(crate) secret: Secret<32>,
    pub(crate) disk: Stored,
    pub(crate) received: Received,
    pub(crate) tokens: Vec<Entry>,
    /// The services as seen by the first host.
    pub(crate) services: Vec<ServiceSpec>,
    /// The daemon's row of the first host's container.
    pub(crate) attachment: Vec<u8>,
}

impl Played {
    pub(crate) fn new() -> Self {
        let range = AddressPlan::DEFAULT_RANGE;
        let mut one = Host::begin(1, Start::Found { range }, Stored::default(), Now::default());
        one.pass(Duration::from_secs(1));
        let tokens = token_requests().map(|(note, request)| invitation(&mut one, note, request));
        let token = Token::parse(&tokens[0].text).expect("just made");
        commands(&mut one);
        let two = Start::Join {
            token: Box::new(token),
            in_use: Vec::new(),
            key_is_new: false,
        };
        let two = Host::begin(2, two, Stored::default(), Now(Duration::from_secs(1)));
        let mut hosts = [one, two];
        let mut received = Received::default();
        talk(&mut hosts, &mut received, Duration::from_secs(5));
        commands(&mut hosts[1]);
        talk(&mut hosts, &mut received, Duration::from_secs(3));
        let service = ServiceSpec {
            proxy_protocol: Some(true),
            ..crate::records::reported().spec
        };
        hosts[0].input(Input::Command(4, Command::CreateService(service)));
        describe(&mut hosts[0]);
        set_policy(&mut hosts[0]);
        let passing = attach(&mut hosts[0], EndpointKind::Container, BTreeMap::new());
        let name = label("printer-1");
        for (id, command) in [
            (1, Command::Release(passing)),
            (2, Command::RemoveName(name.into(), None)),
        ] {
            hosts[0].input(Input::Command(id, command));
        }
        talk(&mut hosts, &mut received, Duration::from_secs(1));
        // The other host does not learn of it, so the first one has two secrets.
        succeed(&mut hosts[0], Command::ReplaceSecret);
        let mut disk = hosts[0].disk.clone();
        let (id, attachment) = attachment(&mut hosts[0]);
        disk.0
            .insert(Table::Attachments.key(&[&id.0]), attachment.clone());
        let network = br#"{"network":"net-1","engine_gateway":true}"#;
        let id = "4f".repeat(32);
        disk.0.insert(
            Table::EngineNetworks.key(&[id.as_bytes()]),
            network.to_vec(),
        );
        let view = hosts[0].node.view().expect("a member has one");
        let services = view.services.iter().map(|service| service.spec.clone());
        let row = disk.get(Table::Cluster, &[b"cluster"]);
        let secret = row.expect("a member's disk has it")[17..49].try_into();
        Self {
            cluster: cluster_of(&disk)
                .ok()
                .flatten()
                .expect("a member's disk has it"),
            secret: Secret::new(secret.expect("32 bytes")),
            disk,
            received,
            tokens: tokens.into(),
            services: services.collect(),
            attachment,
        }
    }

    pub(crate) fn rows(&self) -> Vec<Entry> {
        let rows = self.disk.0.iter().map(|(key, value)| Entry {
            note: table_name(key).to_owned(),
            ..Entry::new(&format!("row {}", hex(key)), (), value)
        });
        rows.collect()
    }
}

fn hex(bytes: &[u8]) -> String {
    Entry::new("", (), bytes).text
}

fn token_requests() -> [(&'static str, TokenRequest); 3] {
    let request = |uses| TokenRequest {
        ttl_secs: 24 * 3600,
        uses,
        reusable: uses == 0,
        ..TokenRequest::default()
    };
    let limited = TokenRequest {
        no_publish: true,
        no_invite: true,
        ephemeral: true,
        ..request(1)
    };
    [
        ("for one host", request(1)),
        ("for any number until it expires", request(0)),
        ("for an ephemeral host with fewer rights", limited),
    ]
}

fn invitation(host: &mut Host, note: &str, request: TokenRequest) -> Entry {
    host.input(Input::Command(1, Command::MintToken(request)));
    match host.replies.pop() {
        Some((1, Ok(Reply::Token(text)))) => Entry {
            name: format!("token {note}"),
            note: format!("{:?}", Token::parse(&text).expect("just made").body()),
            text,
        },
        other => panic!("no invitation: {other:?}"),
    }
}

fn attach(host: &mut Host, kind: EndpointKind, labels: BTreeMap<String, String>) -> EndpointId {
    let command = Command::Attach {
        kind,
        names: vec![label("passing")],
        network: label("default"),
        ip: None,
        labels,
    };
    host.input(Input::Command(3, command));
    match host.replies.pop() {
        Some((3, Ok(Reply::Attached(endpoint)))) => endpoint.id,
        other => panic!("not attached: {other:?}"),
    }
}

/// The host reports a container's health and opens ports of its own while it is drained.
fn describe(host: &mut Host) {
    let ready = CheckResult {
        condition: Condition::Ready,
        why: None,
        has_declined: false,
    };
    let failing = CheckResult::failing("port 8080: connection refused");
    let found = BTreeMap::from([(label("shop"), failing), (label("shop-1"), ready)]);
    let id = attach(host, EndpointKind::Container, BTreeMap::new());
    host.input(Input::Command(5, Command::SetHealth { id, found }));
    let ports = BTreeMap::from([(ALLOW_LABEL.to_owned(), "5432,53/udp,2377@hosts".to_owned())]);
    let id = attach(host, EndpointKind::Host, ports);
    host.input(Input::Command(6, Command::Drain { id, begins: true }));
}

/// Runs a command that needs no other host.
fn succeed(host: &mut Host, command: Command) {
    host.input(Input::Command(7, command));
    let reply = host.replies.pop();
    assert!(matches!(reply, Some((7, Ok(_)))), "{reply:?}");
}

/// The host adds rules, changes the settings of networks, and starts a container with the labels
/// for these features.
fn set_policy(host: &mut Host) {
    for (_, rule) in crate::records::rules() {
        succeed(host, Command::ChangePolicy(vec![PolicyChange::Allow(rule)]));
    }
    let [(_, removed), ..] = crate::records::rules();
    succeed(
        host,
        Command::ChangePolicy(vec![PolicyChange::Remove(removed)]),
    );
    let enforce = Command::ChangePolicy(vec![PolicyChange::Mode(ModeSpec {
        network: label("net-1"),
        mode: PolicyMode::Enforce,
    })]);
    succeed(host, enforce);
    succeed(host, Command::SetMulticast(label("net-2"), false));
    let internal = NetworkSpec {
        name: label("back"),
        prefix_len: None,
        subnet: None,
        internal: true,
        multicast: None,
        docker_name: None,
    };
    succeed(host, Command::CreateNetwork(internal, Vec::new()));
    let labels = [
        (ALLOW_FROM_LABEL, "web:5432, tier=job"),
        (LIMIT_EGRESS_LABEL, "50mbit"),
    ];
    let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let id = attach(host, EndpointKind::Container, labels.into());
    let groups = Groups::Listed([IpAddr::from([239, 1, 2, 3])].into());
    host.input(Input::Command(8, Command::SetGroups { id, groups }));
}

/// The daemon's row of the host's container as JSON. The daemon's own test reads and writes it
/// again.
fn attachment(host: &mut Host) -> (EndpointId, Vec<u8>) {
    #[derive(serde::Serialize)]
    struct Namespace {
        boot: &'static str,
        inode: u64,
    }
    #[derive(serde::Serialize)]
    struct Again {
        engine: Engine,
        labels: BTreeMap<String, String>,
    }
    #[derive(serde::Serialize)]
    struct Row {
        attached: Attached,
        target: Target,
        container_id: Option<String>,
        namespace: Namespace,
        own_name_servers: bool,
        again: Again,
        kept_for: String,
    }
    let view = host.node.view().expect("a member has one");
    let mut own = view.endpoints.iter().filter(|e| e.node == view.me);
    let endpoint = own.next().expect("it has a container");
    let attached = Attached {
        id: endpoint.id,
        ip: endpoint.ip,
        ip6: view.plan.v6(endpoint.ip),
        gateway: [169, 254, 77, 1].into(),
        gateway6: "fe80::1".parse().expect("an address"),
        ifname: "eth0".to_owned(),
        mac: "02:00:00:00:00:01".to_owned(),
        veth: "wv0102030405".to_owned(),
        mtu: 9000,
        dns: view.plan.dns4(),
        domain: "weft.internal".to_owned(),
        names: endpoint.names.clone(),
        network: endpoint.network.clone(),
    };
    let row = Row {
        attached,
        target: Target::Pid(812),
        container_id: Some("01234567".repeat(8)),
        namespace: Namespace {
            boot: "0b5d7d0e-8f4c-4f3b-9d5e-1c2b3a4d5e6f",
            inode: 4_026_532_008,
        },
        own_name_servers: true,
        again: Again {
            engine: Engine::Podman,
            labels: endpoint.labels.to_map(),
        },
        kept_for: "89abcdef".repeat(8),
    };
    let row = serde_json::to_vec(&row).expect("plain data always encodes");
    (endpoint.id, row)
}
