//! Chooses the address range of a new cluster. The daemon can't see Kubernetes' services and the
//! other nodes by itself.

use std::env;

use anyhow::{Context, Result, ensure};
use hyper::StatusCode;
use ipnet::Ipv4Net;
use serde_json::Value;
use weft_kernel::Host;
use weft_kubernetes::client::ApiClient;
use weft_model::in_use::{InUse, User, free_range, losers, named};
use weft_model::{AddressPlan, ClusterId, claims};

use super::nodes::Node;

/// Size of the service network around the API server's ClusterIP, if the real one is unknown.
const GUESSED_PREFIX_LEN: u8 = 16;

/// Returns `None` if the administrator has chosen the range.
pub(super) async fn choose(
    api: &ApiClient,
    nodes: &[Node],
    configured: Option<Ipv4Net>,
) -> Result<Option<Ipv4Net>> {
    let mut in_use = Vec::new();
    for net in service_networks(api).await? {
        let by = User::KubernetesServices;
        in_use.push(InUse { net, by });
    }
    for node in nodes {
        let addresses = node.addresses.iter();
        let by = User::Member(node.id.name.clone());
        in_use.extend(addresses.filter_map(|ip| InUse::one(*ip, by.clone())));
    }

    if let Some(range) = configured {
        return check(range, &in_use).map(|()| None);
    }
    in_use.extend(Host::current()?.in_use()?);
    let range = free_range(&in_use);
    range
        .context("no private address range is free; set the option range")
        .map(Some)
}

/// Other addresses may be in the range, but not in the parts that a new cluster uses.
fn check(range: Ipv4Net, in_use: &[InUse]) -> Result<()> {
    // These parts don't depend on the cluster's id.
    let plan = AddressPlan::new(range, &ClusterId([0; 16]))?;
    let losers = losers(&claims::from_the_start(&plan), in_use);
    ensure!(
        losers.is_empty(),
        "the range {range} would take addresses that are in use: {}; configure another range, or \
         none",
        named(&losers)
    );
    Ok(())
}

async fn service_networks(api: &ApiClient) -> Result<Vec<Ipv4Net>> {
    let path = "/apis/networking.k8s.io/v1/servicecidrs";
    let objects: Vec<Value> = match api.list(path).await {
        // Kubernetes before 1.33, or the manifest of 0.4.0.
        Err(error) if error.is(StatusCode::NOT_FOUND) || error.is(StatusCode::FORBIDDEN) => {
            Vec::new()
        }
        listed => listed?.items,
    };

    let server = env::var("KUBERNETES_SERVICE_HOST").unwrap_or_default();
    Ok(networks_of(&objects, &server))
}

fn networks_of(service_cidrs: &[Value], server: &str) -> Vec<Ipv4Net> {
    let lists = service_cidrs.iter();
    let lists = lists.filter_map(|object| object["spec"]["cidrs"].as_array());
    let mut networks: Vec<Ipv4Net> = lists
        .flatten()
        .filter_map(|cidr| cidr.as_str()?.parse().ok())
        .collect();

    if networks.is_empty()
        && let Ok(ip) = server.parse()
    {
        networks.push(Ipv4Net::new_assert(ip, GUESSED_PREFIX_LEN).trunc());
    }
    networks
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn net(text: &str) -> Ipv4Net {
        text.parse().unwrap()
    }

    #[test]
    fn service_network_is_guessed_only_if_it_is_not_listed() {
        let listed = [json!({"spec": {"cidrs": ["10.43.0.0/24", "fd00::/112"]}})];
        assert_eq!(networks_of(&listed, "10.43.0.1"), [net("10.43.0.0/24")]);
        assert_eq!(networks_of(&[], "10.43.0.1"), [net("10.43.0.0/16")]);
        assert_eq!(networks_of(&[], "api.example"), []);
    }

    #[test]
    fn configured_range_may_surround_the_services_but_not_use_them() {
        let services = [InUse {
            net: net("10.43.0.0/16"),
            by: User::KubernetesServices,
        }];
        check(net("10.32.0.0/12"), &services).unwrap();
        let refused = check(net("10.43.0.0/16"), &services).unwrap_err();
        assert!(refused.to_string().contains("Kubernetes' services"));
    }
}
