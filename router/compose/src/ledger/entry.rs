//! Decides about this host's copy of one service, and about the copies that its clients use.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_model::compose::Claim;
use weft_model::homes::{Copies, HostCopy};
use weft_model::objects::{CopyRole, CopyState, ServiceCopy, UsedGroup};
use weft_model::view::View;

use super::found::{Found, Storage};
use super::group::{Group, highest_rival};
use crate::mounts::is_anonymous;

/// How long clients wait for the record of the copy that has made theirs spare. The records of two
/// hosts arrive in any order.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a claim outlasts its command. The engine's events can arrive after the command's end.
const CLAIM_GRACE: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Entry {
    /// Index of the record that has this entry.
    part: u8,
    copy: Option<ServiceCopy>,
    storage: Storage,
    parent: Option<String>,
    /// The name that the service has got in the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) new_name: Option<String>,
    claim: Option<PendingClaim>,
    /// The copy that an ended command has asked for, while its containers wait for their start.
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<ServiceCopy>,
    used: Option<UsedGroup>,
    /// The highest rank that other groups had while this host's clients were using theirs. Only a
    /// later request takes these clients over, so that a mere restart does not.
    withstood: u32,
    /// [`Found::last_start`] of the previous update. A job can start and end between two updates.
    #[serde(skip)]
    last_start: Option<String>,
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

/// The facts about a service besides this host's containers.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    /// This host's own copy can be outdated in there.
    pub(super) copies: &'a Copies,
    /// Its volumes on file servers, if this host's file has `mode: global`.
    pub(super) global: Option<&'a BTreeSet<String>>,
    /// A number that no group of the service has.
    pub(super) new_group: u32,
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

    pub(super) fn storage(&self) -> &Storage {
        &self.storage
    }

    pub(super) fn is_spare(&self) -> bool {
        self.announced()
            .is_some_and(|own| own.role == CopyRole::Spare)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.announced().is_none() && self.used.is_none()
    }

    pub(super) fn has_timer(&self) -> bool {
        self.claim.is_some() || self.abandoned_since.is_some()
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
        self.home().or(self.claimed()).or(self.copy)
    }

    fn claimed(&self) -> Option<ServiceCopy> {
        self.claim.as_ref().map(|claim| claim.copy).or(self.request)
    }

    /// Whether the command that has made the claim still runs.
    fn has_command(&self) -> bool {
        self.claim
            .as_ref()
            .is_some_and(|claim| claim.ended.is_none())
    }

    fn primary(&self) -> Option<ServiceCopy> {
        self.copy.filter(ServiceCopy::is_primary)
    }

    /// Accepts a copy that existed before this entry.
    pub(super) fn inherit(&mut self, copy: ServiceCopy, storage: Storage) {
        if self.announced().is_none() {
            let group = self.used.map_or(copy.group, |used| used.group);
            self.copy = Some(ServiceCopy { group, ..copy });
            self.storage = storage;
        }
    }

    /// Continues the home of the service's former name.
    pub(super) fn succeed(&mut self, former: &Self) {
        if self.home().is_none()
            && let Some(home) = former.home()
        {
            let state = self.copy.map_or(CopyState::Removed, |own| own.state);
            self.copy = Some(ServiceCopy { state, ..home });
            self.storage.clone_from(&former.storage);
            self.withstood = former.withstood;
        }
    }

    /// `new_group` is a number that no copy of the service has.
    pub(super) fn claim(&mut self, claim: &Claim, pid: u32, copies: &Copies, new_group: u32) {
        let is_further_copy_in_use = !copies.has_data()
            && self.copy.is_some_and(|own| {
                !own.is_primary() && !own.has_data && own.state == CopyState::Running
            });
        let (role, group) = match (claim.role, self.announced()) {
            // Naming a service where it is in use replaces no other copy.
            (CopyRole::Requested, _) if is_further_copy_in_use => {
                (claim.role, Group::in_use(self.used, copies, new_group))
            }
            (CopyRole::Requested, _) => {
                let group = Group::requested(self.primary(), self.used, copies, new_group);
                (claim.role, group)
            }
            // Another command on this host was faster.
            (_, Some(own)) if own.role != CopyRole::Spare => (own.role, Group::of(&own)),
            (role, _) => (role, Group::first(new_group)),
        };
        let copy = ServiceCopy {
            role,
            state: CopyState::Planned,
            has_data: claim.has_data,
            group: group.id,
            rank: group.rank,
        };

        self.withstood = highest_rival(copies, group.id);
        self.request = None;
        self.claim = Some(PendingClaim {
            copy,
            pid,
            ended: None,
        });
    }

    pub(super) fn expire_claim(&mut self, now: Instant, is_running: impl Fn(u32) -> bool) {
        if let Some(claim) = &mut self.claim
            && !is_running(claim.pid)
            && now - *claim.ended.get_or_insert(now) >= CLAIM_GRACE
        {
            // After `create` or a failed start, any command can start the containers.
            self.request = Some(claim.copy).filter(|copy| copy.role == CopyRole::Requested);
            self.claim = None;
        }
    }

    /// Ends a request whose containers are gone, or that the user has given up for another copy.
    pub(super) fn expire_request(&mut self, copies: &Copies) {
        let Some(request) = self.request else {
            return;
        };
        let is_waiting = self
            .copy
            .is_some_and(|own| !own.is_primary() && own.state != CopyState::Removed);

        let mut others = copies.other_primaries().filter(|one| one.copy.exists());
        let is_move = others.clone().all(|one| one.copy.group != request.group);
        let is_given_up =
            (is_move && others.any(HostCopy::is_running)) || self.is_outranked(&request, copies);
        if !is_waiting || (is_given_up && copies.has_data()) {
            self.request = None;
        }
    }

    fn is_outranked(&self, own: &ServiceCopy, copies: &Copies) -> bool {
        highest_rival(copies, own.group) > own.rank.max(self.withstood)
    }

    /// Counts a copy of a global service as asked for, if it has had clients so far.
    pub(super) fn adopt_global(&mut self, context: Context<'_>) {
        // Another host's file tells it before that host's new containers bring data.
        let mut others = context.copies.other_primaries();
        let is_global = context.global.is_some() || others.any(|one| one.traits.is_global);
        // As a home, a named copy would take the rank of its claim before it has started.
        let awaits_start = self
            .claimed()
            .is_some_and(|claimed| claimed.role == CopyRole::Requested);
        if is_global
            && !awaits_start
            && self.used.is_none()
            && let Some(own) = &mut self.copy
            && !own.is_primary()
            && !own.has_data
        {
            own.role = CopyRole::Requested;
            Group::in_use(None, context.copies, context.new_group).assign_to(own);
        }
    }

    /// Updates the copy from the containers of the service.
    pub(super) fn observe(&mut self, found: &Found, context: Context<'_>) {
        if !found.is_on_weft {
            self.copy = None;
            return;
        }

        let previous = self.last_start.replace(found.last_start.clone());
        let has_run = found.is_running
            || found.is_restarting
            || previous.is_some_and(|previous| found.last_start > previous);
        let has_started = has_run && !found.awaits_sidecar;

        let copies = context.copies;
        let is_contested = copies
            .other_primaries()
            .any(|one| one.copy.state != CopyState::Planned)
            || copies.is_lost()
            || is_home_due(copies);
        let is_rejoining =
            |claimed: &ServiceCopy| self.primary().is_some_and(|own| own.group != claimed.group);
        // A copy that never ran replaces nothing.
        let claimed = self.claimed().filter(|claimed| match claimed.role {
            CopyRole::Requested => has_started || !is_contested || is_rejoining(claimed),
            _ => self.primary().is_none(),
        });

        let known = claimed.or(self.copy);
        let role = self.role(known.map(|copy| copy.role), found, context);
        // A copy that becomes a home by itself must not displace one that a user has asked for.
        let mut others = copies.other_primaries();
        let joins = role == CopyRole::Requested
            || (role == CopyRole::First && others.any(|one| one.copy.role == CopyRole::Requested));
        let group = match known {
            Some(known) if known.role == role || known.is_primary() => Group::of(&known),
            _ if joins => Group::in_use(self.used, copies, context.new_group),
            _ => Group::first(context.new_group),
        };

        // An `up` that fails at another service leaves containers that have never started. The user
        // can replace them like stopped ones.
        let is_new = self.copy.is_none_or(|own| own.state == CopyState::Waiting);
        let is_expected = is_new && (self.has_command() || role == CopyRole::Requested);
        let state = if found.is_running {
            CopyState::Running
        } else if found.is_restarting || (found.is_created && is_expected) {
            CopyState::Waiting
        } else {
            CopyState::Stopped
        };

        if has_started {
            self.claim = None;
            self.request = None;
        }
        self.storage.clone_from(&found.storage);
        self.parent.clone_from(&found.parent);
        self.copy = Some(ServiceCopy {
            role,
            state,
            has_data: found.has_data(),
            group: group.id,
            rank: group.rank,
        });
    }

    /// Returns the role of containers whose claim or earlier copy has the role `known`.
    fn role(&self, known: Option<CopyRole>, found: &Found, context: Context<'_>) -> CopyRole {
        let copies = context.copies;
        let has_data = found.has_data();
        let is_taken = copies.other_primaries().next().is_some() || copies.is_lost();
        let is_global_without_own_data = context
            .global
            .is_some_and(|on_servers| found.storage.has_only(on_servers));

        match known {
            _ if found.is_replicated => CopyRole::Requested,
            Some(role @ (CopyRole::First | CopyRole::Requested)) => role,
            Some(CopyRole::Replica) if is_global_without_own_data && self.claim.is_some() => {
                CopyRole::Requested
            }
            _ if has_data && self.copy.is_some_and(|own| copies.is_last_in_use(&own)) => {
                CopyRole::First
            }
            // Its data is empty or stale, whatever has become of the home.
            Some(CopyRole::Spare) if has_data => CopyRole::Spare,
            Some(role) if !has_data && (is_taken || is_home_due(copies)) => role,
            _ if !is_taken => CopyRole::First,
            _ => CopyRole::Spare,
        }
    }

    /// Keeps a home in one group with the copies that clients use beside it.
    pub(super) fn align(&mut self, copies: &Copies) {
        let Some(own) = self.copy.as_mut().filter(|own| own.is_primary()) else {
            return;
        };
        // Without data, clients use all running copies. They must keep them if data is added.
        let joins_all = own.state == CopyState::Running && !own.has_data && !copies.has_data();
        let others = copies
            .other_primaries()
            .filter(|one| one.copy.state != CopyState::Planned);

        // Of two copies that no user has asked for, only one may get data.
        let is_twin = |copy: &ServiceCopy| {
            own.role == CopyRole::First && copy.role == CopyRole::First && copy.group != own.group
        };
        // A stopped group without data would only keep clients from the running one.
        let mut group = others.clone().filter(|one| one.copy.group == own.group);
        let is_idle =
            own.state == CopyState::Stopped && !own.has_data && !group.any(|one| one.copy.has_data);
        let precedes = |twin: &HostCopy| {
            let is_higher = twin.copy.state.is_active() && Group::of(&twin.copy) > Group::of(own);
            is_twin(&twin.copy) && ((joins_all && is_higher) || (is_idle && twin.is_active()))
        };
        if others.clone().any(precedes) {
            own.role = CopyRole::Replica;
            return;
        }

        let beside = others
            .map(|one| one.copy)
            .filter(|copy| copy.group == own.group || (joins_all && !is_twin(copy)));
        let highest = beside
            .map(|copy| Group::of(&copy))
            .fold(Group::of(own), Ord::max);
        highest.assign_to(own);
    }

    /// Updates a copy without containers. Returns whether its last volume has just been deleted.
    /// `volumes` are all that the engine has, if they are known.
    pub(super) fn observe_absence(&mut self, volumes: Option<&BTreeSet<String>>) -> bool {
        self.last_start = Some(String::new());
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

    /// Turns a home without containers into a spare.
    pub(super) fn retire(&mut self) {
        if let Some(own) = &mut self.copy
            && own.state == CopyState::Removed
        {
            own.role = CopyRole::Spare;
        }
    }

    /// Ends a home of which nothing is left, once the service has data elsewhere that clients have
    /// not used beside it.
    pub(super) fn yield_to_data(&mut self, copies: &Copies) {
        let others = copies.other_primaries().map(|one| one.copy);
        let with_data = others.filter(|copy| copy.has_data && copy.exists());
        let groups: BTreeSet<u32> = with_data.map(|copy| copy.group).collect();
        if self.storage.is_empty() && !groups.is_empty() {
            self.copy
                .take_if(|own| own.is_vacant() && !groups.contains(&own.group));
        }
    }

    pub(super) fn forget_loss(&mut self, view: &View) {
        if self.is_lost(view) {
            self.used = None;
        }
    }

    /// Turns a stopped home into a spare if a user has replaced it.
    pub(super) fn retire_if_replaced(&mut self, copies: &Copies) {
        if let Some(own) = self.primary()
            && (own.has_data || copies.has_data())
            && own.is_stopped()
            && self.claim.is_none()
            && self.is_outranked(&own, copies)
        {
            self.copy = Some(ServiceCopy {
                role: CopyRole::Spare,
                ..own
            });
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
                || copies
                    .other_primaries()
                    .any(|one| one.copy.group == group && one.is_active());
            let rival = highest_rival(copies, group);
            // Ranks are used again after their copies are deleted.
            self.withstood = if works {
                rival
            } else {
                self.withstood.min(rival)
            };
        }

        if let Some(own) = self.primary() {
            let here = own.has_data.then_some(UsedGroup {
                group: own.group,
                rank: own.rank,
                host: (&view.me).into(),
            });
            self.used = here.or_else(|| self.data_of(own.group, copies, view));
            return;
        }

        let homes = copies
            .other_primaries()
            .filter(|one| one.copy.state != CopyState::Planned);
        let order = |one: &&HostCopy| (one.copy.rank, one.copy.has_data, one.copy.group, one.host);
        let occupied = homes.clone().filter(|one| !one.copy.is_vacant());
        let latest = occupied.max_by_key(order);
        let chosen = match self.used {
            None => latest,
            Some(used) => {
                let own = homes.clone().filter(|one| one.copy.group == used.group);
                let present = own.max_by_key(order);
                let rank = present.map_or(used.rank, |one| one.copy.rank);
                let requested = latest.filter(|one| one.copy.rank > rank.max(self.withstood));
                // Other spares of the group were retired while clients had this copy.
                let is_given_up = |one: &HostCopy| {
                    one.host == used.host
                        && one.copy.role == CopyRole::Spare
                        && one.copy.group == used.group
                };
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

        self.used = chosen.and_then(|one| {
            let has_data = homes.clone().any(|home| home.copy.has_data);
            let without_data = has_data.then(|| used_at(one));
            self.data_of(one.copy.group, copies, view).or(without_data)
        });
    }

    /// Returns where other hosts have the data of a group. A removed host stays that place, because
    /// a home without data does not replace the data.
    fn data_of(&self, group: u32, copies: &Copies, view: &View) -> Option<UsedGroup> {
        let with_data = copies
            .other_primaries()
            .filter(|one| one.copy.group == group && one.copy.has_data && one.copy.exists());
        let present = with_data.max_by_key(|one| (one.copy.rank, one.host));
        let lost = self
            .used
            .filter(|used| used.group == group && self.is_lost(view));
        present.map(used_at).or(lost)
    }
}

/// Whether clients use a copy that still appears as planned, or as a further one without data.
/// Their record, and that of the home that has made room, can arrive before the new home's.
fn is_home_due(copies: &Copies) -> bool {
    let others = copies.all.iter().filter(|one| !one.local);
    let mut coming = others.filter(|HostCopy { copy, .. }| {
        copy.state == CopyState::Planned || (!copy.is_primary() && !copy.has_data)
    });
    coming.any(|copy| copies.uses.iter().any(|one| one.used.host == copy.host))
}

fn used_at(home: &HostCopy) -> UsedGroup {
    UsedGroup {
        group: home.copy.group,
        rank: home.copy.rank,
        host: home.host,
    }
}
