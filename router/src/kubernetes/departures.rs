//! Removes the members whose Nodes were deleted.

use anyhow::{Context, Result, ensure};
use weft_kubernetes::client::ApiClient;
use weft_model::objects::{Liveness, NodeRow, RemoveRequest, Removed};

use super::daemon;
use super::election::{Own, may_invite};
use super::nodes::{self, Node, NodeRef};
use super::secret::{Changes, Entries, SecretClient};

/// Removes members that are down and whose Nodes are gone, and the Secret's obsolete entries.
pub(super) async fn remove(
    api: &ApiClient,
    secret: &SecretClient,
    own: &Own,
    entries: &Entries,
) -> Result<()> {
    if !is_responsible(own, entries) {
        return Ok(());
    }

    let mut obsolete = Changes::default();
    let mut departed = Vec::new();
    for (id, entry) in entries.iter().filter(|(id, _)| !own.is_up(id)) {
        let member = own.members.iter().find(|row| row.node == *id);
        if member.is_none() && entry.cluster == own.cluster {
            obsolete.remove_entry(id);
        } else if let Some(node) = &entry.node
            && is_gone(id, node, nodes::get(api, &node.name).await?.as_ref())
        {
            match member {
                Some(member) => departed.push(member),
                None => obsolete.remove_entry(id),
            }
        }
    }
    secret.write(obsolete).await?;

    if let Some(member) = departed.first() {
        ensure!(
            is_larger_side(own, &departed),
            "{} stays a member although its Node was deleted, because most hosts are down; start \
             them, or run: weft node rm {}",
            member.name,
            member.node
        );
    }
    for member in departed {
        remove_member(member).await?;
    }
    Ok(())
}

async fn remove_member(member: &NodeRow) -> Result<()> {
    let name = &member.name;
    eprintln!("weft: removing {name} from the cluster: it is down, and its Node was deleted");

    let request = RemoveRequest {
        node: member.node.clone(),
        force: false,
        cancel: false,
    };
    daemon::call(move |client| client.post::<Removed>("/v1/nodes/remove", &request))
        .await
        .with_context(|| format!("the removal of {name} is not complete"))?;
    Ok(())
}

/// One member is enough. If it does not act, it is down itself soon.
fn is_responsible(own: &Own, entries: &Entries) -> bool {
    let first = own
        .members
        .iter()
        .filter(|row| row.liveness != Liveness::Down && may_invite(row))
        .filter(|row| entries.get(&row.node).is_some_and(|e| e.node.is_some()))
        .min_by_key(|row| &row.node);
    first.is_some_and(|row| row.me)
}

/// Whether a member's Node was deleted. A new Node of its name may be the same host, until another
/// member runs there.
fn is_gone(member: &str, known: &NodeRef, present: Option<&Node>) -> bool {
    present.is_none_or(|node| {
        node.id.uid != known.uid && node.member.as_ref().is_some_and(|other| other != member)
    })
}

/// The smaller side of a split must not remove the other one. Departed members count like
/// ephemeral ones.
fn is_larger_side(own: &Own, departed: &[&NodeRow]) -> bool {
    let is_up = |row: &&NodeRow| row.liveness != Liveness::Down;
    let permanent = own.members.iter();
    let permanent = permanent.filter(|row| !row.ephemeral && !departed.contains(row));
    let (up, down): (Vec<_>, Vec<_>) = permanent.partition(is_up);

    up.len() > down.len() || own.members.iter().filter(is_up).count() * 2 >= own.members.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::election::tests::{entry, id, node, own};

    #[test]
    fn node_is_gone_when_it_is_deleted_or_replaced() {
        let known = node("n1", None).id;
        let is_gone = |uid: &str, member| {
            let mut present = node("n1", member);
            present.id.uid = uid.to_owned();
            is_gone(&id(1), &known, Some(&present))
        };

        assert!(super::is_gone(&id(1), &known, None));
        assert!(is_gone("second", Some(2)));
        assert!(
            !is_gone("second", None),
            "the host may have registered again"
        );
        assert!(!is_gone("second", Some(1)));
        assert!(!is_gone("first", Some(2)), "the Node still exists");
    }

    #[test]
    fn exactly_one_live_kubernetes_node_is_responsible() {
        let entries = Entries::from([2, 3, 4].map(entry));
        let orders = [[1, 3, 4], [3, 1, 4], [4, 1, 3]];
        let responsible = orders.map(|up| is_responsible(&own(&up, &[2]), &entries));
        assert_eq!(responsible.iter().filter(|is| **is).count(), 1);
        assert!(!responsible[0], "it is no Kubernetes node");
    }

    #[test]
    fn smaller_side_of_a_split_removes_nobody() {
        let own = own(&[1, 2], &[3, 4, 5]);
        let down: Vec<&NodeRow> = own.members[2..].iter().collect();
        assert!(!is_larger_side(&own, &down[..1]));
        assert!(is_larger_side(&own, &down), "the cluster was scaled down");
    }
}
