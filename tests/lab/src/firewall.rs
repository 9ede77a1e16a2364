//! Firewalls that administrators install, each with its own files and message bus.

use std::fs;
use std::time::Duration;

use crate::command::{Out, Spawned, wait_until};
use crate::host::{Host, path_text};

/// Gives ufw the files in a directory instead of this machine's, and its own lock, and runs a shell
/// command.
const WITH_FILES: &str = r#"
mount --bind "$1/ufw" /etc/ufw && mount --bind "$1/default" /etc/default/ufw && mount -t tmpfs run /run &&
exec sh -ec "$2"
"#;

/// Copies the files of Debian's package.
const FILES: &str = r#"
cp -r /etc/ufw "$1/ufw" && cp /usr/share/ufw/ufw.conf /usr/share/ufw/iptables/* "$1/ufw" && cp /etc/default/ufw "$1/default"
"#;

/// The firewall of a host.
#[derive(Debug)]
pub struct Firewall {
    host: Host,
    /// Command prefix that connects the firewall's tools to it.
    shell: Vec<String>,
    _programs: Vec<Spawned>,
}

impl Firewall {
    /// ufw that drops all incoming and forwarded packets.
    pub fn ufw(host: &Host) -> Self {
        let dir = path_text(host.dir());
        host.run(&["sh", "-c", FILES.trim(), "sh", &dir]).ok();
        let shell = ["unshare", "--mount", "sh", "-c", WITH_FILES.trim()];
        let ufw = Self {
            host: host.clone(),
            shell: shell
                .into_iter()
                .chain(["sh", &dir])
                .map(str::to_owned)
                .collect(),
            _programs: Vec::new(),
        };
        ufw.run("ufw default deny incoming; ufw default deny routed; ufw --force enable");
        // Some of its rules exist only after that.
        ufw.run("ufw reload");
        ufw
    }

    /// Rules of iptables-legacy that drop all incoming and forwarded packets.
    pub fn legacy(host: &Host) -> Self {
        let legacy = Self {
            host: host.clone(),
            shell: ["sh", "-ec"].map(str::to_owned).to_vec(),
            _programs: Vec::new(),
        };
        for chain in ["INPUT", "FORWARD"] {
            let established = "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT";
            legacy.run(&format!("iptables-legacy -A {chain} {established}"));
            legacy.run(&format!("iptables-legacy -P {chain} DROP"));
        }
        legacy
    }

    /// firewalld with its default configuration, which is adapted on hosts with two uplinks.
    pub fn firewalld(host: &Host) -> Self {
        let dir = host.dir().join("firewalld");
        fs::create_dir_all(&dir).expect("the lab's directory is writable");
        let (from, to) = ("/etc/firewalld/firewalld.conf", dir.join("firewalld.conf"));
        let mut config = fs::read_to_string(from).expect("firewalld is installed");
        if host.cables().count() > 1 {
            // Its strict check drops what arrives through another uplink than the one with the
            // default route.
            config = config.replace("IPv6_rpfilter=yes", "IPv6_rpfilter=no");
        }
        fs::write(to, config).expect("the lab's directory is writable");
        let dir = path_text(&dir);
        let bus = format!("unix:path={dir}/bus");
        let start = |name, line: String| host.spawn(name, &["sh", "-c", &line]);
        let line = "exec dbus-daemon --session --nofork --nopidfile --print-address --address";
        let mut daemon = start("bus", format!("{line}={bus}"));
        daemon.wait_for("unix:", Duration::from_secs(10));
        let bus = format!("DBUS_SYSTEM_BUS_ADDRESS={bus}");
        let line = "exec firewalld --nofork --nopid --system-config";
        let line = format!("{bus} {line} {dir} --log-file {dir}/log");
        let firewalld = start("firewalld", line);
        let shell = ["env", &bus, "sh", "-ec"].map(str::to_owned).to_vec();
        let firewalld = Self {
            host: host.clone(),
            shell,
            _programs: vec![firewalld, daemon],
        };
        wait_until("firewalld runs", 30, || {
            firewalld.try_run("firewall-cmd --state").is_ok()
        });
        firewalld
    }

    fn try_run(&self, line: &str) -> Out {
        let shell = self.shell.iter().map(String::as_str);
        self.host.run(&shell.chain([line]).collect::<Vec<_>>())
    }

    /// Runs a shell command that may control the firewall.
    pub fn run(&self, line: &str) {
        self.try_run(line).ok();
    }
}
