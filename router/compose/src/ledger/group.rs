//! Selects the group of a new copy. Clients use all copies of a group together, and a group replaces
//! the stopped ones of a lower rank.

use weft_model::homes::Copies;
use weft_model::objects::{ServiceCopy, UsedGroup};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group {
    pub(super) rank: u32,
    pub(super) id: u32,
}

/// Returns the highest rank of the existing homes outside of a group.
pub(super) fn highest_rival(copies: &Copies, group: u32) -> u32 {
    let all = copies.other_primaries().map(|one| one.copy);
    let rivals = all.filter(|copy| copy.group != group && copy.exists());
    rivals.map(|copy| copy.rank).max().unwrap_or(0)
}

impl Group {
    /// Returns a group that replaces no other.
    pub(super) fn first(id: u32) -> Self {
        Self { rank: 0, id }
    }

    pub(super) fn of(copy: &ServiceCopy) -> Self {
        Self {
            rank: copy.rank,
            id: copy.group,
        }
    }

    fn of_clients(used: UsedGroup) -> Self {
        Self {
            rank: used.rank,
            id: used.group,
        }
    }

    pub(super) fn assign_to(self, copy: &mut ServiceCopy) {
        copy.group = self.id;
        copy.rank = self.rank;
    }

    /// Returns the group for a copy that the file asks for. It joins the others, running or not.
    pub(super) fn in_use(used: Option<UsedGroup>, copies: &Copies, new_id: u32) -> Self {
        let others = copies.other_primaries().map(|one| &one.copy);
        let is_used = |copy: &ServiceCopy| used.is_some_and(|used| used.group == copy.group);
        let best = others.max_by_key(|copy| (is_used(copy), copy.exists(), Self::of(copy)));
        best.map(Self::of)
            .or(used.map(Self::of_clients))
            .unwrap_or(Self::first(new_id))
    }

    /// Returns the group for a copy that a user names. `own` is this host's home, and `used` the
    /// group of its clients.
    pub(super) fn requested(
        own: Option<ServiceCopy>,
        used: Option<UsedGroup>,
        copies: &Copies,
        new_id: u32,
    ) -> Self {
        let of_homes = copies.other_primaries().map(|one| Self::of(&one.copy));
        let uses = copies.uses.iter().map(|one| one.used).chain(used);
        let mut known = of_homes.chain(uses.map(Self::of_clients));
        let highest = known.clone().chain(own.as_ref().map(Self::of)).max();
        let rank = highest.map_or(0, |group| group.rank.saturating_add(1));

        // A home without data has nothing that clients could prefer, so it joins like a new one.
        if own.is_none_or(|own| !own.has_data && own.is_stopped())
            && let Some(kept) = copies.kept_by_request()
        {
            return Self::of(&kept.copy);
        }
        let Some(own) = own else {
            return Self { rank, id: new_id };
        };

        // People name the services of a host at each `up`. That is a choice only against a group
        // that they have stopped or lost.
        let works = |id| {
            copies
                .other_primaries()
                .any(|one| one.copy.group == id && one.is_active())
        };
        if known.any(|group| group.id != own.group && !works(group.id)) {
            Self {
                rank,
                id: own.group,
            }
        } else {
            Self::of(&own)
        }
    }
}
