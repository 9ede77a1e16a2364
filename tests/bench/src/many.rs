//! Very many services: the time of a change, and of a start.

use std::fmt::Write as _;
use std::fs;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use weft_lab::{Container, Host, Lab};

use crate::contest::Options;
use crate::measure::{Value, memory, visits};
use crate::pair::{End, VISITED, thread_in};
use crate::report;

/// Each of two hosts creates half of them, since a member may have up to 10,000 records.
const SERVICES: usize = 10_000;
/// Timed changes per round.
const CHANGES: u16 = 10;
/// Timeout for conditions that should come true long before.
const TIMEOUT: Duration = Duration::from_secs(120);
const ABOUT: &str = "\
Two hosts have 10,000 services with three backends each. First, another service gets a new port. This takes effect when
containers on both hosts get an answer there. Then a third host joins. It is ready when it gets an answer from the last
service. All times start with the command.";

/// Returns the section's text.
pub(crate) fn measure(options: &Options) -> String {
    let lab = Lab::new("many");
    let wire = lab.subnet("a");
    let hosts = ["h1", "h2"].map(|name| lab.host(name, &wire));
    lab.cluster(&hosts);
    let tool = Host::binary("lab-tool");
    let answer = [&tool, "host", VISITED];
    let behind = |host, name| Container::start(host, name, &["--label", "end=far"], &answer);
    let far = behind(&hosts[0], "far");
    let others = [behind(&hosts[0], "other"), behind(&hosts[1], "third")];
    let near = ["near", "near-too"];
    let near = [0, 1].map(|n: usize| hosts[n].serve(near[n], &[]));
    let before = memory(hosts[0].daemon_pid());
    let begun = Instant::now();
    create(&hosts);
    let created = begun.elapsed().as_secs_f64();
    let after = memory(hosts[0].daemon_pid());
    eprintln!("created in {created:.0} s; memory {before:.0} to {after:.0} MB");

    let ratios = connections(&lab, &hosts, (&near[0], &others[1]), options);
    let create = [
        "service", "create", "probe", "--select", "end=far", "--port", "1000:80",
    ];
    hosts[0].weft(&create).ok();
    let [last, probe] = [format!("s{}", SERVICES - 1), "probe".to_owned()];
    let [last, probe] = [last, probe].map(|name| address(&hosts[0], &name));
    let namespaces = near
        .each_ref()
        .map(|one| format!("/proc/{}/ns/net", one.pid()));
    let (mut changes, mut starts) = (Vec::new(), Vec::new());
    for round in options.rounds() {
        for n in 1..=CHANGES {
            let port = 1000 + n + CHANGES * round as u16;
            let waiting = namespaces
                .each_ref()
                .map(|netns| answered(netns, (probe, port)));
            let begun = Instant::now();
            let change = format!("{port}:{VISITED}");
            hosts[0]
                .weft(&["service", "update", "probe", "--port", &change])
                .ok();
            changes.push(latest(begun, waiting));
        }
        let newcomer = lab.host(&format!("new{round}"), &wire);
        let token = hosts[0].token(&[]);
        let waiting = [answered(&newcomer.netns().path(), (last, 80))];
        let begun = Instant::now();
        newcomer.join_with(&token).ok();
        starts.push(latest(begun, waiting));
        eprintln!(
            "round {round}: changes {}, start {}",
            report::median(&changes),
            starts[starts.len() - 1]
        );
        newcomer.weft(&["reset", "--yes"]);
    }
    let mut table = report::medians_and_maxima(&[
        ("a change takes effect on both hosts, ms", changes),
        ("a new host serves all services, ms", starts),
    ]);
    let _ = writeln!(
        table,
        "\nTCP connections opened and closed through one of these virtual IPs, relative to a container's own address: \
         {ratios}\n\nCreating the services one after the other on each host took {created:.0} s. The daemon then used \
         {after:.0} MB of memory, compared with {before:.0} MB before."
    );
    drop((others, near, far));
    drop(options.end_if_interrupted((hosts, lab)));
    report::section_of_rounds(ABOUT, options.rounds, &table)
}

/// Compares connections through a virtual IP, whose backend is on the other host, with direct ones
/// to a container there. The server differs, because it remembers a client's port for a while and
/// would not treat the second connection as new.
fn connections(
    lab: &Lab,
    hosts: &[Host; 2],
    (near, direct): (&Container, &Container),
    options: &Options,
) -> String {
    let tool = Host::binary("lab-tool");
    let answer = [&tool, "host", VISITED];
    let _alone = Container::start(&hosts[1], "alone", &["--label", "end=alone"], &answer);
    let port = format!("{VISITED}:{VISITED}");
    let create = [
        "service",
        "create",
        "alone",
        "--select",
        "end=alone",
        "--port",
        &port,
    ];
    hosts[0].weft(&create).ok();
    let near = End::of_process(near.pid());
    let (vip, own) = (
        address(&hosts[0], "alone").to_string(),
        direct.ip().to_string(),
    );
    lab.wait("the virtual address answers", 30, || {
        visits(&near, &vip, Duration::from_millis(1)).0.is_some()
    });
    let rate = |to| visits(&near, to, options.duration());
    let ratios = options.rounds().map(|_| rate(&vip) / rate(&own));
    report::with_range(&Vec::from_iter(ratios))
}

/// One program per host creates its half: starting one per service would take longer than the
/// services.
fn create(hosts: &[Host; 2]) {
    let one = |host: &Host, n: usize| {
        let port = r#"{\"proto\":\"tcp\",\"port\":80,\"target\":80,\"publish\":[]}"#;
        let service =
            format!(r#"{{\"name\":\"s{n}\",\"ports\":[{port}],\"selector\":{{\"end\":\"far\"}}}}"#);
        format!(
            "url = http://localhost/v1/services\nheader = \"content-type: application/json\"\nunix-socket = {}\n\
             output = /dev/null\nfail\ndata = \"{service}\"\n",
            host.socket().display()
        )
    };
    let asking = hosts.iter().enumerate().map(|(place, host)| {
        let half = (place..SERVICES).step_by(hosts.len());
        let text: Vec<String> = half.map(|n| one(host, n)).collect();
        let requests = host.dir().join("services.curl");
        fs::write(&requests, text.join("next\n")).expect("the host's directory can be written");
        let requests = requests.display().to_string();
        host.spawn(
            "services",
            &["curl", "--silent", "--show-error", "--config", &requests],
        )
    });
    for mut asking in asking.collect::<Vec<_>>() {
        let status = asking.wait(Duration::from_secs(1800));
        assert_eq!(status, 0, "{}", asking.stderr());
    }
}

/// Virtual IP of a service.
pub(crate) fn address(host: &Host, service: &str) -> IpAddr {
    let service = host.weft(&["service", "inspect", service, "--json"]).json();
    let vip = service["vip"].as_str().and_then(|vip| vip.parse().ok());
    vip.expect("a service has an address")
}

/// Time of the first successful connection from this namespace.
fn answered(netns: &str, to: (IpAddr, u16)) -> JoinHandle<Option<Instant>> {
    let end = Instant::now() + TIMEOUT;
    thread_in(netns, move || {
        while Instant::now() < end {
            if TcpStream::connect_timeout(&SocketAddr::from(to), Duration::from_millis(100)).is_ok()
            {
                return Some(Instant::now());
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        None
    })
}

/// Milliseconds until all clients are served.
fn latest<const N: usize>(begun: Instant, waiting: [JoinHandle<Option<Instant>>; N]) -> Value {
    let moments = waiting.map(|one| one.join().expect("it only waits"));
    let times = moments.map(|at| Some(at?.saturating_duration_since(begun).as_secs_f64() * 1e3));
    Value(
        times
            .into_iter()
            .collect::<Option<Vec<f64>>>()
            .map(|times| times.into_iter().fold(0.0, f64::max)),
    )
}
