//! Backends that read the client's address from the PROXY protocol; HAProxy reports what it read.

use serde_json::Value;
use weft_lab::{Container, Host, Lab, Out};

/// Port 80 answers with both ends of the connection according to the header. Port 81 forwards to a
/// server on port 8081.
const CONFIG: &str = r#"
defaults
    timeout connect 5s
    timeout client 60s
    timeout server 60s
frontend tells
    mode http
    bind :::80 v4v6 accept-proxy
    http-request return status 200 content-type text/plain lf-string "%[src] %[dst] %[dst_port]\n"
listen leads
    mode tcp
    bind :::81 v4v6 accept-proxy
    server inside 127.0.0.1:8081
"#;

fn haproxy(host: &Host, name: &str) -> Container {
    let config = host.dir().join("haproxy.cfg");
    std::fs::write(&config, CONFIG).unwrap();
    let command = format!("echo ready; exec haproxy -db -f {}", config.display());
    Container::start(host, name, &["--name", "web"], &["sh", "-c", &command])
}

fn service(host: &Host) -> Value {
    host.weft(&["service", "inspect", "web", "--json"]).json()
}

/// Creates the service on one host, and waits until both hosts know that its only backend is ready.
/// Returns its address.
fn create(lab: &Lab, hosts: [&Host; 2]) -> Value {
    let create = ["service", "create", "web", "--port", "80", "--port", "81"];
    let publish = ["--publish", "8080:80", "--proxy-protocol"];
    let check = ["--health", "http:/", "--health-interval", "500ms"];
    hosts[0]
        .weft(&[&create[..], &publish, &check].concat())
        .ok();
    lab.wait("its backend is ready", 20, || {
        hosts
            .iter()
            .all(|host| service(host)["states"][0]["state"] == "ready")
    });
    service(hosts[0])
}

const CURL: [&str; 4] = ["curl", "-sS", "--max-time", "5"];

/// Answer of the server to the client that `run` runs on.
fn get(run: impl Fn(&[&str]) -> Out, url: &str) -> String {
    run(&[&CURL[..], &[url]].concat()).ok()
}

#[test]
fn the_proxy_header_has_the_client_and_the_requested_address() {
    let lab = Lab::profiled("proxied");
    let [h1, h2] = lab.pair();
    let outside = lab.client("outside", &lab.subnet("o"));
    let backend = haproxy(&h2, "a");
    let row = create(&lab, [&h1, &h2]);
    let [vip, vip6] = ["vip", "vip6"].map(|which| row[which].as_str().unwrap().to_owned());
    assert_eq!(row["proxy_protocol"], true);

    let client = h1.serve("client", &[]);
    let inside = |words: &[&str]| client.run(words);
    let (ip, ip6) = (client.ip(), client.ip6());
    let four = get(inside, &format!("http://{vip}/"));
    assert_eq!(four, format!("{ip} {vip} 80"));
    let six = get(inside, &format!("http://[{vip6}]/"));
    assert_eq!(six, format!("{ip6} {vip6} 80"));
    // Direct connections to the container are refused without the header, too.
    let straight = get(inside, &format!("http://{}/", backend.ip()));
    assert_eq!(straight, four);

    for host in [&h1, &h2] {
        let four = format!("http://{}:8080/", host.v4());
        let four = get(|words| outside.run(words), &four);
        assert_eq!(four, format!("{} {vip} 80", outside.v4()));
        let six = format!("http://[{}]:8080/", host.v6());
        let six = get(|words| outside.run(words), &six);
        assert_eq!(six, format!("{} {vip6} 80", outside.v6()));
        let own = get(|words| host.run(words), "http://127.0.0.1:8080/");
        assert_eq!(own, format!("{} {vip} 80", host.overlay_ip()));
    }
    // A client that sends its own header is treated as one that sends an invalid request.
    let forged = [
        &CURL[..],
        &[
            "--haproxy-protocol",
            "-w",
            "%{http_code}",
            "-o",
            "/dev/null",
        ],
    ];
    let url = format!("http://{}:8080/", h1.v4());
    let forged = [&forged.concat()[..], &[&url]].concat();
    assert_eq!(outside.run(&forged).ok(), "400");

    // Either side may close first.
    let _drain = backend.spawn_tool(&h2, "drain", &["drain", "8081"]);
    let mut poured = String::new();
    lab.wait("it takes what is poured", 10, || {
        let out = client.tool(&["pour", &format!("{vip}:81"), "16"]);
        poured = out.stdout.trim().to_owned();
        out.is_ok()
    });
    assert_eq!(poured, format!("{} bytes, whole", 16 << 20));

    let tables = || backend.run(&["nft", "list", "tables"]).ok();
    assert!(tables().contains("weft_proxied"), "{}", tables());
    h1.weft(&["service", "update", "web", "--no-proxy-protocol"])
        .ok();
    lab.wait("nothing stays in the container", 10, || tables().is_empty());
    lab.wait("the server wants its header", 10, || {
        service(&h1)["states"][0]["state"] == "failing"
    });
    let udp = [
        "service",
        "create",
        "logs",
        "--port",
        "53/udp",
        "--proxy-protocol",
    ];
    let refused = h1.weft(&udp).fails_with(1);
    assert!(refused.contains("PROXY protocol is for TCP"), "{refused}");
}

#[test]
fn status_names_backends_without_a_proxy_header() {
    // Their hosts have programs of their own, without HAProxy.
    let lab = Lab::profiled_without("unproxied", &["systemd", "podman-docker"]);
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    // Nothing can be stored on this host.
    std::fs::write(host.run_dir().join("proxied"), "").unwrap();
    let _web = haproxy(&host, "a");
    host.weft(&[
        "service",
        "create",
        "web",
        "--port",
        "80",
        "--proxy-protocol",
    ])
    .ok();
    let mut warnings = Value::Null;
    let is_named = |warning: &Value| {
        warning["code"] == "no-proxy-header" && warning["fields"]["container"] == "a"
    };
    lab.wait("it is a warning", 10, || {
        warnings = host.weft(&["status", "--json"]).json()["warning_details"].clone();
        warnings.as_array().unwrap().iter().any(is_named)
    });
    std::fs::remove_file(host.run_dir().join("proxied")).unwrap();
    lab.wait("and is tried again", 20, || {
        host.weft(&["status", "--json"]).json()["warning_details"] == serde_json::json!([])
    });
}

#[test]
fn proxy_connections_survive_a_restart_and_fail_closed() {
    let lab = Lab::profiled("proxied-on");
    let [h1, h2] = lab.pair();
    let backend = haproxy(&h2, "a");
    let row = create(&lab, [&h1, &h2]);
    let vip = row["vip"].as_str().unwrap();
    let _web = backend.spawn_tool(&h2, "web", &["web", "inside", "8081", "/nowhere"]);
    let client = h1.serve("client", &[]);
    let serves = || client.run(&[&CURL[..], &[&format!("http://{vip}:81/")]].concat());
    lab.wait("it serves", 10, || serves().is_ok());
    let visited = format!("{vip}:81");
    let surf = client.spawn_tool(&h1, "surf", &["surf", &visited, "2", "20"]);
    let counted = || {
        let output = surf.stdout();
        let mut words = output.lines().last().unwrap_or_default().split(' ');
        let mut number = || words.by_ref().nth(1).and_then(|n| n.parse().ok());
        (number().unwrap_or(0u64), number().unwrap_or(0u64))
    };
    lab.wait("visitors are served", 10, || counted().0 > 100);
    h2.weft(&["restart"]).ok();
    let before = counted().0;
    lab.wait("they still are", 10, || counted().0 > before + 100);
    assert_eq!(counted().1, 0, "{}", surf.stderr());
    drop(surf);

    h2.kill9();
    let url = format!("http://{}/", backend.ip());
    let own = h2.run(&[&CURL[..], &["--haproxy-protocol", &url]].concat());
    assert!(!own.is_ok(), "{own}");
    h2.up(&[]);
    lab.wait("the next daemon lets them in", 20, || serves().is_ok());

    // weft's sockets do not keep a stopped container's namespace alive.
    backend.stop();
    lab.wait("it is gone", 15, || {
        service(&h1)["states"] == serde_json::json!([])
    });
}
