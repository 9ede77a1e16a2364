//! Nodes that are removed permanently: normally, with `--force`, on both sides of a split, and by
//! leaving.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use weft_core::node::{Command, CommandError, Reply};
use weft_core::token::Token;
use weft_model::control::TokenRequest;
use weft_model::objects::{EPHEMERAL_LABEL, Endpoint, EndpointKind};
use weft_model::warning::ClusterWarning;
use weft_model::{AddressPlan, Label};
use weft_sim::faults::Action;
use weft_sim::nodes::{self, Invitation, Shell};
use weft_sim::world::World;

struct Hosts {
    world: World<Shell>,
    next: u64,
}

impl Hosts {
    /// A settled cluster of `count` hosts.
    fn new(seed: u64, count: usize) -> Self {
        Self::with_spares(seed, count, 0)
    }

    /// The same, and `spares` further hosts that join when they boot.
    fn with_spares(seed: u64, count: usize, spares: usize) -> Self {
        let invitation = Invitation::default();
        let range = AddressPlan::DEFAULT_RANGE;
        let world = nodes::world(seed, count + spares, range, invitation.clone(), false);
        let mut hosts = Self { world, next: 1 };
        hosts.world.act(Action::Boot(0));
        hosts.run(2);
        let request = TokenRequest {
            ttl_secs: 86_400,
            uses: 0,
            reusable: true,
            ..TokenRequest::default()
        };
        match hosts.ask(0, Command::MintToken(request)) {
            Ok(Reply::Token(text)) => invitation.borrow_mut().common = Some(text),
            other => panic!("{other:?}"),
        }
        for host in 1..count {
            hosts.world.act(Action::Boot(host));
            hosts.run(1);
        }
        hosts.run(15);
        hosts
    }

    fn run(&mut self, seconds: u64) {
        self.world.run_for(Duration::from_secs(seconds));
    }

    fn ask(&mut self, host: usize, command: Command) -> Result<Reply, CommandError> {
        let id = self.next;
        self.next += 1;
        self.world
            .with(host, |shell, now, fx| shell.command(now, id, command, fx))
            .expect("the host is on");
        for _ in 0..300 {
            let machine = self.world.hosts[host].machine.as_mut().expect("it is on");
            if let Some(reply) = machine.take_reply(id) {
                return reply;
            }
            self.world.run_for(Duration::from_millis(100));
        }
        panic!("host {host} does not answer");
    }

    fn remove(&mut self, by: usize, host: usize, force: bool) -> Result<Reply, CommandError> {
        let node = format!("host-{host}");
        self.ask(by, Command::RemoveNode { node, force })
    }

    fn leave(&mut self, host: usize) {
        let reply = self.ask(host, Command::LeaveForGood);
        assert!(matches!(reply, Ok(Reply::Done)), "{reply:?}");
        self.world.act(Action::Crash(host));
    }

    fn invitation(&mut self) -> Box<Token> {
        let request = TokenRequest {
            ttl_secs: 3600,
            reusable: true,
            ..TokenRequest::default()
        };
        match self.ask(0, Command::MintToken(request)) {
            Ok(Reply::Token(text)) => Box::new(Token::parse(&text).expect("a token")),
            other => panic!("{other:?}"),
        }
    }

    /// Members for which the cluster's old secret is still valid.
    fn with_old_secret(&mut self, host: usize) -> Vec<String> {
        match self.ask(host, Command::WithOldSecret) {
            Ok(Reply::Members(names)) => names,
            other => panic!("{other:?}"),
        }
    }

    fn assert_all_connected(&self, members: &[usize], seed: u64) {
        let shell = |host: usize| self.world.hosts[host].machine.as_ref().expect("it is on");
        for host in members {
            let peers = shell(*host).node().peers(self.world.now);
            for other in members.iter().filter(|other| *other != host) {
                let other = shell(*other).id();
                let mut linked = peers.iter().filter(|peer| peer.path.is_some());
                let is_linked = linked.any(|peer| peer.id == other);
                assert!(
                    is_linked,
                    "seed {seed}: host {host} has no session with {other}"
                );
            }
        }
    }

    fn attach(&mut self, host: usize) -> Endpoint {
        self.attach_at(host, None)
    }

    fn attach_at(&mut self, host: usize, ip: Option<Ipv4Addr>) -> Endpoint {
        self.attach_as(host, EndpointKind::Container, ip, BTreeMap::new())
    }

    fn attach_as(
        &mut self,
        host: usize,
        kind: EndpointKind,
        ip: Option<Ipv4Addr>,
        labels: BTreeMap<String, String>,
    ) -> Endpoint {
        let command = Command::Attach {
            kind,
            names: vec![Label::parse("app").expect("letters")],
            network: Label::parse("default").expect("letters"),
            ip,
            labels,
        };
        match self.ask(host, command) {
            Ok(Reply::Attached(endpoint)) => endpoint,
            other => panic!("{other:?}"),
        }
    }

    fn cut(&mut self, sides: [&[usize]; 2], action: fn(usize, usize) -> Action) {
        for a in sides[0] {
            for b in sides[1] {
                self.world.act(action(*a, *b));
                self.world.act(action(*b, *a));
            }
        }
    }

    /// Addresses outside the virtual IPs without an owner, according to `host`.
    fn unowned(&mut self, host: usize) -> u64 {
        let machine = self.world.hosts[host].machine.as_mut().expect("it is on");
        let view = machine.view().expect("it is a member");
        let size = |len: u8| 1u64 << (32 - len);
        let owned: u64 = view
            .members
            .iter()
            .flat_map(|member| &member.prefixes)
            .map(|net| size(net.prefix_len()))
            .sum();
        size(view.plan.range.prefix_len()) - size(view.plan.vips().prefix_len()) - owned
    }

    fn members(&mut self, host: usize) -> usize {
        let machine = self.world.hosts[host].machine.as_mut().expect("it is on");
        machine.view().expect("it is a member").members.len()
    }

    fn addresses(&mut self, host: usize) -> Vec<Ipv4Addr> {
        let machine = self.world.hosts[host].machine.as_mut().expect("it is on");
        let view = machine.view().expect("it is a member");
        let own = view.endpoints.iter().filter(|e| e.node == view.me);
        own.map(|e| e.ip).collect()
    }
}

#[test]
fn a_dead_node_is_removed_and_all_its_addresses_come_back() {
    for seed in 0..10 {
        for count in [3, 5] {
            let mut hosts = Hosts::new(seed, count);
            hosts.attach(count - 1);
            hosts.world.act(Action::Crash(count - 1));
            hosts.run(10);
            let reply = hosts.remove(0, count - 1, false);
            assert!(matches!(reply, Ok(Reply::Removed { .. })), "{reply:?}");
            hosts.run(3);
            for host in 0..count - 1 {
                assert_eq!(hosts.unowned(host), 0, "seed {seed}, {count} hosts");
                assert_eq!(hosts.members(host), count - 1);
            }
        }
    }
}

#[test]
fn an_ephemeral_host_is_removed_an_hour_after_it_vanished() {
    let mut hosts = Hosts::new(3, 4);
    for (host, label) in [(2, "other"), (3, EPHEMERAL_LABEL)] {
        let labels = BTreeMap::from([(label.to_owned(), "true".to_owned())]);
        hosts.attach_as(host, EndpointKind::Host, None, labels);
    }
    hosts.run(5);
    hosts.world.act(Action::Crash(3));
    hosts.run(58 * 60);
    assert_eq!(hosts.members(0), 4);
    hosts.run(5 * 60);
    // The first member that is up acts, but all agree.
    for host in 0..3 {
        assert_eq!((hosts.members(host), hosts.unowned(host)), (3, 0));
    }
}

#[test]
fn one_of_two_nodes_needs_force_to_take_the_other_s_addresses() {
    let mut hosts = Hosts::new(1, 2);
    hosts.world.act(Action::Crash(0));
    hosts.run(10);
    let error = hosts.remove(1, 0, false).unwrap_err();
    assert!(error.text.contains("--force"), "{error}");
    assert_eq!(hosts.members(1), 1);
    assert_ne!(hosts.unowned(1), 0);
    let reply = hosts.remove(1, 0, true);
    assert!(matches!(reply, Ok(Reply::Removed { .. })), "{reply:?}");
    assert_eq!(hosts.unowned(1), 0);
    hosts.attach(1);
}

#[test]
fn only_the_larger_half_of_a_split_gets_a_dead_node_s_addresses_back() {
    for seed in 0..10 {
        let mut hosts = Hosts::new(seed, 6);
        hosts.world.act(Action::Crash(5));
        hosts.run(10);
        hosts.cut([&[0, 1], &[2, 3, 4]], Action::Block);
        hosts.run(10);
        assert!(hosts.remove(0, 5, false).is_err());
        // Four of six are a majority; three are not.
        assert!(hosts.remove(3, 5, false).is_err());
        assert_ne!(hosts.unowned(0), 0);
        assert_ne!(hosts.unowned(3), 0);
        hosts.cut([&[0, 1], &[2, 3, 4]], Action::Unblock);
        hosts.run(30);
        for host in 0..5 {
            assert_eq!(hosts.unowned(host), 0, "seed {seed}");
        }
    }
}

#[test]
fn both_sides_of_a_split_take_one_node_by_force_and_the_loser_moves() {
    for seed in 0..10 {
        let mut hosts = Hosts::new(seed, 5);
        let taken = hosts.attach(4).ip;
        let next = Ipv4Addr::from(u32::from(taken) + 1);
        hosts.world.act(Action::Crash(4));
        hosts.run(10);
        hosts.cut([&[0, 1], &[2, 3]], Action::Block);
        hosts.run(10);
        for host in [0, 2] {
            let reply = hosts.remove(host, 4, true);
            assert!(matches!(reply, Ok(Reply::Removed { .. })), "{reply:?}");
            assert_eq!(hosts.unowned(host), 0);
        }
        // Addresses that were in use there are held back.
        hosts.run(65);
        for host in [0, 2] {
            hosts.attach_at(host, Some(taken));
            hosts.attach_at(host, Some(next));
        }
        hosts.cut([&[0, 1], &[2, 3]], Action::Unblock);
        hosts.run(30);
        let moved = |host: usize| hosts.world.hosts[host].machine.as_ref().unwrap();
        let losers = [0, 2].map(|host| {
            let warnings = moved(host).warnings.iter();
            let readdressed =
                |warning: &&ClusterWarning| matches!(warning, ClusterWarning::AddressTaken { .. });
            warnings.filter(readdressed).count()
        });
        assert!(losers == [0, 2] || losers == [2, 0], "{losers:?}");
        let mut all: Vec<Ipv4Addr> = (0..4).flat_map(|host| hosts.addresses(host)).collect();
        let count = all.len();
        all.sort();
        all.dedup();
        assert_eq!(all.len(), count, "seed {seed}: one address twice");
        for host in 0..4 {
            assert_eq!(hosts.unowned(host), 0, "seed {seed}");
        }
    }
}

/// The removing host has not heard of the grant, and the recipient is off until then: it hears of
/// the removal before it may write.
#[test]
fn the_last_grants_of_a_dead_node_remain_valid() {
    for seed in 0..5 {
        let mut hosts = Hosts::new(seed, 3);
        hosts.cut([&[0], &[1, 2]], Action::Block);
        let near = hosts.attach(2).ip;
        let gift = Ipv4Addr::from(u32::from(near) + 50);
        assert_eq!(hosts.attach_at(1, Some(gift)).ip, gift);
        for host in [1, 2] {
            hosts.world.act(Action::Crash(host));
        }
        hosts.cut([&[0], &[1, 2]], Action::Unblock);
        hosts.run(10);
        assert!(hosts.remove(0, 2, false).is_err(), "it has no majority");
        hosts.world.act(Action::Boot(1));
        hosts.run(90);
        assert_eq!(hosts.addresses(1), vec![gift], "seed {seed}");
        // No other host knows which one the dead node had finally chosen for the rest.
        assert!(hosts.remove(0, 2, true).is_ok());
        hosts.run(90);
        assert_eq!(hosts.addresses(1), vec![gift], "seed {seed}");
        assert_eq!(hosts.unowned(0), 0, "seed {seed}");
    }
}

#[test]
fn leaving_returns_all_addresses() {
    for seed in 0..10 {
        for (count, leaver) in [(2, 1), (2, 0), (4, 0), (4, 3)] {
            let mut hosts = Hosts::new(seed, count);
            hosts.leave(leaver);
            hosts.run(15);
            for host in (0..count).filter(|host| *host != leaver) {
                assert_eq!(
                    hosts.unowned(host),
                    0,
                    "seed {seed}: {leaver} of {count} left"
                );
                assert_eq!(hosts.members(host), count - 1);
            }
        }
    }
}

#[test]
fn hosts_that_replace_leavers_inherit_all_addresses() {
    for seed in 0..5 {
        for (count, founder_dies) in [(2, false), (2, true), (4, false)] {
            let mut hosts = Hosts::with_spares(seed, count, 2);
            for leaver in 1..count {
                hosts.leave(leaver);
                hosts.run(5);
            }
            hosts.world.act(Action::Boot(count));
            hosts.run(2);

            if founder_dies {
                hosts.world.act(Action::Boot(count + 1));
                hosts.run(15);
                hosts.world.act(Action::Crash(0));
                hosts.run(30);
                hosts.remove(count, 0, false).unwrap();
            } else {
                hosts.leave(0);
            }
            hosts.run(15);
            assert_eq!(hosts.unowned(count), 0, "seed {seed}: {count} hosts");
        }
    }
}

#[test]
fn hosts_that_replace_each_other_quickly_inherit_all_addresses() {
    let mut blocked = Vec::new();
    for (seed, pause) in (0..).zip([100, 200, 300, 500, 700, 900, 1500]) {
        let mut hosts = Hosts::with_spares(seed, 1, 2);
        for (newcomer, leaver) in [(1, 1), (2, 0)] {
            hosts.world.act(Action::Boot(newcomer));
            hosts.world.run_for(Duration::from_millis(pause));
            hosts.leave(leaver);
        }

        hosts.run(15);
        if hosts.unowned(2) > 0 {
            blocked.push(pause);
        }
    }
    assert!(blocked.is_empty(), "after pauses of {blocked:?} ms");
}

/// The removed host may still run on the other side of a split.
#[test]
fn removed_voter_does_not_count_like_a_leaver() {
    let mut hosts = Hosts::with_spares(0, 2, 1);
    hosts.cut([&[0, 2], &[1]], Action::Block);
    hosts.run(30);
    assert!(hosts.remove(0, 1, false).is_err(), "it has no majority");
    hosts.world.act(Action::Boot(2));
    hosts.run(30);

    let blocked = hosts.unowned(2);
    hosts.leave(0);
    hosts.run(15);
    assert!(hosts.unowned(2) > blocked);
}

#[test]
fn a_running_node_learns_of_its_removal() {
    let mut hosts = Hosts::new(3, 3);
    let reply = hosts.remove(0, 2, false);
    assert!(matches!(reply, Ok(Reply::Removed { .. })), "{reply:?}");
    hosts.run(2);
    let removed = hosts.world.hosts[2].machine.as_mut().unwrap();
    assert!(removed.warnings.iter().any(
        |warning| matches!(warning, ClusterWarning::Removed { by } if by.to_string() == "host-0")
    ));
}

#[test]
fn the_old_secret_works_until_all_members_have_the_new_one() {
    for seed in 0..5 {
        let mut hosts = Hosts::new(seed, 5);
        let old = hosts.invitation();
        hosts.world.act(Action::Crash(4));
        hosts.run(10);
        assert!(hosts.ask(0, Command::ReplaceSecret).is_ok());
        hosts.run(5);
        for host in 0..4 {
            assert_eq!(hosts.with_old_secret(host), ["host-4"], "seed {seed}");
        }
        // Hosts that start now find each other, and the one that was down finds them.
        assert!(hosts.ask(2, Command::SearchAt(old.clone())).is_ok());
        for host in [1, 2] {
            hosts.world.act(Action::Crash(host));
            hosts.world.act(Action::Boot(host));
        }
        hosts.run(10);
        hosts.assert_all_connected(&[0, 1, 2, 3], seed);
        hosts.world.act(Action::Boot(4));
        hosts.run(20);
        hosts.assert_all_connected(&[0, 1, 2, 3, 4], seed);
        for host in 0..5 {
            assert_eq!(hosts.with_old_secret(host), [""; 0], "seed {seed}");
            let refused = hosts.ask(host, Command::SearchAt(old.clone()));
            assert!(refused.is_err(), "seed {seed}: host {host} accepts it");
        }
        // The new secret is on all disks.
        for host in 0..5 {
            hosts.world.act(Action::Crash(host));
        }
        for host in 0..5 {
            hosts.world.act(Action::Boot(host));
        }
        hosts.run(20);
        hosts.assert_all_connected(&[0, 1, 2, 3, 4], seed);
        let new = hosts.invitation();
        assert!(hosts.ask(3, Command::SearchAt(new)).is_ok());
    }
}

#[test]
fn two_new_secrets_of_a_split_cluster_become_one() {
    for seed in 0..5 {
        let mut hosts = Hosts::new(seed, 4);
        hosts.cut([&[0, 1], &[2, 3]], Action::Block);
        hosts.run(10);
        for host in [0, 3] {
            assert!(hosts.ask(host, Command::ReplaceSecret).is_ok());
        }
        hosts.run(10);
        assert_eq!(hosts.with_old_secret(1), ["host-2", "host-3"]);
        hosts.cut([&[0, 1], &[2, 3]], Action::Unblock);
        hosts.run(30);
        hosts.assert_all_connected(&[0, 1, 2, 3], seed);
        let token = hosts.invitation();
        for host in 0..4 {
            assert_eq!(hosts.with_old_secret(host), [""; 0], "seed {seed}");
            assert!(hosts.ask(host, Command::SearchAt(token.clone())).is_ok());
        }
    }
}

#[test]
fn a_removed_member_does_not_keep_the_old_secret_valid() {
    let mut hosts = Hosts::new(1, 4);
    hosts.world.act(Action::Crash(3));
    hosts.run(10);
    assert!(hosts.ask(0, Command::ReplaceSecret).is_ok());
    hosts.run(5);
    assert_eq!(hosts.with_old_secret(1), ["host-3"]);
    assert!(hosts.remove(1, 3, false).is_ok());
    hosts.run(5);
    for host in 0..3 {
        assert_eq!(hosts.with_old_secret(host), [""; 0]);
    }
}
