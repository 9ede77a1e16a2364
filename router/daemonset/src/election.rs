//! Decides which cluster a node belongs to, and who writes the invitation.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::Ipv4Net;
use weft_core::token::{MAX_MEMBERS, TokenBody};
use weft_model::control::TokenRequest;
use weft_model::objects::{Liveness, NodeRow};

use super::nodes::{Node, Pod};
use super::secret::Entries;

/// Age in seconds at which an invitation is renewed. A new address or cluster secret takes this
/// long to get into it.
const RENEW_AFTER: u64 = 300;
const INVITATION_TTL: u64 = 3600;
/// How long a new node leaves an empty Secret to members that have not annotated their Nodes,
/// and to Nodes that may still get a pod of weft.
pub(super) const FOUNDING_DELAY: Duration = Duration::from_secs(20);

/// This node and its cluster.
pub(super) struct Own {
    pub(super) cluster: String,
    pub(super) me: NodeRow,
    /// All members, including this one.
    pub(super) members: Vec<NodeRow>,
    /// The containers that this node has attached.
    pub(super) pods: Vec<Pod>,
    pub(super) range: Ipv4Net,
    /// UDP port between nodes.
    pub(super) port: u16,
    /// The cluster is known to have services, rules or the like, which a move would lose.
    pub(super) has_data: bool,
    /// Says which running pod has an address that belongs to another node now.
    pub(super) lost_address: Option<String>,
}

impl Own {
    /// Whether this node can move to another cluster without harm.
    fn is_unused(&self) -> bool {
        self.is_movable() && self.pods.is_empty()
    }

    /// Whether only pods keep this node from moving to another cluster.
    fn is_movable(&self) -> bool {
        self.members.len() == 1 && !self.has_data
    }

    /// Returns those of Kubernetes' pods that have an address of the cluster, but no interface.
    /// They are left from before a reset, so other pods may get their addresses.
    pub(super) fn stranded(&self, mut running: Vec<Pod>) -> Vec<Pod> {
        running.retain(|pod| {
            let mut attached = self.pods.iter();
            matches!(pod.ip, IpAddr::V4(ip) if self.range.contains(&ip))
                && !attached.any(|own| own.ip == pod.ip && own.namespace == pod.namespace)
        });
        running
    }

    pub(super) fn is_up(&self, member: &str) -> bool {
        let mut rows = self.members.iter();
        rows.any(|row| row.node == member && row.liveness != Liveness::Down)
    }
}

/// This node's membership, according to the Secret's entries.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Member,
    /// It is marked as removed, but members that may contradict have not been heard yet.
    InDoubt,
    Removed,
}

/// A member that talks to this node knows better than the Secret.
pub(super) fn standing(own: &Own, entries: &Entries) -> Standing {
    let is_removed = |row: &NodeRow| {
        let entry = entries.get(&row.node);
        entry.is_some_and(|entry| entry.removed.is_some() && entry.cluster == own.cluster)
    };
    let others = || own.members.iter().filter(|row| !is_removed(row));

    if others().any(|row| row.me || row.liveness == Liveness::Alive) {
        Standing::Member
    } else if others().all(|row| row.liveness == Liveness::Down) {
        Standing::Removed
    } else {
        Standing::InDoubt
    }
}

/// The content of the Secret.
pub(super) struct Stored<'a> {
    pub(super) invitation: Option<&'a TokenBody>,
    pub(super) elected: Option<&'a str>,
    pub(super) entries: &'a Entries,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Stay,
    Renew,
    /// Invite to this node's unused cluster, unless there are members already.
    Found,
    /// Invite to this node's cluster, in place of no invitation or a weaker cluster's.
    Claim,
    /// Move to the Secret's cluster.
    Join,
    Conflict(Conflict),
}

/// The Secret is for another cluster, and this node can't move yet.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Conflict {
    /// It moves once its pods are gone.
    HasPods,
    /// The other cluster has more nodes, but this one must not be given up without an
    /// administrator.
    Outnumbered,
    /// Most nodes are in this cluster, so the Secret is probably wrong.
    WrongSecret,
}

/// `now` is in seconds since 1970.
pub(super) fn next_step(own: &Own, stored: &Stored<'_>, now: u64) -> Step {
    let may_invite = own.me.may_invite();
    let Some(invitation) = stored.invitation else {
        return match (may_invite, own.is_unused()) {
            (false, _) => Step::Stay,
            (true, true) => Step::Found,
            (true, false) => Step::Claim,
        };
    };

    let cluster = invitation.cluster.to_string();
    if cluster != own.cluster {
        return step_in_conflict(own, stored, &cluster);
    }

    let is_current = invitation.is_reusable()
        && now < invitation.issued_at + RENEW_AFTER
        && own.is_up(&invitation.issuer.short())
        && !lacks_member(own, invitation);
    if is_current || !may_invite {
        Step::Stay
    } else {
        Step::Renew
    }
}

/// Whether this node's own invitation has room for a further member, which may be the only one that
/// a new node reaches.
fn lacks_member(own: &Own, invitation: &TokenBody) -> bool {
    let is_named = |row: &NodeRow| {
        invitation
            .contacts()
            .any(|named| named.id.short() == row.node)
    };
    let is_missing =
        |row: &NodeRow| row.liveness == Liveness::Alive && row.may_invite() && !is_named(row);
    invitation.issuer.short() == own.me.node
        && invitation.members.len() < MAX_MEMBERS
        && own.members.iter().any(is_missing)
}

fn step_in_conflict(own: &Own, stored: &Stored<'_>, other: &str) -> Step {
    let is_elected = stored.elected == Some(other);
    let ours = Rank::of(&own.cluster, stored.entries);
    let theirs = Rank::of(other, stored.entries);
    if is_elected && ours > theirs && !own.is_unused() && own.me.may_invite() {
        return Step::Claim;
    }

    // Members with 0.4.0 have no entries.
    let live = own.members.iter().filter(|row| own.is_up(&row.node));
    if own.is_unused() {
        Step::Join
    } else if own.is_movable() {
        Step::Conflict(Conflict::HasPods)
    } else if theirs.nodes >= ours.nodes.max(live.count()) {
        Step::Conflict(Conflict::Outnumbered)
    } else {
        Step::Conflict(Conflict::WrongSecret)
    }
}

/// The cluster with more nodes wins, and else the older one. Age alone would let an old disk
/// displace a whole cluster.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    nodes: usize,
    age: Option<Reverse<u64>>,
}

impl Rank {
    fn of(cluster: &str, entries: &Entries) -> Self {
        let members = entries.values().filter(|entry| entry.removed.is_none());
        let own = members.filter(|entry| entry.cluster == cluster);
        Self {
            nodes: own.clone().count(),
            age: own.map(|entry| Reverse(entry.since)).max(),
        }
    }
}

/// Returns the request for an invitation with the restrictions of the previous one, and with those
/// of this node.
pub(super) fn invitation_request(own: &Own, previous: Option<&TokenBody>) -> TokenRequest {
    let previous = previous.filter(|body| body.cluster.to_string() == own.cluster);
    let may_publish = !own.me.lacks.iter().any(|right| right == "publish");
    TokenRequest {
        ttl_secs: INVITATION_TTL,
        uses: 1,
        reusable: true,
        no_publish: !may_publish || previous.is_some_and(|body| !body.may_publish()),
        no_invite: previous.is_some_and(|body| !body.may_invite()),
        ephemeral: own.me.ephemeral || previous.is_some_and(TokenBody::is_ephemeral),
        force: false,
    }
}

/// Whether a node may create the cluster when the Secret has no invitation.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Founding {
    Now,
    /// Members of an older version may exist.
    Later,
    /// These Nodes are members of a cluster.
    Never(Vec<String>),
}

/// `others` are the other Nodes, if this node may list them. The Secret has been empty for
/// `waited`.
pub(super) fn founding(others: Option<&[Node]>, waited: Duration) -> Founding {
    let members = others.into_iter().flatten();
    let members = members.filter(|node| node.member.is_some());
    let members: Vec<String> = members.map(|node| node.id.name.clone()).collect();
    if !members.is_empty() {
        return Founding::Never(members);
    }

    // A Node without a pod network is not ready.
    let may_have_members = others.is_none_or(|nodes| nodes.iter().any(|node| node.is_ready));
    if may_have_members && waited < FOUNDING_DELAY {
        Founding::Later
    } else {
        Founding::Now
    }
}

#[cfg(test)]
pub(super) mod tests;
