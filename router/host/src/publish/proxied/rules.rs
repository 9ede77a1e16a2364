//! nft rules in a container that redirect connections from outside to weft's listener there. They
//! match by port, and exempt the container's own connections.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use tokio::task::spawn_blocking;
use weft_model::EndpointId;

use super::{Frontend, ListenerPorts, SetupError};

/// Name of the table. It includes the endpoint, because a namespace may have several.
fn table(id: EndpointId) -> String {
    format!("inet weft_proxied_{id}")
}

/// Returns the text of the rules.
///
/// Packets of connections that are older than the rules still reach their sockets. Without a
/// listener, connections are rejected, because clients could otherwise send forged headers.
fn text(id: EndpointId, frontend: &Frontend, ports: ListenerPorts) -> String {
    let table = table(id);
    let inside = frontend
        .mappings
        .iter()
        .map(|mapping| mapping.inside.numbers());
    let mut sets = set("ports", inside.collect());
    let mut rules = String::new();
    if !frontend.mappings.is_empty() {
        rules += &redirect("ip", frontend.ip.into(), &format!("127.0.0.1:{}", ports.v4));
        if let Some(port) = ports.v6 {
            rules += &redirect("ip6", frontend.ip6.into(), &format!("[::1]:{port}"));
        }
    }

    if let Some(port) = ports.v6
        && let Some(host) = frontend.host6
        && !frontend.ipv4_only.is_empty()
    {
        let inside = frontend.ipv4_only.iter().map(u16::to_string);
        sets += &set("ipv4_only", inside.collect());
        let _ = writeln!(
            rules,
            "    ip6 daddr {} ip6 saddr != {host} tcp dport @ipv4_only tproxy ip6 to [::1]:{port} \
             accept",
            frontend.ip6
        );
    }

    format!(
        "table {table}
delete table {table}
table {table} {{
{sets}  chain turn {{
    type filter hook prerouting priority mangle; policy accept;
    iifname \"lo\" return
{rules}  }}
}}
"
    )
}

fn redirect(family: &str, address: IpAddr, listener: &str) -> String {
    let matching = format!("    {family} daddr {address} tcp dport @ports");
    format!(
        "{matching} tproxy {family} to {listener} accept\n\
         {matching} tcp flags & (fin | syn | rst | ack) == syn reject with tcp reset\n"
    )
}

fn set(name: &str, ports: Vec<String>) -> String {
    if ports.is_empty() {
        return String::new();
    }
    let ports = ports.join(", ");
    format!(
        "  set {name} {{ type inet_service; flags interval; auto-merge; elements = {{ {ports} }}; \
         }}\n"
    )
}

/// Adds the rules.
pub(super) async fn add(
    netns: Arc<OwnedFd>,
    id: EndpointId,
    frontend: &Frontend,
    ports: ListenerPorts,
) -> Result<(), SetupError> {
    apply(netns, text(id, frontend, ports)).await
}

/// Removes the rules. They need not exist.
pub(super) async fn remove(netns: OwnedFd, id: EndpointId) -> Result<(), SetupError> {
    let table = table(id);
    let text = format!("table {table}\ndelete table {table}\n");
    apply(Arc::new(netns), text).await
}

async fn apply(netns: Arc<OwnedFd>, text: String) -> Result<(), SetupError> {
    let apply = move || weft_kernel::inside(netns.as_fd(), || weft_kernel::nft::feed(&text));
    let applied = spawn_blocking(apply).await?.map_err(SetupError::Enter)?;
    Ok(applied?)
}
