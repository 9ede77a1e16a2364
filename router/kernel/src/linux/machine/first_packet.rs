//! Keeps the device, the filters and the tables that copy the first packets of published ports
//! ([`crate::filter::first_packet`]).

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;

use weft_model::layout::{DEVICE_MTU, HOST_VETH, LOOP_VETH, LOOP_VETH_FAR, NFT_TABLE};

use crate::error::{Doing, Result};
use crate::filter::Guard;
use crate::filter::first_packet::copying;
use crate::gateway::Gateway;
use crate::linux::machine::host::{Host, other_rules};
use crate::linux::machine::host_veth::set_up_host_veth;
use crate::linux::namespace::apply::Namespace;
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::nfnetlink::{self, TableFamily};
use crate::linux::netlink::rtnl::{Link, VethEnd};
use crate::linux::netlink::transactions::ForeignChanges;
use crate::linux::nftables::command::{feed, removing, replacing};
use crate::linux::nftables::unfiltered::Unfiltered;
use crate::linux::system::sysctl;
use crate::plan::host::{HostPlan, plan_loop};
use crate::state::Kernel;
use crate::warning::KernelWarning;

const MAC: [u8; 6] = [0x02, 0x77, 0xfe, 0, 0, 3];
const FAR_MAC: [u8; 6] = [0x02, 0x77, 0xfe, 0, 0, 4];
const FAMILIES: [TableFamily; 2] = [TableFamily::Ip, TableFamily::Ip6];

/// The path on which accepted first packets return to their devices. It stays when the daemon ends.
#[derive(Debug, Default)]
pub struct FirstPacketLoop {
    /// The routes and neighbours that were last added.
    routing: Kernel,
    tables: Option<Tables>,
    /// Whether this daemon has removed all parts since they were last needed.
    is_removed: bool,
    /// Exists while the host has no rules for incoming traffic.
    unfiltered: Option<Unfiltered>,
    failure: Option<KernelWarning>,
}

/// The tables as last applied.
#[derive(Debug)]
struct Tables {
    text: String,
    /// Their rules as the kernel has listed them.
    listed: Vec<Vec<u8>>,
    foreign: ForeignChanges,
}

impl FirstPacketLoop {
    /// Prepares the loop for the next rules of the host, and completes `guard` and `plan`.
    ///
    /// If the kernel lacks a part, a host with rules for incoming traffic closes its published ports.
    pub fn reconcile(
        &mut self,
        host: &Host,
        netns: &WeftNetns,
        plan: &mut HostPlan,
        guard: &mut Guard,
    ) {
        self.failure = None;
        if !plan.needs.judges() {
            self.unfiltered = None;
            // Containers come and go, so the parts stay while the host forwards at all.
            if !plan.needs.forwards && !self.is_removed {
                self.is_removed = host.with(|ns| self.remove(ns)).is_ok();
            }
            plan.of_loop = self.routing.clone();
            return;
        }

        self.is_removed = false;
        let is_filtered = host.firewall().filters_input();
        if is_filtered {
            self.unfiltered = None;
        } else if self.unfiltered.is_none() {
            // Kernels before Linux 5.12 always take the loop.
            self.unfiltered = host.run(Unfiltered::create).ok().and_then(io::Result::ok);
        }

        let built = self.build(host, netns, plan);
        plan.of_loop = self.routing.clone();
        if built.is_ok() || is_filtered {
            guard.judged.clone_from(&plan.needs.published);
        }
        if let Err(error) = built {
            self.routing = Kernel::default();
            let why = error.to_string();
            self.failure = is_filtered.then_some(KernelWarning::FirewallUnsupported { why });
        }
    }

    /// Makes all first packets take the loop, because the host's rules can't be read.
    pub fn on_unknown_rules(&mut self) {
        self.unfiltered = None;
    }

    pub fn warning(&self) -> Option<KernelWarning> {
        self.failure.clone()
    }

    fn build(&mut self, host: &Host, netns: &WeftNetns, plan: &HostPlan) -> Result<()> {
        let doing = || format!("set up {LOOP_VETH}");
        let mut links = host.with(|ns| ns.rtnl.links().doing(doing))?;
        if !links.iter().any(|l| l.name == LOOP_VETH && l.running) {
            create_device(host, netns)?;
            self.routing = Kernel::default();
            links = host.with(|ns| ns.rtnl.links().doing(doing))?;
        }

        let own = links.iter().find(|link| link.name == LOOP_VETH);
        let own = own.ok_or(io::Error::from(io::ErrorKind::NotFound));
        let own = own.doing(doing)?.index;
        let devices = entrances(&links);
        let gateways: Vec<Gateway> = devices.keys().copied().collect();

        host.with(|ns| {
            let indices = gateways.iter().map(|gateway| gateway.0).collect();
            ns.rtnl.set_returns(own, &indices).doing(doing)?;

            // The host's next pass removes the previous ones, and restores any that are missing.
            let by_rules = other_rules(ns, plan.ipv6).doing(doing)?;
            let routing = plan_loop(&gateways, plan.ipv6, &by_rules);
            if routing != self.routing {
                ns.put(&routing)?;
                self.routing = routing;
            }
            self.apply_tables(host, &devices, plan)
        })
    }

    /// Must be called in the host's namespace.
    fn apply_tables(
        &mut self,
        host: &Host,
        devices: &BTreeMap<Gateway, String>,
        plan: &HostPlan,
    ) -> Result<()> {
        let doing = || format!("read the nft tables ip {NFT_TABLE} and ip6 {NFT_TABLE}");
        let families = FAMILIES.into_iter().take(1 + usize::from(plan.ipv6));
        let text: String = families
            .map(|family| {
                let is_v6 = family == TableFamily::Ip6;
                let table = copying(devices, is_v6);
                replacing(&format!("{} {NFT_TABLE}", family.word()), table)
            })
            .collect();

        let foreign = host.transactions.foreign().doing(doing)?;
        if let Some(last) = self.tables.take().filter(|last| last.text == text)
            && (last.foreign == foreign || last.listed == listed().doing(doing)?)
        {
            self.tables = Some(Tables { foreign, ..last });
            return Ok(());
        }

        feed(&text)?;
        host.transactions.count();
        self.tables = Some(Tables {
            text,
            listed: listed().doing(doing)?,
            foreign,
        });
        Ok(())
    }

    fn remove(&mut self, ns: &Namespace) -> Result<()> {
        self.routing = Kernel::default();
        self.tables = None;
        remove_tables()?;
        let deleted = ns.rtnl.delete_link(LOOP_VETH);
        deleted.doing(|| format!("delete {LOOP_VETH}"))
    }
}

/// Returns the devices at which outside clients can arrive.
fn entrances(links: &[Link]) -> BTreeMap<Gateway, String> {
    let own = [HOST_VETH, LOOP_VETH];
    let usable = links.iter().filter(|link| {
        link.up && !link.loopback && !link.enslaved && !own.contains(&link.name.as_str())
    });
    let devices = usable.filter_map(|link| Some((Gateway::of(link.index)?, link.name.clone())));
    devices.collect()
}

fn create_device(host: &Host, netns: &WeftNetns) -> Result<()> {
    let doing = || format!("make {LOOP_VETH}");
    let near = VethEnd {
        name: LOOP_VETH,
        mac: MAC,
        namespace: None,
    };
    let far = VethEnd {
        name: LOOP_VETH_FAR,
        mac: FAR_MAC,
        namespace: Some(netns.namespace.as_fd()),
    };

    host.with(|ns| {
        ns.rtnl.delete_link(LOOP_VETH).doing(doing)?;
        ns.rtnl.add_veth(&near, &far, DEVICE_MTU).doing(doing)?;
        set_up_host_veth(&ns.rtnl, LOOP_VETH).doing(doing)
    })?;
    netns.with(|ns| {
        let switch = format!("net/ipv6/conf/{LOOP_VETH_FAR}/disable_ipv6");
        sysctl::ensure(&switch, "1").doing(doing)?;
        match ns.rtnl.link(LOOP_VETH_FAR).doing(doing)? {
            Some(link) => ns.rtnl.set_up(link.index).doing(doing),
            None => Ok(()),
        }
    })?;
    host.with(|ns| ns.rtnl.wait_running(LOOP_VETH).doing(doing))
}

/// Returns the rules of both tables, except those of a dormant one.
fn listed() -> io::Result<Vec<Vec<u8>>> {
    let mut all = Vec::new();
    for family in FAMILIES {
        if nfnetlink::is_dormant(family, NFT_TABLE)? {
            continue;
        }
        let rules = nfnetlink::list_rules(family, NFT_TABLE, None)?.into_iter();
        // The header has the generation.
        all.extend(rules.filter_map(|rule| Some(rule.body.get(nfnetlink::HEADER..)?.to_vec())));
    }
    Ok(all)
}

/// Deletes the tables in the calling thread's namespace.
pub(super) fn remove_tables() -> Result<()> {
    let mut chains = nfnetlink::chains().doing(|| "read the host's nft chains".into())?;
    chains.retain(|chain| chain.table == NFT_TABLE && FAMILIES.contains(&chain.family));
    let tables = chains
        .iter()
        .map(|c| format!("{} {NFT_TABLE}", c.family.word()));
    let commands: String = tables.map(|table| removing(&table)).collect();
    if !commands.is_empty() {
        feed(&commands)?;
    }
    Ok(())
}
