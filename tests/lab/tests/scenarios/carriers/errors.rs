//! ICMP errors reach containers on other hosts.

use nix::sys::signal::Signal;
use weft_lab::{Container, Host, Lab, signal};

use super::trusting;

/// Returns the error of a TCP connection that must fail within `seconds`.
fn error_of(client: &Container, to: &str, seconds: &str) -> String {
    let response = client.tool(&["ask", "tcp", to, "--wait", seconds]);
    response.fails_with(1)
}

fn refuses_the_address_of_an_ended_container([h1, h2]: &[Host; 2]) {
    let (client, server) = (h1.serve("client", &[]), h2.serve("server", &[]));
    let (ip, ip6) = (server.ip(), server.ip6());
    client.ask("tcp", &format!("{ip}:80")).ok();
    server.stop();
    let error = error_of(&client, &format!("{ip}:80"), "20");
    assert!(error.contains("No route to host"), "{error}");
    let error = error_of(&client, &format!("[{ip6}]:80"), "20");
    assert!(error.contains("unreachable"), "{error}");
}

#[test]
fn the_address_of_an_ended_container_is_refused_over_udp() {
    let lab = Lab::new("ended-udp");
    refuses_the_address_of_an_ended_container(&lab.pair());
}

#[test]
fn the_address_of_an_ended_container_is_refused_over_vxlan() {
    let lab = Lab::new("ended-vxlan");
    refuses_the_address_of_an_ended_container(&trusting(&lab));
}

#[test]
fn traceroute_shows_the_other_host() {
    let lab = Lab::new("traceroute");
    let [h1, h2] = lab.pair();
    let (client, server) = (h1.serve("client", &[]), h2.serve("server", &[]));
    let to = server.ip().to_string();
    let hops = client
        .run(&["busybox", "traceroute", "-n", "-m3", &to])
        .ok();
    let second = hops.lines().find(|line| line.starts_with(" 2 "));
    let host = format!(" {} ", h2.overlay_ip());
    assert!(second.is_some_and(|line| line.contains(&host)), "{hops}");
}

#[test]
fn clients_of_a_service_keep_trying_while_a_backend_is_missing() {
    let lab = Lab::new("missing");
    let [h1, h2] = trusting(&lab);
    let (client, server) = (h1.serve("client", &[]), h2.serve("server", &["web"]));
    let create = ["service", "create", "web", "--port", "80", "--json"];
    let service = h1.weft(&create).json();
    let vip = |key: &str| service[key].as_str().unwrap();
    let vips = [
        format!("{}:80", vip("vip")),
        format!("[{}]:80", vip("vip6")),
    ];
    lab.wait("the service answers", 20, || {
        vips.iter().all(|vip| client.ask("tcp", vip).is_ok())
    });
    // The stopped daemon can't report the loss, but the kernel still carries VXLAN.
    let daemon = h2.daemon_pid();
    signal(daemon, Signal::SIGSTOP);
    server.run(&["ip", "link", "del", "eth0"]).ok();
    // The kernel may ignore an error that arrives during `connect`, so the clients wait for the
    // second attempt.
    let errors = std::thread::scope(|scope| {
        let client = &client;
        let asking = vips.map(|vip| scope.spawn(move || error_of(client, &vip, "2")));
        asking.map(|thread| thread.join().unwrap())
    });
    signal(daemon, Signal::SIGCONT);
    // On a slow machine, the host counts as dead by now, and the service refuses connections.
    let is_expected = |error: &String| error.contains("timed out") || error.contains("refused");
    assert!(errors.iter().all(is_expected), "{errors:?}");
}
