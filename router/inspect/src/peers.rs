//! Connections between all hosts of the cluster, as each host sees them, for `weft path` without a
//! peer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use weft_host::core_thread::Core;
use weft_host::error::ApiError;
use weft_host::members::{Answers, portion};
use weft_host::packets::Packets;
use weft_host::rows;
use weft_kernel::{WeftNetns, nft};
use weft_model::NodeId;
use weft_model::control::PeerRow;
use weft_model::diagnostics::Question;
use weft_model::diagnostics::mesh::{HostPath, Mesh, Reached};
use weft_model::objects::Liveness;
use weft_model::text::plain;
use weft_model::view::{View, node_name};

/// Limit for the number of hosts in an answer. The connections between more would exceed what a
/// command can read.
const MAX_HOSTS: usize = 80;
/// Enough to measure the loss to some forty peers.
const MEASURE_LIMIT: Duration = Duration::from_secs(3);

/// Handles that are needed to describe the tunnels.
pub struct Peers {
    pub core: Core,
    pub packets: Packets,
    pub weft_netns: Arc<WeftNetns>,
}

impl Peers {
    /// Rows of `weft peers`.
    pub async fn rows(&self) -> Result<Vec<PeerRow>, ApiError> {
        let view = self.core.current_view()?;
        let known = self.core.peers().await;
        let mut rows = rows::peers(&view, &known, &self.packets.counters());

        let fast_peers = self.weft_netns.fast_peers();
        let fast_traffic = self.weft_netns.fast_traffic();
        rows::add_fast_path(&mut rows, &view, &fast_peers, &fast_traffic);

        if let Some(vxlan) = &view.vxlan {
            let weft_netns = self.weft_netns.clone();
            let read = tokio::task::spawn_blocking(move || nft::vxlan_traffic(&weft_netns));
            let counted = read.await.map_err(anyhow::Error::from)?.unwrap_or_default();
            rows::add_vxlan(&mut rows, vxlan, &counted);
        }
        Ok(rows)
    }

    /// Measures the loss to the peers with a session, and returns the rows of the measured ones.
    pub async fn measure(&self) -> Result<Vec<PeerRow>, ApiError> {
        let view = self.core.current_view()?;
        let members: Vec<NodeId> = view.members.iter().map(|member| member.id).collect();
        let measured = crate::loss::measure(&self.core, &members, MEASURE_LIMIT).await;

        let mut rows = rows::peers(&view, &measured, &self.packets.counters());
        rows.retain(|row| measured.iter().any(|peer| peer.id.short() == row.node));
        Ok(rows)
    }

    pub async fn mesh(&self) -> Result<Mesh, ApiError> {
        let view = self.core.current_view()?;
        let mut members: Vec<_> = view.members.iter().collect();
        members.sort_by(|a, b| (a.id != view.me, &a.name).cmp(&(b.id != view.me, &b.name)));
        let left_out = members.len().saturating_sub(MAX_HOSTS);
        members.truncate(MAX_HOSTS);
        members.sort_by(|a, b| a.name.cmp(&b.name));

        let ids: Vec<NodeId> = members.iter().map(|member| member.id).collect();
        let answers = self.reached(&view, &ids).await;
        Ok(Mesh {
            hosts: members.iter().map(|m| m.name.to_string()).collect(),
            paths: connections(&view, &ids, &answers.by),
            silent: answers.silent,
            left_out,
        })
    }

    /// Returns how these members, including this one, reach all others.
    pub(crate) async fn reached(&self, view: &View, members: &[NodeId]) -> Answers<Reached> {
        let next = |_, last: Option<&Reached>| Question::Paths {
            after: last.map(|last| last.to.clone()),
        };
        let mut answers = self.core.ask_members(view, members, next).await;
        if members.contains(&view.me) {
            answers.by.insert(view.me, self.own_paths(view).await);
        }
        answers
    }

    /// Returns this host's connections after a member, as many as fit one answer.
    pub async fn paths_for_member(&self, after: Option<String>) -> Vec<u8> {
        let Some(view) = self.core.view() else {
            return portion(Vec::<Reached>::new());
        };
        let own = self.own_paths(&view).await.into_iter();
        portion(own.filter(|reached| after.as_ref().is_none_or(|after| reached.to > *after)))
    }

    async fn own_paths(&self, view: &View) -> Vec<Reached> {
        let rows = self.rows().await.unwrap_or_default();
        let in_use = rows.iter().filter(|row| !row.idle);
        let mut own: Vec<Reached> = in_use.map(|row| reached(view, row)).collect();
        own.sort_by(|a, b| a.to.cmp(&b.to));
        own
    }
}

fn reached(view: &View, row: &PeerRow) -> Reached {
    let in_use = row.paths.iter().find(|path| path.in_use);
    let relay = row.relay.as_ref();
    let relay = relay.and_then(|name| view.members.iter().find(|member| member.name == *name));
    let is_up = row.carrier != "-" && row.liveness != Liveness::Down;

    let mut reached = Reached {
        to: row.node.clone(),
        by: None,
        relay: relay.map(|member| member.id.short()),
        tcp: row.tcp,
        detour: row.detour.clone(),
        rtt: None,
        loss: None,
    };
    if is_up {
        reached.by = Some(row.carrier.clone());
        reached.rtt = row.rtt_ms.map(|ms| (ms * 1000.0) as u64);
        reached.loss = in_use.and_then(|path| path.loss_percent);
    }
    reached
}

/// Connections between the selected hosts.
fn connections(
    view: &View,
    members: &[NodeId],
    answers: &BTreeMap<NodeId, Vec<Reached>>,
) -> Vec<HostPath> {
    let names: BTreeMap<String, String> = members
        .iter()
        .map(|id| (id.short(), node_name(view, id).to_string()))
        .collect();
    let name_of = |short: String| names.get(&short).cloned().unwrap_or_else(|| plain(short));

    let mut connections = Vec::new();
    for from in members {
        for reached in answers.get(from).into_iter().flatten() {
            let Some(to) = names.get(&reached.to) else {
                continue;
            };
            connections.push(HostPath {
                from: node_name(view, from).to_string(),
                to: to.clone(),
                carrier: reached.by.clone().map(plain),
                relay: reached.relay.clone().map(name_of),
                tcp: reached.tcp,
                detour: reached.detour.clone().map(plain),
                rtt_ms: reached.rtt.map(|micros| micros as f64 / 1000.0),
                loss_percent: reached.loss,
            });
        }
    }
    connections
}

#[cfg(test)]
mod tests {
    use weft_model::objects::Member;
    use weft_model::{AddressPlan, ClusterId, Label};

    use super::*;

    #[test]
    fn connections_between_members_are_listed_by_name() {
        let ids = [1, 2, 3].map(|n| NodeId([n; 32]));
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new("10.32.0.0/12".parse().unwrap(), &cluster).unwrap();
        let mut view = View::empty(ids[0], cluster, plan);
        for (id, name) in ids.iter().zip(["h1", "h2", "h3"]) {
            view.members
                .push(Member::new(*id, Label::parse(name).unwrap()));
        }
        let reached = |to: &str| Reached {
            to: to.to_owned(),
            by: Some("udp".to_owned()),
            relay: Some(ids[2].short()),
            tcp: false,
            detour: None,
            rtt: Some(1500),
            loss: None,
        };
        let answers =
            BTreeMap::from([(ids[0], vec![reached("stranger"), reached(&ids[1].short())])]);
        let connections = connections(&view, &ids, &answers);
        assert_eq!(connections.len(), 1, "{connections:?}");
        assert_eq!(
            (connections[0].from.as_str(), connections[0].to.as_str()),
            ("h1", "h2")
        );
        assert_eq!(
            (connections[0].relay.as_deref(), connections[0].rtt_ms),
            (Some("h3"), Some(1.5))
        );
    }
}
