//! The first minute of a member's outage, in which its names and connections are kept.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_model::{NodeId, Now};

/// A minute of silence, without the three seconds that pass before a member is declared down.
const AWAITED_FOR: Duration = Duration::from_secs(57);
/// A longer time without gossip from any member suggests that this host was cut off.
const MAX_GOSSIP_GAP: Duration = Duration::from_secs(2);
/// Time in which a host that was cut off finds all live members again, once it hears the first.
const RECONNECT_TIME: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
pub(in crate::node) struct Outages {
    /// Members that are awaited while they are down, and until when.
    awaited: BTreeMap<NodeId, Now>,
    last_gossip: Now,
    /// No gossip has arrived since a member went down.
    lacks_contact: bool,
    reconnecting_until: Option<Now>,
}

impl Outages {
    /// A host that starts can't know for how long a member has been silent, so it awaits all.
    pub(in crate::node) fn new(others: impl Iterator<Item = NodeId>, now: Now) -> Self {
        Self {
            awaited: others.map(|id| (id, now.plus(AWAITED_FOR))).collect(),
            last_gossip: now,
            ..Self::default()
        }
    }

    pub(in crate::node) fn on_down(&mut self, now: Now, member: NodeId) {
        self.awaited.insert(member, now.plus(AWAITED_FOR));
        self.lacks_contact = true;
    }

    pub(in crate::node) fn on_up(&mut self, member: &NodeId) {
        self.awaited.remove(member);
    }

    /// The hosts of one site return one by one. The first must not end the others' connections.
    pub(in crate::node) fn on_returned(&mut self, now: Now) {
        if !self.awaited.is_empty() {
            self.reconnecting_until = Some(now.plus(RECONNECT_TIME));
        }
    }

    /// Notes gossip from any member. Returns whether the view changes.
    pub(in crate::node) fn on_gossip(&mut self, now: Now) -> bool {
        let was_cut_off = self.may_be_cut_off();
        if self.lacks_contact && now.since(self.last_gossip) > MAX_GOSSIP_GAP {
            self.reconnecting_until = Some(now.plus(RECONNECT_TIME));
        }
        self.lacks_contact = false;
        self.last_gossip = now;

        was_cut_off != self.may_be_cut_off()
    }

    pub(in crate::node) fn is_awaited(&self, member: &NodeId) -> bool {
        self.awaited.contains_key(member)
    }

    /// A host that is cut off loses the other members one by one, and finds them one by one.
    pub(in crate::node) fn may_be_cut_off(&self) -> bool {
        self.lacks_contact || self.reconnecting_until.is_some()
    }

    /// Returns whether the view changes.
    pub(in crate::node) fn expire(&mut self, now: Now) -> bool {
        let is_due = self.deadline().is_some_and(|at| at <= now);
        self.awaited.retain(|_, until| now < *until);
        self.reconnecting_until.take_if(|until| *until <= now);
        is_due
    }

    pub(in crate::node) fn deadline(&self) -> Option<Now> {
        let awaited = self.awaited.values().copied();
        awaited.chain(self.reconnecting_until).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: NodeId = NodeId([1; 32]);

    fn at(seconds: u64) -> Now {
        Now::default().plus(Duration::from_secs(seconds))
    }

    #[test]
    fn the_first_host_of_a_site_that_returns_is_no_substitute_yet() {
        let mut outages = Outages::new([MEMBER, NodeId([2; 32])].into_iter(), at(0));
        outages.on_up(&MEMBER);
        outages.on_returned(at(10));
        assert!(outages.may_be_cut_off());
        assert!(outages.expire(at(14)) && !outages.may_be_cut_off());
    }

    #[test]
    fn each_outage_is_awaited_for_a_minute() {
        let mut outages = Outages::new([MEMBER].into_iter(), at(0));
        assert!(outages.is_awaited(&MEMBER));
        outages.on_up(&MEMBER);
        assert_eq!(outages.deadline(), None);

        outages.on_down(at(33), MEMBER);
        assert!(!outages.expire(at(89)) && outages.is_awaited(&MEMBER));
        assert!(outages.expire(at(90)) && !outages.is_awaited(&MEMBER));
    }

    #[test]
    fn steady_gossip_shows_that_the_fault_is_elsewhere() {
        let mut outages = Outages::default();
        outages.on_gossip(at(10));
        outages.on_down(at(10), MEMBER);
        assert!(outages.may_be_cut_off());
        assert!(outages.on_gossip(at(11)) && !outages.may_be_cut_off());
    }

    #[test]
    fn a_host_that_was_cut_off_gets_time_to_find_all_members() {
        let mut outages = Outages::default();
        outages.on_down(at(3), MEMBER);
        outages.on_gossip(at(20));
        outages.on_gossip(at(21));
        assert!(outages.may_be_cut_off());
        assert!(outages.expire(at(24)) && !outages.may_be_cut_off());
    }
}
