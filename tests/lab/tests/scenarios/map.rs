//! `weft flows --cluster`: the data of the map, as a third host gets it.

use serde_json::{Value, json};
use weft_lab::{Container, Host, Lab, Spawned};

use crate::external::attach;
use crate::external::wireguard::Tunnel;

/// The label that puts a container into a Compose project.
pub(crate) fn project(name: &str) -> String {
    format!("com.docker.compose.project={name}")
}

fn request_loop(server: &str) -> String {
    format!(
        "while :; do curl -gs --max-time 1 'http://{server}/bytes/20000' >/dev/null; sleep 0.2; done"
    )
}

/// Sends requests for ever. Each connection is over within milliseconds.
pub(crate) fn requests(client: &Container, host: &Host, server: &str) -> Spawned {
    let name = format!("requests-{}-{server}", client.name());
    client.spawn(host, &name, &["sh", "-c", &request_loop(server)])
}

pub(crate) fn map(host: &Host) -> Value {
    host.weft(&["flows", "--cluster", "--json"]).json()
}

/// Returns each arrow as `FROM > TO PORT/PROTO STATE`.
pub(crate) fn arrows(map: &Value) -> Vec<String> {
    let arrows = map["arrows"].as_array().unwrap().iter();
    Vec::from_iter(arrows.map(|arrow| {
        let [from, to, proto, state] =
            ["from", "to", "proto", "state"].map(|key| arrow[key].as_str().unwrap());
        format!("{from} > {to} {}/{proto} {state}", arrow["port"])
    }))
}

/// Waits until the map has exactly these arrows, and returns them in this order.
fn wait_for<const N: usize>(lab: &Lab, host: &Host, expected: [&str; N]) -> [Value; N] {
    let mut found = Value::Null;
    let comes = lab.becomes_true(30, || {
        found = map(host);
        let arrows = arrows(&found);
        arrows.len() == N
            && expected
                .iter()
                .all(|one| arrows.iter().any(|arrow| arrow == one))
    });
    let arrows = arrows(&found);
    assert!(comes, "{arrows:#?}");
    expected
        .map(|one| found["arrows"][arrows.iter().position(|arrow| arrow == one).unwrap()].clone())
}

#[test]
fn services_and_published_ports_lead_to_the_box_of_their_replicas() {
    let lab = Lab::new("map");
    let [h1, h2, h3] = lab.trio();
    let shop = ["--name", "web", "--label", &project("shop")];
    let _webs = [&h2, &h3].map(|host| host.serve_with(&format!("web-{}", host.name()), &shop));
    let create =
        Vec::from_iter("service create web --port 80 --port 80/udp --publish 8080:80".split(' '));
    let service = h1.weft(&[&create[..], &["--json"]].concat()).json();
    let vip = format!("{}:80", service["vip"].as_str().unwrap());
    let [holder, short, indirect, lost] =
        ["holder", "short", "indirect", "lost"].map(|name| h2.serve(name, &[]));
    lab.wait("the service answers", 20, || {
        holder.ask("tcp", &vip).is_ok()
    });

    let published = format!("{}:8080", h3.v4());
    let laptop = lab.client("laptop", h1.subnet());
    let _traffic = [
        holder.spawn_tool(&h2, "hold", &["hold", &vip]),
        holder.spawn_tool(&h2, "tick", &["tick", &vip, "200"]),
        requests(&short, &h2, "web"),
        requests(&indirect, &h2, &published),
        requests(&lost, &h2, "web-h3:81"),
        h2.spawn("program", &["sh", "-c", &request_loop(&published)]),
        laptop.spawn("visits", &["sh", "-c", &request_loop(&published)]),
    ];
    let [
        held,
        brief,
        through_port,
        of_host,
        of_outside,
        datagrams,
        failing,
    ] = wait_for(
        &lab,
        &h1,
        [
            "containers:holder > project:shop/web 80/tcp allowed",
            "containers:short > project:shop/web 80/tcp allowed",
            "containers:indirect > project:shop/web 80/tcp allowed",
            "host:h2 > project:shop/web 80/tcp allowed",
            "clients:outside clients > project:shop/web 80/tcp allowed",
            "containers:holder > project:shop/web 80/udp allowed",
            "containers:lost > project:shop/web 81/tcp failing",
        ],
    );

    // Both of its hosts report it.
    assert_eq!(
        (&held["open"], &held["through"]),
        (&json!(1), &json!(["service web:80"]))
    );
    assert_eq!(
        (&datagrams["open"], &datagrams["sent_per_sec"]),
        (&json!(1), &Value::Null)
    );
    assert_eq!(through_port["through"], json!(["published port 8080"]));
    for arrow in [&brief, &through_port, &of_host, &of_outside] {
        let new = arrow["new_per_sec"].as_f64().unwrap();
        let each = arrow["received_per_sec"].as_f64().unwrap() / new;
        assert!(
            new <= 6.0 && (15_000.0..25_000.0).contains(&each),
            "{arrow:#}"
        );
        h1.paste(arrow["why"].as_str().unwrap()).ok();
    }
    h1.paste(failing["why"].as_str().unwrap()).fails_with(1);

    let text = h1.weft(&["flows", "--cluster", "short"]).ok();
    let lines = Vec::from_iter(
        text.lines()
            .take_while(|line| !line.is_empty())
            .map(|line| Vec::from_iter(line.split_whitespace().take(3))),
    );
    assert_eq!(
        lines,
        [["FROM", "TO", "PORT"], ["short", "shop/web", "80/tcp"]]
    );
    assert!(text.contains("not shown: ping"), "{text}");
}

#[test]
fn targets_devices_and_outside_servers_have_boxes_and_commands_that_allow_them() {
    let lab = Lab::new("map-outside");
    let [h1, h2] = lab.pair();
    let machine = lab.client("machine", h1.subnet());
    let _server = machine.spawn_tool("serve", &["serve", "--name", "machine"]);
    attach(&h1, &format!("--outside {} --name nas", machine.v4()));
    let device = attach(&h1, "--wireguard --name phone");
    let phone = lab.client("phone", h1.subnet());
    let _tunnel = Tunnel::up(&phone, device["configuration"].as_str().unwrap());
    let app = h2.serve("app", &[]);
    h1.weft(&["policy", "enforce", "default"]).ok();

    let _traffic = [
        requests(&app, &h2, "nas"),
        requests(&app, &h2, &format!("[{}]", machine.v6())),
        phone.spawn(
            "visits",
            &["sh", "-c", &request_loop(&app.ip().to_string())],
        ),
    ];
    let with_state = |state| {
        [
            "containers:app > target:nas",
            "containers:app > servers:outside servers",
            "device:phone > containers:app",
        ]
        .map(|ends| format!("{ends} 80/tcp {state}"))
    };
    let refused = wait_for(
        &lab,
        &h2,
        with_state("refused").each_ref().map(String::as_str),
    );
    let text = h2.weft(&["flows", "--cluster"]).ok();
    for arrow in &refused {
        let allow = arrow["allow"][0].as_str().unwrap();
        assert!(text.contains(allow) && text.contains("refused ("), "{text}");
        h2.paste(allow).ok();
    }

    // Not only after the minute for which the refusals are reported.
    lab.wait("the rules let traffic pass", 8, || {
        let allowed = wait_for(
            &lab,
            &h2,
            with_state("allowed").each_ref().map(String::as_str),
        );
        allowed.iter().all(|arrow| {
            arrow["received_per_sec"].as_u64() > Some(1000) && arrow["rules"][0].is_string()
        })
    });
    for arrow in &refused {
        h2.paste(arrow["why"].as_str().unwrap()).ok();
    }
}

#[test]
fn an_attempt_at_a_closed_port_is_not_blamed_on_a_later_policy() {
    let lab = Lab::new("map-later");
    let [h1, h2] = lab.pair();
    let (app, db) = (h1.serve("app", &[]), h2.serve("db", &[]));
    let arrows = || h1.weft(&["flows", "--cluster"]).ok();
    lab.wait("the attempt is shown", 30, || {
        !crate::policy::reaches(&app, &format!("{}:81", db.ip())) && arrows().contains("failing")
    });

    h1.weft(&["policy", "enforce", "default"]).ok();
    lab.wait("nothing was refused", 20, || arrows().contains("no rule"));
}

#[test]
fn refused_hanging_and_stuck_connections_fail() {
    let lab = Lab::new("map-failing");
    let [h1, h2] = lab.pair();
    let [refused, hanging, stuck, idle] =
        ["refused", "hanging", "stuck", "idle"].map(|name| h1.serve(name, &[]));
    let db = h2.serve("db", &[]);
    let to = format!("{}:80", db.ip());
    lab.wait("it answers", 20, || idle.ask("tcp", &to).is_ok());

    let _idle = idle.spawn_tool(&h1, "idle", &["crowd", &to, "1"]);
    let sending = format!(
        "while printf x; do sleep 0.2; done | busybox nc {} 84",
        db.ip()
    );
    let _server = db.spawn(
        &h2,
        "sink",
        &["busybox", "nc", "-ll", "-p", "84", "-e", "cat"],
    );
    let _stuck = stuck.spawn(
        &h1,
        "stuck",
        &["sh", "-c", &format!("while sleep 0.2; do {sending}; done")],
    );
    let arrow = |client: &str, port: u16, state: &str| {
        format!("containers:{client} > containers:db {port}/tcp {state}")
    };
    wait_for(
        &lab,
        &h1,
        [
            &arrow("idle", 80, "allowed"),
            &arrow("stuck", 84, "allowed"),
        ],
    );

    let rules = "table inet test { chain input { type filter hook input priority 0; tcp dport 83-84 drop; }; }";
    db.run(&["nft", rules]).ok();
    let _hanging = hanging.spawn(
        &h1,
        "hanging",
        &["busybox", "nc", &db.ip().to_string(), "83"],
    );
    // One attempt each, with a connect that blocks.
    for (server, port) in [(db.ip().to_string(), "81"), (db.ip6().to_string(), "82")] {
        refused.run(&["busybox", "nc", &server, port]).fails_with(1);
    }
    wait_for(
        &lab,
        &h1,
        [
            &arrow("idle", 80, "allowed"),
            &arrow("refused", 81, "failing"),
            &arrow("refused", 82, "failing"),
            &arrow("hanging", 83, "failing"),
            &arrow("stuck", 84, "failing"),
        ],
    );

    h2.isolate();
    lab.wait("a connection to a dead host fails", 60, || {
        arrows(&map(&h1)).contains(&arrow("idle", 80, "failing"))
    });
}

#[test]
fn an_unknown_name_is_an_error_but_an_idle_container_or_host_is_not() {
    let lab = Lab::new("map-names");
    let [h1, _h2] = lab.pair();
    let _app = h1.serve("app", &[]);

    for name in ["app", "h2"] {
        h1.weft(&["flows", "--cluster", name]).ok();
    }
    h1.weft(&["flows", "--cluster", "apq"]).fails_with(1);
}

#[test]
fn a_lan_is_one_box() {
    let lab = Lab::new("map-lan");
    let [h1, h2] = lab.pair();
    let machine = lab.client("machine", h1.subnet());
    attach(&h1, &format!("--lan {}/32 --name office", machine.v4()));
    let route = [
        "ip",
        "route",
        "add",
        "10.32.0.0/12",
        "via",
        &h1.v4().to_string(),
    ];
    machine.run(&route).ok();
    let app = h2.serve("app", &[]);

    let _visits = machine.spawn(
        "visits",
        &["sh", "-c", &request_loop(&app.ip().to_string())],
    );
    let [arrow] = wait_for(&lab, &h1, ["lan:office > containers:app 80/tcp allowed"]);
    h1.paste(arrow["why"].as_str().unwrap()).ok();
}

#[test]
fn a_silent_host_is_named_and_its_servers_report_for_it() {
    let lab = Lab::new("map-silent");
    let [h1, h2, h3] = lab.trio();
    let db = h2.serve("db", &[]);
    let to = format!("{}:80", db.ip());
    let client = h3.serve("client", &[]);
    lab.wait("it answers", 20, || client.ask("tcp", &to).is_ok());
    let _held = client.spawn_tool(&h3, "crowd", &["crowd", &to, "1"]);
    let expected = ["containers:client > containers:db 80/tcp allowed"];
    wait_for(&lab, &h1, expected);
    assert_eq!(map(&h1)["missing"], json!({}));

    h3.isolate();
    let silent = map(&h1);
    assert!(silent["missing"]["h3"].is_string(), "{silent:#}");
    assert_eq!(arrows(&silent), expected);
    let text = h1.weft(&["flows", "--cluster"]).ok();
    assert!(text.contains("connections of h3 may be missing"), "{text}");
}

#[test]
fn hosts_measure_only_while_somebody_asks() {
    let lab = Lab::new("map-idle");
    let [h1, h2] = lab.pair();
    let app = h2.serve("app", &[]);
    // A measuring daemon subscribes to the ended sockets of each container (NETLINK_SOCK_DIAG).
    let is_measured = || {
        let sockets = app.run(&["cat", "/proc/net/netlink"]).ok();
        sockets.lines().any(|line| {
            let fields = Vec::from_iter(line.split_whitespace());
            fields[1] == "4" && fields[3] != "00000000"
        })
    };

    assert!(!is_measured());
    map(&h1);
    assert!(is_measured());
    lab.wait("the measurement ends", 60, || !is_measured());
}
