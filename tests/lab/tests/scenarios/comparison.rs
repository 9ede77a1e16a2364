//! weft is never worse than wireguard-go with one DNAT rule. Each row disturbs both at the same
//! time. The rows that need a kernel of their own are in `tests/vm/comparison.rs`.

use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use weft_lab::{Comparison, CpuQuota, Disk, Host, Lab, Side, signal};

use crate::disks::warning;
use Disturbance::{Flood, FrozenDisk, FullDisk, Loss, Outage, Pause, Queue, Quota, ReadOnlyDisk};

macro_rules! rows {
    (#[$attribute:meta] $($name:ident: $disturbance:expr, $side:ident, $setup:ident;)*) => {$(
        #[test]
        #[$attribute]
        fn $name() {
            compare($disturbance, Side::$side, Setup::$setup);
        }
    )*};
}

rows! {
    /// `tests/run` includes the cheaper one of these rows.
    outage_with_a_policy: Outage(5), Server, Policy;
    outage_with_vxlan: Outage(5), Client, Vxlan;
}

rows! {
    #[ignore = "takes minutes"]
    outage_of_the_client_for_2_s: Outage(2), Client, Usual;
    outage_of_the_server_for_2_s: Outage(2), Server, Usual;
    outage_of_the_client_for_5_s: Outage(5), Client, Usual;
    outage_of_the_server_for_5_s: Outage(5), Server, Usual;
    outage_of_the_client_for_20_s: Outage(20), Client, Usual;
    outage_of_the_server_for_20_s: Outage(20), Server, Usual;
    pause_of_the_client_for_2_s: Pause(2), Client, Usual;
    pause_of_the_server_for_2_s: Pause(2), Server, Usual;
    pause_of_the_client_for_5_s: Pause(5), Client, Usual;
    pause_of_the_server_for_5_s: Pause(5), Server, Usual;
    pause_of_the_client_for_20_s: Pause(20), Client, Usual;
    pause_of_the_server_for_20_s: Pause(20), Server, Usual;
    outage_behind_firewalls: Outage(5), Server, Firewall;
    loss_of_20_percent: Loss, Server, Usual;
    queue_of_one_second: Queue, Client, Usual;
    udp_flood_on_a_slow_uplink: Flood, Client, Usual;
    cpu_quota_of_the_client: Quota, Client, Usual;
    cpu_quota_of_the_server: Quota, Server, Usual;
    frozen_disk_of_the_client: FrozenDisk, Client, Usual;
    frozen_disk_of_the_server: FrozenDisk, Server, Usual;
    read_only_disk_of_the_client: ReadOnlyDisk, Client, Usual;
    read_only_disk_of_the_server: ReadOnlyDisk, Server, Usual;
    full_disk_of_the_client: FullDisk, Client, Usual;
    full_disk_of_the_server: FullDisk, Server, Usual;
}

#[derive(Clone, Copy)]
enum Disturbance {
    /// The host loses all packets for this many seconds.
    Outage(u64),
    /// Its daemon is stopped for this many seconds.
    Pause(u64),
    Loss,
    /// A download fills the queue of its modem.
    Queue,
    /// A container sends twice as much as its uplink carries.
    Flood,
    /// Its daemon gets a twentieth of a processor.
    Quota,
    /// wireguard-go stores nothing, so only weft has a disk to disturb.
    FrozenDisk,
    ReadOnlyDisk,
    FullDisk,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Setup {
    Usual,
    Policy,
    Vxlan,
    Firewall,
}

/// Duration of the disturbances during which packets still arrive.
const STRAIN: Duration = Duration::from_secs(20);

fn compare(disturbance: Disturbance, side: Side, setup: Setup) {
    let lab = Lab::new("comparison");
    let subnet = lab.subnet("a");
    let hosts = ["h1", "h2"].map(|name| lab.host(name, &subnet));
    let disturbed = &hosts[side as usize];
    let disk = matches!(disturbance, FrozenDisk | ReadOnlyDisk).then(|| disturbed.own_disk());
    if matches!(disturbance, FullDisk) {
        disturbed.small_disks(1024);
    }
    start_cluster(&lab, &hosts, setup);
    let comparison = Comparison::start(&lab, &hosts);

    let scene = Scene {
        lab: &lab,
        comparison: &comparison,
        side,
    };
    match disturbance {
        Outage(seconds) => scene.outage(seconds),
        Pause(seconds) => scene.pause(seconds),
        Loss => scene.loss(),
        Queue => scene.queue(),
        Flood => scene.flood(),
        Quota => scene.quota(),
        FrozenDisk => scene.frozen_disk(disk.unwrap()),
        ReadOnlyDisk => scene.read_only_disk(),
        FullDisk => scene.full_disk(),
    }

    comparison.finish(match disturbance {
        // A stopped daemon is also a stopped name server.
        Pause(_) if side == Side::Client => &["new", "lookup"],
        // weft refuses new connections to a host that is down, and the tunnel lets them wait.
        Outage(_) | Pause(_) => &["new"],
        _ => &[],
    });
}

fn start_cluster(lab: &Lab, hosts: &[Host; 2], setup: Setup) {
    let flags: &[&str] = match setup {
        Setup::Usual | Setup::Policy | Setup::Firewall => &[],
        Setup::Vxlan => &["--trusted-subnet", "192.0.2.0/24"],
    };
    for host in hosts.iter().filter(|_| setup == Setup::Firewall) {
        host.paste("iptables -A INPUT -p tcp --dport 23 -j DROP")
            .ok();
    }
    lab.cluster_with(hosts, [flags, flags]);

    if setup == Setup::Policy {
        hosts[0].weft(&["policy", "allow", "client", "web"]).ok();
        hosts[0].weft(&["policy", "enforce", "default"]).ok();
    }
    if setup == Setup::Vxlan {
        lab.wait("both hosts use VXLAN", 30, || {
            hosts
                .iter()
                .all(|host| host.only_peer()["carrier"] == "vxlan")
        });
    }
}

struct Scene<'a> {
    lab: &'a Lab,
    comparison: &'a Comparison<'a>,
    side: Side,
}

/// Stopped processes, which continue when this is dropped.
struct Stopped([u32; 2]);

impl Drop for Stopped {
    fn drop(&mut self) {
        for pid in self.0 {
            signal(pid, Signal::SIGCONT);
        }
    }
}

impl Scene<'_> {
    /// Returns the disturbed hosts, weft's first.
    fn hosts(&self) -> [&Host; 2] {
        self.comparison.sites(self.side).map(|site| &site.host)
    }

    fn other_side(&self) -> Side {
        match self.side {
            Side::Client => Side::Server,
            Side::Server => Side::Client,
        }
    }

    /// Returns weft's undisturbed host.
    fn observer(&self) -> &Host {
        &self.comparison.sites(self.other_side())[0].host
    }

    fn outage(&self, seconds: u64) {
        self.hosts().into_iter().for_each(Host::isolate);
        self.observe_silence(seconds, "host-down");
        self.hosts().into_iter().for_each(Host::reconnect);
    }

    fn flood(&self) {
        for host in self.hosts() {
            let slow = "tc qdisc add dev eth0 root tbf rate 2mbit burst 16kb limit 10mb";
            host.run(&["sh", "-c", slow]).ok();
        }
        let _senders = self.comparison.flood();

        let start = Instant::now();
        let mut backlogs = [Vec::new(), Vec::new()];
        while start.elapsed() < STRAIN {
            for (host, samples) in self.hosts().iter().zip(&mut backlogs) {
                let queue = host.run(&["tc", "-j", "-s", "qdisc", "show", "dev", "eth0"]);
                samples.push(queue.json()[0]["backlog"].as_u64().unwrap());
            }
            sleep(Duration::from_millis(100));
        }

        let [weft, plain] = backlogs.map(|mut samples| {
            samples.sort_unstable();
            samples[samples.len() / 2]
        });
        println!("bytes in the uplink's queue: weft {weft}, plain {plain}");
        assert!(0 < weft && weft <= plain);
    }

    fn pause(&self, seconds: u64) {
        let stopped = Stopped(self.comparison.sites(self.side).map(|site| site.daemon));
        for pid in stopped.0 {
            signal(pid, Signal::SIGSTOP);
        }
        self.observe_silence(seconds, "its daemon is stuck");
    }

    fn observe_silence(&self, seconds: u64, cause: &str) {
        let start = Instant::now();
        if seconds >= 5 {
            self.lab.wait("status shows the outage", 10, || {
                self.observer().alive() == 1
            });
            self.lab.wait("the other host is ready", 10, || {
                self.observer().weft(&["ready"]).is_ok()
            });
            self.comparison
                .wait_for_why(self.other_side(), false, cause);
        }
        sleep(Duration::from_secs(seconds).saturating_sub(start.elapsed()));
    }

    fn observe_strain(&self) {
        sleep(STRAIN);
        self.comparison.wait_until_reported_working();
    }

    fn frozen_disk(&self, disk: Disk) {
        disk.freeze();
        self.observe_disk("disk-stalled");
        disk.thaw();
    }

    fn read_only_disk(&self) {
        // ext4 then refuses all writes, as after an I/O error. Open files prevent `remount,ro`.
        let [host, _] = self.hosts();
        let disk = host.state_dir();
        host.run(&["mount", "-o", "remount,abort", disk.to_str().unwrap()])
            .ok();
        self.observe_disk("disk-refuses");
    }

    fn full_disk(&self) {
        let [host, _] = self.hosts();
        host.fill_disks();
        self.observe_disk("disk-refuses");
        host.free_disks();
    }

    /// Gives the host records to store until it warns.
    fn observe_disk(&self, code: &str) {
        let mut count = 0;
        self.lab.wait("status names the disk", 60, || {
            count += 1;
            let create = ["service", "create", &format!("s{count}"), "--port=80"];
            let description = ["--description", &"d".repeat(200)];
            self.observer()
                .weft(&[&create[..], &description].concat())
                .ok();
            warning(self.hosts()[0], code).is_some()
        });
        self.observe_strain();
    }

    fn quota(&self) {
        let sites = self.comparison.sites(self.side);
        let _quotas = sites.map(|site| CpuQuota::new(&[site.daemon], 0.05));
        self.observe_strain();
    }

    fn loss(&self) {
        for host in self.hosts() {
            host.drop_percent(20);
        }
        self.observe_strain();
        self.comparison
            .wait_for_why(Side::Client, true, "packet-loss");

        for host in self.hosts() {
            host.drop_percent(0);
        }
    }

    fn queue(&self) {
        let outside = &self.comparison.outside;
        // BBR would keep the queue short.
        outside
            .netns()
            .sysctl("net.ipv4.tcp_congestion_control", "reno");
        let _downloads = self.hosts().map(|host| {
            let add = [
                "tc",
                "qdisc",
                "add",
                "dev",
                &host.router_interface(),
                "root",
            ];
            let modem = ["tbf", "rate", "2mbit", "burst", "10k", "latency", "1s"];
            self.lab.router().run(&[&add[..], &modem].concat()).ok();

            let mut receiver = host.spawn_tool("download", &["follow", "9000"]);
            receiver.wait_for("ready", Duration::from_secs(10));
            let flow = ["flow", &format!("{}:9000", host.v4())];
            [receiver, outside.spawn_tool(host.name(), &flow)]
        });

        for host in self.hosts() {
            self.lab.wait("the queue is more than half full", 20, || {
                !outside
                    .run(&["ping", "-c1", "-W0.5", &host.v4().to_string()])
                    .is_ok()
            });
        }
        self.observe_strain();
    }
}
