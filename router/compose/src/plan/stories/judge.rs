//! Checks both halves of the promise. The judge sees only the commands, the containers, and the
//! copies that clients get.

use std::collections::BTreeSet;

use super::file::Mount;
use super::world::{HOSTS, World};

/// The effect that the manual gives to a command that names the subject.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Intent {
    Update,
    Addition,
    Move,
    /// The story has made it depend on what each host knows.
    Unknown,
}

#[derive(Default)]
pub(super) struct Judge {
    /// The hosts whose copy clients may change to.
    pub(super) permitted: BTreeSet<usize>,
    /// The hosts whose copy must get clients whenever it runs.
    pub(super) wanted: BTreeSet<usize>,
    /// The hosts that a user has ever named the subject on.
    named: BTreeSet<usize>,
    /// The hosts that a user has ever retired it on.
    retired: BTreeSet<usize>,
    /// The requests whose containers have not started yet.
    pending: [Option<Intent>; HOSTS],
    /// The data that the clients of each host have last got.
    last: [BTreeSet<u32>; HOSTS],
    /// Copies have come or gone while a host could not know it.
    pub(super) is_divided: bool,
    /// How often a copy had to serve beside another one, with data.
    pub(super) demands: usize,
}

impl Judge {
    /// Checks that clients change only to data that a user has asked for.
    pub(super) fn check_data(&mut self, world: &World, host: usize) {
        let used = world.used_by(host);
        if used.is_empty() {
            return;
        }

        let asked =
            BTreeSet::from_iter(self.permitted.iter().filter_map(|at| world.hosts[*at].data));
        let last = std::mem::replace(&mut self.last[host], used.clone());
        let unasked = used.difference(&last).filter(|data| !asked.contains(data));
        assert!(
            unasked.count() <= usize::from(last.is_empty()),
            "clients of h{host} changed from {last:?} to {used:?}"
        );
    }

    /// Checks that clients get the running copies that no user has replaced.
    pub(super) fn check_service(&mut self, world: &World, host: usize) {
        let servers = world.servers_of(host);
        for (at, other) in world.hosts.iter().enumerate() {
            // After a split, each copy keeps its own clients.
            let is_due = self.wanted.contains(&at) && (!self.is_divided || at == host);
            let is_unrivalled = other.mount != Mount::FileServer
                && !self.retired.contains(&at)
                && other
                    .data
                    .is_some_and(|data| self.last[host].contains(&data))
                && self.named.iter().all(|named| *named == at);
            if other.runs(world.subject) && world.reaches(host, at) && (is_due || is_unrivalled) {
                assert!(servers.contains(&at), "clients of h{host} lost h{at}");
                self.demands += usize::from(self.wanted.len() > 1 && other.data.is_some());
            }
        }
    }

    /// Notes a command that may add or remove a copy.
    pub(super) fn on_change(&mut self, world: &World, host: usize) {
        self.is_divided |= (0..HOSTS).any(|other| !world.reaches(host, other));
    }

    /// Notes commands at the same moment. They can start both the old and the new copy of a move,
    /// or give the first data both to a home without containers and to its replica.
    pub(super) fn on_race(&mut self, world: &World, hosts: [usize; 2]) {
        let [one, other] = hosts.map(|at| &world.hosts[at]);
        let [has_one, has_other] = [one, other].map(|h| h.containers.contains_key(world.subject));
        let is_first_data =
            world.mount != Mount::None && one.data.is_none() && other.data.is_none();
        let is_one_down = one.had_containers && other.had_containers && has_one != has_other;

        self.is_divided |=
            self.pending.contains(&Some(Intent::Move)) || (is_first_data && is_one_down);
    }

    /// Notes a command that names the subject, before it runs.
    pub(super) fn on_request(&mut self, world: &World, host: usize) {
        let mut others = (0..HOSTS).filter(|at| *at != host);
        let serves = |at| self.wanted.contains(&at) && world.hosts[at].runs(world.subject);
        self.permitted.extend(world.servers_of(host));
        let may_be_home = |at| !self.wanted.contains(&at) && self.permitted.contains(&at);
        let intent = if self.is_divided {
            Intent::Unknown
        } else if self.wanted.contains(&host) {
            Intent::Update
        } else if others.clone().any(serves) {
            Intent::Addition
        } else if others.any(may_be_home) || may_be_home(host) {
            Intent::Unknown
        } else if self.wanted.is_empty() {
            // The first copy replaces none, so later global ones don't end its request.
            Intent::Addition
        } else {
            Intent::Move
        };

        self.pending[host] = Some(intent);
        self.named.insert(host);
        self.permitted.insert(host);
    }

    /// Notes the copies that count as asked for without a name: the only one, and global ones
    /// without data of their own.
    pub(super) fn on_creation(&mut self, world: &World, host: usize, is_global: bool) {
        let is_first = self.permitted.is_empty()
            && world
                .hosts
                .iter()
                .enumerate()
                .all(|(at, other)| at == host || other.data.is_none());
        let has_own_data = !matches!(world.mount, Mount::None | Mount::FileServer);
        if (is_first && (!self.is_divided || world.mount == Mount::None))
            || (is_global && !has_own_data)
        {
            self.permitted.insert(host);
        }

        // A home's data ends another one of which nothing is left, unless clients have used both.
        let is_apart = self.is_divided || !self.wanted.contains(&host);
        if is_apart && self.permitted.contains(&host) && world.hosts[host].data.is_some() {
            self.wanted.retain(|at| !is_vacant(world, *at));
        }
    }

    /// Notes that a host's subject runs. `is_named` if the same command has named it.
    pub(super) fn on_start(&mut self, world: &World, host: usize, is_named: bool) {
        match self.pending[host].take() {
            Some(Intent::Move) if is_named && world.hosts[host].data.is_some() => {
                self.wanted.clear();
                self.permitted = [host].into();
            }
            Some(Intent::Unknown) => {
                self.wanted.clear();
                self.is_divided = true;
            }
            Some(Intent::Move) => self.wanted.clear(),
            _ => {}
        }
        if is_named || self.is_only_copy(world, host) {
            self.on_wanted(host);
        }
    }

    /// Whether clients get this host's data, no other has any, and nothing is left of other homes.
    fn is_only_copy(&self, world: &World, host: usize) -> bool {
        let is_rival = |at: usize| {
            world.hosts[at].data.is_some()
                || (self.permitted.contains(&at) && !is_vacant(world, at))
        };
        !world.used_by(host).is_empty() && !(0..HOSTS).any(|at| at != host && is_rival(at))
    }

    pub(super) fn on_wanted(&mut self, host: usize) {
        self.permitted.insert(host);
        // A request on the other side of a split may replace it.
        if !self.is_divided || self.named.iter().all(|named| *named == host) {
            self.wanted.insert(host);
        }
    }

    /// Ends failed requests, and the moves that the user has given up, by starting the old copy again.
    pub(super) fn on_wait(&mut self, world: &World) {
        let serves =
            |at: &usize| world.hosts[*at].runs(world.subject) && world.hosts[*at].data.is_some();
        for host in 0..HOSTS {
            // The command has failed before it has created anything.
            if !world.hosts[host].had_containers {
                self.pending[host] = None;
                self.permitted.remove(&host);
            }
            if self.pending[host] == Some(Intent::Move)
                && !self.is_divided
                && self
                    .wanted
                    .iter()
                    .any(|at| serves(at) && world.reaches(host, *at))
            {
                self.pending[host] = None;
                self.permitted.remove(&host);
            }
        }
    }

    /// Notes `rm --stop`, which retires a copy while another one runs.
    pub(super) fn on_retirement(&mut self, world: &World, host: usize) {
        self.retired.insert(host);
        let mut others = self.wanted.iter().filter(|at| **at != host);
        if !self.is_divided
            && others
                .any(|at| world.hosts[*at].runs(world.subject) && world.hosts[*at].data.is_some())
        {
            self.permitted.remove(&host);
        }

        // The user leaves the clients to a copy without data.
        let mut servers = world.servers_of(host).into_iter();
        if servers.any(|at| world.hosts[at].data.is_none()) {
            for last in &mut self.last {
                last.retain(|data| Some(*data) != world.hosts[host].data);
            }
        }
    }

    /// Clients begin again if a user deletes their data, the copy that was to replace it, or its
    /// only remaining replica.
    pub(super) fn on_deletion(&mut self, world: &World, host: usize, data: u32) {
        let remaining = self
            .wanted
            .iter()
            .filter(|at| !world.hosts[**at].is_removed);
        let is_last_replica = remaining.eq([&host]);
        let removed = world.hosts.iter().filter(|other| other.is_removed);
        let lost: BTreeSet<u32> = removed.filter_map(|other| other.data).collect();

        for last in &mut self.last {
            let is_gone = last.contains(&data) || (is_last_replica && last.is_subset(&lost));
            if is_gone || self.named.contains(&host) {
                last.clear();
            }
        }
        self.wanted.remove(&host);
        self.permitted.remove(&host);
    }

    pub(super) fn forget_clients(&mut self, host: usize) {
        self.last[host].clear();
    }
}

/// Whether a host has neither containers nor data of the subject.
fn is_vacant(world: &World, host: usize) -> bool {
    let host = &world.hosts[host];
    host.data.is_none() && !host.containers.contains_key(world.subject)
}
