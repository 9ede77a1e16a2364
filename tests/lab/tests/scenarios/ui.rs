//! `weft ui`: the page and access to it.

mod browser;
mod large;
mod page;

use std::time::Duration;

use weft_lab::{Host, Lab, Server, Spawned};

/// `weft ui` on a host.
struct Ui {
    command: Spawned,
    address: String,
}

impl Ui {
    fn start(host: &Host) -> Self {
        let weft = host.program("weft");
        let mut command = host.spawn("ui", &[&weft, "ui"]);
        command.wait_for("http://127.0.0.1:6784/#", Duration::from_secs(30));
        let address = command.stdout().trim().to_owned();
        Self { command, address }
    }

    fn key(&self) -> &str {
        self.address.split('#').nth(1).unwrap()
    }
}

#[test]
fn only_its_own_page_with_the_key_gets_an_answer() {
    let lab = Lab::new("ui-guards");
    let host = lab.host("h1", &lab.subnet("a"));
    let questions = large::Cluster::of(5, 40).serve(&host.socket());
    let ui = Ui::start(&host);
    let (page, key) = ui.address.split_once('#').unwrap();
    let bearer = format!("authorization: Bearer {key}");
    let status = |path: &str, flags: &[&str]| {
        let address = format!("{page}{path}");
        let usual = [
            "curl",
            "-sS",
            "-o",
            "/dev/null",
            "-w",
            "%{http_code}",
            &address,
        ];
        host.run(&[&usual, flags].concat()).ok()
    };
    let json = ["-H", "content-type: application/json", "-d", "{}"];
    let with = |more: &[&str]| status("look", &[&json[..], &["-H", &bearer], more].concat());
    assert_eq!(with(&[]), "200");
    assert_eq!(status("", &[]), "200");
    questions.try_iter().for_each(drop);

    assert_eq!(status("look", &json), "401", "no key");
    let part = ["-H", "content-type: application/json", "-d", "\"map\""];
    assert_eq!(status("part", &part), "401", "no key");
    assert_eq!(status("layout", &json), "401", "no key");
    let wrong = format!("authorization: Bearer {}", "0".repeat(40));
    assert_eq!(
        status("look", &[&json[..], &["-H", &wrong]].concat()),
        "401"
    );
    assert_eq!(with(&["-H", "host: weft.example"]), "403");
    assert_eq!(with(&["-H", "origin: http://127.0.0.1:8080"]), "403");
    assert_eq!(status("", &["-H", "host: weft.example"]), "403");
    assert_eq!(with(&["-X", "GET"]), "405");
    assert_eq!(
        with(&["-d", "{\"path\": \"/v1/down\"}"]),
        "400",
        "no other question"
    );
    for path in ["v1/status", "v1/down", "look/v1/down", "../v1/down"] {
        assert_eq!(
            status(path, &[&json[..], &["-H", &bearer]].concat()),
            "405",
            "{path}"
        );
        assert_eq!(status(path, &["-H", &bearer]), "404", "{path}");
    }
    assert_eq!(questions.try_iter().count(), 0, "the daemon heard of it");

    let line = std::fs::read_to_string(format!("/proc/{}/cmdline", ui.command.pid())).unwrap();
    assert!(!line.contains(ui.key()), "all users can read it: {line}");
    let sockets = host.run(&["ss", "-Hltn"]).ok();
    assert!(
        sockets.contains("127.0.0.1:6784") && !sockets.contains("0.0.0.0:6784"),
        "{sockets}"
    );
}

/// The laptop can log in at h1 as root and as ops.
fn laptop_and_server(lab: &Lab) -> [Server; 2] {
    let subnet = lab.subnet("a");
    let [laptop, h1] = ["laptop", "h1"].map(|name| Server::boot(&lab.host(name, &subnet)));
    laptop
        .sh(
            "install -d -m 700 /root/.ssh; ssh-keygen -qt ed25519 -N '' -f /root/.ssh/id_ed25519; \
               echo 'StrictHostKeyChecking accept-new' >/root/.ssh/config",
        )
        .ok();
    let key = laptop.run(&["cat", "/root/.ssh/id_ed25519.pub"]).ok();
    h1.sh("useradd -m ops; echo 'ops ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ops")
        .ok();
    for home in ["/root", "/home/ops"] {
        h1.write(&format!("{home}/.ssh/authorized_keys"), &key);
        h1.sh(&format!(
            "chown -R --reference={home} {home}/.ssh; chmod -R go= {home}/.ssh"
        ))
        .ok();
    }
    [laptop, h1]
}

#[test]
fn a_laptop_sees_the_page_by_ssh() {
    let lab = Lab::new("ui-ssh");
    let [laptop, h1] = laptop_and_server(&lab);
    let (weft, at) = (Host::binary("weft"), h1.host().v4());
    let none = laptop.run(&[&weft, "ui", "--on", &format!("root@{at}")]);
    assert!(
        none.code == 1 && none.stdout.contains("weft up --on"),
        "{none}"
    );
    h1.sh(&format!(
        "install {weft} /usr/local/bin/weft && weft up --esp never"
    ))
    .ok();

    // Programs of the host have all ports that the laptop's kernel would choose.
    let range = "net.ipv4.ip_local_port_range=40000 40007";
    laptop.host().run(&["sysctl", "-w", range]).ok();
    let _listeners = Vec::from_iter((40000..=40007).map(|port| {
        let port = port.to_string();
        h1.host().spawn_tool(&port, &["serve", "--port", &port])
    }));

    let plain = format!("ssh -tt -L 6784:127.0.0.1:6784 root@{at} weft ui --port 6784");
    for command in [format!("{weft} ui --on ops@{at}"), plain] {
        let start = format!("{command} >/tmp/said 2>&1 </dev/null & echo $!");
        let pid = laptop.sh(&start).ok();
        let address = || {
            laptop
                .sh("grep -o 'http://[^[:space:]]*' /tmp/said || true")
                .ok()
        };
        lab.wait("it prints an address", 30, || !address().is_empty());
        let address = address();
        let (page, key) = address.split_once('#').unwrap();
        let ask = format!(
            "curl -sS {page}look -H 'content-type: application/json' -H 'authorization: Bearer {key}' -d '{{}}'"
        );
        let seen = laptop.sh(&ask).json();
        assert_eq!(seen["nodes"][0]["name"], "h1", "{seen}");
        // The host's command ends with the laptop's.
        laptop.sh(&format!("kill {pid}")).ok();
        lab.wait("nobody listens there any more", 30, || {
            let port = page.trim_end_matches('/').rsplit(':').next().unwrap();
            !h1.sh("ss -Hltn")
                .ok()
                .contains(&format!("127.0.0.1:{port}"))
        });
    }
}
