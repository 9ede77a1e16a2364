//! nft rules in a container that redirect connections from outside to weft's listener there. They
//! match by port, and exempt the container's own connections.

use std::fmt::Write as _;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use tokio::task::spawn_blocking;
use weft_model::EndpointId;

use super::Frontend;

/// Name of the table. It includes the endpoint, because a namespace may have several.
fn table(id: EndpointId) -> String {
    format!("inet weft_proxied_{id}")
}

/// Text of the rules. `ports`: listeners for IPv4 and IPv6.
///
/// Packets of connections that are older than the rules still reach their sockets. Without a
/// listener, connections are rejected, because clients could otherwise send forged headers.
fn text(id: EndpointId, frontend: &Frontend, ports: (u16, Option<u16>)) -> String {
    let table = table(id);
    let inside = frontend
        .mappings
        .iter()
        .map(|mapping| mapping.inside.numbers());
    let mut sets = set("ports", inside.collect());
    let mut rules = String::new();
    let mut redirect = |family: &str, address: String, to: String| {
        let these = format!("{family} daddr {address} tcp dport @ports");
        let _ = writeln!(rules, "    {these} tproxy {family} to {to} accept");
        let _ = writeln!(
            rules,
            "    {these} tcp flags & (fin | syn | rst | ack) == syn reject with tcp reset"
        );
    };
    if !frontend.mappings.is_empty() {
        redirect(
            "ip",
            frontend.ip.to_string(),
            format!("127.0.0.1:{}", ports.0),
        );
        if let Some(port) = ports.1 {
            redirect("ip6", frontend.ip6.to_string(), format!("[::1]:{port}"));
        }
    }
    if let (Some(port), Some(host), false) =
        (ports.1, frontend.host6, frontend.ipv4_only.is_empty())
    {
        let inside = frontend.ipv4_only.iter().map(u16::to_string);
        sets += &set("ipv4_only", inside.collect());
        let _ = writeln!(
            rules,
            "    ip6 daddr {} ip6 saddr != {host} tcp dport @ipv4_only tproxy ip6 to [::1]:{port} accept",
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

fn set(name: &str, ports: Vec<String>) -> String {
    if ports.is_empty() {
        return String::new();
    }
    let ports = ports.join(", ");
    format!(
        "  set {name} {{ type inet_service; flags interval; auto-merge; elements = {{ {ports} }}; }}\n"
    )
}

/// Adds the rules.
pub(super) async fn add(
    netns: Arc<OwnedFd>,
    id: EndpointId,
    frontend: &Frontend,
    ports: (u16, Option<u16>),
) -> Result<(), String> {
    apply(netns, text(id, frontend, ports)).await
}

/// Removes the rules. They need not exist.
pub(super) async fn remove(netns: OwnedFd, id: EndpointId) -> Result<(), String> {
    let table = table(id);
    let nothing = format!("table {table}\ndelete table {table}\n");
    apply(Arc::new(netns), nothing).await
}

async fn apply(netns: Arc<OwnedFd>, text: String) -> Result<(), String> {
    let apply = move || weft_kernel::inside(netns.as_fd(), || weft_kernel::nft::feed(&text));
    match spawn_blocking(apply).await {
        Ok(Ok(done)) => done.map_err(|error| error.to_string()),
        Ok(Err(error)) => Err(format!("can't enter its network namespace: {error}")),
        Err(error) => Err(error.to_string()),
    }
}
