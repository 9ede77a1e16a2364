//! Decides about this host's copy of one service, and about the copies that its clients use.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_model::compose::Claim;
use weft_model::homes::{Copies, HostCopy};
use weft_model::objects::{CopyRole, CopyState, ServiceCopy, UsedGroup};
use weft_model::view::View;

use crate::engine::summary::is_anonymous;

/// How long a copy can be stopped while clients write to another one of its group. A restart takes
/// less.
pub const STALE_AFTER: Duration = Duration::from_secs(5);
/// How long clients wait for the record of the copy that has made theirs spare. The records of two
/// hosts arrive in any order.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a claim outlasts its command. The engine's events can arrive after the command's end.
const CLAIM_GRACE: Duration = Duration::from_secs(2);

/// The containers that this host has of a service.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// They are in one of weft's networks, or their project is held.
    pub is_on_weft: bool,
    pub is_running: bool,
    /// As in [`CopyState::Waiting`].
    pub is_waiting: bool,
    pub is_replicated: bool,
    pub storage: Storage,
    /// The service whose network namespace they share.
    pub parent: Option<String>,
}

/// The places in which containers store data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Storage {
    /// Names of the engine's volumes.
    pub volumes: BTreeSet<String>,
    /// A directory that seems deleted can be on a disk that is not mounted yet. So only a command
    /// ends the home of such data.
    pub has_directory: bool,
}

impl Storage {
    pub(super) fn add(&mut self, other: &Self) {
        self.volumes.extend(other.volumes.iter().cloned());
        self.has_directory |= other.has_directory;
    }

    pub fn is_empty(&self) -> bool {
        self.volumes.is_empty() && !self.has_directory
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Entry {
    /// Index of the record that has this entry.
    part: u8,
    copy: Option<ServiceCopy>,
    storage: Storage,
    parent: Option<String>,
    claim: Option<PendingClaim>,
    used: Option<UsedGroup>,
    /// The highest rank that other groups had while this host's clients were using theirs. Only a
    /// later request takes these clients over, so that a mere restart does not.
    withstood: u32,
    #[serde(skip)]
    outdated_since: Option<Instant>,
    /// When the copy of this host's clients became spare, while its successor is unknown.
    #[serde(skip)]
    abandoned_since: Option<Instant>,
}

/// The copy that a command is about to start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PendingClaim {
    copy: ServiceCopy,
    pid: u32,
    #[serde(skip)]
    ended: Option<Instant>,
}

/// Returns the other hosts' homes of a service with data. The view of this host's copy can be old.
fn other_homes(copies: &Copies) -> impl Iterator<Item = &HostCopy> + Clone {
    copies.primaries().filter(|one| !one.local)
}

/// Returns the highest rank of the existing homes outside of a group.
fn highest_rival(copies: &Copies, group: u32) -> u32 {
    let all = other_homes(copies).map(|one| one.copy);
    let rivals = all.filter(|copy| copy.group != group && copy.state != CopyState::Planned);
    rivals.map(|copy| copy.rank).max().unwrap_or(0)
}

impl Entry {
    pub(super) fn in_part(part: u8) -> Self {
        Self {
            part,
            ..Self::default()
        }
    }

    pub(super) fn part(&self) -> u8 {
        self.part
    }

    pub(super) fn used(&self) -> Option<UsedGroup> {
        self.used
    }

    pub(super) fn is_empty(&self) -> bool {
        self.announced().is_none() && self.used.is_none()
    }

    pub(super) fn has_timer(&self) -> bool {
        self.claim.is_some() || self.outdated_since.is_some() || self.abandoned_since.is_some()
    }

    pub(super) fn has_volumes(&self) -> bool {
        self.copy.is_some() && !self.storage.volumes.is_empty()
    }

    pub(super) fn has_named_volume(&self) -> bool {
        !self.storage.volumes.iter().all(|name| is_anonymous(name))
    }

    /// Returns the service by whose names and ports clients reach this data, and the data.
    pub(super) fn behind_parent(&self) -> Option<(&String, &Storage)> {
        let parent = self.parent.as_ref()?;
        self.copy?.has_data.then_some((parent, &self.storage))
    }

    pub(super) fn is_lost(&self, view: &View) -> bool {
        self.used.is_some_and(|used| !view.has_member(used.host))
    }

    /// Whether this host's clients wait for a group that has no home.
    pub(super) fn misses_home(&self, copies: Option<&Copies>) -> bool {
        let mut homes = copies.into_iter().flat_map(Copies::primaries);
        self.used
            .is_some_and(|used| homes.all(|one| one.copy.group != used.group))
    }

    pub(super) fn home(&self) -> Option<ServiceCopy> {
        self.copy.filter(|copy| copy.role != CopyRole::Spare)
    }

    pub(super) fn announced(&self) -> Option<ServiceCopy> {
        let claimed = self.claim.as_ref().map(|claim| claim.copy);
        self.home().or(claimed).or(self.copy)
    }

    /// Accepts a copy that existed before this entry.
    pub(super) fn inherit(&mut self, copy: ServiceCopy, storage: Storage) {
        if self.announced().is_none() {
            let group = self.used.map_or(copy.group, |used| used.group);
            self.copy = Some(ServiceCopy { group, ..copy });
            self.storage = storage;
        }
    }

    /// `new_group` is a number that no copy of the service has.
    pub(super) fn claim(&mut self, claim: &Claim, pid: u32, copies: &Copies, new_group: u32) {
        let (role, (group, rank)) = match (claim.role, self.announced()) {
            (CopyRole::Requested, _) => (claim.role, self.requested_place(copies, new_group)),
            // Another command on this host was faster.
            (_, Some(own)) if own.role != CopyRole::Spare => (own.role, (own.group, own.rank)),
            (role, _) => (role, (new_group, 0)),
        };
        let copy = ServiceCopy {
            role,
            state: CopyState::Planned,
            has_data: claim.has_data,
            group,
            rank,
        };
        self.withstood = highest_rival(copies, group);
        self.claim = Some(PendingClaim {
            copy,
            pid,
            ended: None,
        });
    }

    /// Returns group and rank of a copy that a user asks for.
    fn requested_place(&self, copies: &Copies, new_group: u32) -> (u32, u32) {
        let of_homes = other_homes(copies).map(|one| (one.copy.group, one.copy.rank));
        let uses = copies.uses.iter().map(|one| one.used).chain(self.used);
        let mut known = of_homes.chain(uses.map(|used| (used.group, used.rank)));
        let highest = known.clone().map(|(_, rank)| rank).max();
        let next_rank = highest.map_or(0, |rank| rank.saturating_add(1));

        // People name the services of a host at each `up`. That is a choice only against a group
        // that they have stopped or lost.
        if let Some(own) = self.announced().filter(ServiceCopy::is_primary) {
            let works =
                |group| other_homes(copies).any(|one| one.copy.group == group && one.is_active());
            let is_choice = known.any(|(group, _)| group != own.group && !works(group));
            let raised = next_rank.max(own.rank.saturating_add(1));
            return (own.group, if is_choice { raised } else { own.rank });
        }

        // Beside a copy that works, the user adds one. Otherwise the new copy replaces it.
        let beside = other_homes(copies).find(|one| {
            let is_coming = one.is_alive && one.copy.state == CopyState::Planned;
            let is_used = self.used.is_none_or(|used| used.group == one.copy.group);
            is_used && (one.is_active() || is_coming || !one.copy.has_data)
        });
        (beside.map_or(new_group, |one| one.copy.group), next_rank)
    }

    pub(super) fn expire_claim(&mut self, now: Instant, is_running: impl Fn(u32) -> bool) {
        if let Some(claim) = &mut self.claim
            && !is_running(claim.pid)
            && now - *claim.ended.get_or_insert(now) >= CLAIM_GRACE
        {
            self.claim = None;
        }
    }

    /// Updates the copy from the containers of the service.
    pub(super) fn observe(&mut self, found: &Found, copies: &Copies, new_group: u32) {
        if !found.is_on_weft {
            self.copy = None;
            return;
        }

        let has_data = !found.storage.is_empty() && !found.is_replicated;
        let known = self.claim.as_ref().map(|claim| claim.copy).or(self.copy);
        let is_taken = other_homes(copies).next().is_some() || copies.is_lost();
        let role = match known.map(|copy| copy.role) {
            _ if found.is_replicated => CopyRole::Requested,
            Some(role @ (CopyRole::First | CopyRole::Requested)) => role,
            _ if has_data && self.copy.is_some_and(|own| copies.is_last_in_use(&own)) => {
                CopyRole::First
            }
            // Its data is empty or stale, whatever has become of the home.
            Some(CopyRole::Spare) if has_data => CopyRole::Spare,
            _ if !is_taken => CopyRole::First,
            Some(CopyRole::Replica) if !has_data => CopyRole::Replica,
            _ => CopyRole::Spare,
        };
        let (group, rank) = match known {
            Some(known) if known.role == role => (known.group, known.rank),
            _ if role == CopyRole::Requested => self.requested_place(copies, new_group),
            _ => (new_group, 0),
        };

        let state = match (found.is_running, found.is_waiting) {
            (true, _) => CopyState::Running,
            (false, true) => CopyState::Waiting,
            (false, false) => CopyState::Stopped,
        };
        if state.is_active() {
            self.claim = None;
        }
        self.storage.clone_from(&found.storage);
        self.parent.clone_from(&found.parent);
        self.copy = Some(ServiceCopy {
            role,
            state,
            has_data,
            group,
            rank,
        });
    }

    /// Updates a copy without containers. Returns whether its last volume has just been deleted.
    /// `volumes` are all that the engine has, if they are known.
    pub(super) fn observe_absence(&mut self, volumes: Option<&BTreeSet<String>>) -> bool {
        let Some(copy) = &mut self.copy else {
            return false;
        };
        copy.state = CopyState::Removed;

        let had_storage = !self.storage.is_empty();
        if let Some(existing) = volumes {
            self.storage.volumes.retain(|name| existing.contains(name));
        }
        let is_deleted = had_storage && self.storage.is_empty();
        if is_deleted || (copy.role == CopyRole::Spare && !had_storage) {
            self.copy = None;
        }
        is_deleted
    }

    /// Updates the copy while the engine does not answer.
    pub(super) fn observe_nothing(&mut self) {
        self.outdated_since = None;
        if let Some(copy) = &mut self.copy
            && copy.state.is_active()
        {
            copy.state = CopyState::Stopped;
        }
    }

    /// Ends the home of a copy without containers.
    pub(super) fn vacate(&mut self, with_data: bool) {
        self.copy
            .take_if(|copy| copy.state == CopyState::Removed && (with_data || !copy.has_data));
    }

    /// Turns a home without containers into a spare, if its clients already use another copy.
    pub(super) fn yield_to_group(&mut self, copies: &Copies) {
        if let Some(own) = &mut self.copy
            && own.state == CopyState::Removed
            && other_homes(copies)
                .any(|one| one.copy.group == own.group && one.copy.state == CopyState::Running)
        {
            own.role = CopyRole::Spare;
        }
    }

    /// Ends a home of which nothing is left, once the service has data on another host.
    pub(super) fn yield_to_data(&mut self, copies: &Copies) {
        let mut others = other_homes(copies).map(|one| one.copy);
        if self.storage.is_empty()
            && others.any(|copy| copy.has_data && copy.state != CopyState::Planned)
        {
            self.copy.take_if(|own| own.is_vacant());
        }
    }

    pub(super) fn forget_loss(&mut self, view: &View) {
        if self.is_lost(view) {
            self.used = None;
        }
    }

    /// Turns a home into a spare if it is stopped while clients have gone on to another copy.
    pub(super) fn retire_if_stale(&mut self, copies: &Copies, now: Instant) {
        let since = self.outdated_since.take().unwrap_or(now);
        let Some(own) = &mut self.copy else {
            return;
        };
        let is_stopped = !own.state.is_active() && self.claim.is_none();
        if !own.is_primary() || !own.has_data || !is_stopped {
            return;
        }

        let is_replaced = highest_rival(copies, own.group) > own.rank.max(self.withstood);
        let is_outdated = other_homes(copies).any(|one| one.outdates(own));
        if is_replaced || (is_outdated && now - since >= STALE_AFTER) {
            own.role = CopyRole::Spare;
        } else if is_outdated {
            self.outdated_since = Some(since);
        }
    }

    /// Selects the group for this host's clients.
    pub(super) fn choose(&mut self, copies: &Copies, view: &View, now: Instant) {
        let since = self.abandoned_since.take().unwrap_or(now);
        if let Some(UsedGroup { group, .. }) = self.used
            && self.claim.is_none()
        {
            let works_here = self
                .copy
                .is_some_and(|own| own.is_primary() && own.state.is_active());
            let works = works_here
                || other_homes(copies).any(|one| one.copy.group == group && one.is_active());
            let rival = highest_rival(copies, group);
            // Ranks are used again after their copies are deleted.
            self.withstood = if works {
                rival
            } else {
                self.withstood.min(rival)
            };
        }

        if let Some(own) = self.copy.filter(ServiceCopy::is_primary) {
            self.used = own.has_data.then_some(UsedGroup {
                group: own.group,
                rank: own.rank,
                host: (&view.me).into(),
            });
            return;
        }

        let homes = other_homes(copies).filter(|one| one.copy.state != CopyState::Planned);
        let order = |one: &&HostCopy| (one.copy.rank, one.copy.group, one.host);
        let occupied = homes.clone().filter(|one| !one.copy.is_vacant());
        let latest = occupied.max_by_key(order);
        let chosen = match self.used {
            None => latest,
            Some(used) => {
                let own = homes.clone().filter(|one| one.copy.group == used.group);
                let present = own.max_by_key(order);
                let rank = present.map_or(used.rank, |one| one.copy.rank);
                let requested = latest.filter(|one| one.copy.rank > rank.max(self.withstood));
                let is_given_up =
                    |one: &HostCopy| !one.copy.is_primary() && one.copy.group == used.group;
                let is_successor_due = copies.all.iter().any(is_given_up)
                    && latest.is_none_or(|one| one.copy.rank <= used.rank)
                    && now - since < SUCCESSOR_TIMEOUT;
                match present {
                    Some(_) => requested.or(present),
                    // Nobody has given this data up, so only a request replaces it.
                    None if self.is_lost(view) && requested.is_none() => return,
                    None if is_successor_due => {
                        self.abandoned_since = Some(since);
                        return;
                    }
                    None => latest,
                }
            }
        };

        self.used = match chosen {
            Some(one) if homes.clone().any(|home| home.copy.has_data) => Some(UsedGroup {
                group: one.copy.group,
                rank: one.copy.rank,
                host: one.host,
            }),
            _ => None,
        };
    }
}
