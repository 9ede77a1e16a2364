//! The numbers of connections per backend, and flows through a published port.

use weft_lab::{Lab, Pool};

use super::{backends, port, service, settle, vips};
use crate::labels::words;
use crate::metrics::figures;

#[test]
fn connections_through_all_hosts_are_counted_and_listed() {
    let lab = Lab::new("counts");
    let hosts = lab.two();
    let [h1, h2] = &hosts;
    lab.cluster_with(&hosts, [&["--metrics", "127.0.0.1:9783"], &[]]);
    let outside = lab.host("outside", &lab.subnet("o"));
    let backend = &backends(&hosts[..1])[0];
    let client = h2.serve("client", &[]);
    let [_, vip6] = vips(&service(h1, "create web -p 8080:80 -p 8081:81"));
    lab.wait("h2 knows the service", 20, || {
        service(h2, "ls")[0]["backends"][0].is_string()
    });
    for host in &hosts {
        service(host, "update web --no-health");
    }
    let shows = |counts: &str| {
        for host in &hosts {
            lab.wait(counts, 20, || {
                host.weft(&words("service inspect web"))
                    .ok()
                    .contains(counts)
            });
        }
    };

    let mut pool = Pool::on(&outside);
    pool.tcp(&port(h1), 3);
    pool.tcp(&port(h2), 4);
    for (host, count) in [(h1, "7"), (h2, "4")] {
        let text = host.weft(&words("flows web --by service")).ok();
        let row = Vec::from_iter(text.lines().nth(1).unwrap_or_default().split_whitespace());
        assert!(row.starts_with(&["all", "web", count]), "{text}");
    }

    Pool::inside(&client).tcp(&vip6, 2);
    for host in &hosts {
        outside
            .tool(&["ask", "tcp", &format!("{}:8081", host.v4())])
            .fails_with(1);
    }
    shows("connections: 7 open, 11 total, 2 refused");

    let text = figures(h1);
    let labels = format!(r#"{{backend="a",address="{}"}}"#, backend.ip());
    for (name, value) in [
        ("open_connections", "7.0"),
        ("connections_total", "4"),
        ("refusals_total", "1"),
    ] {
        assert!(
            text.contains(&format!("weft_backend_{name}{labels} {value}\n")),
            "{text}"
        );
    }

    drop(pool);
    shows("connections: 0 open, 11 total");
    h2.weft(&["down"]).ok();
    assert!(service(h1, "inspect web")["uncounted_hosts"]["h2"].is_string());
}

#[test]
fn connection_with_a_proxy_header_counts_once() {
    let lab = Lab::new("counts-proxy");
    let hosts = [lab.host("h1", &lab.subnet("a"))];
    let h1 = &hosts[0];
    h1.up(&[]);
    let tool = weft_lab::Host::binary("lab-tool");
    let backend = weft_lab::Container::start(h1, "web", &[], &[&tool, "keep", "80"]);
    let [vip, _] = vips(&service(h1, "create web --port 80 --proxy-protocol"));
    settle(&lab, &hosts, 1);
    lab.wait("the relay has its rules", 20, || {
        backend
            .run(&words("nft list ruleset"))
            .ok()
            .contains("dport")
    });

    let _clients = h1.spawn_tool("crowd", &["crowd", &vip, "5"]);
    lab.wait("each connection has three ends", 20, || {
        backend.run(&["ss", "-Htn"]).ok().lines().count() == 15
    });
    lab.wait("they are counted", 20, || {
        service(h1, "inspect web")["states"][0]["connections"]["open"] == 5
    });
}
