//! A lab: a router namespace, subnets and hosts; waiting for conditions, and the report of a failed
//! scenario.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, Once};
use std::time::Duration;

use crate::command::{Spawned, becomes_true, lock, patient};
use crate::disk;
use crate::esp::{EspCheck, is_over_esp};
use crate::firewall::Firewall;
use crate::groups;
use crate::host::Host;
use crate::netns::{self, DIR_PREFIX, Netns};
use crate::profile::{Profile, Trait};

static SWEPT: Once = Once::new();
static LABS: AtomicUsize = AtomicUsize::new(0);

/// A separate network. Dropping it removes everything in it.
#[derive(Debug)]
pub struct Lab {
    name: String,
    dir: PathBuf,
    number: usize,
    router: Netns,
    profile: Profile,
    /// Present if the scenarios run over ESP.
    esp: Option<EspCheck>,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    hosts: Vec<Host>,
    namespaces: Vec<Netns>,
    firewalls: Vec<Firewall>,
    second_provider: Option<Subnet>,
    subnets: u8,
}

/// A bridge with hosts on it.
#[derive(Debug, Clone)]
pub struct Subnet {
    /// Namespace of the bridge.
    pub(crate) netns: Netns,
    pub(crate) bridge: String,
    /// First three bytes.
    prefix4: [u8; 3],
    /// Absent behind a NAT router, and if the kernel has no IPv6.
    prefix6: Option<u16>,
    taken: std::sync::Arc<AtomicUsize>,
}

/// Documentation networks (RFC 5737), and one more for labs with four subnets.
const PREFIXES: [[u8; 3]; 4] = [[192, 0, 2], [198, 51, 100], [203, 0, 113], [198, 18, 7]];
/// Network of the provider of all second uplinks, and its number among those with IPv6.
const SECOND_PROVIDER: ([u8; 3], u16) = ([198, 18, 8], 100);

impl Subnet {
    pub fn gateway4(&self) -> Ipv4Addr {
        self.v4(1)
    }

    pub fn gateway6(&self) -> Option<Ipv6Addr> {
        self.v6(1)
    }

    /// Makes its NAT router forget all port mappings, as a restart would.
    pub fn forget_mappings(&self) {
        self.netns.run(&["conntrack", "-F"]).ok();
    }

    /// Forwards a TCP port of its NAT router to a host behind it, like a port forward at home.
    /// Returns the router's outer address.
    pub fn forward(&self, port: u16, host: &Host, to: u16) -> Ipv4Addr {
        let inside = host.v4();
        self.netns.nft(&format!(
            "table ip lab {{
                chain pre {{
                    type nat hook prerouting priority -100;
                    iifname \"up0\" tcp dport {port} dnat to {inside}:{to}
                }}
            }}
            insert rule ip lab forward iifname \"up0\" ip daddr {inside} tcp dport {to} accept
            "
        ));
        let outside = self.netns.ip(&["-j", "-4", "addr", "show", "up0"]).json();
        let address = outside[0]["addr_info"][0]["local"].as_str();
        let address = address.and_then(|text| text.parse().ok());
        address.expect("a NAT router has an address outside")
    }

    fn v4(&self, host: u8) -> Ipv4Addr {
        let [a, b, c] = self.prefix4;
        Ipv4Addr::new(a, b, c, host)
    }

    fn v6(&self, host: u8) -> Option<Ipv6Addr> {
        let subnet = self.prefix6?;
        Some(Ipv6Addr::new(
            0x2001,
            0xdb8,
            subnet,
            0,
            0,
            0,
            0,
            u16::from(host),
        ))
    }

    /// Returns the next free addresses, starting with .11.
    pub(crate) fn next(&self) -> (Ipv4Addr, Option<Ipv6Addr>) {
        let host = 11
            + u8::try_from(self.taken.fetch_add(1, Ordering::Relaxed))
                .expect("a lab's subnet is small");
        (self.v4(host), self.v6(host))
    }
}

impl Lab {
    /// Creates a lab with a router and nothing else. Its hosts will be plain.
    pub fn new(name: &str) -> Self {
        Self::with(name, Profile::default())
    }

    /// The same, but its hosts will have the traits of a [`Profile`].
    pub fn profiled(name: &str) -> Self {
        Self::with(name, Profile::of_lab(name))
    }

    /// Like [`Self::profiled`], without traits with which the scenario can't work.
    pub fn profiled_without(name: &str, traits: &[&str]) -> Self {
        Self::with(name, Profile::of_lab(name).without(traits))
    }

    fn with(name: &str, profile: Profile) -> Self {
        assert!(
            nix::unistd::geteuid().is_root(),
            "the lab makes network namespaces: run these tests as root"
        );
        SWEPT.call_once(netns::sweep);
        let number = LABS.fetch_add(1, Ordering::Relaxed);
        let dir = std::env::temp_dir().join(format!(
            "{DIR_PREFIX}{}-{number}-{name}",
            std::process::id()
        ));
        std::fs::create_dir_all(&dir)
            .unwrap_or_else(|e| panic!("can't make {}: {e}", dir.display()));
        let router = Netns::create(number, "rt");
        make_router(&router);
        let inner = Mutex::new(Inner {
            namespaces: vec![router.clone()],
            ..Inner::default()
        });
        Self {
            name: name.to_owned(),
            dir,
            number,
            router,
            profile,
            esp: is_over_esp().then(EspCheck::default),
            inner,
        }
    }

    pub(crate) fn profile(&self) -> &Profile {
        &self.profile
    }

    pub(crate) fn number(&self) -> usize {
        self.number
    }

    /// Opens a port, such as `80/tcp`, in the firewalls that the profile has started.
    pub fn open_port(&self, port: &str) {
        for firewall in &self.inner().firewalls {
            firewall.run(&format!("firewall-cmd --add-port={port}"));
        }
    }

    /// Directory of the lab, removed with it.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Namespace that forwards between subnets.
    pub fn router(&self) -> &Netns {
        &self.router
    }

    pub fn spawn_on_router(&self, name: &str, args: &[&str]) -> Spawned {
        Spawned::start(
            &self.router.enter(args),
            &[],
            &self.dir.join(format!("router-{name}")),
        )
    }

    /// Creates a bridge on the router with an IPv4 /24 and, if the kernel has IPv6, a /64.
    pub fn subnet(&self, name: &str) -> Subnet {
        let index = self.next_subnet();
        let subnet = Subnet {
            netns: self.router.clone(),
            bridge: format!("br-{name}"),
            prefix4: PREFIXES[usize::from(index)],
            prefix6: has_ipv6().then_some(u16::from(index) + 1),
            taken: std::sync::Arc::default(),
        };
        make_bridge(&subnet);
        subnet
    }

    /// Subnet of all second uplinks.
    pub(crate) fn second_provider(&self) -> Subnet {
        let mut inner = self.inner();
        let subnet = inner.second_provider.get_or_insert_with(|| {
            let (prefix4, prefix6) = SECOND_PROVIDER;
            let subnet = Subnet {
                netns: self.router.clone(),
                bridge: "br-second".to_owned(),
                prefix4,
                prefix6: has_ipv6().then_some(prefix6),
                taken: std::sync::Arc::default(),
            };
            make_bridge(&subnet);
            subnet
        });
        subnet.clone()
    }

    /// Creates a subnet behind a NAT router on `outer`: masquerading, no incoming connections, no
    /// IPv6. The router keeps a sender's port if it is free, for all destinations.
    pub fn nat(&self, name: &str, outer: &Subnet) -> Subnet {
        self.nat_that(name, outer, "masquerade")
    }

    /// The same, but with another port for each destination.
    pub fn random_nat(&self, name: &str, outer: &Subnet) -> Subnet {
        self.nat_that(name, outer, "masquerade fully-random")
    }

    /// Creates a subnet with a router of its own, whose interface `up0` is on `outer`. Its IPv4
    /// addresses have no route from outside. With `prefix6`, it has routed IPv6 addresses.
    pub(crate) fn behind_router(
        &self,
        name: &str,
        outer: &Subnet,
        prefix4: [u8; 3],
        prefix6: Option<u16>,
    ) -> Subnet {
        let netns = self.netns(&format!("nat-{name}"));
        make_router(&netns);
        let (uplink, uplink6) = outer.next();
        join(&netns, "up0", outer, &format!("p-{name}"));
        netns.ip_each(&[
            format!("addr add {uplink}/24 dev up0"),
            format!("route add default via {}", outer.gateway4()),
        ]);

        let subnet = Subnet {
            netns,
            bridge: format!("br-{name}"),
            prefix4,
            prefix6: uplink6.and(prefix6),
            taken: std::sync::Arc::default(),
        };
        make_bridge(&subnet);
        if let (Some(net), Some(uplink), Some(gateway)) = (subnet.v6(0), uplink6, outer.gateway6())
        {
            subnet.netns.ip_each(&[
                format!("addr add {uplink}/64 dev up0 nodad"),
                format!("route add ::/0 via {gateway}"),
            ]);
            outer
                .netns
                .ip_each(&[format!("route add {net}/64 via {uplink}")]);
        }
        subnet
    }

    fn nat_that(&self, name: &str, outer: &Subnet, maps: &str) -> Subnet {
        let subnet = self.behind_router(name, outer, [192, 168, 90 + self.next_subnet()], None);
        // Drops unsolicited packets before connection tracking, as home routers do: tracking them
        // would occupy the port.
        subnet.netns.nft(&format!(
            "table ip lab {{
                chain post {{
                    type nat hook postrouting priority 100;
                    oifname \"up0\" {maps}
                }}
                chain in {{
                    type filter hook input priority 0;
                    iifname \"up0\" ct state established,related accept
                    iifname \"up0\" meta l4proto udp drop
                }}
                chain forward {{
                    type filter hook forward priority 0;
                    iifname \"up0\" ct state established,related accept
                    iifname \"up0\" drop
                }}
            }}
            "
        ));
        subnet
    }

    /// Creates a namespace without any connection.
    pub fn netns(&self, name: &str) -> Netns {
        self.own(Netns::create(self.number, name))
    }

    /// Has a namespace deleted with the lab.
    pub(crate) fn own(&self, netns: Netns) -> Netns {
        self.inner().namespaces.push(netns.clone());
        netns
    }

    /// Creates a host on `subnet`: addresses, default routes through the router, forwarding off,
    /// own directories.
    pub fn host(&self, name: &str, subnet: &Subnet) -> Host {
        if self.profile.has(Trait::Unprivileged) {
            return self.unprivileged(name, subnet);
        }
        let is_first = self.inner().hosts.is_empty();
        let host = self.host_in(self.netns(name), name, subnet, &self.profile);
        // Booting a machine costs seconds of CPU time, so only one host of a lab does.
        if is_first && self.profile.has(Trait::Systemd) {
            host.boot_systemd();
        }
        if is_first && self.profile.has(Trait::PodmanDocker) {
            host.boot_podman_docker();
        }
        host
    }

    /// Creates a plain host whatever the lab's profile is: a client outside the cluster, which
    /// servers identify by its address.
    pub fn client(&self, name: &str, subnet: &Subnet) -> Host {
        self.host_in(self.netns(name), name, subnet, &Profile::default())
    }

    /// Makes a host of an existing namespace.
    pub(crate) fn host_in(
        &self,
        netns: Netns,
        name: &str,
        subnet: &Subnet,
        profile: &Profile,
    ) -> Host {
        let (v4, v6) = subnet.next();
        let router_interface = format!("p-{name}");
        netns.sysctl("net.ipv4.ip_forward", "0");
        join(&netns, "eth0", subnet, &router_interface);
        profile.prepare_interface(&netns);
        let [flags4, flags6] = profile.address_flags();
        let mut commands = vec![
            format!("addr add {v4}/24 dev eth0 {flags4}"),
            format!("route add default via {}", subnet.gateway4()),
        ];
        if let (Some(v6), Some(gateway)) = (v6, subnet.gateway6()) {
            commands.push(format!("addr add {v6}/64 dev eth0 nodad {flags6}"));
            commands.push(format!("route add ::/0 via {gateway}"));
        }
        netns.ip_each(&commands);
        let addrs = (v4, v6);
        let host = Host::new(name, netns, subnet.clone(), addrs, &self.dir, profile);
        profile.connect(self, &host);
        let is_first = self.inner().hosts.is_empty();
        let firewall = profile.firewall(&host, is_first);
        let mut inner = self.inner();
        inner.hosts.push(host.clone());
        inner.firewalls.extend(firewall);
        host
    }

    /// Creates three hosts `h1`, `h2`, `h3`, each on its own subnet, in one cluster, and waits
    /// until all see each other.
    pub fn trio(&self) -> [Host; 3] {
        let hosts = ["a", "b", "c"].map(|s| self.subnet(s));
        let hosts =
            [("h1", &hosts[0]), ("h2", &hosts[1]), ("h3", &hosts[2])].map(|(n, s)| self.host(n, s));
        self.cluster(&hosts);
        hosts
    }

    /// Creates two hosts `h1` and `h2`, each on its own subnet.
    pub fn two(&self) -> [Host; 2] {
        [("h1", "a"), ("h2", "b")].map(|(name, subnet)| self.host(name, &self.subnet(subnet)))
    }

    /// The same in one cluster.
    pub fn pair(&self) -> [Host; 2] {
        let hosts = self.two();
        self.cluster(&hosts);
        hosts
    }

    /// Creates two hosts `h1` and `h2` on one subnet and in one cluster, each started with its own
    /// flags.
    pub fn pair_with(&self, subnet: &Subnet, flags: [&[&str]; 2]) -> [Host; 2] {
        self.pair_by(subnet, |_| {}, flags)
    }

    /// The same, after applying `change` to each host. Tests that check how hosts reach each other
    /// use [`Host::use_ipv4_alone`] or its IPv6 counterpart: with both IP versions, hosts use
    /// whichever answers sooner.
    pub fn pair_by(&self, subnet: &Subnet, change: fn(&Host), flags: [&[&str]; 2]) -> [Host; 2] {
        let hosts = ["h1", "h2"].map(|name| self.host(name, subnet));
        hosts.iter().for_each(change);
        self.cluster_with(&hosts, flags);
        hosts
    }

    /// Starts the first host with its flags, joins the second with its own, and waits until both
    /// see each other.
    pub fn cluster_with(&self, hosts: &[Host; 2], flags: [&[&str]; 2]) {
        hosts[0].up(flags[0]);
        let token = hosts[0].token(&[]);
        let join = [&["--join", "-"], flags[1]].concat();
        hosts[1].up_with(&join, token.as_bytes()).ok();
        self.wait_members(hosts);
        self.profile.renew_leases(self, hosts);
    }

    /// Starts the first host, joins the others to it, and waits until all see each other.
    pub fn cluster(&self, hosts: &[Host]) {
        let (first, rest) = hosts.split_first().expect("a cluster has a first host");
        first.up(&[]);
        rest.iter().for_each(|h| h.join(first));
        self.wait_members(hosts);
        self.wait_voters(hosts);
        self.profile.renew_leases(self, hosts);
    }

    /// Waits until a majority could free the addresses of each host. A new host records its voters
    /// a moment after it has seen them alive.
    pub fn wait_voters(&self, hosts: &[Host]) {
        if hosts.len() < 3 {
            return;
        }
        for host in hosts {
            let what = format!("{} knows three voters of each node", host.name());
            self.wait(&what, 30, || {
                let rows = host.weft(&["node", "ls", "--json"]).json();
                let mut rows = rows.as_array().into_iter().flatten();
                rows.all(|row| row["voters"].as_u64().is_none_or(|voters| voters >= 3))
            });
        }
    }

    /// Waits until each of `hosts` sees exactly these alive. Over ESP, also waits until they use it.
    pub fn wait_members(&self, hosts: &[Host]) {
        for host in hosts {
            let what = format!("{} sees {} nodes alive", host.name(), hosts.len());
            self.wait(&what, 30, || host.alive() == hosts.len());
        }
        if let Some(esp) = &self.esp {
            esp.wait(self, hosts);
        }
    }

    /// Polls `condition` for as long as `patient` allows. If it stays false, fails with the reports
    /// of all hosts.
    #[track_caller]
    pub fn wait(&self, what: &str, secs: u64, condition: impl FnMut() -> bool) {
        assert!(self.becomes_true(secs, condition), "it never came: {what}");
    }

    /// Like [`Self::wait`], and returns the first result.
    #[track_caller]
    pub fn wait_for<T>(&self, what: &str, secs: u64, mut attempt: impl FnMut() -> Option<T>) -> T {
        let mut result = None;
        self.wait(what, secs, || {
            result = attempt();
            result.is_some()
        });
        result.expect("the wait has ended")
    }

    /// Polls `condition` for as long as `patient` allows. Returns whether it became true.
    pub fn becomes_true(&self, secs: u64, condition: impl FnMut() -> bool) -> bool {
        becomes_true(patient(Duration::from_secs(secs)), condition)
    }

    /// Reports of all hosts: status, peers, end of the log.
    pub fn report(&self) -> String {
        let hosts = self.inner().hosts.clone();
        let profile = format!("host profile: {}\n", self.profile.name());
        std::iter::once(profile)
            .chain(hosts.iter().map(Host::report))
            .collect()
    }

    fn next_subnet(&self) -> u8 {
        let mut inner = self.inner();
        let index = inner.subnets;
        inner.subnets += 1;
        index
    }

    fn inner(&self) -> std::sync::MutexGuard<'_, Inner> {
        lock(&self.inner)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        let has_failed = std::thread::panicking();
        let hosts = self.inner().hosts.clone();
        let esp = self.esp.as_ref().filter(|_| !has_failed);
        let esp_error = esp.and_then(|esp| esp.finish(self, &hosts).err());
        if has_failed || esp_error.is_some() {
            eprintln!("==== lab {}\n{}", self.name, self.report());
        }
        let inner = std::mem::take(&mut *self.inner());
        inner.hosts.iter().for_each(Host::remove_weft_netns);
        inner.namespaces.iter().rev().for_each(Netns::delete);
        netns::remove_of_lab(self.number);
        let dir = self.dir.file_name().unwrap_or_default().to_string_lossy();
        groups::remove(|name| name.starts_with(&*dir));
        disk::remove_all(&self.dir);
        if let Some(error) = esp_error {
            panic!("{error}");
        }
    }
}

/// IPv6 can be disabled at boot (`ipv6.disable=1`).
pub(crate) fn has_ipv6() -> bool {
    Path::new("/proc/net/if_inet6").exists()
}

fn make_router(netns: &Netns) {
    let mut wanted = vec![("net.ipv4.ip_forward", "1")];
    if has_ipv6() {
        wanted.push(("net.ipv6.conf.all.forwarding", "1"));
        // A router uses its link-local address for neighbour discovery, so the address must be
        // usable at once, without duplicate address detection.
        wanted.push(("net.ipv6.conf.default.accept_dad", "0"));
    }
    netns.sysctls(&wanted);
}

fn make_bridge(subnet: &Subnet) {
    let bridge = subnet.bridge.as_str();
    let mut commands = vec![
        format!("link add {bridge} type bridge mcast_snooping 0"),
        format!("addr add {}/24 dev {bridge}", subnet.gateway4()),
    ];
    if let Some(gateway) = subnet.gateway6() {
        commands.push(format!("addr add {gateway}/64 dev {bridge} nodad"));
    }
    commands.push(format!("link set {bridge} up"));
    subnet.netns.ip_each(&commands);
}

/// Creates a veth pair inside the lab, so that the machine's own namespace never sees it.
pub(crate) fn join(netns: &Netns, ifname: &str, subnet: &Subnet, router_interface: &str) {
    subnet.netns.ip_each(&[
        format!(
            "link add {router_interface} type veth peer name {ifname} netns {}",
            netns.name()
        ),
        format!("link set {router_interface} master {} up", subnet.bridge),
    ]);
    netns.ip(&["link", "set", ifname, "up"]).ok();
}
