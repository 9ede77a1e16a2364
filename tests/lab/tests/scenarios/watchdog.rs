//! The daemon under systemd on a small server: it is restarted if it is stuck, and only then.

use std::time::Duration;

use weft_lab::{Disk, Host, Lab, Server};

fn installed(lab: &Lab) -> Server {
    let server = Server::boot(&lab.host("h1", &lab.subnet("a")));
    server.run(&[&Host::binary("weft"), "install"]).ok();
    server
}

fn property(server: &Server, name: &str) -> String {
    let show = ["systemctl", "show", "--value", "--property", name, "weft"];
    server.run(&show).ok().trim().to_owned()
}

fn wait_for_restart(lab: &Lab, server: &Server) {
    lab.wait("another daemon is ready", 60, || {
        std::thread::sleep(Duration::from_millis(500));
        property(server, "NRestarts") != "0" && server.run(&["weft", "ready"]).is_ok()
    });
}

#[test]
fn a_daemon_whose_kernel_thread_hangs_is_not_ready_and_is_restarted() {
    let lab = Lab::new("watchdog");
    let server = installed(&lab);
    server.sh("mkdir /etc/systemd/system/weft.service.d").ok();
    server.write(
        "/etc/systemd/system/weft.service.d/short.conf",
        "[Service]\nWatchdogSec=20\n",
    );
    server
        .sh("systemctl daemon-reload && weft up --esp never")
        .ok();
    assert_eq!(property(&server, "OOMScoreAdjust"), "-900");

    // Only the next call of nft hangs.
    server.write(
        "/tmp/nft",
        "#!/bin/sh\n/bin/umount -l /usr/sbin/nft\nexec /bin/sleep 600\n",
    );
    server
        .sh("chmod +x /tmp/nft && mount --bind /tmp/nft /usr/sbin/nft")
        .ok();
    server
        .sh("systemd-run --quiet weft service create web --port 80 --publish 8080:80")
        .ok();
    lab.wait("it is not ready", 30, || {
        server
            .run(&["weft", "ready", "--json"])
            .stdout
            .contains("not-answering")
    });

    wait_for_restart(&lab, &server);
    let log = server.sh("journalctl --no-pager --unit weft").ok();
    assert!(log.contains("the daemon is stuck"), "{log}");
}

#[test]
#[ignore = "takes minutes"]
fn the_shipped_unit_replaces_a_stopped_daemon_but_no_older_version() {
    let lab = Lab::new("watchstop");
    let server = installed(&lab);
    server.sh("weft up --esp never").ok();

    server
        .sh("systemctl kill --kill-who main --signal STOP weft")
        .ok();
    wait_for_restart(&lab, &server);

    // Like versions before 0.5.0, this program reports only that it is ready.
    let older = "[Service]\nNotifyAccess=all\nExecStart=\n\
                 ExecStart=/bin/sh -c 'systemd-notify --ready; exec sleep 600'\n";
    server.sh("mkdir /etc/systemd/system/weft.service.d").ok();
    server.write("/etc/systemd/system/weft.service.d/older.conf", older);
    assert_eq!(property(&server, "WatchdogUSec"), "1min");
    server
        .sh("systemctl daemon-reload && systemctl restart weft")
        .ok();
    assert_eq!(property(&server, "WatchdogUSec"), "0");
}

#[test]
#[ignore = "takes minutes"]
fn a_daemon_that_waits_for_a_disk_is_not_restarted() {
    let lab = Lab::new("watchdisk");
    let host = lab.host("h1", &lab.subnet("a"));
    let directory = host.dir().join("slow");
    let disk = Disk::mount(&directory);

    // In the daemon's own mount namespace, each call of nft first writes to that disk.
    let script = r#"cd "$1" && cp /usr/sbin/nft real
        printf '#!/bin/sh\necho >%s/calls\nexec %s/real "$@"\n' "$1" "$1" >nft
        chmod +x nft && mount --bind nft /usr/sbin/nft && exec "$0" up --foreground --esp never"#;
    let weft = host.program("weft");
    let command = [
        "unshare",
        "--mount",
        "sh",
        "-c",
        script,
        &weft,
        directory.to_str().unwrap(),
    ];
    let mut daemon = host.spawn("daemon", &command);
    lab.wait("it is up", 30, || host.alive() == 1);

    disk.freeze();
    let create = [
        &weft,
        "service",
        "create",
        "web",
        "--port",
        "80",
        "--publish",
        "8080:80",
    ];
    let _create = host.spawn("create", &create);
    lab.wait("it is not ready", 30, || !host.weft(&["ready"]).is_ok());
    std::thread::sleep(Duration::from_secs(70));
    disk.thaw();

    assert_eq!(daemon.ended(), None);
    lab.wait("it is ready", 30, || host.weft(&["ready"]).is_ok());
    host.weft(&["down"]).ok();
}

#[test]
fn a_container_s_limit_follows_the_size_of_the_connection_table() {
    let lab = Lab::new("smalltable");
    let server = installed(&lab);
    // The real setting is that of the whole machine.
    server.write("/tmp/max", "4096\n");
    server
        .sh("mount --bind /tmp/max /proc/sys/net/netfilter/nf_conntrack_max")
        .ok();
    server.sh("weft up --esp never").ok();

    // A sixteenth of 1,024, and an eighth more.
    let rules = server
        .sh("weft exec -- nft list chain inet weft base_opening")
        .ok();
    assert!(rules.contains("ct count over 72 "), "{rules}");
}
