//! Removes the members whose Nodes were deleted.

use anyhow::{Context, Result, ensure};
use weft_client::routes;
use weft_kubernetes::client::ApiClient;
use weft_model::command;
use weft_model::objects::{Liveness, NodeRow, RemoveRequest};

use super::daemon;
use super::election::Own;
use super::nodes::{self, Node, NodeRef};
use super::secret::{Changes, Entries, Entry, SecretClient};

/// Most entries of removed members. A Secret has room for some thousand entries.
const MAX_REMOVED: usize = 500;

/// Removes members that are down and whose Nodes are gone, and updates the Secret's entries. `now`
/// is in seconds since 1970.
pub(super) async fn remove(
    api: &ApiClient,
    secret: &SecretClient,
    own: &Own,
    entries: &Entries,
    now: u64,
) -> Result<()> {
    if !is_responsible(own, entries) {
        return Ok(());
    }

    let mut changes = Changes::default();
    let mut departed = Vec::new();
    let is_absent = |(id, entry): &(&String, &Entry)| entry.removed.is_none() && !own.is_up(id);
    for (id, entry) in entries.iter().filter(is_absent) {
        let member = own.members.iter().find(|row| row.node == *id);
        if member.is_none() && entry.cluster == own.cluster {
            // The smaller side of a split may not know the newest members.
            if is_larger_side(own, &[]) {
                let mut entry = entry.clone();
                entry.removed = Some(now);
                changes.set_entry(id, &entry);
            }
        } else if let Some(node) = &entry.node
            && is_gone(id, node, nodes::get(api, &node.name).await?.as_ref())
        {
            match member {
                Some(member) => departed.push(member),
                None => changes.remove_entry(id),
            }
        }
    }

    for id in long_removed(entries) {
        changes.remove_entry(id);
    }
    restore_entries(api, own, entries, &mut changes).await?;
    secret.write(changes).await?;

    if let Some(member) = departed.first() {
        ensure!(
            is_larger_side(own, &departed),
            "{} stays a member although its Node was deleted, because most hosts are down; start \
             them, or run: {}",
            member.name,
            command!("weft node rm {}", member.node)
        );
    }
    for member in departed {
        remove_member(member).await?;
    }
    Ok(())
}

/// Warns if this node lends its rights to others: it renews the invitation and removes members by a
/// Secret that all nodes can edit.
pub(super) fn check_equal_rights(own: &Own, entries: &Entries) -> Result<()> {
    let weaker: Vec<&str> = own
        .members
        .iter()
        .filter(|row| entries.contains_key(&row.node))
        .filter(|row| row.lacks.iter().any(|right| !own.me.lacks.contains(right)))
        .map(|row| row.name.as_str())
        .collect();
    ensure!(
        weaker.is_empty() || !own.me.may_invite(),
        "{} can get this node's rights through the Secret; let all nodes of Kubernetes join with \
         the same rights",
        weaker.join(", ")
    );
    Ok(())
}

fn long_removed(entries: &Entries) -> impl Iterator<Item = &String> {
    let mut removed: Vec<(u64, &String)> = entries
        .iter()
        .filter_map(|(id, entry)| Some((entry.removed?, id)))
        .collect();
    removed.sort_unstable();
    removed
        .into_iter()
        .rev()
        .skip(MAX_REMOVED)
        .map(|(_, id)| id)
}

/// Writes the entries of nodes that were down when the Secret was lost. They may have been removed
/// since.
async fn restore_entries(
    api: &ApiClient,
    own: &Own,
    entries: &Entries,
    changes: &mut Changes,
) -> Result<()> {
    let is_missing = |id: &String| !own.is_up(id) && !entries.contains_key(id);
    for node in nodes::list(api).await?.unwrap_or_default() {
        if let Some(member) = node.member.filter(is_missing) {
            let entry = Entry {
                cluster: own.cluster.clone(),
                since: u64::MAX,
                node: Some(node.id),
                removed: None,
            };
            changes.set_entry(&member, &entry);
        }
    }
    Ok(())
}

async fn remove_member(member: &NodeRow) -> Result<()> {
    let ask = |cancel| {
        let request = RemoveRequest {
            node: member.node.clone(),
            force: false,
            cancel,
            stolen: false,
        };
        daemon::call(move |client| client.post(&routes::REMOVE_NODE.untyped(), &request))
    };

    let outcome = ask(false).await;
    if outcome.is_err() {
        // A pending removal would take effect even if the host and its Node returned. This fails
        // if none is pending.
        let _ = ask(true).await;
    }

    let name = &member.name;
    outcome.with_context(|| format!("can't remove {name} yet, whose Node was deleted"))?;
    eprintln!("weft: removed {name} from the cluster: it is down, and its Node was deleted");
    Ok(())
}

/// One member is enough. If it does not act, it is down itself soon.
fn is_responsible(own: &Own, entries: &Entries) -> bool {
    let first = own
        .members
        .iter()
        .filter(|row| row.liveness != Liveness::Down && row.may_invite())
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
    use crate::election::tests::{entry, id, node, own};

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
    fn only_the_latest_removals_are_kept() {
        let removal = |at: u64| {
            let (_, mut entry) = entry(1);
            entry.removed = Some(at);
            (at.to_string(), entry)
        };
        let mut entries: Entries = (0..=MAX_REMOVED as u64).map(removal).collect();
        entries.extend([entry(2)]);
        assert_eq!(long_removed(&entries).collect::<Vec<_>>(), ["0"]);
    }

    #[test]
    fn smaller_side_of_a_split_removes_nobody() {
        let own = own(&[1, 2], &[3, 4, 5]);
        let down: Vec<&NodeRow> = own.members[2..].iter().collect();
        assert!(!is_larger_side(&own, &down[..1]));
        assert!(is_larger_side(&own, &down), "the cluster was scaled down");
    }

    #[test]
    fn an_administrator_warns_of_workers_that_share_its_secret() {
        let mut own = own(&[1, 2, 3], &[]);
        own.members[2].lacks = vec!["invite".to_owned()];
        assert!(check_equal_rights(&own, &Entries::from([1, 2].map(entry))).is_ok());
        assert!(check_equal_rights(&own, &Entries::from([1, 3].map(entry))).is_err());
    }
}
