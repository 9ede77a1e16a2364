//! The host's own namespace: `weft0`, the routes to the cluster, forwarding, and the restoration of
//! the previous state.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;
use parking_lot::{Mutex, MutexGuard};
use weft_model::Proto;
use weft_model::carrier::VxlanView;
use weft_model::host::Tracked;
use weft_model::in_use::InUse;
use weft_model::layout::{HOST_VETH, NFT_TABLE};

use crate::error::{Doing, KernelError, Result};
use crate::esp::EspPlan;
use crate::filter::Guard;
use crate::firewall::access::Firewall;
use crate::firewall::diagnosis::FirewallReport;
use crate::firewall::needs::Needs;
use crate::linux::machine::forwarding::{self, HostState, Masqueraded, SwitchError};
use crate::linux::machine::{first_packet, in_use};
use crate::linux::namespace::apply::{Namespace, NetnsKind, Report};
use crate::linux::namespace::prefer_ipv4::deprecate;
use crate::linux::namespace::weft_netns::{self, WeftNetns};
use crate::linux::netlink::rtnl::{KernelRoute, Rtnl};
use crate::linux::netlink::transactions::OwnTransactions;
use crate::linux::netlink::uplinks;
use crate::linux::netlink::{conntrack, nfnetlink};
use crate::linux::nftables::host_firewall::{self, HostFirewall};
use crate::linux::nftables::nat_keepalive::NatKeepalive;
use crate::linux::nftables::split_table;
use crate::linux::nftables::vxlan_filter::{Senders, VxlanFilter};
use crate::linux::system::netns::is_netns_name;
use crate::linux::system::netns::{OWN, inside};
use crate::linux::system::{sys, sysctl};
use crate::plan::uplinks::add_uplinks;
use crate::plan::{HostPlan, OtherRouting};
use crate::state::{Family, Kernel, MAIN_TABLE};
use crate::warning::KernelWarning;

/// Maximum time to wait for deleted devices to disappear. The kernel deletes 300 of them in a tenth
/// of a second.
const DELETION_TIMEOUT: Duration = Duration::from_secs(5);

/// The host's network namespace: that of the thread that created this value.
#[derive(Debug)]
pub struct Host {
    namespace: OwnedFd,
    pub(crate) transactions: OwnTransactions,
    vxlan_filters: Mutex<VxlanFilters>,
    firewall: Mutex<HostFirewall>,
    masqueraded: Mutex<Masqueraded>,
    /// Exists while the host forwards for weft.
    nat_keepalive: Mutex<Option<NatKeepalive>>,
}

#[derive(Debug, Default)]
struct VxlanFilters {
    own: Option<VxlanFilter>,
    /// Socket of a previous daemon, which keeps that daemon's table until this one has its own.
    previous: Option<OwnedFd>,
}

/// Result of a reconciliation of the host.
#[derive(Debug, Default)]
pub struct HostReport {
    pub report: Report,
    /// All changes to the host other than `weft0` and weft's own tables, one line each.
    pub host_changes: Vec<String>,
    /// Problems that only an administrator can solve.
    pub warnings: Vec<KernelWarning>,
    /// Published ports that the host's firewall restricts.
    pub notes: Vec<KernelWarning>,
    /// Networks that the host is in or has routes to.
    pub networks: Vec<InUse>,
}

impl Host {
    /// Opens the calling thread's namespace.
    pub fn current() -> Result<Self> {
        let namespace = open(OWN, OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty())
            .doing(|| format!("open {OWN}"))?;
        let transactions = OwnTransactions::default();
        Ok(Self {
            namespace,
            vxlan_filters: Mutex::default(),
            firewall: Mutex::new(HostFirewall::new(transactions.clone())),
            transactions,
            masqueraded: Mutex::default(),
            nat_keepalive: Mutex::default(),
        })
    }

    pub(crate) fn namespace(&self) -> BorrowedFd<'_> {
        self.namespace.as_fd()
    }

    /// Runs `work` on a new thread inside the host's namespace and waits for the result.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T> {
        inside(self.namespace.as_fd(), work).doing(|| "enter the host's namespace".into())
    }

    /// Like [`WeftNetns::flows`], for flows to or through the host.
    pub fn flows(&self, proto: Proto) -> Result<Vec<Tracked>> {
        self.run(|| conntrack::flows(proto))?
            .doing(|| "list the host's tracked flows".into())
    }

    /// Like [`WeftNetns::forget_flows`], for flows to or through the host.
    pub fn forget_flows(&self, is_stale: impl Fn(&Tracked) -> bool + Send) -> Result<Vec<Tracked>> {
        self.run(|| conntrack::forget_flows(is_stale))?
            .doing(|| "delete the host's tracked flows to previous backends".into())
    }

    pub(crate) fn with<T: Send>(
        &self,
        work: impl FnOnce(&Namespace) -> Result<T> + Send,
    ) -> Result<T> {
        self.run(|| work(&Namespace::open().doing(|| "open netlink in the host".into())?))?
    }

    /// Adds a second filter for the `vxlan` carrier, in a table that other programs can't delete
    /// while this process lives, or updates it. It accepts packets of the peers in `vxlan`.
    /// Returns whether the table is new.
    ///
    /// # Errors
    /// The kernel is older than Linux 5.12. No such table exists afterwards, not even that of a
    /// previous daemon.
    pub fn install_vxlan_filter(&self, vxlan: &VxlanView) -> Result<bool> {
        let senders = Senders::of(vxlan);
        let mut vxlan_filters = self.lock_vxlan_filters();
        let is_new = vxlan_filters.own.is_none();

        let created = match vxlan_filters.own.take() {
            Some(mut filter) => filter.set_senders(&senders).map(|()| filter),
            None => self.run(|| VxlanFilter::create(&senders))?,
        };
        vxlan_filters.own = Some(created.doing(|| "create an owned nft table".into())?);
        vxlan_filters.previous = None;
        Ok(is_new)
    }

    /// Removes the second filter.
    pub fn remove_vxlan_filter(&self) {
        *self.lock_vxlan_filters() = VxlanFilters::default();
    }

    /// Whether the second filter exists.
    pub fn has_vxlan_filter(&self) -> bool {
        let vxlan_filters = self.lock_vxlan_filters();
        vxlan_filters.own.is_some() || vxlan_filters.previous.is_some()
    }

    /// Duplicates the socket that owns the second filter. The filter exists while any duplicate is
    /// open.
    ///
    /// # Errors
    /// The process has too many open descriptors.
    pub fn vxlan_filter_socket(&self) -> io::Result<Option<OwnedFd>> {
        let vxlan_filters = self.lock_vxlan_filters();
        let socket = match &vxlan_filters.own {
            Some(own) => Some(own.socket()),
            None => vxlan_filters.previous.as_ref().map(OwnedFd::as_fd),
        };
        socket.map(|socket| socket.try_clone_to_owned()).transpose()
    }

    /// Keeps the filter of a previous daemon until this process has created its own.
    pub fn adopt_vxlan_filter(&self, socket: OwnedFd) {
        self.lock_vxlan_filters().previous = Some(socket);
    }

    fn lock_vxlan_filters(&self) -> MutexGuard<'_, VxlanFilters> {
        self.vxlan_filters.lock()
    }

    /// Returns the host's IPv4 addresses with their networks, except those of `weft0`. For a
    /// point-to-point link, the peer's address is included.
    pub fn own_networks(&self) -> Result<Vec<IpNet>> {
        self.with(|ns| own_networks(&ns.rtnl).doing(|| "read the host's addresses".into()))
    }

    /// Returns whether the host's filter must restrict forwarding. Apply the filter *before*
    /// [`Self::reconcile`] enables forwarding, so that the host never forwards unrelated traffic.
    pub fn guard(&self, plan: &HostPlan, state: &HostState) -> Result<Guard> {
        self.with(|ns| {
            let masqueraded = &mut self.masqueraded.lock();
            let guard =
                forwarding::guard(&ns.rtnl, plan.needs.forwards, plan.ipv6, state, masqueraded)
                    .doing(|| "check whether other programs use forwarding".into())?;
            let rules = other_rules(ns, plan.ipv6).doing(|| "read the host's ip rules".into())?;
            let links = ns.rtnl.links().doing(|| "list the host's devices".into())?;
            let names: Vec<String> = links.into_iter().map(|link| link.name).collect();

            let mut firewall = self.firewall.lock();
            firewall.read(&ns.rtnl, &plan.needs)?;
            Ok(Guard {
                by_rules: plan.needs.forwards && !rules.is_empty(),
                protection: firewall.protection(),
                bridges: firewall.bridges(&names),
                ..guard
            })
        })
    }

    /// Returns the firewall as the last pass has seen it.
    pub fn firewall(&self) -> Arc<Firewall> {
        self.firewall.lock().current()
    }

    /// Reads the firewall before the first pass.
    pub fn read_firewall(&self) -> Result<Arc<Firewall>> {
        self.with(|ns| self.firewall.lock().read(&ns.rtnl, &Needs::default()))
    }

    /// Returns a problem for each of these ports that the host's firewall blocks. Changes nothing.
    pub fn blocked_ports(&self, ports: &BTreeSet<(Proto, u16)>) -> Result<Vec<KernelWarning>> {
        self.run(|| host_firewall::blocked_ports(ports, &host_firewall::boot_files()))?
    }

    /// Brings the host to the plan. `ports` are weft's own ports, which must be reachable. `save`
    /// stores the state durably; it is called before each change that can only be undone with that
    /// state.
    pub fn reconcile(
        &self,
        plan: &HostPlan,
        ports: &BTreeSet<(Proto, u16)>,
        state: &mut HostState,
        save: &mut (dyn FnMut(&HostState) -> io::Result<()> + Send),
    ) -> Result<HostReport> {
        self.with(|ns| {
            let routes = other_routes(ns, plan.ipv6).doing(|| "read the host's routes".into())?;
            let other_routing = other_routing(ns, plan.ipv6, &routes)
                .doing(|| "read the host's ip rules".into())?;
            let mut wanted = plan.with_other_routing(&other_routing);
            let uplinks = uplinks::read(&ns.rtnl, &routes);
            let uplinks = uplinks.doing(|| "read the host's uplinks".into())?;
            let datagrams = ports.iter().filter(|(proto, _)| *proto == Proto::Udp);
            add_uplinks(
                &mut wanted,
                &uplinks,
                &datagrams.map(|(_, port)| *port).collect(),
            );

            // Before the routes, so that no client arrives while `DOCKER-USER` is not linked.
            let firewall = self.firewall.lock().reconcile(&ns.rtnl, &plan.needs, ports);
            let mut report = ns.reconcile(&wanted, NetnsKind::Host)?;
            if plan.ipv6 {
                let deprecated = deprecate(&ns.rtnl, &plan.range6);
                let deprecated =
                    deprecated.doing(|| format!("deprecate the address of {HOST_VETH}"));
                report.failures.extend(deprecated.err());
            }

            let by_rules = plan.needs.forwards && !other_routing.rules.is_empty();
            let accepted = accept_replies(by_rules)
                .doing(|| "allow replies of published ports to be routed".into());
            report.failures.extend(accepted.err());
            if plan.needs.forwards && plan.is_guarded {
                for family in Family::available(plan.ipv6) {
                    match forwarding::switch_on(&ns.rtnl, *family, state, &mut *save) {
                        Ok(changed) => report.changes += usize::from(changed),
                        Err(error) => report.failures.push(switch_failure(error)),
                    }
                }
            }

            let mut host_changes = state.describe();
            self.update_nat_keepalive(plan.needs.forwards);
            let firewall = firewall.unwrap_or_else(|error| {
                report.failures.push(error);
                FirewallReport::default()
            });
            host_changes.extend(firewall.lines);

            let networks =
                in_use::networks(&ns.rtnl).doing(|| "read the host's networks".into())?;
            Ok(HostReport {
                report,
                host_changes,
                warnings: firewall.warnings,
                notes: firewall.notes,
                networks,
            })
        })
    }

    /// Creates or removes the table that keeps NAT active. Must be called in the host's namespace.
    /// Without the table, as on kernels before Linux 5.12, flushing the host's rules resets
    /// connections.
    fn update_nat_keepalive(&self, wanted: bool) {
        let mut nat_keepalive = self.nat_keepalive.lock();
        if !wanted {
            *nat_keepalive = None;
        } else if nat_keepalive.is_none() {
            *nat_keepalive = NatKeepalive::create().ok();
        }
    }

    /// Removes everything that weft has created on the host, and weft's namespace: first the
    /// devices and, once they are gone, the namespace's name. Continues after failures and returns
    /// all of them. May be repeated.
    ///
    /// The caller must have stopped the carrier and dropped its [`WeftNetns`]. Open descriptors
    /// keep the namespace alive without a name.
    pub fn teardown(&self, name: &str, state: &mut HostState) -> Vec<KernelError> {
        if !is_netns_name(name) {
            return vec![KernelError::NetnsName(name.to_owned())];
        }

        let mut results = Vec::new();
        if weft_netns::path_of(name).exists() {
            match WeftNetns::open(name) {
                Ok(netns) => {
                    if owns_host_veth(&netns) {
                        results.push(self.delete_host_veth());
                    }
                    results.push(delete_devices(&netns));
                }
                Err(error) => results.push(Err(error)),
            }
        }

        // Forwarding ends before the table that restricts it.
        for family in [Family::V4, Family::V6] {
            let off = self.run(|| forwarding::switch_off(family, state));
            results.push(off.and_then(|r| r.doing(|| "restore the forwarding settings".into())));
        }

        results.push(self.remove_leftovers(name));
        results.push(self.remove_stray_esp(&EspPlan::default()));
        self.update_nat_keepalive(false);
        results.push(self.with(|ns| host_firewall::remove(&ns.rtnl)));

        results.push(weft_netns::forget(name).doing(|| format!("remove the namespace {name}")));
        results.into_iter().filter_map(Result::err).collect()
    }

    fn delete_host_veth(&self) -> Result<()> {
        self.with(|ns| {
            ns.rtnl
                .delete_link(HOST_VETH)
                .doing(|| format!("delete {HOST_VETH}"))
        })
    }

    /// Removes routes, ip rules and the nft table, unless `weft0` still exists and so belongs to
    /// another instance.
    fn remove_leftovers(&self, name: &str) -> Result<()> {
        let weft0 = self.with(|ns| {
            ns.rtnl
                .link(HOST_VETH)
                .doing(|| format!("find {HOST_VETH}"))
        })?;
        if weft0.is_some() {
            tracing::warn!(
                name,
                "{HOST_VETH} belongs to another weft instance and is left as it is"
            );
            return Ok(());
        }

        let report = self.with(|ns| ns.reconcile(&Kernel::default(), NetnsKind::Host))?;
        if self.has_table()? {
            self.run(split_table::remove)??;
        }
        self.run(first_packet::remove_tables)??;
        report.into_result()
    }

    fn has_table(&self) -> Result<bool> {
        let chains = self.run(nfnetlink::chains)?;
        Ok(chains
            .doing(|| "read the host's nft chains".into())?
            .iter()
            .any(|c| c.family == nfnetlink::TableFamily::Inet && c.table == NFT_TABLE))
    }
}

fn own_networks(rtnl: &Rtnl) -> io::Result<Vec<IpNet>> {
    let links = rtnl.links()?.into_iter();
    let others = links.filter(|link| link.up && link.name != HOST_VETH);
    let others: BTreeSet<u32> = others.map(|link| link.index).collect();

    let addresses = rtnl.addresses()?.into_iter();
    let addresses = addresses.filter(|address| others.contains(&address.device));
    let nets: BTreeSet<IpNet> = addresses
        .flat_map(|address| [address.net, address.peer_net])
        .collect();
    Ok(nets.into_iter().collect())
}

/// Accepts replies of published ports whose source is one of the host's own addresses.
/// They have one while other programs' ip rules route them (`filter/host.rs`).
fn accept_replies(by_rules: bool) -> io::Result<()> {
    let conf = format!("net/ipv4/conf/{HOST_VETH}");
    if by_rules {
        // The kernel uses the larger value of this setting and `all`; 1 would drop the replies.
        sysctl::ensure(&format!("{conf}/rp_filter"), "2")?;
    }

    let value = if by_rules { "1" } else { "0" };
    sysctl::ensure(&format!("{conf}/accept_local"), value).map(drop)
}

/// Returns routes and ip rules of other programs that packets for the cluster could follow.
/// `routes` are all of [`other_routes`].
fn other_routing(ns: &Namespace, ipv6: bool, routes: &[KernelRoute]) -> io::Result<OtherRouting> {
    // The kernel creates a route for each IPv6 address of `weft0`.
    let weft0 = ns.rtnl.link(HOST_VETH)?.map(|link| link.index);
    let elsewhere = routes
        .iter()
        .filter(|r| r.device.is_none() || r.device != weft0);
    Ok(OtherRouting {
        rules: other_rules(ns, ipv6)?,
        routes: elsewhere.map(|r| r.to).collect(),
    })
}

/// Returns the IP versions for which other programs have ip rules.
pub(super) fn other_rules(ns: &Namespace, ipv6: bool) -> io::Result<BTreeSet<Family>> {
    let mut found = BTreeSet::new();
    for family in Family::available(ipv6) {
        if ns.rtnl.others_have_rules(*family)? {
            found.insert(*family);
        }
    }
    Ok(found)
}

/// Returns the routes in the main table that weft did not add. Hosts may have very many, so read
/// them only once.
fn other_routes(ns: &Namespace, ipv6: bool) -> io::Result<Vec<KernelRoute>> {
    let mut found = Vec::new();
    for family in Family::available(ipv6) {
        let routes = ns.rtnl.routes(*family)?.into_iter();
        found.extend(routes.filter(|r| r.table == MAIN_TABLE && !r.is_ours()));
    }
    Ok(found)
}

fn switch_failure(error: SwitchError) -> KernelError {
    match error {
        SwitchError::Kernel(source) => KernelError::System {
            doing: "enable forwarding".into(),
            source,
        },
        SwitchError::Save(source) => KernelError::Save(source),
    }
}

fn owns_host_veth(netns: &WeftNetns) -> bool {
    let far = netns.with(|ns| {
        ns.rtnl
            .link(weft_model::layout::HOST_VETH_FAR)
            .doing(|| "find wh0".into())
    });
    matches!(far, Ok(Some(_)))
}

/// Returns the names of all devices except loopback.
fn deletable_devices(rtnl: &Rtnl) -> io::Result<Vec<String>> {
    let links = rtnl.links()?.into_iter().filter(|link| !link.loopback);
    Ok(links.map(|link| link.name).collect())
}

/// Deletes all devices of weft's namespace and waits until they are gone.
fn delete_devices(netns: &WeftNetns) -> Result<()> {
    netns.with(|ns| {
        let doing = || "delete the interfaces in weft's network namespace".to_owned();
        for name in deletable_devices(&ns.rtnl).doing(doing)? {
            ns.rtnl.delete_link(&name).doing(doing)?;
        }

        let deadline = Instant::now() + DELETION_TIMEOUT;
        loop {
            let left = deletable_devices(&ns.rtnl).doing(doing)?;
            if left.is_empty() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(KernelError::StillThere(
                    DELETION_TIMEOUT.as_secs(),
                    left.join(", "),
                ));
            }
            let _ = sys::readable(&[], Some(Duration::from_millis(5)));
        }
    })
}
