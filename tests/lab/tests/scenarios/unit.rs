//! The shipped systemd unit restricts the daemon's capabilities, namespaces and system calls.
//! Everything works in spite of that.

use weft_lab::{Host, Lab, Server};

/// Whether the only peer is reached by VXLAN, for which the daemon needs the most of the kernel.
fn uses_vxlan(server: &Server) -> bool {
    let peers = server.run(&["weft", "peers", "--json"]);
    peers.is_ok() && peers.json()[0]["carrier"] == "vxlan"
}

#[test]
fn the_unit_s_restrictions_do_not_hinder_the_daemon() {
    let lab = Lab::new("unit");
    let subnet = lab.subnet("a");
    let servers = ["h1", "h2"].map(|name| Server::boot(&lab.host(name, &subnet)));
    let [h1, h2] = &servers;
    for server in &servers {
        server.run(&[&Host::binary("weft"), "install"]).ok();
        server.write(
            "/etc/weft/weft.toml",
            "trusted-subnets = [\"192.0.2.0/24\"]\nesp = \"never\"\n",
        );
    }
    h1.run(&["weft", "up"]).ok();
    let token = h1.run(&["weft", "token"]).ok();
    h2.run_with(&["weft", "up", "--join", "-"], token.as_bytes())
        .ok();
    lab.wait("both use VXLAN", 60, || servers.iter().all(uses_vxlan));
    let process = "cat /proc/$(systemctl show --value --property MainPID weft)/status";
    let status = h1.sh(process).ok();
    // SECCOMP_MODE_FILTER.
    assert!(status.contains("Seccomp:\t2\n"), "{status}");

    let tool = Host::binary("lab-tool");
    let serve =
        format!("systemd-run --quiet --unit web weft run --name web -- {tool} serve --name web");
    h1.sh(&serve).ok();
    h1.sh("weft service create web --port 80 --publish 8080:80")
        .ok();
    for server in &servers {
        let to = format!("{}:8080", server.host().v4());
        lab.wait("the published port answers", 30, || {
            let answer = lab.router().run(&[&tool, "ask", "tcp", &to, "--wait", "2"]);
            answer.stdout.starts_with("web ")
        });
    }
    let by_name = format!(
        "ip=$(getent ahostsv4 web.weft.internal | head -n 1 | cut -d ' ' -f 1) && exec {tool} ask tcp $ip:80"
    );
    let answer = h2.run(&["weft", "run", "--", "sh", "-c", &by_name]).ok();
    assert!(answer.starts_with("web "), "{answer}");
    let attach = "ip netns add other && weft attach --netns /run/netns/other --name other";
    h2.sh(attach).ok();
    lab.wait("the attached namespace is found", 30, || {
        h1.run(&["ping", "-c1", "-W2", &lookup(h1, "other")])
            .is_ok()
    });

    h1.run(&["weft", "restart"]).ok();
    h2.run(&["systemctl", "restart", "weft"]).ok();
    lab.wait("both use VXLAN again", 60, || {
        servers.iter().all(uses_vxlan)
    });
    for server in &servers {
        lab.wait("all is well", 30, || {
            server.run(&["weft", "doctor"]).is_ok()
        });
        let log = server
            .run(&["journalctl", "--no-pager", "--unit", "weft"])
            .ok();
        for problem in ["Unknown key", "SIGSYS", "not permitted"] {
            assert!(!log.contains(problem), "{problem}: {log}");
        }
    }
}

fn lookup(server: &Server, name: &str) -> String {
    let found = server.run(&["weft", "dns", "lookup", name]).stdout;
    found.lines().next().unwrap_or("0.0.0.0").to_owned()
}

#[test]
fn only_root_can_open_the_keys_and_the_sockets() {
    let lab = Lab::new("root-only");
    let server = Server::boot(&lab.host("h1", &lab.subnet("a")));
    server.run(&[&Host::binary("weft"), "install"]).ok();
    server.sh("weft up --esp never --docker on").ok();
    let driver = "/run/docker/plugins/weft.sock";
    lab.wait("weft serves the driver", 20, || {
        server.run(&["test", "-S", driver]).is_ok()
    });

    for (path, expected) in [
        ("/var/lib/weft", "root drwx------"),
        ("/var/lib/weft/identity.key", "root -rw-------"),
        ("/run/weft/weft.sock", "root srw-------"),
        (driver, "root srw-------"),
    ] {
        assert_eq!(
            server.run(&["stat", "-c", "%U %A", path]).ok(),
            expected,
            "{path}"
        );
    }
}

#[test]
fn nft_inherits_no_tunnel_or_socket_after_a_restart() {
    let lab = Lab::new("inherited");
    let server = Server::boot(&lab.host("h1", &lab.subnet("a")));
    server.run(&[&Host::binary("weft"), "install"]).ok();
    server.sh("weft up --esp never").ok();

    let spy = "#!/bin/sh\nls -l /proc/self/fd >>/tmp/inherited\nexec /tmp/nft \"$@\"\n";
    server.write("/tmp/spy", spy);
    server
        .sh("cp /usr/sbin/nft /tmp && chmod +x /tmp/spy && mount --bind /tmp/spy /usr/sbin/nft")
        .ok();
    server.sh("systemctl restart weft").ok();

    let inherited = server.sh("cat /tmp/inherited").ok();
    assert!(inherited.contains("pipe:"), "{inherited}");
    for kind in ["socket:", "/dev/net/tun"] {
        assert!(!inherited.contains(kind), "{inherited}");
    }
}
