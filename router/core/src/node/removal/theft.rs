//! Lists the risks that remain after the removal of a stolen node.

use crate::node::io::CommandError;
use crate::node::peers::Peers;
use crate::node::rekeying::members_with_old_secret;
use crate::node::replica::Replica;
use crate::node::space::Space;
use crate::roster::Rights;
use weft_model::objects::AfterTheft;
use weft_model::{NodeId, command};

pub(in crate::node) fn after_theft(
    subject: &NodeId,
    replica: &Replica,
    peers: &Peers,
    space: &Space,
) -> Result<AfterTheft, CommandError> {
    let name = replica.unique_name(subject).to_string();
    if !replica.rights().has(Rights::PUBLISH) {
        return Err(CommandError::conflict(format!(
            "{name} is removed, but this host was invited without the right to replace the secret; \
             check whom {name} has invited (weft node ls), and run on an administrator with all \
             rights, if one is left: {}",
            command!("weft node rm {} --stolen", subject)
        )));
    }
    if replica
        .catalog
        .pending_rekeys(&replica.id())
        .contains(subject)
    {
        let never_started = replica.never_started();
        let cause = match never_started.first() {
            Some(first) => format!(
                "{} never started, and may belong to the thief; start weft there, or run: {}",
                never_started.join(", "),
                command!("weft node rm {} --stolen", first)
            ),
            None => "this host can't write it; see: weft status".to_owned(),
        };
        let text = format!("{name} is removed, but the secret is not replaced yet: {cause}");
        return Err(CommandError::unavailable(text));
    }

    let roster = replica.roster();
    let mut invited = roster.invited_by(subject);
    invited.retain(|id| *id != replica.id());
    let mut too_old: Vec<NodeId> = replica.member_ids().collect();
    too_old.retain(|id| peers.levels().is_too_old(id));
    let nodes = replica.member_ids().chain([*subject]);
    let mut hosts = nodes.filter_map(|id| replica.host_endpoint(&id));

    Ok(AfterTheft {
        invited: replica.sorted_names(&invited),
        older: replica.sorted_names(&too_old),
        waiting_for: members_with_old_secret(replica),
        sealed: roster.is_sealed(subject)
            && !roster.has_open_end(subject)
            && !replica.catalog.inventory_of(subject, roster).is_empty(),
        kubernetes: hosts.any(|host| host.host_settings().has_network_policy),
        addresses_blocked: space
            .ring()
            .has_parts(subject)
            .then(|| space.still_blocked(subject, &name, replica, peers)),
    })
}
