//! Configures the Linux kernel for weft: network namespaces, interfaces, routes, sysctls and the
//! packet filter, both in weft's own network namespace and in the host's.
//!
//! One half of the crate is pure: it plans the wanted state ([`plan_netns`], [`plan_host`],
//! [`filter`]) and compares it with the present one ([`diff`]). The other half reads the present
//! state from the kernel and applies the differences. Every call may be repeated: the daemon
//! reconciles on every change, on kernel events ([`watch`]) and every few seconds. After a restart,
//! existing state is adopted and no connection breaks.
//!
//! The crate does not decide which containers may reach each other, holds no secrets, opens no
//! sockets to other hosts, and runs only `nft`, with rules on its standard input, and the programs
//! of iptables-legacy.
//!
//! ```text
//! preflight()                           what this machine lacks; changes nothing
//! Host::current()                       the namespace of the calling thread is the host's
//! WeftNetns::open_or_create(name)       adopts or creates /run/netns/weft-<id>
//! netns.ensure_host_veth(&host)         weft0 <-> wh0
//! netns.reconcile(&plan_netns(&view, &local))
//! host.guard(..)                        devices from which the host must not forward
//! first_packet_loop.reconcile(..)       before the rules that depend on it
//! rules.reconcile(Where::Host(&host), [&host_filter(..), lb])
//! host.reconcile(&plan_host(..), ..)    after the host's filter
//! rules.reconcile(Where::Netns(&netns), [&netns_filter(..), lb])   before containers can send
//! netns.attach(&VethSpec) / detach / check / veths / forget_connections
//! netns.reconcile_limits(..)            bandwidth limits of containers
//! apply_container_routes(netns, ..)     after a container joined or left a network
//! host.teardown(name, &mut state)       removes everything again
//! ```
//!
//! Calls block for milliseconds and enter namespaces on threads of their own. From async code, use
//! `spawn_blocking`.

mod address_overlap;
mod bpf;
mod defect;
pub mod diff;
mod error;
mod esp;
pub mod filter;
mod firewall;
mod gateway;
mod gro;
mod linux;
mod plan;
mod queue;
pub mod state;
mod table;
mod warning;

pub use address_overlap::{AddressOverlap, address_overlaps};
pub use defect::{Defect, DefectKind};
pub use error::{KernelError, NftError, Refusal};
pub use esp::{EspPlan, InstalledEspKeys, plan_esp};
pub use filter::Guard;
pub use filter::fastpath::{Backend, FastMemory, FastPath, plan_fast_path};
pub use filter::vxlan::CarrierTraffic;
pub use firewall::access::Firewall;
pub use firewall::needs::{Forwarded, Input};
pub use linux::carriers::esp::esp_available;
pub use linux::carriers::esp_port::EspPort;
pub use linux::carriers::udp_route::UdpRoute;
pub use linux::container::address_order::preserve_address_order;
pub use linux::container::dns_redirect::{DnsRedirect, Queries, RedirectTarget, unredirected};
pub use linux::container::engine_resolver::{ENGINE_RESOLVER, ResolverAccess};
pub use linux::container::engine_veth::{complete_engine_veth, disable_ipv6, has_ipv6_disabled};
pub use linux::container::group_socket::GroupSocket;
pub use linux::container::handshakes::{Caught, Handshakes, Way};
pub use linux::container::limits::LimitReport;
pub use linux::container::pseudo_clients;
pub use linux::container::routes::{
    apply_container_routes, container_defects, has_other_default_route, other_routes,
};
pub use linux::container::segment::Offer;
pub use linux::container::stale_tcp::{TcpEnd, TcpLink};
pub use linux::container::veth::{AttachedVeth, VethSpec};
pub use linux::fast::fastpath::FastTable;
pub use linux::fast::gro::GroThread;
pub use linux::fast::published::{PublishedPath, PublishedPorts};
pub use linux::machine::first_packet::FirstPacketLoop;
pub use linux::machine::forwarding::HostState;
pub use linux::machine::host::{Host, HostReport};
pub use linux::machine::preflight::{Missing, bpf_error, preflight};
pub use linux::machine::testbed::{CABLE_MTU, End, Testbed};
pub use linux::machine::vm::{reseed_random, vm_resume_count};
pub use linux::namespace::apply::Report;
pub use linux::namespace::simulated::{is_orphan, orphans, remove_netns};
pub use linux::namespace::weft_netns::{Origin, WeftNetns};
pub use linux::netlink::conntrack::Forgotten;
pub use linux::netlink::sock_diag::{
    Attempts, EndedFlows, Listener, TcpFlow, TcpProgress, Unfinished, tcp_established_here,
    tcp_flows, tcp_flows_here, tcp_is_finishing, tcp_is_open, tcp_listeners, tcp_listeners_here,
    tcp_served, tcp_unfinished_here,
};
pub use linux::netlink::transactions::ForeignChanges;
pub use linux::nftables::host_firewall::blocked_ports_in;
pub use linux::system::netns::{
    NETNS_DIR, inside, inside_each, netns_number, netns_of_socket, open_netns, reopen_netns,
    visible_netns_path,
};
pub use linux::system::sys::limit_heaps;
pub use linux::system::sysctl::{boot_id, ipv6_available};
pub use linux::system::unused::netns_unused;
pub use linux::system::worker::NetnsWorker;
pub use linux::tables::backend_sets::{BackendSets, PortCounters};
pub use linux::tables::connection_counters::{ConnectionCounters, CountedConnection, Volume};
pub use linux::tables::nft;
pub use linux::tables::policy_sets::UnmatchedFlow;
pub use linux::tables::rules::Rules;
pub use linux::tables::services::ServiceTable;
pub use linux::tables::snapshot::CountingTable;
pub use linux::watch::{KernelEvent, Watch, watch};
pub use plan::container_routes::RoutedBy;
pub use plan::{HostPlan, NetnsPlan, plan_host, plan_netns, veth_name};
pub use warning::{Advice, KernelWarning, Part, Refused};
