//! Explains why addresses are not available.

use std::collections::BTreeSet;

use ipnet::Ipv4Net;

use super::Space;
use crate::ipam::subtract;
use crate::node::io::CommandError;
use crate::node::peers::Peers;
use crate::node::replica::Replica;
use weft_model::objects::size_of;
use weft_model::waits::Wait;
use weft_model::{NetworkName, NodeId, command};

impl Space {
    /// Error of an attachment for which a network has no free address. `cause` says why other hosts
    /// granted none.
    pub(in crate::node) fn exhausted(
        &self,
        name: &NetworkName,
        net: Ipv4Net,
        cause: &str,
        replica: &Replica,
        peers: &Peers,
    ) -> CommandError {
        let size = size_of(&net);
        let used = self.allocator.used(&net);
        let advice = "detach unused containers, or create another network: weft network create \
            NAME --size N";

        let text = if used >= size {
            format!(
                "network \"{name}\" ({net}) is full: all its {size} addresses are in use; {advice}"
            )
        } else {
            let advice = self
                .owners_down(&net, replica, peers)
                .unwrap_or_else(|| format!("{used} of {size} addresses are in use: {advice}"));
            format!(
                "this host has no free address left in network \"{name}\" ({net}), and {cause}; \
                 {advice}"
            )
        };
        CommandError::unavailable(text)
    }

    /// Explains that free addresses of `net` depend on hosts that are down, if that is so.
    pub(in crate::node) fn owners_down(
        &self,
        net: &Ipv4Net,
        replica: &Replica,
        peers: &Peers,
    ) -> Option<String> {
        let free = self.allocator.free_by_owner(net).into_iter();
        // The first and the last address of a network are never in use.
        let mut owners: Vec<_> = free
            .filter(|(id, free)| *free > 1 && *id != replica.id())
            .collect();
        owners.sort_by_key(|(_, free)| std::cmp::Reverse(*free));

        owners.iter().find_map(|(id, free)| {
            let owner = replica.unique_name(id);
            match (replica.roster().is_member(id), peers.is_down(id)) {
                (true, false) => self
                    .lost_majority(id, replica, peers)
                    .map(|(wait, _)| wait.to_string()),
                (true, true) => Some(format!(
                    "{free} free addresses belong to {owner}, which is down. Start it, or if it \
                     will never return: {}",
                    command!("weft node rm {}", owner)
                )),
                (false, _) => Some(format!(
                    "{free} free addresses belong to {owner}, which was removed without a \
                     majority. If it is destroyed: {}",
                    command!("weft node rm {} --force", owner)
                )),
            }
        })
    }

    /// Explains why a removed node still owns addresses.
    pub(in crate::node) fn still_blocked(
        &self,
        subject: &NodeId,
        name: &str,
        replica: &Replica,
        peers: &Peers,
    ) -> String {
        let succession = self.succession(replica);
        let missing = succession.missing_votes(subject);
        if missing.needed == 0 {
            let mut unheard: BTreeSet<NodeId> = succession.without_note_of(subject).collect();
            // Live members may postpone their notes until these are back.
            if unheard.iter().any(|id| peers.is_down(id)) {
                unheard.retain(|id| peers.is_down(id));
            }
            let unheard = replica.names_of(&unheard);
            return format!(
                "{name} is removed and most of its addresses are free; the rest are free once \
                 these nodes know of the removal: {unheard}. If {name} is destroyed, free them \
                 now: {}",
                command!("weft node rm {} --force", name)
            );
        }

        let names: Vec<String> = missing
            .voters
            .iter()
            .map(|id| replica.name_of(id))
            .collect();
        let reason = if names.len() < missing.needed {
            "too few of its voters are left for a majority".to_owned()
        } else {
            format!(
                "{} of these nodes must agree and did not answer: {}. The addresses are free once \
                 those nodes are back",
                missing.needed,
                names.join(", ")
            )
        };
        format!(
            "{name} is removed and its key is void, but its addresses are still blocked: \
             {reason}. If {name} is destroyed, free them now: {}",
            command!("weft node rm {} --force", name)
        )
    }

    /// Returns the wait of an owner that has lost the majority of its voters, if that matters or
    /// has lasted.
    pub(in crate::node) fn missing_voters(
        &self,
        owner: &NodeId,
        replica: &Replica,
        peers: &Peers,
    ) -> Option<Wait> {
        let (wait, silent) = self.lost_majority(owner, replica, peers)?;

        let locked = self.succession(replica).locked(owner);
        let mut networks =
            std::iter::once(self.plan.default_network()).chain(replica.catalog.network_blocks());
        let is_all_locked = networks.any(|net| {
            let parts = self.ring.parts_in(owner, &net);
            !parts.is_empty() && subtract(&parts, &locked).is_empty()
        });
        let has_lasted = silent.iter().any(|id| peers.is_absent(id));
        (is_all_locked || has_lasted).then_some(wait)
    }

    /// Returns the wait and the silent voters, if the owner can't change its locks.
    fn lost_majority(
        &self,
        owner: &NodeId,
        replica: &Replica,
        peers: &Peers,
    ) -> Option<(Wait, Vec<NodeId>)> {
        // Each view asks this for all members, and finding the set in force decodes many votes.
        let succession = self.succession(replica);
        let electorate = succession.electorate(owner)?;
        let mut candidates = electorate.sets().flat_map(|set| &set.voters);
        if !candidates.any(|id| peers.is_down(id)) {
            return None;
        }

        let voters = succession.voters(owner);
        let mut silent: Vec<NodeId> = voters
            .iter()
            .copied()
            .filter(|id| peers.is_down(id))
            .collect();
        let needed = (silent.len() * 2 + 1).saturating_sub(voters.len());
        if needed == 0 || voters.is_empty() {
            return None;
        }

        // Removed voters come first, because they never return.
        silent.sort_by_key(|id| (replica.roster().is_member(id), !peers.is_absent(id)));
        let wait = Wait::VotersMissing {
            owner: replica.unique_name(owner),
            silent: replica.unique_names(&silent),
            needed,
        };
        Some((wait, silent))
    }
}
