//! The list of the cluster's containers in Docker's API.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use serde_json::Value;
use weft_lab::{Host, Lab, Out};

use crate::labels::{HASH, flags, many_labels, words};
use crate::scan::inside;

pub(crate) fn socket(host: &Host) -> String {
    host.run_dir()
        .join("cluster/docker.sock")
        .display()
        .to_string()
}

fn request(host: &Host, method: &str, path: &str) -> Out {
    let url = format!("http://docker/v1.54{path}");
    host.run(&[
        "curl",
        "-sS",
        "--fail-with-body",
        "-X",
        method,
        "--unix-socket",
        &socket(host),
        &url,
    ])
}

/// Returns `NAME STATUS` of each container in order, or `None` if there is no list.
pub(crate) fn listed(host: &Host) -> Option<Vec<String>> {
    let rows: Vec<Value> =
        serde_json::from_str(&request(host, "GET", "/containers/json").stdout).ok()?;
    let mut rows = Vec::from_iter(
        rows.iter()
            .map(|row| format!("{} {}", row["Names"][0], row["Status"]).replace(['"', '/'], "")),
    );
    rows.sort();
    Some(rows)
}

pub(crate) fn lists(lab: &Lab, host: &Host, rows: &[&str]) {
    assert!(
        lab.becomes_true(40, || listed(host).is_some_and(|listed| listed == rows)),
        "{:?} instead of {rows:?}",
        listed(host)
    );
}

#[test]
fn the_list_is_whole_read_only_and_follows_the_cluster() {
    let lab = Lab::new("docker-api");
    let subnet = lab.subnet("a");
    let [h1, h2] = lab.pair_with(&subnet, [&["--docker-api"], &[]]);
    let guest = lab.host("guest", &subnet);
    guest.up(&["--docker-api", "--join", &h1.token(&["--no-publish"])]);
    let _claimer = guest.serve("claimer", &[]);
    let (_own, web) = (
        h1.serve("own", &[]),
        h2.serve_with("web", &flags(&many_labels(), "-p 8080:80")),
    );
    let both = ["own Up on h1 (healthy)", "web Up on h2 (healthy)"];
    lists(&lab, &h1, &both);
    assert!(
        !std::path::Path::new(&socket(&h2)).exists(),
        "it is off by default"
    );
    assert!(
        request(&guest, "GET", "/containers/json")
            .stdout
            .contains("may not publish")
    );
    assert!(
        request(&h1, "POST", "/containers/web/stop")
            .stdout
            .contains("read-only")
    );
    let inspected = request(&h1, "GET", "/containers/web/json").json();
    for label in many_labels() {
        let (key, value) = label["--label=".len()..].split_once('=').unwrap();
        assert_eq!(inspected["Config"]["Labels"][key], value);
    }
    assert_eq!(
        inspected["NetworkSettings"]["Networks"]["weft"]["IPAddress"],
        web.ip().to_string()
    );
    assert_eq!(
        inspected["NetworkSettings"]["Ports"]["80/tcp"][0]["HostPort"],
        "8080"
    );

    std::thread::scope(|scope| {
        let restarts = scope.spawn(|| [&h1, &h2].map(|host| host.weft(&["restart"]).ok()));
        while !restarts.is_finished() {
            assert_eq!(
                listed(&h1).map_or(2, |rows| rows.len()),
                2,
                "a partial list"
            );
        }
    });
    lists(&lab, &h1, &both);
    let mut events = h1.spawn(
        "events",
        &[
            "curl",
            "-sN",
            "-D-",
            "--unix-socket",
            &socket(&h1),
            "http://docker/events",
        ],
    );
    events.wait_for("200 OK", Duration::from_secs(20));
    h1.weft(&["stop", "own"]).ok();
    events.wait_for("\"die\"", Duration::from_secs(20));
    assert!(events.stdout().contains("health_status: unhealthy"));
    h2.isolate();
    lists(&lab, &h1, &["web Up on h2 (unhealthy)"]);
}

/// Subscribes to events. Returns `None` if the daemon closes the connection.
fn subscribe(socket: &str) -> Option<UnixStream> {
    let mut stream = UnixStream::connect(socket).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(30)))
        .unwrap();
    stream
        .write_all(b"GET /events HTTP/1.1\r\nHost: docker\r\n\r\n")
        .ok()?;

    let mut status = [0; 12];
    stream.read_exact(&mut status).ok()?;
    assert_eq!(&status, b"HTTP/1.1 200");
    Some(stream)
}

#[test]
fn one_container_leaves_client_slots_for_its_neighbours() {
    let lab = Lab::new("docker-slots");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&["--docker-api"]);
    let greedy = host.serve("greedy", &[]);
    let proxy = host.serve("proxy", &[]);
    let both = ["greedy Up on h1 (healthy)", "proxy Up on h1 (healthy)"];
    lists(&lab, &host, &both);

    let socket = socket(&host);
    let open: Vec<_> = inside(&greedy, || {
        (0..256).filter_map(|_| subscribe(&socket)).collect()
    });
    assert_eq!(open.len(), 64);
    assert!(inside(&proxy, || subscribe(&socket)).is_some());
    lists(&lab, &host, &both);

    drop(open);
    lab.wait("its share is free again", 20, || {
        inside(&greedy, || subscribe(&socket)).is_some()
    });
}

#[test]
fn prometheus_scrapes_a_container_of_another_host() {
    let lab = Lab::new("docker-sd");
    let [h1, h2] = lab.pair_with(&lab.subnet("a"), [&["--docker-api"], &[]]);
    let serve = [
        &Host::binary("lab-tool"),
        "web",
        "requests 7\n",
        "80",
        "/nowhere",
    ];
    let _web = weft_lab::Container::start(
        &h2,
        "web",
        &["--label", "scrape=yes", "--label", HASH],
        &serve,
    );
    let _other = h2.serve("other", &[]);
    let discovery = format!(
        "{{host: 'unix://{}', refresh_interval: 1s, filters: [{{name: label, values: [scrape=yes]}}]}}",
        socket(&h1)
    );
    let file = h1.dir().join("prometheus.yml");
    std::fs::write(&file, format!("scrape_configs: [{{job_name: all, scrape_interval: 2s, docker_sd_configs: [{discovery}]}}]")).unwrap();
    let line = format!(
        "prometheus --config.file={0} --storage.tsdb.path={0}.data --web.listen-address=127.0.0.1:9090",
        file.display()
    );
    let _prometheus = h1.spawn("prometheus", &words(&line));
    let get = |path: &str| {
        h1.run(&[
            "curl",
            "-s",
            &format!("http://127.0.0.1:9090/api/v1/{path}"),
        ])
    };
    lab.wait("it has the metric", 60, || {
        get("query?query=requests").stdout.contains("\"7\"")
    });
    let targets = get("targets").json()["data"]["activeTargets"].clone();
    assert_eq!(targets.as_array().unwrap().len(), 1);
    assert_eq!(
        targets[0]["discoveredLabels"]["__meta_docker_network_name"],
        "weft"
    );
}

#[test]
#[ignore = "a measurement: cargo test --workspace --release --test scenarios measure_a_thousand -- --ignored --nocapture"]
fn measure_a_thousand_listed_containers() {
    let lab = Lab::new("docker-api-1000");
    let hosts = lab.trio();
    let labels = Vec::from_iter(
        (0..20).map(|n| format!("--label=traefik.http.routers.r{n}.rule={}", "x".repeat(73))),
    );
    let weft = Host::binary("weft");
    let _idle = Vec::from_iter((0..20).map(|n| {
        let mut idle = hosts[1 + n % 2].spawn_tool(
            &format!("idle-{n}"),
            &[vec!["idle", "50", &weft], flags(&labels, "")].concat(),
        );
        idle.wait_for("ready", Duration::from_secs(300));
        idle
    }));
    hosts[0].up(&["--docker-api"]);
    let started = Instant::now();
    lab.wait("all are listed", 120, || {
        listed(&hosts[0]).is_some_and(|rows| rows.len() == 1000)
    });
    println!("first list after {:?}", started.elapsed());
    let rows = request(&hosts[0], "GET", "/containers/json").json();
    let ids = Vec::from_iter(
        rows.as_array()
            .unwrap()
            .iter()
            .map(|row| format!("{}/", row["Id"].as_str().unwrap())),
    );
    let urls = format!("http://docker/containers/{{,{}}}json", ids.join(","));
    for _ in 0..5 {
        let started = Instant::now();
        let answers = hosts[0]
            .run(&[
                "curl",
                "-sf",
                "--fail-early",
                "--unix-socket",
                &socket(&hosts[0]),
                &urls,
            ])
            .ok();
        println!(
            "a list and 1,000 inspections: {:?}, {} bytes",
            started.elapsed(),
            answers.len()
        );
    }
}
