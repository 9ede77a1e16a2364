//! Has the members call the Nodes that run weft but have not joined. These can't reach members
//! behind NAT otherwise.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::Result;
use weft_client::routes;
use weft_core::token::Token;
use weft_host::config::typed::can_be_reached;
use weft_kubernetes::client::ApiClient;
use weft_model::control::{CallRequest, MAX_CALLED};

use super::election::Own;
use super::nodes::{self, Node};
use super::{daemon, founder};

/// How long the calls last, in seconds. The next pass comes earlier, and renews them.
const DURATION: u64 = 30;

/// Only the issuer of the invitation asks for calls. `now` is in seconds since 1970.
pub(super) async fn request(
    api: &ApiClient,
    own: &Own,
    invitation: &Token,
    now: u64,
) -> Result<()> {
    if invitation.body().issuer.short() != own.me.node {
        return Ok(());
    }
    let mut outside = nodes::list(api).await?.unwrap_or_default();
    outside.retain(|node| {
        !own.members
            .iter()
            .any(|row| Some(&row.node) == node.member.as_ref())
    });
    if outside.is_empty() {
        return Ok(());
    }

    let with_weft = founder::nodes_with_weft(api).await?;
    let request = CallRequest {
        token: invitation.text(),
        at: addresses(&outside, &with_weft, own.port, now / DURATION),
        secs: DURATION,
    };
    daemon::call(move |client| client.post(&routes::CALL, &request))
        .await
        .map(drop)
}

/// If there are too many addresses, each `turn` gets others.
fn addresses(
    nodes: &[Node],
    with_weft: &BTreeSet<String>,
    port: u16,
    turn: u64,
) -> Vec<SocketAddr> {
    let joining = nodes
        .iter()
        .filter(|node| with_weft.contains(&node.id.name));
    let all = joining
        .flat_map(|node| &node.addresses)
        .filter(|ip| can_be_reached(**ip));
    let all: Vec<SocketAddr> = all.map(|ip| SocketAddr::new(*ip, port)).collect();

    let groups = all.chunks(MAX_CALLED);
    let index = turn as usize % groups.len().max(1);
    groups.clone().nth(index).unwrap_or_default().to_vec()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_node_with_a_pod_of_weft_gets_its_turn() {
        let node = |number| {
            let metadata = json!({"name": format!("n{number}"), "uid": ""});
            let status = json!({"addresses": [{"address": format!("192.0.2.{number}")}]});
            serde_json::from_value(json!({"metadata": metadata, "status": status})).unwrap()
        };
        let nodes = (0..=20).map(node).collect::<Vec<Node>>();
        let with_weft = (1..=20).map(|number| format!("n{number}")).collect();

        let turns = [6, 7].map(|turn| addresses(&nodes, &with_weft, 6783, turn));
        let called = turns.concat().into_iter().map(|addr| addr.ip());
        assert!(called.eq(nodes[1..].iter().map(|node| node.addresses[0])));
        assert_eq!(addresses(&nodes, &BTreeSet::new(), 6783, 1), []);
    }
}
