//! A simulated host for each test: a network namespace with weft's namespace and containers,
//! removed in any case.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use ipnet::Ipv4Net;
use nix::sched::{CloneFlags, unshare};
use weft_kernel::filter::{host_filter, netns_filter};
use weft_kernel::nft::{self, Where};
use weft_kernel::{
    AttachedVeth, FastMemory, Host, HostReport, HostState, KernelError, Report, VethSpec,
    WeftNetns, inside, open_netns, plan_host, plan_netns,
};
use weft_model::host::{LocalFacts, LocalVeth};
use weft_model::layout::{UDP_CARRIER_MAC, mac_text, peer_mac};
use weft_model::nftables::{SetKind, Table};
use weft_model::objects::{Endpoint, EndpointKind, Liveness, Member, NetworkView, Target};
use weft_model::view::View;
use weft_model::{
    AddressPlan, ClusterId, EndpointId, Generation, Label, NodeId, PeerNumber, Proto,
};

/// Returns the base filter with the sets that the balancer's rules declare, and these elements of
/// `published4`.
pub(crate) fn with_published(mut filter: Table, elements: &[&str]) -> Table {
    let types = |addr| format!("{addr} . inet_proto . inet_service");
    filter.set("published4", SetKind::Plain, types("ipv4_addr"), elements);
    filter.set("published6", SetKind::Plain, types("ipv6_addr"), [""; 0]);
    filter.chain("published_ranges", Vec::new());
    filter
}

static NEXT: AtomicU32 = AtomicU32::new(0);

fn unique() -> String {
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    format!("{}x{number}", std::process::id())
}

/// Runs a test on a thread in a new network namespace, which plays the host.
pub(crate) fn on_a_host(test: impl FnOnce(&mut Lab) + Send) {
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET).expect("these tests need root");
            // Without duplicate address detection, because an address's state would change between
            // two snapshots.
            sh("sysctl -qw net.ipv6.conf.all.accept_dad=0 net.ipv6.conf.default.accept_dad=0");
            sh("ip link set lo up");
            let mut lab = Lab::new();
            test(&mut lab);
        });
        if let Err(panic) = worker.join() {
            std::panic::resume_unwind(panic);
        }
    });
}

pub(crate) struct Lab {
    pub(crate) host: Host,
    pub(crate) name: String,
    pub(crate) weft_netns: Option<WeftNetns>,
    pub(crate) view: View,
    pub(crate) local: LocalFacts,
    pub(crate) memory: FastMemory,
    /// weft's own ports, which must be reachable.
    pub(crate) ports: BTreeSet<(Proto, u16)>,
    pub(crate) state: HostState,
    pub(crate) saved: Vec<HostState>,
    namespaces: Vec<String>,
}

pub(crate) struct Container {
    pub(crate) id: EndpointId,
    pub(crate) ip: Ipv4Addr,
    pub(crate) fd: OwnedFd,
}

impl Lab {
    fn new() -> Self {
        let host = Host::current().unwrap();
        let name = format!("weft-t{}", unique());
        let (weft_netns, _) = WeftNetns::open_or_create(&name).unwrap();
        let view = view();
        let local = LocalFacts {
            host_ip: Some([10, 32, 0, 1].into()),
            ipv6: true,
            ..LocalFacts::default()
        };
        Lab {
            host,
            name,
            weft_netns: Some(weft_netns),
            view,
            local,
            memory: FastMemory::default(),
            ports: BTreeSet::from([(Proto::Udp, 6783)]),
            state: HostState::default(),
            saved: vec![],
            namespaces: vec![],
        }
    }

    pub(crate) fn weft_netns(&self) -> &WeftNetns {
        self.weft_netns.as_ref().unwrap()
    }

    /// Applies everything in the same order as the daemon.
    pub(crate) fn bring_up(&mut self) -> (Report, HostReport) {
        self.weft_netns().ensure_host_veth(&self.host).unwrap();
        let filter = netns_filter(&self.view, &self.local, Some(&self.memory));
        nft::apply(
            Where::Netns(self.weft_netns()),
            &with_published(filter, &[]),
        )
        .unwrap();
        let report = self
            .weft_netns()
            .reconcile(&plan_netns(&self.view, &self.local))
            .unwrap();
        self.local
            .set_own_networks(&self.host.own_networks().unwrap());
        let plan = plan_host(&self.view, &self.local);
        let guard = self.host.guard(&plan, &self.state).unwrap();
        let filter = host_filter(&self.view, &self.local, &guard);
        nft::apply(Where::Host(&self.host), &filter).unwrap();
        let saved = &mut self.saved;
        let host = self
            .host
            .reconcile(&plan, &self.ports, &mut self.state, &mut |state| {
                saved.push(state.clone());
                Ok(())
            })
            .unwrap();
        assert!(report.failures.is_empty(), "{:?}", report.failures);
        assert!(host.report.failures.is_empty(), "{:?}", host.report);
        (report, host)
    }

    pub(crate) fn namespace(&mut self) -> String {
        let name = format!("wk{}", unique());
        sh(&format!("ip netns add {name}"));
        self.namespaces.push(name.clone());
        name
    }

    pub(crate) fn container(&mut self, ip: [u8; 4]) -> Container {
        let netns = self.namespace();
        let target = Target::Netns(format!("/run/netns/{netns}"));
        let fd = open_netns(&target).unwrap();
        let [_, b, c, d] = ip;
        Container {
            id: EndpointId([b, c, d, 4, 5, 6, 7, 8]),
            ip: ip.into(),
            fd,
        }
    }

    pub(crate) fn attach(&mut self, container: &Container) -> Result<AttachedVeth, KernelError> {
        let veth = LocalVeth {
            id: container.id,
            ip: container.ip,
        };
        self.local.veths.push(veth);
        self.bring_up();
        self.weft_netns().attach(&self.spec(container))
    }

    pub(crate) fn spec<'a>(&'a self, container: &'a Container) -> VethSpec<'a> {
        VethSpec {
            id: container.id,
            ip: container.ip,
            target: container.fd.as_fd(),
            ifname: "eth0",
            addresses: &self.view.plan,
            networks: &self.view.networks,
            limits: self
                .local
                .limits
                .get(&container.id)
                .copied()
                .unwrap_or_default(),
        }
    }

    /// Returns the output of a command in weft's namespace.
    pub(crate) fn in_weft_netns(&self, command: &str) -> String {
        self.weft_netns().run(|| sh(command)).unwrap()
    }

    /// Adds a neighbour on a LAN: `up0` has 192.0.2.1 on the host, and 192.0.2.2 on the neighbour.
    pub(crate) fn lan(&mut self) -> String {
        let netns = self.namespace();
        sh(&format!(
            "ip link add up0 type veth peer name up1 netns {netns}"
        ));
        sh("ip addr add 192.0.2.1/24 dev up0");
        sh("ip addr add 2001:db8::1/64 dev up0 nodad");
        sh("ip link set up0 up");
        sh(&format!("ip -n {netns} addr add 192.0.2.2/24 dev up1"));
        sh(&format!(
            "ip -n {netns} addr add 2001:db8::2/64 dev up1 nodad"
        ));
        sh(&format!("ip -n {netns} link set up1 up"));
        sh(&format!("ip -n {netns} link set lo up"));
        netns
    }

    /// Creates weft's namespace again after a teardown.
    pub(crate) fn come_back(&mut self) {
        let (weft_netns, _) = WeftNetns::open_or_create(&self.name).unwrap();
        self.weft_netns = Some(weft_netns);
    }

    pub(crate) fn teardown(&mut self) -> Vec<KernelError> {
        self.weft_netns = None;
        self.host.teardown(&self.name, &mut self.state)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        self.teardown();
        for name in &self.namespaces {
            let _ = Command::new("ip").args(["netns", "del", name]).output();
        }
    }
}

impl Container {
    pub(crate) fn run(&self, command: &str) -> Output {
        inside(self.fd.as_fd(), || run(command)).unwrap()
    }

    pub(crate) fn pings(&self, to: impl ToString) -> bool {
        let to = to.to_string();
        self.run(&format!("ping -n -c1 -W2 {to}")).status.success()
    }

    /// Whether all of three pings are lost.
    pub(crate) fn pings_in_vain(&self, options: &str) -> bool {
        let command = format!("ping -n -c3 -i0.05 -W1 {options}");
        !self.run(&command).status.success()
    }
}

pub(crate) fn run(command: &str) -> Output {
    Command::new("sh").args(["-c", command]).output().unwrap()
}

/// Runs a command that must succeed.
pub(crate) fn sh(command: &str) -> String {
    let output = run(command);
    assert!(
        output.status.success(),
        "{command}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(10);
    while !holds() {
        assert!(Instant::now() < deadline, "in vain: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Returns everything that a teardown must restore, as text.
pub(crate) fn snapshot() -> BTreeMap<&'static str, String> {
    let mut found = BTreeMap::new();
    for (what, command) in [
        ("links", "ip -br link"),
        ("addresses", "ip -o addr | sed 's/valid_lft.*//'"),
        ("routes4", "ip -4 route show table all"),
        (
            "routes6",
            "ip -6 route show table all | sed 's/expires.*//'",
        ),
        ("rules4", "ip -4 rule"),
        ("rules6", "ip -6 rule"),
        ("next hops", "ip nexthop"),
        ("neighbours", "ip neigh show nud permanent"),
        ("nft", "nft list ruleset"),
    ] {
        found.insert(what, sh(command));
    }
    found.insert("switches", switches());
    found
}

fn switches() -> String {
    let mut text = String::new();
    for (family, names) in [
        ("ipv4", &["forwarding", "rp_filter", "accept_redirects"][..]),
        (
            "ipv6",
            &[
                "forwarding",
                "accept_ra",
                "disable_ipv6",
                "accept_redirects",
            ][..],
        ),
    ] {
        let folder = format!("/proc/sys/net/{family}/conf");
        let mut devices: Vec<_> = fs::read_dir(&folder)
            .unwrap()
            .map(|e| e.unwrap().file_name().into_string().unwrap())
            .collect();
        devices.sort();
        for device in devices {
            for name in names {
                let value = read(&format!("{folder}/{device}/{name}")).unwrap_or_default();
                text.push_str(&format!("{family}.{device}.{name} = {value}"));
            }
        }
    }
    text + &read("/proc/sys/net/ipv4/ip_forward").unwrap()
}

/// Repeats a call that a signal interrupts. Linux doesn't restart calls on a socket with a timeout,
/// and other tests' commands send `SIGCHLD`.
pub(crate) fn uninterrupted<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

pub(crate) fn read(path: &str) -> io::Result<String> {
    fs::read_to_string(path)
}

pub(crate) fn member(id: u8, number: u16, prefixes: &[&str]) -> Member {
    Member {
        id: NodeId([id; 32]),
        name: Label::parse(&format!("n{id}")).unwrap(),
        generation: Generation(1),
        liveness: Liveness::Alive,
        number: PeerNumber(number),
        prefixes: prefixes.iter().map(|p| p.parse().unwrap()).collect(),
        host_addrs: vec![],
        mtu: (number != 0).then_some(1400),
        voters: 1,
    }
}

pub(crate) fn network(name: &str, net: Ipv4Net) -> NetworkView {
    NetworkView::new(Label::parse(name).unwrap(), net)
}

fn view() -> View {
    let cluster = ClusterId([7; 16]);
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
    View {
        members: vec![
            member(1, 0, &["10.32.0.0/17"]),
            member(2, 1, &["10.32.128.0/17", "10.40.0.0/13"]),
        ],
        endpoints: vec![Endpoint {
            id: EndpointId([9; 8]),
            node: NodeId([1; 32]),
            kind: EndpointKind::Host,
            names: vec![],
            network: Label::parse("default").unwrap(),
            ip: [10, 32, 0, 1].into(),
            labels: Default::default(),
            is_spare: false,
        }],
        networks: vec![network("default", plan.default_network())],
        ..View::empty(NodeId([1; 32]), cluster, plan)
    }
}

/// Creates a namespace with these addresses behind the carrier, as a peer.
pub(crate) fn fake_peer(lab: &mut Lab, addresses: &[&str]) -> String {
    let peer = lab.namespace();
    let mac = mac_text(peer_mac(PeerNumber(1)));
    let own = mac_text(UDP_CARRIER_MAC);
    lab.in_weft_netns(&format!(
        "ip link add wu0 address {own} mtu 9000 type veth peer name wuf address {mac} mtu 9000 netns {peer} && ip link set wu0 up"
    ));
    sh(&format!(
        "ip -n {peer} link set wuf up; ip -n {peer} link set lo up"
    ));
    for address in addresses {
        let at_once = if address.contains(':') { "nodad" } else { "" };
        sh(&format!(
            "ip -n {peer} addr add {address} dev wuf {at_once}"
        ));
    }
    sh(&format!(
        "ip -n {peer} neigh add 169.254.9.9 lladdr {own} dev wuf nud permanent && ip -n {peer} neigh add fe80::9 lladdr {own} dev wuf nud permanent"
    ));
    sh(&format!(
        "ip -n {peer} route add default via 169.254.9.9 dev wuf onlink && ip -n {peer} route add default via fe80::9 dev wuf"
    ));
    peer
}
