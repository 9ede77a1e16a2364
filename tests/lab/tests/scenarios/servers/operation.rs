//! Daily work on servers: commands over SSH, reloads, and unusual file systems.

use serde_json::json;
use weft_lab::{Host, Lab, Server};

use super::{Laptop, TRACES, done};
use crate::config::{advice, setting_in};

/// Causes the failure `metrics-refused`, which the running daemon does not have.
pub(super) fn break_next_daemon(server: &Server) {
    server.write("/etc/weft/weft.toml", "metrics = '192.0.2.77:9100'\n");
}

/// A laptop that reaches one server by every name, as root and as `ops`.
pub(super) fn laptop_and_server(lab: &Lab) -> (Laptop, Server) {
    let subnet = lab.subnet("a");
    let laptop = Laptop::boot(&lab.host("laptop", &subnet));
    let server = Server::boot(&lab.host("h1", &subnet));
    server
        .sh("useradd -m ops; echo 'ops ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ops")
        .ok();
    laptop.may_enter(&server, "root");
    laptop.may_enter(&server, "ops");

    let address = server.host().v4();
    let weft = Host::binary("weft");
    laptop
        .0
        .sh(&format!(
            "echo HostName {address} >>~root/.ssh/config; ln -s {weft} /usr/local/bin"
        ))
        .ok();
    (laptop, server)
}

#[test]
fn any_command_runs_over_ssh_and_a_reload_is_safe() {
    let lab = Lab::new("on");
    let (laptop, server) = laptop_and_server(&lab);
    let sh = |line: &str| laptop.0.sh(line);
    let missing = sh("weft --on h1 status").fails_with(1);
    assert!(missing.contains("weft up --on h1"), "{missing}");
    sh("weft --on h1 up --esp never").ok();

    let text = "a 'b' $(id) ; \\ \"ü\"\n*";
    assert_eq!(
        laptop
            .weft(&["--on", "ops@h1", "exec", "--", "printf", "%s", text])
            .ok(),
        text
    );
    let out = sh("echo in | weft --on ops@h1 exec -- sh -c 'cat; echo err >&2; exit 7'");
    assert_eq!(out.stdout, "in\n");
    assert_eq!(out.fails_with(7).trim(), "err");
    sh("script -qec 'weft --on h1 exec -- test -t 0 -a -t 1' /dev/null").ok();

    let named = sh("weft --on h1,ops@h1 exec echo x").ok();
    assert_eq!(named, "==> h1 <==\nx\n==> ops@h1 <==\nx");
    let stopped = sh("weft --on a,b,c network create blue --json || test $? = 1");
    assert!(stopped.stderr.contains("did not run on c"), "{stopped}");
    let rows = stopped.json();
    assert_eq!(
        json!([rows[0]["output"]["name"], rows[1]["status"], rows[2]]),
        json!(["blue", 1, null])
    );
    let applied = sh("echo '[networks]' >/tmp/f; weft --on h1 apply /tmp/f --prune").ok();
    assert_eq!(applied, "network rm blue");

    let again = "weft up --on h1 --metrics 127.0.0.1:9783";
    sh(advice(&sh(again), "--metrics was not applied")).ok();
    assert_eq!(sh(again).stderr, "");
    let relayed = sh("weft --on h1 down; weft up --on h1");
    assert!(
        relayed
            .stderr
            .contains("(on that host): weft up --esp never"),
        "{relayed}"
    );
    server.sh(advice(&relayed, "dropped")).ok();
    assert_eq!(sh("find /tmp -name 'weft-ssh-*'").ok(), "");

    redirected_commands_are_safe(&lab, &laptop, &server);
    reload_is_safe(&server);
}

fn redirected_commands_are_safe(lab: &Lab, laptop: &Laptop, server: &Server) {
    let sh = |line: &str| laptop.0.sh(line);
    let replayed = sh("seq 99999 | weft --on a,ops@b exec -- wc -l").ok();
    assert_eq!(replayed, "==> a <==\n99999\n==> ops@b <==\n99999");
    for command in ["backup -", "tap web --pcap -"] {
        let error = sh(&format!("weft --on a,b {command}")).fails_with(1);
        assert!(error.contains("binary outputs"), "{error}");
    }

    for command in ["down", "reset", "node rm h2"] {
        let out = sh(&format!(
            "echo n | script -qec 'weft --on h1 {command} >/dev/null' /dev/null"
        ));
        assert!(out.stdout.contains("nothing was changed"), "{out}");
    }

    // timeout passes the signal to its process group, as a terminal does for ctrl-C.
    for (wrapper, signal) in [
        ("timeout 300", "INT"),
        ("timeout 300", "TERM"),
        ("", "KILL"),
    ] {
        let run = format!("{wrapper} weft --on ops@h1 run --name sleeper -- sleep 300");
        let reader = format!("cat; touch /tmp/read-{signal}");
        sh(&format!(
            "({{ {run} 2>&1 & echo $! >/tmp/pid; }} | {reader}) >/dev/null 2>&1 &"
        ))
        .ok();
        let is_running = || server.sh("weft ps").ok().contains("sleeper");
        lab.wait("the command runs", 60, is_running);

        sh(&format!("kill -{signal} $(cat /tmp/pid)")).ok();
        lab.wait("the command has ended", 60, || !is_running());
        lab.wait("the pipe is closed, and nothing is left", 60, || {
            sh(&format!(
                "test -e /tmp/read-{signal} && ! ls -d /tmp/weft-ssh-*"
            ))
            .is_ok()
        });
    }
}

#[test]
fn a_host_with_a_strict_umask_and_its_own_prefix_upgrades_itself() {
    let lab = Lab::new("upgrade-here");
    let server = Server::boot(&lab.host("h1", &lab.subnet("a")));
    let sh = |line: &str| {
        server.sh(&format!(
            "umask 027; cd /root; PATH=/opt/mesh/bin:$PATH; {line}"
        ))
    };
    sh(&format!("install {} next", Host::binary("weft"))).ok();
    assert!(sh("./next upgrade").fails_with(1).contains("--on"));

    sh("./next install --prefix /opt/mesh; weft up --esp never; echo >>next").ok();
    for flags in ["", "--prefix /opt/other"] {
        let error = sh(&format!("./next upgrade {flags}")).fails_with(1);
        assert!(error.contains("--prefix"), "{error}");
    }

    for (command, expected, is_next) in [
        ("./next upgrade", "upgraded", true),
        ("weft upgrade", "had it already", true),
        ("weft upgrade --back", "went back", false),
    ] {
        let rows = sh(&format!("{command} --prefix /opt/mesh/ --json")).json();
        assert_eq!(done(&rows), [expected]);
        let status = sh("weft status --json").json();
        assert_eq!(
            sh(&format!("cmp next /proc/{}/exe", status["pid"])).is_ok(),
            is_next
        );
    }

    // Imitates upgrades that stopped after the copy. Either program can complete one.
    sh("cp /opt/mesh/bin/weft old").ok();
    for program in ["old", "next"] {
        sh(&format!(
            "./next install --prefix /opt/mesh; ./{program} upgrade --prefix /opt/mesh"
        ))
        .ok();
        sh(&format!(
            "cmp {program} /opt/mesh/bin/weft && cmp old /opt/mesh/bin/weft.before"
        ))
        .ok();
    }
    let other_daemon = sh("./old upgrade --prefix /opt/mesh --run-dir /run/other");
    assert!(other_daemon.fails_with(1).contains("not running"));

    sh("weft config set relay false").ok();
    assert_eq!(sh("find /opt/mesh /etc/weft ! -perm -o=r").ok(), "");

    sh("weft reset").ok();
    for program in ["weft", "./old"] {
        let error = sh(&format!("{program} install --remove")).fails_with(1);
        assert!(error.contains("--prefix"), "{error}");
    }
    sh("weft install --remove --prefix /opt/mesh").ok();
    sh("./old install --remove").ok();
    assert_eq!(sh("find /opt/mesh -type f").ok(), "");
}

fn reload_is_safe(server: &Server) {
    let setting = |key| setting_in(&server.sh("weft config --json").json(), key);
    let pid = server.status()["pid"].clone();
    for mistake in [
        "state-dir = '/srv/w'",
        "run-dir = '/run/w'",
        "prot = 1",
        "tcp-port = 22",
        "log = 'weft=loud'",
    ] {
        server.write("/etc/weft/weft.toml", mistake);
        server.sh("systemctl reload weft").fails_with(1);
        server.sh("weft restart").fails_with(1);
        server.write("/etc/weft/weft.toml", "");
        assert_eq!(server.status()["pid"], pid);
    }

    server.sh("cd /var/lib/weft; mv identity.key moved").ok();
    let error = server.sh("weft restart").fails_with(1);
    assert!(error.contains("weft backup"), "{error}");
    server.sh("systemctl reload weft").fails_with(1);
    assert_eq!(server.status()["pid"], pid);
    server.sh("cd /var/lib/weft; mv moved identity.key").ok();

    server.write("/etc/weft/weft.toml", "relay = false");
    server.sh("systemctl reload weft").ok();
    assert_eq!(setting("relay"), json!([false, "file"]));

    // Imitates an option with which only the start itself fails.
    let refusal = "[Service]\nExecStartPre=/bin/sh -c '! grep esp /etc/weft/weft.toml'\n";
    server.write("/etc/systemd/system/weft.service.d/lab.conf", refusal);
    let error = server
        .sh("systemctl daemon-reload; weft config set esp auto")
        .fails_with(1);
    assert!(error.contains("are as before"), "{error}");
    assert_eq!(server.sh("cat /etc/weft/weft.toml").ok(), "relay = false");
    assert_eq!(setting("esp"), json!(["never", "flag"]));
    let by_hand = "echo 'dscp = \"copy\"' >/etc/weft/weft.toml; weft config set log debug";
    let error = server.sh(by_hand).fails_with(1);
    assert!(error.contains("unapplied changes"), "{error}");

    server.write("/etc/weft/weft.toml", "relay = false\nesp = 'auto'");
    let error = server.sh("weft config set esp auto").fails_with(1);
    assert!(error.contains("are as before"), "{error}");
    server.write("/etc/weft/weft.toml", "");
    assert_eq!(
        advice(&server.sh("weft down; weft up"), "dropped"),
        "weft up --esp never"
    );
}

#[test]
fn config_follows_the_variables_and_stored_flags_of_the_unit() {
    let lab = Lab::new("unit-options");
    let server = Server::boot(&lab.host("h1", &lab.subnet("a")));
    let setting = |key| setting_in(&server.sh("weft config --json").json(), key);
    let drop_in = "[Service]\nEnvironmentFile=/etc/weft.env\n";
    server.write("/etc/systemd/system/weft.service.d/lab.conf", drop_in);
    server.write("/etc/weft.env", "WEFT_ALLOW_HOST=5432\n");
    server.write("/etc/other.toml", "");
    server.run(&[&Host::binary("weft"), "install"]).ok();
    server
        .sh("weft up --config /etc/other.toml --esp never --dscp copy --no-relay --queues 2")
        .ok();

    server.sh("weft config set dscp clear").ok();
    assert_eq!(setting("dscp"), json!(["clear", "file"]));
    let pid = server.status()["pid"].clone();
    for mistake in ["WEFT_PORT=67x3\n", "WEFT_TCP_PORT=22\n"] {
        server.write("/etc/weft.env", mistake);
        server.sh("systemctl reload weft").fails_with(1);
        assert_eq!(server.status()["pid"], pid);
    }
    server.write("/etc/weft.env", "");
    server.sh("systemctl reload weft").ok();
    assert_eq!(setting("allow-host"), json!([[], "default"]));

    server.sh("systemctl stop weft").ok();
    assert_eq!(setting("relay"), json!([false, "flag"]));
    assert_eq!(
        server.sh("weft config unset queues --json").json()["changed"],
        true
    );
    server
        .sh("weft config set relay false && weft config set allow-ports ''")
        .ok();
    server.sh("systemctl start weft").ok();
    assert_eq!(setting("relay"), json!([false, "file"]));
    assert_eq!(setting("allow-ports"), json!([[], "file"]));
}

#[test]
fn server_with_a_read_only_usr_is_installed_upgraded_and_cleaned() {
    let lab = Lab::new("read-only");
    let (laptop, server) = laptop_and_server(&lab);
    server.sh("mount --bind -o ro /usr /usr").ok();
    let refused = server
        .run(&[&Host::binary("weft"), "install", "--prefix", "/usr"])
        .fails_with(1);
    assert!(
        refused.contains("read-only file system; choose"),
        "{refused}"
    );

    let up = laptop.0.sh("weft up --on ops@h1 --esp never");
    let weft = advice(&up, "secure_path");
    server
        .sh(&format!("{weft} status && systemctl is-active weft"))
        .ok();
    let upgrade = [
        "upgrade",
        "--on",
        "h1",
        "--json",
        "--program",
        laptop.next_release(),
    ];
    assert_eq!(done(&laptop.weft(&upgrade).json()), ["upgraded"]);

    // Interrupted upgrades leave these files.
    server
        .sh("cd /opt/bin; touch weft.new weft.present weft.replaced")
        .ok();
    laptop
        .0
        .sh("weft --on h1 reset; weft --on h1 install --remove")
        .ok();
    assert_eq!(server.sh(TRACES).ok(), "");
    assert_eq!(
        server.sh("find /opt/bin /etc/systemd -name 'weft*'").ok(),
        ""
    );
}

#[test]
fn only_a_new_failure_of_weft_undoes_an_upgrade() {
    let lab = Lab::new("upgrade-findings");
    let (laptop, server) = laptop_and_server(&lab);
    laptop.0.sh("weft up --on h1 --esp never").ok();
    let upgrade = |flags: &str| laptop.0.sh(&format!("weft upgrade --on h1 --json {flags}"));
    let next = format!("--program {}", laptop.next_release());
    let installed = || server.sh("stat -c %s /usr/local/bin/weft").ok();
    let original = installed();

    // The installation fails after it has replaced the program.
    server
        .sh("mount -t tmpfs -o size=4k full /usr/local/share")
        .ok();
    let error = upgrade(&next).fails_with(1);
    assert!(error.contains("restoring the old one"), "{error}");
    assert_eq!(installed(), original);
    server.sh("umount /usr/local/share").ok();

    // Only the next daemon notices this old condition.
    for (flags, result) in [(next.as_str(), "upgraded"), ("--back", "went back")] {
        server.write("/etc/weft/weft.toml", "advertise = ['gone.invalid']\n");
        let output = upgrade(flags);
        assert!(output.stderr.contains("gone.invalid"), "{output}");
        let rows = output.json();
        assert!(rows[0]["warnings"].to_string().contains("gone.invalid"));
        assert_eq!(done(&rows), [result]);
        server.sh("rm /etc/weft/weft.toml; weft restart").ok();
    }

    break_next_daemon(&server);
    let error = upgrade(&next).fails_with(1);
    assert!(error.contains("--accept metrics-refused"), "{error}");
    assert_eq!(installed(), original);

    server.sh("rm /etc/weft/weft.toml; weft restart").ok();
    break_next_daemon(&server);
    upgrade(&format!("{next} --accept metrics-refused")).ok();
    assert_ne!(installed(), original);

    // A failed upgrade leaves the way back as it was.
    upgrade("--program /bin/false").fails_with(1);
    // This byte of the header names the processor.
    laptop
        .0
        .sh("cp /bin/true foreign; printf x | dd of=foreign bs=1 seek=18 conv=notrunc")
        .ok();
    let error = upgrade("--program foreign").fails_with(1);
    assert!(
        error.contains("processor is") && !error.contains("restoring"),
        "{error}"
    );
    let programs = server.sh("cd /usr/local/bin; echo weft*").ok();
    assert_eq!(programs.trim(), "weft weft.before");
    upgrade("--back").ok();
    assert_eq!(installed(), original);
}
