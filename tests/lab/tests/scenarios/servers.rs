//! Rented servers that are set up from a laptop by ssh, with real systemd and sshd.

mod clouds;
mod interruptions;
mod joins;
mod operation;

use serde_json::Value;
use weft_lab::{Host, Lab, Out, Server};

use crate::packages;

/// A laptop with an ssh key.
pub(crate) struct Laptop(pub(crate) Server);

impl Laptop {
    pub(crate) fn boot(host: &Host) -> Self {
        Self::with_key(Server::boot(host))
    }

    pub(crate) fn with_docker(host: &Host) -> Self {
        Self::with_key(Server::with_docker(host))
    }

    fn with_key(laptop: Server) -> Self {
        laptop.sh("install -d -m 700 /root/.ssh; ssh-keygen -qt ed25519 -N '' -f /root/.ssh/id_ed25519").ok();
        laptop.write("/root/.ssh/config", "StrictHostKeyChecking accept-new\n");
        Self(laptop)
    }

    /// Lets the key log in as this user.
    pub(crate) fn may_enter(&self, server: &Server, user: &str) {
        let home = server.sh(&format!("printf %s ~{user}")).ok();
        let key = self.0.run(&["cat", "/root/.ssh/id_ed25519.pub"]).ok();
        server.write(&format!("{home}/.ssh/authorized_keys"), &key);
        server
            .sh(&format!(
                "chown -R --reference={home} {home}/.ssh; chmod -R go= {home}/.ssh"
            ))
            .ok();
    }

    /// Runs `weft` as built from this source tree.
    pub(crate) fn weft(&self, args: &[&str]) -> Out {
        let weft = Host::binary("weft");
        self.0.run(&[&[weft.as_str()], args].concat())
    }

    /// This tree's program with one more byte, which the hosts take for the next release.
    pub(crate) fn next_release(&self) -> &'static str {
        let next = "/root/weft-next";
        let copy = format!("cp {} {next}; echo >>{next}", Host::binary("weft"));
        self.0.sh(&copy).ok();
        next
    }
}

/// A laptop that reaches `h1` by ssh, `h2` through `h1` as a user with sudo, and `h3` at home
/// behind a router.
pub(crate) struct Office {
    pub(crate) laptop: Laptop,
    pub(crate) servers: [Server; 3],
    lab: Lab,
}

const HOSTS: &str = "h1,ops@h2,root@h3:2222";

impl Office {
    pub(crate) fn new(name: &str) -> Self {
        let lab = Lab::new(name);
        let (a, b) = (lab.subnet("a"), lab.subnet("b"));
        let home = lab.nat("home", &a);
        let places = [("laptop", &a), ("h1", &a), ("h2", &b), ("h3", &home)];
        let hosts = places.map(|(name, subnet)| lab.host(name, subnet));
        let outside = home.forward(2222, &hosts[3], 22);
        let [at_hand, rest @ ..] = &hosts;
        let laptop = Laptop::boot(at_hand);
        let [h1, h2, h3] = rest.each_ref().map(Server::boot);
        h2.sh("useradd -m ops; echo 'ops ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ops")
            .ok();
        for (server, user) in [(&h1, "root"), (&h2, "ops"), (&h3, "root")] {
            laptop.may_enter(server, user);
        }
        laptop.0.write(
            "/root/.ssh/config",
            &format!(
                "Host *\nStrictHostKeyChecking accept-new\nHost h1\nHostName {}\nUser root\nHost h2\nHostName {}\nProxyJump h1\n\
                 Host h3\nHostName {outside}\n",
                h1.host().v4(),
                h2.host().v4()
            ),
        );
        let servers = [h1, h2, h3];
        Self {
            laptop,
            servers,
            lab,
        }
    }

    pub(crate) fn wait_until_all_see_all(&self) {
        let all = |server: &Server| server.status()["nodes_alive"] == 3;
        self.lab
            .wait("all see all", 60, || self.servers.iter().all(all));
    }
}

pub(crate) fn done(rows: &Value) -> Vec<&str> {
    let rows = rows.as_array().into_iter().flatten();
    rows.map(|row| row["done"].as_str().unwrap_or_default())
        .collect()
}

/// Traces of weft, on disk and in the kernel.
pub(crate) const TRACES: &str = "ls -d /usr/local/bin/weft* /usr/local/lib/systemd/system/weft* /etc/systemd/system/*/weft* \
                      /usr/local/share/man/man1/weft* /var/lib/weft /run/weft /run/netns/weft-* 2>/dev/null || true
                      ip -o link show weft0 2>/dev/null || true
                      nft list tables | grep weft || true";

#[test]
fn three_servers_live_from_the_first_command_to_the_last() {
    let mut office = Office::new("servers");
    let rows = office.laptop.weft(&["up", "--on", HOSTS, "--json"]).json();
    assert_eq!(
        done(&rows),
        ["founded the cluster", "joined", "joined"],
        "{rows}"
    );
    office.wait_until_all_see_all();
    for server in &office.servers {
        let state = server.run(&["systemctl", "is-active", "weft"]).ok();
        assert_eq!(state, "active");
        let log = server.run(&["journalctl", "--no-pager"]).ok();
        assert!(
            !log.contains("weft1_"),
            "an invitation is in the log: {log}"
        );
    }
    let again = office.laptop.weft(&["up", "--on", HOSTS, "--json"]).json();
    assert_eq!(done(&again), ["was up"; 3], "{again}");

    is_upgraded_without_breaking_a_connection(&office);
    let h2 = &mut office.servers[1];
    h2.reboot();
    office.wait_until_all_see_all();

    for server in &office.servers {
        server.sh("weft reset --yes && weft install --remove").ok();
        assert_eq!(server.sh(TRACES).ok(), "");
    }
}

#[test]
fn the_sudo_password_is_asked_for_on_the_laptop() {
    let lab = Lab::new("password");
    let subnet = lab.subnet("a");
    let [laptop, h1] = ["laptop", "h1"].map(|name| lab.host(name, &subnet));
    let (laptop, h1) = (Laptop::boot(&laptop), Server::boot(&h1));
    h1.sh("useradd -m ops; echo 'ops ALL=(ALL) ALL' >/etc/sudoers.d/ops; echo 'ops:two words' | chpasswd")
        .ok();
    laptop.may_enter(&h1, "ops");
    // The password is asked for only on a terminal, which `script` provides.
    let up = format!("{} up --on ops@{}", Host::binary("weft"), h1.host().v4());
    let type_in = |password: &str| {
        let typed = format!("{password}\n");
        let argv = ["script", "-qec", &up, "/dev/null"];
        laptop.0.run_with(&argv, typed.as_bytes())
    };
    let unattended = laptop.0.sh(&format!("setsid -w {up}")).fails_with(1);
    assert!(unattended.contains("has no terminal"), "{unattended}");
    let refused = type_in("two word");
    assert!(!refused.is_ok(), "{refused}");
    assert!(
        refused.stdout.contains("can't run commands as root"),
        "{refused}"
    );
    let output = type_in("two words").ok();
    assert!(output.contains("Password for sudo on ops@"), "{output}");
    h1.sh("echo 'ops ALL=NOPASSWD: /usr/local/bin/weft, /usr/bin/sh' >>/etc/sudoers.d/ops")
        .ok();
    let piped = format!(
        "echo input | {} exec -- sed s/^/got-/",
        up.replace(" up ", " ")
    );
    let output = laptop
        .0
        .run_with(&["script", "-qec", &piped, "/dev/null"], b"two words\n")
        .ok();
    assert!(
        output.contains("got-input") && !output.contains("got-two"),
        "{output}"
    );
    let log = h1.run(&["journalctl", "--no-pager"]).ok();
    assert!(!log.contains("two words"), "it is in the log: {log}");
    assert_eq!(h1.status()["nodes_alive"], 1);
}

#[test]
fn a_package_is_installed_upgraded_and_removed() {
    let lab = Lab::new("package");
    let subnet = lab.subnet("a");
    let programs = packages::programs(&lab);
    let package = |version: &str| {
        let named = format!("WEFT_PACKAGE_VERSION={version}");
        packages::made("deb", &programs, version, &["env", &named])
    };
    let first = package("1.0");
    assert_eq!(
        std::fs::read(&first).unwrap(),
        std::fs::read(package("1.0")).unwrap(),
        "the same files make another package"
    );
    let mut server = Server::boot(&lab.host("h1", &subnet));
    let unit = |server: &Server| server.run(&["systemctl", "is-active", "weft"]).stdout;
    packages::install(&server, &first);
    assert_eq!(
        unit(&server).trim(),
        "inactive",
        "nobody asked for a cluster"
    );
    server.reboot();
    assert_eq!(
        unit(&server).trim(),
        "inactive",
        "nobody asked for a cluster"
    );
    server.run(&["weft", "up", "--esp", "never"]).ok();
    assert_eq!(unit(&server).trim(), "active");
    let cluster = server.status()["cluster"].clone();
    server.reboot();
    lab.wait("it is back", 60, || server.status()["cluster"] == cluster);
    let pid = server.status()["pid"].clone();
    packages::install(&server, &package("1.1"));
    assert_ne!(server.status()["pid"], pid, "the old one still runs");
    assert_eq!(unit(&server).trim(), "active");
    server.run(&["dpkg", "--purge", "weft"]).ok();
    assert_eq!(server.sh(TRACES).ok(), "");
    assert_eq!(
        server
            .sh("ls /usr/bin/weft /usr/lib/systemd/system/weft.service 2>/dev/null || true")
            .ok(),
        ""
    );
}

fn is_upgraded_without_breaking_a_connection(office: &Office) {
    let [h1, h2, h3] = &office.servers;
    let tool = Host::binary("lab-tool");
    let run = |server: &Server, unit: &str, args: &str| {
        let start =
            format!("systemd-run --quiet --unit {unit} weft run --name {unit} -- {tool} {args}");
        server.sh(&start).ok();
    };
    run(h1, "web", "serve --name web");
    let found = || h2.run(&["weft", "dns", "lookup", "web"]);
    office.lab.wait("its name is known", 30, || found().is_ok());
    let address = found().ok();
    let address = address.lines().next().unwrap_or_default();
    run(h2, "visitor", &format!("hold {address}:80"));

    let next = office.laptop.next_release();
    // If the next start would fail, nothing is changed, and the following hosts are not touched.
    h2.write("/etc/weft/weft.toml", "port = nonsense\n");
    let upgrade = ["upgrade", "--on", HOSTS, "--json", "--program", next];
    let stopped = office.laptop.weft(&upgrade).fails_with(1);
    assert!(
        stopped.contains("ops@h2: the remaining hosts were not changed")
            && stopped.contains("weft.toml")
            && stopped.contains("weft upgrade --back --on h1\n"),
        "{stopped}"
    );
    let retained = |server: &Server| {
        server
            .run(&["test", "-e", "/usr/local/bin/weft.before"])
            .is_ok()
    };
    assert!(retained(h1) && !retained(h3), "{stopped}");
    h2.sh("rm /etc/weft/weft.toml").ok();
    let rows = office.laptop.weft(&upgrade).json();
    assert_eq!(
        done(&rows),
        ["had it already", "upgraded", "upgraded"],
        "{rows}"
    );
    let back = ["upgrade", "--on", "h1", "--back", "--json"];
    assert_eq!(done(&office.laptop.weft(&back).json()), ["went back"]);
    let visitor = h2.run(&["systemctl", "is-active", "visitor"]);
    assert_eq!(visitor.ok(), "active", "the connection broke");
}
