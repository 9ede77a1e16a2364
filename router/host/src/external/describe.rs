//! Builds the answer to a request to attach an external endpoint.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_kernel::KernelWarning;
use weft_model::command;
use weft_model::objects::{Endpoint, ExternalAttached};
use weft_model::view::{View, node_name};

use super::{Externals, missing_version, probing, warnings};
use crate::system::probe;

impl Externals {
    pub(super) async fn describe(
        &self,
        view: &View,
        endpoint: &Endpoint,
        ipv4_only: bool,
    ) -> ExternalAttached {
        let mut warnings = warnings::of_names(view, endpoint);
        let mut addresses = endpoint.target_state().addresses.clone();
        for subnet in endpoint.subnets() {
            let (own, warning) = own_address_in(subnet);
            addresses.extend(own);
            warnings.extend(warning);
        }

        let mut others: Vec<&Endpoint> = view.outside_targets().collect();
        others.retain(|other| other.node != view.me && other.is_same_target(endpoint));
        warnings.extend(silence_warning(endpoint, &others).await);

        warnings.extend(version_warning(view, endpoint, ipv4_only));

        let mut gateway = None;
        if endpoint.is_device() {
            gateway = self.address(view);
            warnings.extend(self.firewall_warning());
        }

        let ipv6 = weft_kernel::ipv6_available() && !ipv4_only;
        let mut ranges = vec![view.plan.range.into()];
        ranges.extend(ipv6.then(|| IpNet::from(view.plan.range6())));
        ExternalAttached {
            id: endpoint.id,
            names: endpoint.names.clone(),
            network: endpoint.network.clone(),
            ip: endpoint.ip,
            ip6: ipv6.then(|| view.plan.v6(endpoint.ip)),
            dns: view.plan.dns4(),
            ranges,
            addresses,
            gateway_key: endpoint.is_device().then_some(self.key),
            gateway,
            other_gateways: others.iter().map(|e| node_name(view, &e.node)).collect(),
            warnings,
        }
    }

    fn firewall_warning(&self) -> Option<String> {
        let mut warnings = self.kernel.status().warnings.into_iter();
        let dropped = warnings.find(|warning| {
            matches!(warning, KernelWarning::PortDropped { port, .. } if *port == self.port)
        });
        dropped.map(|warning| warning.to_string())
    }
}

fn version_warning(view: &View, endpoint: &Endpoint, ipv4_only: bool) -> Option<String> {
    // The record of a device gets this setting after it is attached.
    let mut endpoint = endpoint.clone();
    let mut health = endpoint.health().clone();
    health.ipv4_only = ipv4_only;
    endpoint.set_health(&health, true);

    let published: Vec<_> = endpoint.published_ports().iter().map(|p| p.addr).collect();
    let host_addrs = view.members.iter().flat_map(|member| &member.host_addrs);
    let host_addrs: Vec<IpAddr> = host_addrs.copied().collect();
    missing_version(&endpoint, &published, &host_addrs)
}

/// Returns this host's address for the machines of a subnet, and a warning if it is not in there.
fn own_address_in(subnet: &IpNet) -> (Option<IpAddr>, Option<String>) {
    let machine = subnet.hosts().take(2).last().unwrap_or(subnet.addr());
    match probe::source_for(machine) {
        Ok(own) if subnet.contains(&own) => (Some(own), None),
        Ok(own) => {
            let warning = format!(
                "this host has no address in {subnet}; the routers in between must drop forged \
                 sources"
            );
            (Some(own), Some(warning))
        }
        Err(_) => {
            let warning =
                format!("this host has no route to {subnet}, so its machines get no replies");
            (None, Some(warning))
        }
    }
}

/// Tries an outside target. `others` are its endpoints on other gateways.
async fn silence_warning(endpoint: &Endpoint, others: &[&Endpoint]) -> Option<String> {
    let ip = *endpoint.target_state().addresses.first()?;
    let gateways = others.iter().copied().chain([endpoint]);
    let known = gateways.filter_map(|e| e.target_state().probe).collect();

    let tried = probing::silent_probes(ip, &known).await?;
    Some(format!(
        "{ip} does not answer {tried}; it may be off, or a firewall may admit only its own port; \
         to test that port: {}",
        command!("weft why CLIENT {}:PORT", endpoint.called())
    ))
}
