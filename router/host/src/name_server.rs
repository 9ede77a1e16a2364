//! Starts the name server. Its sockets are in weft's network namespace; its queries to the host's
//! resolvers are sent from the host.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result};
use weft_dns::container::Shared;
use weft_dns::{
    Config, Counters, Handle, Limits, Opener, ResolvConf, Sockets, Upstreams, ViewSource,
};
use weft_kernel::WeftNetns;
use weft_model::AddressPlan;
use weft_model::control::DnsCounters;
use weft_model::view::View;

use crate::core_thread::Core;
use crate::reconcile::thread::Kernel;
use crate::system::host_addresses::resolv_conf;
use crate::system::service_manager;
use crate::warning::DaemonWarning;

const PORT: u16 = 53;

/// Opens the name server's sockets on weft's DNS addresses, which must exist. Takes over those of
/// an earlier daemon, in which queries may be queued.
fn sockets(weft_netns: &WeftNetns, plan: &AddressPlan, mut inherited: Sockets) -> Result<Sockets> {
    let mut addresses = vec![IpAddr::V4(plan.dns4())];
    if weft_kernel::ipv6_available() {
        addresses.push(IpAddr::V6(plan.dns6()));
    }

    let mut sockets = Sockets::default();
    let namespace = weft_kernel::netns_number(weft_netns.fd()?.as_fd())?;
    let mut missing = Vec::new();
    for ip in addresses {
        let at = SocketAddr::new(ip, PORT);
        let is_usable = |local: io::Result<SocketAddr>, socket: BorrowedFd<'_>| {
            local.is_ok_and(|local| local == at) && is_in(socket, namespace)
        };
        let udp = inherited
            .udp
            .iter()
            .position(|socket| is_usable(socket.local_addr(), socket.as_fd()));
        let tcp = inherited
            .tcp
            .iter()
            .position(|socket| is_usable(socket.local_addr(), socket.as_fd()));

        if let (Some(udp), Some(tcp)) = (udp, tcp) {
            sockets.udp.push(inherited.udp.swap_remove(udp));
            sockets.tcp.push(inherited.tcp.swap_remove(tcp));
        } else {
            missing.push(ip);
        }
    }
    drop(inherited);

    if !missing.is_empty() {
        let new = weft_netns.run(move || Sockets::bind(&missing, PORT));
        let new = new.context("can't enter weft's network namespace")??;
        sockets.udp.extend(new.udp);
        sockets.tcp.extend(new.tcp);
    }
    Ok(sockets)
}

fn is_in(socket: BorrowedFd<'_>, namespace: u64) -> bool {
    let own = weft_kernel::netns_of_socket(socket);
    let own = own.and_then(|netns| weft_kernel::netns_number(netns.as_fd()));
    own.is_ok_and(|own| own == namespace)
}

/// Duplicates the sockets.
pub fn duplicate(sockets: &Sockets) -> io::Result<Sockets> {
    let udp = sockets.udp.iter().map(UdpSocket::try_clone);
    let tcp = sockets.tcp.iter().map(TcpListener::try_clone);
    Ok(Sockets {
        udp: udp.collect::<io::Result<_>>()?,
        tcp: tcp.collect::<io::Result<_>>()?,
    })
}

fn serve(
    weft_netns: Arc<WeftNetns>,
    view: ViewSource,
    state: &NameServerState,
    sockets: Sockets,
) -> Result<Handle> {
    Ok(weft_dns::serve(Config {
        sockets,
        socket_source: Arc::new(move |ip| {
            weft_netns
                .run(|| weft_dns::unbound_socket(ip))
                .map_err(io::Error::other)?
        }),
        view,
        upstreams: state.upstreams.clone(),
        limits: Limits::default(),
        counters: state.counters.clone(),
        ipv6: weft_kernel::ipv6_available(),
        opener: state.opener(),
    })?)
}

/// State that survives a restart of the name server.
#[derive(Clone)]
pub struct NameServerState {
    /// Servers for names outside the cluster.
    pub upstreams: Upstreams,
    pub counters: Arc<Counters>,
    /// Opens the addresses of names outside of the cluster. Set once it runs.
    pub kernel: Arc<OnceLock<Kernel>>,
}

impl NameServerState {
    /// Starts with the host's resolvers.
    pub fn new(plan: &AddressPlan) -> Self {
        Self {
            upstreams: Upstreams::new(resolvers(plan)),
            counters: Arc::default(),
            kernel: Arc::default(),
        }
    }

    /// State for the servers inside of containers.
    pub fn for_containers(&self, view: ViewSource) -> Shared {
        let upstreams = self.upstreams.clone();
        let counters = self.counters.clone();
        let ipv6 = weft_kernel::ipv6_available();
        Shared::new(view, upstreams, counters, ipv6, self.opener())
    }

    fn opener(&self) -> Opener {
        let kernel = self.kernel.clone();
        Arc::new(move |lookup| {
            let kernel = kernel.get().cloned();
            Box::pin(async move {
                if let Some(kernel) = kernel {
                    kernel.on_lookup(lookup).await;
                }
            })
        })
    }

    /// Returns warnings for the containers that lose queries because they send too many.
    pub fn warnings(&self, view: &View) -> Vec<DaemonWarning> {
        let mut by_address = BTreeMap::new();
        for (client, queries) in self.counters.excess() {
            let ip = match client {
                IpAddr::V4(ip) => Some(ip),
                IpAddr::V6(ip) => view.plan.v4_of(ip),
            };
            *by_address.entry(ip).or_default() += queries;
        }

        by_address
            .into_iter()
            .filter_map(|(ip, dropped)| {
                let sender = view.endpoint_at(ip?)?;
                Some(DaemonWarning::TooManyQueries {
                    container: sender.called(),
                    ip: sender.ip.into(),
                    dropped,
                })
            })
            .collect()
    }

    /// Returns the number of queries by result.
    pub fn questions(&self) -> DnsCounters {
        let counts = self.counters.snapshot();
        DnsCounters {
            from_cluster: counts.from_cluster,
            from_cache: counts.from_cache,
            forwarded: counts.forwarded,
            unanswered: counts.upstream_failed,
            refused: counts.busy + counts.rate_dropped + counts.tcp_refused,
        }
    }
}

/// Returns a source for the current view of the core, starting with `first`.
pub fn current_view_source(core: &Core, first: Arc<View>) -> ViewSource {
    let core = core.clone();
    Arc::new(move || core.view().unwrap_or_else(|| first.clone()))
}

/// Starts a name server for the core's current view, with the `inherited` sockets of an earlier
/// server. Also returns duplicates of its sockets.
pub fn start(
    weft_netns: &Arc<WeftNetns>,
    core: &Core,
    state: &NameServerState,
    inherited: Sockets,
) -> Result<(Handle, Sockets)> {
    let first = core.view().context("a member has a view")?;
    let sockets = sockets(weft_netns, &first.plan, inherited)?;
    let duplicates = duplicate(&sockets)?;
    service_manager::store_name_server(&duplicates);

    let server = serve(
        weft_netns.clone(),
        current_view_source(core, first),
        state,
        sockets,
    )?;
    Ok((server, duplicates))
}

/// Returns the host's resolvers without weft's own name server.
pub fn resolvers(plan: &AddressPlan) -> ResolvConf {
    let mut conf = resolv_conf();
    let own = [IpAddr::V4(plan.dns4()), IpAddr::V6(plan.dns6())];
    conf.servers.retain(|server| !own.contains(&server.ip()));
    conf
}
