//! Installation by Debian package and container image, built from the programs under test, and weft
//! on machines with container engines but without systemd.

mod engines;
mod signed;

use std::path::{Path, PathBuf};
use std::time::Duration;

use weft_lab::{Host, Lab, Server, run_command};

/// The programs under test without debug information, as they are released.
pub(crate) fn programs(lab: &Lab) -> PathBuf {
    let stripped = lab.dir().join("programs");
    std::fs::create_dir(&stripped).unwrap();
    for name in ["weft", "weft-cni", "weft-netavark"] {
        let to = stripped.join(name).display().to_string();
        let strip = ["strip", "--strip-debug", "-o", &to, &Host::binary(name)].map(str::to_owned);
        run_command(&strip, &[], &[], Duration::from_secs(60)).ok();
    }
    stripped
}

/// Output of `packaging/WHAT` in a separate directory. `how` is a command prefix.
pub(crate) fn made(what: &str, programs: &Path, place: &str, how: &[&str]) -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../packaging/{what}"));
    let script = script.canonicalize().expect("packaging/ is there");
    let words = how.iter().map(|word| (*word).to_owned());
    let build = [script.as_path(), Path::new("--built"), programs];
    let argv: Vec<String> = words
        .chain(build.map(|word| word.display().to_string()))
        .collect();
    let out = programs.with_file_name(place).display().to_string();
    let env = [
        ("CARGO_TARGET_DIR", out.as_str()),
        // Unoptimized programs are large, and strong compression would take most of a minute.
        ("DPKG_DEB_COMPRESSOR_LEVEL", "1"),
    ];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned()));
    run_command(&argv, &env, &[], Duration::from_secs(200)).ok()
}

/// Two builds are equal, although the second one uses another umask, directory, time zone and
/// language. Returns the path of the first.
fn made_twice(what: &str, programs: &Path, how: &[&str]) -> String {
    let elsewhere =
        "umask 077; export TZ=Pacific/Auckland LC_ALL=C TMPDIR=/var/tmp; exec \"$0\" \"$@\"";
    let first = made(what, programs, "first", how);
    let second = made(
        what,
        programs,
        "some/where else",
        &[&["sh", "-c", elsewhere], how].concat(),
    );
    let is_same = std::fs::read(&first).unwrap() == std::fs::read(&second).unwrap();
    assert!(is_same, "two builds of packaging/{what} differ");
    first
}

pub(crate) fn install(server: &Server, package: &str) {
    let bytes = std::fs::read(package).unwrap();
    let script = "cat >/tmp/weft.deb && dpkg --install /tmp/weft.deb";
    server.run_with(&["sh", "-c", script], &bytes).ok();
}

#[test]
fn an_upgrade_by_package_breaks_no_connection() {
    let lab = Lab::new("package-upgrade");
    let subnet = lab.subnet("a");
    let servers = ["h1", "h2"].map(|name| Server::boot(&lab.host(name, &subnet)));
    let [h1, h2] = &servers;
    let programs = programs(&lab);
    let first = made_twice("deb", &programs, &["env", "WEFT_PACKAGE_VERSION=1.0"]);
    let next = made(
        "deb",
        &programs,
        "next",
        &["env", "WEFT_PACKAGE_VERSION=1.1"],
    );
    servers.iter().for_each(|server| install(server, &first));
    h1.run(&["weft", "up", "--esp", "never"]).ok();
    let token = h1.run(&["weft", "token"]).ok();
    let join = ["weft", "up", "--esp", "never", "--join", "-"];
    h2.run_with(&join, token.as_bytes()).ok();

    let tool = Host::binary("lab-tool");
    let run = |server: &Server, name: &str, args: &str| {
        let start =
            format!("systemd-run --quiet --unit {name} weft run --name {name} -- {tool} {args}");
        server.sh(&start).ok();
    };
    run(h1, "web", "serve --name web");
    let found = || h2.run(&["weft", "dns", "lookup", "web"]);
    lab.wait("its name is known", 30, || found().is_ok());
    let address = found().ok();
    let address = address.lines().next().unwrap_or_default();
    run(h2, "visitor", &format!("hold {address}:80"));
    let output = || h2.run(&["journalctl", "--no-pager", "--unit", "visitor"]);
    let is_served = || {
        let before = output().stdout.lines().count();
        lab.wait("the visitor is served", 30, || {
            output().stdout.lines().count() > before + 10
        });
    };
    is_served();
    for server in &servers {
        let pid = server.status()["pid"].clone();
        install(server, &next);
        assert_ne!(server.status()["pid"], pid, "the old program still runs");
        is_served();
    }
    let visitor = h2.run(&["systemctl", "is-active", "visitor"]);
    assert_eq!(visitor.ok(), "active", "the connection broke: {}", output());

    // Removing the package keeps the cluster's state, and the next package continues with it.
    h2.run(&["dpkg", "--remove", "weft"]).ok();
    let traces = "ip -o link show weft0 2>/dev/null || true
                  ls -d /run/netns/weft-* /usr/bin/weft /etc/systemd/system/*/weft* 2>/dev/null || true
                  nft list tables | grep weft || true";
    assert_eq!(h2.sh(traces).ok(), "");
    install(h2, &next);
    h2.run(&["weft", "up"]).ok();
    lab.wait("both see both", 60, || h1.status()["nodes_alive"] == 2);
}
