//! The existing clients of a backend that drains or fails.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use weft_lab::{Container, Host, Lab, Spawned};

use crate::labels::words;

const TIMEOUT: Duration = Duration::from_secs(20);

fn wait_for_backends(lab: &Lab, host: &Host, count: usize) {
    lab.wait(&format!("{count} backends"), 20, || {
        let row = host.weft(&["service", "inspect", "web", "--json"]).json();
        row["backends"].as_array().map(Vec::len) == Some(count)
    });
}

fn start_weft(host: &Host, line: &str) -> Spawned {
    let weft = host.program("weft");
    host.spawn("command", &[&[weft.as_str()], &words(line)[..]].concat())
}

/// Waits until `lab-tool hold` has got this many further answers.
fn lasts(connection: &mut Spawned, answers: usize) {
    let count = connection.stdout().lines().count();
    connection.wait_for(&format!("ok {} ", count + answers), TIMEOUT);
}

fn look_up(client: &Container, name: &str) -> Vec<String> {
    let answer = client
        .run(&["dig", "+short", &format!("{name}.weft.internal")])
        .ok();
    let mut addresses = Vec::from_iter(answer.lines().map(str::to_owned));
    addresses.sort();
    addresses
}

/// A web server whose `/ready` on port 8008 answers 503 while the returned file exists.
fn checked(host: &Host, name: &str, flags: &[&str]) -> (Container, PathBuf) {
    let sick = host.dir().join(format!("{name}-is-sick"));
    let script = r#"setpriv --pdeathsig KILL "$0" web "$1" 8008 "$2" >/dev/null & exec "$0" serve --name "$1""#;
    let tool = Host::binary("lab-tool");
    let command = ["sh", "-c", script, &tool, name, sick.to_str().unwrap()];
    let flags = [&["--name", "web"], flags].concat();
    (Container::start(host, name, &flags, &command), sick)
}

fn sicken(file: &Path) {
    std::fs::write(file, "").unwrap();
}

#[test]
fn names_leave_out_a_replica_that_fails_its_check() {
    let lab = Lab::new("handover-names");
    let [h1, h2] = lab.pair();
    let labels = words("--label weft.check=http:/ready --label weft.ports=8008");
    let [(a, a_sick), (b, b_sick)] =
        [(&h1, "a"), (&h2, "b")].map(|(host, name)| checked(host, name, &labels));
    let client = h1.serve("client", &[]);
    let mut both = [a.ip(), b.ip()].map(|ip| ip.to_string());
    both.sort();
    lab.wait("both are found", 20, || look_up(&client, "web") == both);

    sicken(&a_sick);
    let healthy = [b.ip().to_string()];
    lab.wait("one is found", 20, || look_up(&client, "web") == healthy);
    assert_eq!(look_up(&client, "nearest.web"), healthy);
    assert_eq!(look_up(&client, "all.web"), both);
    assert_eq!(look_up(&client, "a"), [a.ip().to_string()]);
    assert_eq!(look_up(&b, "web"), both);

    sicken(&b_sick);
    lab.wait("neither is better", 20, || look_up(&client, "web") == both);
}

#[test]
fn stop_waits_for_clients_that_came_by_name() {
    let lab = Lab::new("handover-stop");
    let [h1, h2] = lab.pair();
    let a = h1.serve("a", &["web"]);
    let b = h2.serve("b", &["web"]);
    let client = h2.serve("client", &[]);
    lab.wait("both are found", 20, || look_up(&client, "web").len() == 2);

    let mut stop = start_weft(&h1, "stop a");
    let remaining = [b.ip().to_string()];
    lab.wait("one is found", 20, || look_up(&client, "web") == remaining);
    // This client still has the earlier answer, and its connection outlasts the answer's TTL.
    let mut connection = client.spawn_tool(&h2, "held", &["hold", &format!("{}:80", a.ip())]);
    lasts(&mut connection, 60);
    assert_eq!(stop.ended(), None, "{}", stop.stderr());

    drop(connection);
    assert_eq!(stop.wait(TIMEOUT), 0, "{}", stop.stderr());
}

#[test]
fn node_drain_waits_for_connections_that_only_pass_through() {
    let lab = Lab::new("handover-entry");
    let [h1, h2] = lab.pair();
    let outside = lab.host("outside", &lab.subnet("o"));
    let _web = h2.serve_with("web", &["-p", "8080:80"]);
    let port = format!("{}:8080", h1.v4());
    lab.wait("the port is open", 20, || {
        outside.tool(&["ask", "tcp", &port]).is_ok()
    });

    let mut early = outside.spawn_tool("early", &["hold", &port]);
    lasts(&mut early, 1);
    let mut drain = start_weft(&h1, "node drain");
    lasts(&mut early, 30);
    assert_eq!(drain.ended(), None, "{}", drain.stderr());

    // The port stays open, so waiting for later connections could never end.
    let mut late = outside.spawn_tool("late", &["hold", &port]);
    lasts(&mut late, 1);
    drop(early);
    assert_eq!(drain.wait(TIMEOUT), 0, "{}", drain.stderr());
    lasts(&mut late, 1);
}

#[test]
fn udp_flow_stays_until_the_drain_ends() {
    let lab = Lab::new("handover-udp");
    let [h1, h2] = lab.pair();
    let a = h1.serve_with("a", &["--name", "web", "--drain", "20s"]);
    let row = h1
        .weft(&words("service create web --port 80/udp --json"))
        .json();
    let vip = format!("{}:80", row["vip"].as_str().unwrap());
    let client = h2.serve("client", &[]);
    let from = format!("{}:4000", client.ip());
    let port = Mutex::new(());
    let server = || {
        let _in_use = port.lock().unwrap();
        client.tool(&["ask", "udp", &vip, "--from", &from]).stdout
    };
    lab.wait("the flow has begun", 20, || server().starts_with("a "));

    std::thread::scope(|scope| {
        // A drain waits only for flows that had a packet in the last two seconds.
        let flow = scope.spawn(|| lab.wait("the flow moves", 60, || server().starts_with("b ")));
        let _b = h2.serve("b", &["web"]);
        wait_for_backends(&lab, &h2, 2);

        let mut drain = start_weft(&h1, "service drain web");
        wait_for_backends(&lab, &h2, 1);
        lab.wait("new flows go elsewhere", 20, || {
            (0..8).all(|_| client.ask("udp", &vip).stdout.starts_with("b "))
        });
        assert!(server().starts_with("a "));
        assert_eq!(drain.ended(), None, "{}", drain.stderr());

        flow.join().unwrap();
        assert_eq!(drain.wait(TIMEOUT), 0, "{}", drain.stderr());
    });
    drop(a);
}

#[test]
fn connections_leave_a_former_leader_only_with_when_unready_refuse() {
    let lab = Lab::new("handover-leader");
    let [h1, h2] = lab.pair();
    let [(_a, a_sick), (_b, b_sick)] =
        [(&h1, "a"), (&h2, "b")].map(|(host, name)| checked(host, name, &["--label", "app=db"]));
    sicken(&b_sick);
    let client = h2.serve("client", &[]);
    let check = "--port 80 --health http:/ready --health-port 8008 --health-interval 200ms --json";
    let services = ["web --when-unready refuse", "plain --select app=db"];
    let [mut pooled, mut plain] = services.map(|service| {
        let row = h1
            .weft(&words(&format!("service create {service} {check}")))
            .json();
        let vip = format!("{}:80", row["vip"].as_str().unwrap());
        lab.wait("the leader answers", 20, || {
            (0..8).all(|_| client.ask("tcp", &vip).stdout.starts_with("a "))
        });
        let mut connection = client.spawn_tool(&h2, "held", &["hold", &vip]);
        lasts(&mut connection, 1);
        connection
    });

    // Without a successor, a connection that still works is better than none.
    sicken(&a_sick);
    wait_for_backends(&lab, &h2, 0);
    lasts(&mut pooled, 10);

    std::fs::remove_file(b_sick).unwrap();
    assert_eq!(pooled.wait(TIMEOUT), 1);
    assert!(pooled.stderr().contains("reset"), "{}", pooled.stderr());
    lasts(&mut plain, 10);
}
