//! Derives this host's next record from a layout. The caller fills in project and service.

use std::collections::BTreeSet;

use super::Layout;
use crate::objects::{Data, HostList, HostPrefix, ListRole, Placement};

/// What a host keeps of a service that it leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remains {
    Nothing,
    Data,
}

impl Layout {
    /// Returns the record with which this host follows the others, or `None` if it needs none.
    /// `has_copy`: it has containers or data. `stores_data`: these have volumes, which an image can
    /// declare without the file.
    pub fn following(&self, has_copy: bool, stores_data: bool) -> Option<Placement> {
        let mut list = self.followed()?;
        let is_listed = self.listed().iter().any(|site| site.local);
        let was_replaced = self.replaced().iter().any(|site| site.local);
        let role = match (is_listed, has_copy && (self.has_data() || was_replaced)) {
            (true, _) => ListRole::Listed,
            (false, true) => ListRole::Replaced,
            (false, false) => ListRole::Follower,
        };

        let own = self.own().filter(|_| role == ListRole::Listed);
        if let Some(own) = own.filter(|own| own.list.id == list.id) {
            list.data = own.list.data;
        }
        if role == ListRole::Listed && stores_data && list.data == Data::None {
            list.data = Data::Own;
        }

        // An outdated record of another host would count again without this one.
        let me = self
            .sites
            .iter()
            .find(|site| site.local)
            .map(|site| site.host);
        let is_needed = role != ListRole::Follower
            || list.data == Data::Own
            || self
                .placements()
                .any(|one| list.replaces.contains(&one.list.id))
            || (me.is_some_and(|me| list.adopts.contains(&me)) && self.exists());
        is_needed.then(|| Placement {
            list,
            role,
            ..own.cloned().unwrap_or_default()
        })
    }

    /// Returns a list that replaces all known ones, and has these other hosts.
    fn successor(&self, id: u32, adopts: BTreeSet<HostPrefix>, data: Data) -> HostList {
        let latest = self.latest();
        let earlier = self.placements().map(|one| one.list.id);
        let oldest = latest.iter().flat_map(|list| list.replaces.iter().copied());

        let mut replaces = Vec::new();
        for known in latest
            .iter()
            .map(|list| list.id)
            .chain(earlier)
            .chain(oldest)
        {
            if !replaces.contains(&known) && replaces.len() < Placement::MAX_REPLACED {
                replaces.push(known);
            }
        }
        HostList {
            id,
            replaces,
            adopts,
            data,
        }
    }

    fn other_listed(&self) -> BTreeSet<HostPrefix> {
        let others = self.listed().into_iter().filter(|site| !site.local);
        others.map(|site| site.host).collect()
    }

    /// Returns the record with which this host is listed together with exactly these others.
    /// `new_id` is a random number.
    pub fn joining(&self, others: BTreeSet<HostPrefix>, data: Data, new_id: u32) -> Placement {
        let is_listed = self.listed().iter().any(|site| site.local);
        let keeps_list =
            self.exists() && others == self.other_listed() && (is_listed || !self.has_data());
        let list = match self
            .followed()
            .filter(|_| keeps_list && !self.listed().is_empty())
        {
            Some(list) => HostList { data, ..list },
            None => self.successor(new_id, others, data),
        };
        Placement {
            list,
            role: ListRole::Listed,
            ..Placement::default()
        }
    }

    /// Returns the record with which this host's list replaces those of its rivals.
    pub fn choosing(&self, new_id: u32) -> Placement {
        Placement {
            list: self.successor(new_id, self.other_listed(), Data::Own),
            role: ListRole::Listed,
            ..Placement::default()
        }
    }

    /// Returns the record with which this host is not listed. A service whose last host leaves has
    /// no layout, and neither has one whose data is lost.
    pub fn leaving(&self, remains: Remains, new_id: u32) -> Option<Placement> {
        let others = self.other_listed();
        let is_listed = self.listed().iter().any(|site| site.local);
        let followed = self.followed()?;

        let list = match self.has_data() && (is_listed || self.is_lost()) {
            true => {
                let data = if others.is_empty() {
                    Data::None
                } else {
                    Data::Own
                };
                // The rivals were no part of this decision.
                let mut replaces = vec![followed.id];
                replaces.extend(followed.replaces.iter().take(Placement::MAX_REPLACED - 1));
                HostList {
                    id: new_id,
                    replaces,
                    adopts: others,
                    data,
                }
            }
            false => followed,
        };
        let role = match remains == Remains::Data && list.data == Data::Own {
            true => ListRole::Replaced,
            false => ListRole::Follower,
        };
        Some(Placement {
            list,
            role,
            ..Placement::default()
        })
    }
}
