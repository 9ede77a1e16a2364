use super::peer::{BULK_BURST, BULK_RATE};
use super::*;
use crate::catalog::tests::{
    NOON, catalog, endpoint, identity, label, roster, service, written_again,
};
use crate::roster::Rights;
use crate::store::Stored;
use proptest::prelude::*;
use weft_model::objects::{Grant, Kind, Object};
use weft_model::{AddressPlan, Generation};

/// A node with its disk.
struct Node {
    n: u8,
    catalog: Catalog,
    roster: Roster,
    sync: Sync,
    stored: Stored,
    warnings: Vec<ClusterWarning>,
    revoked: Vec<NodeId>,
}

impl Node {
    fn parts(&mut self) -> (&mut Sync, Stores<'_>) {
        let stores = Stores {
            catalog: &mut self.catalog,
            roster: &mut self.roster,
            time: NOON,
            clock: NOON,
        };
        (&mut self.sync, stores)
    }
}

/// Nodes on a virtual network that loses, duplicates and reorders datagrams.
struct World {
    nodes: Vec<Node>,
    random: Random,
    now: Now,
    wire: BTreeMap<(Now, u64), (NodeId, NodeId, Vec<u8>)>,
    sent: u64,
    bytes: u64,
    loss: u64,
    /// Pairs of nodes without a connection.
    cut: BTreeSet<(NodeId, NodeId)>,
}

fn node(n: u8, roster: &Roster, stored: Stored, now: Now) -> Node {
    let mut catalog = catalog(n, roster);
    catalog.restore(&stored, NOON);
    let sync = Sync::new(identity(n).id(), Random::from_seed([n; 32]), now);
    Node {
        n,
        catalog,
        roster: roster.clone(),
        sync,
        stored,
        warnings: Vec::new(),
        revoked: Vec::new(),
    }
}

impl World {
    fn new(count: u8, seed: u8, loss: u64) -> Self {
        let roster = roster(count);
        let nodes = (1..=count)
            .map(|n| node(n, &roster, Stored::default(), Now::default()))
            .collect();
        let mut world = Self {
            nodes,
            random: Random::from_seed([seed; 32]),
            now: Now::default(),
            wire: BTreeMap::new(),
            sent: 0,
            bytes: 0,
            loss,
            cut: BTreeSet::new(),
        };
        for a in 0..count {
            world.up(a);
        }
        world
    }

    /// Connects node `a` with all others.
    fn up(&mut self, a: u8) {
        let others: Vec<NodeId> = self.nodes.iter().map(|n| identity(n.n).id()).collect();
        for other in others {
            self.on(a, |node, now, out| {
                let (sync, stores) = node.parts();
                sync.on_peer_up(now, other, &stores, out);
            });
        }
    }

    fn on(&mut self, at: u8, act: impl FnOnce(&mut Node, Now, &mut Vec<SyncEvent>)) {
        let mut out = Vec::new();
        let node = &mut self.nodes[usize::from(at)];
        act(node, self.now, &mut out);
        let me = identity(node.n).id();
        for event in out {
            match event {
                SyncEvent::Send { to, bytes } => {
                    assert!(bytes.len() <= MAX_BODY);
                    self.bytes += bytes.len() as u64;
                    let copies = u64::from(self.random.range(100) >= self.loss)
                        + u64::from(self.random.range(100) < 5);
                    for _ in 0..copies {
                        let delay = Duration::from_micros(100 + self.random.range(20_000));
                        self.sent += 1;
                        self.wire
                            .insert((self.now.plus(delay), self.sent), (me, to, bytes.clone()));
                    }
                }
                SyncEvent::Persist(batch) => self.nodes[usize::from(at)].stored.apply(&batch),
                SyncEvent::RosterChanged { revoked, .. } => {
                    self.nodes[usize::from(at)].revoked.extend(revoked)
                }
                SyncEvent::ClusterWarning(warning) => {
                    self.nodes[usize::from(at)].warnings.push(warning)
                }
                SyncEvent::Changed | SyncEvent::Clock { .. } => {}
            }
        }
    }

    fn write(
        &mut self,
        at: u8,
        act: impl FnOnce(&mut Catalog, &crate::identity::Identity) -> crate::catalog::Written,
    ) {
        self.on(at, |node, now, out| {
            let written = act(&mut node.catalog, &identity(node.n));
            node.stored.apply(&written.batch);
            node.sync.on_local(now, &written.records, out);
        });
    }

    fn put(&mut self, at: u8, object: &weft_model::objects::Object) {
        self.write(at, |catalog, me| catalog.put(object, me, NOON).unwrap());
    }

    /// Runs until `seconds` after the start.
    fn run(&mut self, seconds: u64) {
        let end = Now(Duration::from_secs(seconds));
        loop {
            let timer = self
                .nodes
                .iter()
                .enumerate()
                .filter_map(|(i, n)| Some((n.sync.deadline()?, i)))
                .min();
            let packet = self.wire.keys().next().map(|(at, _)| *at);
            let next = packet
                .into_iter()
                .chain(timer.map(|(at, _)| at))
                .min()
                .unwrap_or(end);
            if next > end {
                self.now = end;
                return;
            }
            self.now = self.now.max(next);
            if packet == Some(next) {
                self.deliver();
            } else if let Some((_, at)) = timer {
                self.on(at as u8, |node, now, out| {
                    let (sync, stores) = node.parts();
                    sync.expire(now, &stores, out);
                });
            }
        }
    }

    fn deliver(&mut self) {
        let Some((_, (from, to, bytes))) = self.wire.pop_first() else {
            return;
        };
        if self.cut.contains(&(from, to)) {
            return;
        }
        let Some(at) = self.nodes.iter().position(|n| identity(n.n).id() == to) else {
            return;
        };
        self.on(at as u8, |node, now, out| {
            let (sync, mut stores) = node.parts();
            sync.handle(now, from, &bytes, &mut stores, out);
        });
    }

    fn split(&mut self, a: u8, b: u8) {
        let (a, b) = (identity(a).id(), identity(b).id());
        self.cut.extend([(a, b), (b, a)]);
    }

    fn assert_whole(&self) {
        let first = &self.nodes[0];
        for node in &self.nodes {
            assert_eq!(
                node.catalog.writer_state(),
                first.catalog.writer_state(),
                "node {}",
                node.n
            );
            assert_eq!(node.catalog.digest(), first.catalog.digest());
            assert_eq!(node.roster.digest(), first.roster.digest());
            let [ours, theirs] = [node, first].map(|node| node.catalog.clone().services());
            assert_eq!(ours, theirs);
            assert_eq!(
                node.catalog.endpoints(&BTreeSet::new()),
                first.catalog.endpoints(&BTreeSet::new())
            );
            // The disk must contain the same catalog.
            let mut again = catalog(node.n, &node.roster);
            again.restore(&node.stored, NOON);
            assert_eq!(again.digest(), first.catalog.digest());
        }
    }
}

#[test]
fn new_records_reach_every_node_at_once() {
    let mut world = World::new(3, 1, 0);
    world.run(1);
    world.put(0, &endpoint(1, 1));
    let now = world.now;
    while world.nodes[2]
        .catalog
        .endpoints(&BTreeSet::new())
        .is_empty()
    {
        world.deliver();
        assert!(world.wire.keys().next().is_some());
    }
    let first = world.wire.keys().next().map(|(at, _)| at.since(now));
    assert!(first < Some(Duration::from_millis(50)));
}

#[test]
fn all_nodes_agree_after_loss_duplication_and_reordering() {
    for seed in 0..20 {
        let mut world = World::new(4, seed, 30);
        for n in 1..=30u8 {
            let at = n % 4;
            world.put(at, &endpoint(at + 1, n));
            if n % 3 == 0 {
                world.put(at, &service(&format!("s{}", n % 5), n));
            }
            if n % 7 == 0 {
                world.write(at, |c, me| {
                    c.remove(Kind::SERVICE, format!("s{}", n % 5).as_bytes(), me, NOON)
                        .unwrap()
                });
            }
            world.run(u64::from(n) / 8);
        }
        world.run(15);
        world.assert_whole();
        assert!(
            world.nodes.iter().all(|n| n.warnings.is_empty()),
            "seed {seed}"
        );
    }
}

#[test]
fn halves_agree_after_a_split_even_along_a_chain_of_links() {
    let mut world = World::new(3, 3, 10);
    world.split(1, 3);
    world.run(2);
    world.put(0, &service("web", 1));
    world.put(2, &service("web", 2));
    for n in 0..40 {
        world.put(2, &endpoint(3, n));
    }
    world.run(12);
    world.assert_whole();
    let lost = world.nodes[1].catalog.duplicates();
    assert_eq!(lost.len(), 1);
}

#[test]
fn a_large_catalog_arrives_at_a_limited_rate() {
    let mut world = World::new(2, 5, 0);
    world.split(1, 2);
    for n in 0..6000u16 {
        let weft_model::objects::Object::Endpoint(mut e) = endpoint(1, 1) else {
            unreachable!()
        };
        e.id.0[6..].copy_from_slice(&n.to_be_bytes());
        world.put(0, &weft_model::objects::Object::Endpoint(e));
    }
    world.run(1);
    world.cut.clear();
    world.bytes = 0;
    world.run(2);
    assert!(world.bytes < BULK_BURST + 2 * BULK_RATE, "{}", world.bytes);
    world.run(20);
    world.assert_whole();
    let refused = world.nodes[1].sync.drops();
    assert_eq!(refused.get("too many records a second"), None);
}

#[test]
fn a_restored_disk_gets_its_own_log_back_before_it_is_ready() {
    let mut world = World::new(3, 6, 10);
    world.run(1);
    assert!(
        world
            .nodes
            .iter()
            .all(|n| n.sync.ready(world.now, &n.roster))
    );
    world.put(0, &endpoint(1, 1));
    let backup = world.nodes[0].stored.clone();
    world.put(0, &endpoint(1, 2));
    world.put(0, &endpoint(1, 3));
    world.run(4);
    let roster = world.nodes[0].roster.clone();
    world.nodes[0] = node(1, &roster, backup, world.now);
    world.nodes[0].catalog = {
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &roster.cluster()).unwrap();
        let mut catalog = Catalog::new(identity(1).id(), roster.cluster(), plan, Generation(2));
        catalog.restore(&world.nodes[0].stored, NOON);
        catalog
    };
    assert!(!world.nodes[0].sync.ready(world.now, &roster));
    world.up(0);
    while !world.nodes[0].sync.ready(world.now, &roster) {
        assert!(world.now < Now(Duration::from_secs(10)));
        let next = world.now.0.as_secs() + 1;
        world.run(next);
    }
    assert_eq!(world.nodes[0].catalog.last_sequence(&identity(1).id()), 3);
    world.put(0, &endpoint(1, 4));
    world.run(15);
    world.assert_whole();
    assert!(world.nodes.iter().all(|n| n.warnings.is_empty()));
    assert_eq!(world.nodes[2].catalog.endpoints(&BTreeSet::new()).len(), 4);
}

#[test]
fn a_node_without_answers_waits_half_a_minute_and_a_single_node_does_not_wait() {
    let lonely = roster(1);
    let alone = node(1, &lonely, Stored::default(), Now::default());
    assert!(alone.sync.ready(Now::default(), &lonely));
    let many = roster(2);
    let waiting = node(1, &many, Stored::default(), Now::default());
    assert!(!waiting.sync.ready(Now(Duration::from_secs(29)), &many));
    assert!(waiting.sync.ready(Now(Duration::from_secs(30)), &many));
    let mut whole = node(1, &many, Stored::default(), Now::default());
    whole.sync.know_own_log(Past::Whole);
    assert!(!whole.sync.ready(Now(Duration::from_secs(2)), &many));
    assert!(whole.sync.ready(Now(Duration::from_secs(3)), &many));
}

#[test]
fn a_new_member_needs_one_answer_and_nobody_waits_for_a_host_that_is_down() {
    for (past, within) in [(Past::Nothing, 2), (Past::Unsure, 5)] {
        let mut world = World::new(3, 9, 0);
        world.run(5);
        let begins = world.now;
        // One more member than there are nodes.
        let roster = roster(4);
        world.nodes[0] = node(1, &roster, Stored::default(), begins);
        world.nodes[0].sync.know_own_log(past);
        world.up(0);
        while !world.nodes[0].sync.ready(world.now, &roster) {
            let next = world.now.0.as_secs() + 1;
            world.run(next);
        }
        let took = world.now.since(begins).as_secs();
        assert!(
            took <= within && (past == Past::Nothing || took >= 3),
            "{past:?}: {took}"
        );
    }
}

#[test]
fn log_is_incomplete_until_a_grant_that_a_void_record_has_replaced_returns() {
    let mut world = World::new(4, 8, 0);
    let removed = identity(4).id();
    let grant = Object::Grant(Grant {
        start: 0x0a20_0100,
        last: 0x0a20_01ff,
        to: identity(3).id(),
        version: 1,
        epoch: 0,
    });
    world.put(3, &grant);
    for number in 1..=30 {
        world.put(3, &endpoint(4, number));
    }
    world.run(2);
    let last = world.nodes[0].catalog.last_sequence(&removed);

    // Only nodes 2 and 3 see the grant written again, and node 3 never learns of the removal.
    for other in 2..=4 {
        world.split(1, other);
    }
    let first = world.nodes[3].catalog.records_after(&removed, 0).remove(0);
    world.write(3, |catalog, me| written_again(catalog, &first, me));
    world.run(4);
    world.split(2, 4);
    let remover = &mut world.nodes[0].roster;
    let removal = remover.revoke(&identity(1), removed, last).unwrap().bytes;
    let learn = |node: &mut Node, _, out: &mut Vec<SyncEvent>| {
        let (sync, mut stores) = node.parts();
        sync.apply_roster_record(identity(1).id(), &removal, &mut stores, out);
    };
    world.on(1, learn);
    world.wire.clear();

    let heir = |world: &World| {
        let catalog = &world.nodes[1].catalog;
        (catalog.state_of(&removed).complete, catalog.grants().len())
    };
    assert_eq!(heir(&world), (0, 0));
    world.on(2, |node, now, out| {
        let mut stores = Stores {
            catalog: &mut node.catalog,
            roster: &mut node.roster,
            time: NOON,
            clock: NOON,
        };
        let (what, id) = (frame::What::Log, removed);
        let wants = Frame::Wants(vec![Want { what, id, from: 0 }]).encode();
        node.sync
            .handle(now, identity(2).id(), &wants, &mut stores, out);
    });
    while !world.wire.is_empty() {
        world.deliver();
        assert_eq!(heir(&world), (0, 0));
    }

    world.cut.clear();
    world.run(10);
    assert_eq!(heir(&world), (last, 1));
}

#[test]
fn a_removal_and_an_admission_are_known_within_two_seconds() {
    let mut world = World::new(5, 7, 20);
    world.run(1);
    world.on(0, |node, _, out| {
        let subject = identity(9);
        let me = identity(1);
        let admitted = node
            .roster
            .admit(
                &me,
                subject.id(),
                subject.noise_public(),
                label("nine"),
                Rights::ALL,
            )
            .unwrap();
        let revoked = node.roster.revoke(&me, identity(2).id(), 0).unwrap();
        for issued in [admitted, revoked] {
            node.stored.apply(&issued.change.batch);
            node.sync.on_roster(&issued.bytes, out);
        }
    });
    world.run(3);
    for node in [
        &world.nodes[0],
        &world.nodes[2],
        &world.nodes[3],
        &world.nodes[4],
    ] {
        assert!(
            !node.roster.is_member(&identity(2).id()) && node.roster.is_member(&identity(9).id())
        );
    }
    assert_eq!(world.nodes[3].revoked, [identity(2).id()]);
    // Records of the removed node are ignored.
    let before = world.nodes[2]
        .sync
        .drops()
        .get("no member")
        .copied()
        .unwrap_or(0);
    world.put(1, &endpoint(2, 1));
    world.run(5);
    assert!(world.nodes[2].sync.drops()["no member"] > before);
    assert!(
        world.nodes[2]
            .catalog
            .endpoints(&BTreeSet::new())
            .is_empty()
    );
}

#[test]
fn a_false_claim_to_be_complete_is_corrected() {
    let mut world = World::new(3, 8, 0);
    world.split(1, 2);
    world.split(2, 3);
    for n in 1..=5 {
        world.put(0, &endpoint(1, n));
    }
    world.run(2);
    // Node 2 gets the last record with the claim that none came before it.
    let writer = identity(1).id();
    let last = world.nodes[0].catalog.records_after(&writer, 4);
    let lie = Frame::Delta {
        writer,
        from: 0,
        upto: u64::MAX,
        records: vec![last[0].bytes().to_vec()],
    };
    world.on(1, |node, now, out| {
        let (sync, mut stores) = node.parts();
        sync.handle(now, identity(3).id(), &lie.encode(), &mut stores, out);
    });
    assert_eq!(world.nodes[1].catalog.state_of(&writer).complete, 5);
    world.cut.clear();
    world.run(25);
    world.assert_whole();
}

#[test]
fn records_that_all_nodes_have_count_as_settled() {
    let mut world = World::new(3, 9, 0);
    world.put(0, &endpoint(1, 1));
    world.run(10);
    let node = &world.nodes[0];
    assert_eq!(
        node.sync
            .settled(&node.catalog, node.roster.members().map(|m| m.id))
            .revision,
        node.catalog.revision()
    );
    world.split(1, 3);
    world.put(0, &endpoint(1, 2));
    world.run(11);
    let node = &world.nodes[0];
    assert!(
        node.sync
            .settled(&node.catalog, node.roster.members().map(|m| m.id))
            .revision
            < node.catalog.revision()
    );
}

#[test]
fn unknown_writers_take_limited_memory_and_do_not_crowd_out_known_ones() {
    use crate::catalog::WriterState;

    let mut world = World::new(2, 1, 0);
    let peer = identity(2).id();
    let sync = &mut world.nodes[0].sync;
    let nothing = WriterState::default();
    let some = WriterState { sum: 1, ..nothing };

    for _ in 0..2 * compare::MAX_DIFFERING {
        let unknown = NodeId(world.random.bytes());
        sync.handle_differing(world.now, &peer, unknown, nothing, some, &mut Vec::new());
    }
    assert_eq!(sync.peers[&peer].differing.len(), compare::MAX_DIFFERING);

    sync.handle_differing(world.now, &peer, peer, some, nothing, &mut Vec::new());
    assert!(sync.peers[&peer].differing.len() > compare::MAX_DIFFERING);
}

#[test]
fn without_changes_there_is_little_traffic() {
    let mut world = World::new(4, 11, 0);
    world.put(0, &endpoint(1, 1));
    world.run(10);
    world.bytes = 0;
    world.run(20);
    // Two digests per half second and node.
    assert!(world.bytes <= 4 * 10 * 2 * 2 * 26 + 1000, "{}", world.bytes);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn any_frame_from_a_member_is_harmless(
        kind in 0u8..9,
        bytes in proptest::collection::vec(any::<u8>(), 0..1100),
    ) {
        let mut world = World::new(2, 12, 0);
        world.put(0, &endpoint(1, 1));
        world.run(1);
        let frame = [&[kind], bytes.as_slice()].concat();
        world.on(0, |node, now, out| {
            let (sync, mut stores) = node.parts();
            sync.handle(now, identity(2).id(), &frame, &mut stores, out);
        });
        world.run(6);
        world.assert_whole();
    }
}
