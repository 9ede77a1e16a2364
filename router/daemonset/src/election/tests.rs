use weft_core::token::TokenMember;
use weft_model::{ClusterId, Label, NodeId};

use super::*;
use crate::nodes::NodeRef;
use crate::secret::Entry;

const OURS: u8 = 1;
const THEIRS: u8 = 2;

fn cluster(number: u8) -> String {
    ClusterId([number; 16]).to_string()
}

pub(crate) fn id(member: u8) -> String {
    NodeId([member; 32]).short()
}

/// A cluster of these members. The first one is this node.
pub(crate) fn own(up: &[u8], down: &[u8]) -> Own {
    let row = |member: &u8| NodeRow {
        node: id(*member),
        key: String::new(),
        name: Label::parse(&format!("n{member}")).unwrap(),
        liveness: if up.contains(member) {
            Liveness::Alive
        } else {
            Liveness::Down
        },
        too_old: false,
        me: *member == up[0],
        prefixes: Vec::new(),
        voters: None,
        host_addrs: Vec::new(),
        nat_addrs: Vec::new(),
        draining: false,
        admitted_by: None,
        lacks: Vec::new(),
        ephemeral: false,
    };
    Own {
        cluster: cluster(OURS),
        me: row(&up[0]),
        members: up.iter().chain(down).map(row).collect(),
        pods: Vec::new(),
        range: "10.32.0.0/12".parse().unwrap(),
        port: 6783,
        has_data: false,
        lost_address: None,
    }
}

fn pod(namespace: &str, ip: &str) -> Pod {
    Pod {
        namespace: Some(namespace.to_owned()),
        name: "web".to_owned(),
        ip: ip.parse().unwrap(),
    }
}

fn with_pod(own: Own) -> Own {
    let pods = vec![pod("shop", "10.32.0.2")];
    Own { pods, ..own }
}

pub(crate) fn node(name: &str, member: Option<u8>) -> Node {
    Node {
        id: NodeRef {
            name: name.to_owned(),
            uid: "first".to_owned(),
        },
        member: member.map(id),
        is_ready: false,
        lacks_network: false,
        addresses: Vec::new(),
    }
}

pub(crate) fn entry(member: u8) -> (String, Entry) {
    let entry = Entry {
        cluster: cluster(OURS),
        since: 0,
        node: Some(node(&format!("n{member}"), None).id),
        removed: None,
    };
    (id(member), entry)
}

fn invitation(cluster: u8) -> TokenBody {
    TokenBody {
        cluster: ClusterId([cluster; 16]),
        id: [0; 16],
        issuer: NodeId([1; 32]),
        issued_at: 1000,
        expires_at: 5000,
        uses: 0,
        members: (1..=3).map(contact).collect(),
    }
}

fn contact(member: u8) -> TokenMember {
    TokenMember {
        id: NodeId([member; 32]),
        noise_key: [member; 32],
        addresses: vec![([192, 0, 2, member], 6783).into()],
        tcp_port: None,
    }
}

#[test]
fn issuer_adds_a_new_member_to_its_invitation() {
    let invitation = invitation(OURS);
    let next = |up, down| step(&own(up, down), Some(&invitation), 1000);
    assert_eq!(next(&[1, 2, 4], &[]), Step::Renew);
    assert_eq!(next(&[2, 1, 4], &[]), Step::Stay);
    assert_eq!(next(&[1, 2], &[4]), Step::Stay);
}

fn step(own: &Own, invitation: Option<&TokenBody>, now: u64) -> Step {
    let stored = Stored {
        invitation,
        elected: None,
        entries: &Entries::new(),
    };
    next_step(own, &stored, now)
}

/// `ours` and `theirs` are the times at which the nodes of both clusters joined.
fn contest(own: &Own, ours: &[u64], theirs: &[u64], elected: Option<u8>) -> Step {
    let ours = ours.iter().map(|since| (OURS, *since));
    let all = ours.chain(theirs.iter().map(|since| (THEIRS, *since)));
    let entries = (1..).zip(all).map(|(member, (number, since))| {
        let entry = Entry {
            cluster: cluster(number),
            since,
            node: None,
            removed: None,
        };
        (id(member), entry)
    });

    let elected = elected.map(cluster);
    let stored = Stored {
        invitation: Some(&invitation(THEIRS)),
        elected: elected.as_deref(),
        entries: &entries.collect(),
    };
    next_step(own, &stored, 1000)
}

#[test]
fn members_renew_the_invitation_when_it_is_old_or_its_issuer_is_down() {
    let body = invitation(OURS);
    let both = own(&[2, 1], &[]);
    assert_eq!(step(&both, Some(&body), 1000), Step::Stay);
    assert_eq!(step(&both, Some(&body), 1000 + RENEW_AFTER), Step::Renew);
    assert_eq!(step(&own(&[2], &[1]), Some(&body), 1000), Step::Renew);
}

#[test]
fn existing_members_fill_an_empty_secret_at_once() {
    assert_eq!(step(&own(&[1], &[2]), None, 0), Step::Claim);
    assert_eq!(step(&with_pod(own(&[1], &[])), None, 0), Step::Claim);
    assert_eq!(step(&own(&[1], &[]), None, 0), Step::Found);
}

#[test]
fn new_node_creates_no_cluster_beside_existing_members() {
    let fresh = [node("n1", None)];
    assert_eq!(founding(Some(&fresh), Duration::ZERO), Founding::Now);

    let member = [node("n1", Some(1))];
    let never = Founding::Never(vec!["n1".to_owned()]);
    assert_eq!(founding(Some(&member), Duration::MAX), never);

    let mut older = fresh;
    older[0].is_ready = true;
    for others in [Some(&older[..]), None] {
        assert_eq!(founding(others, Duration::ZERO), Founding::Later);
        assert_eq!(founding(others, FOUNDING_DELAY), Founding::Now);
    }
}

#[test]
fn existing_members_displace_a_newcomer_s_cluster() {
    let pair = own(&[1, 2], &[]);
    assert_eq!(contest(&pair, &[10], &[900], Some(THEIRS)), Step::Claim);
    assert_eq!(contest(&pair, &[90, 90], &[10], Some(THEIRS)), Step::Claim);
}

#[test]
fn only_an_administrator_gives_up_a_cluster_with_members_or_data() {
    let step = |own: &Own| contest(own, &[900], &[10, 20], Some(THEIRS));
    let outnumbered = Step::Conflict(Conflict::Outnumbered);
    assert_eq!(step(&own(&[1, 2], &[])), outnumbered);

    let mut alone = own(&[1], &[]);
    assert_eq!(step(&alone), Step::Join);
    alone.has_data = true;
    assert_eq!(step(&alone), outnumbered);
}

#[test]
fn pods_of_an_earlier_installation_are_stranded_but_not_those_of_another_network() {
    let running = vec![
        pod("shop", "10.32.0.2"),
        pod("old", "10.32.0.2"),
        pod("shop", "10.32.0.3"),
        pod("flannel", "10.244.0.2"),
    ];
    let stranded = with_pod(own(&[1], &[])).stranded(running.clone());
    assert_eq!(stranded, running[1..3]);
}

#[test]
fn members_without_entries_count_against_a_reset() {
    let step = contest(&own(&[1, 8, 9], &[]), &[10], &[900], None);
    assert_eq!(step, Step::Conflict(Conflict::WrongSecret));
}

#[test]
fn node_believes_its_removal_only_if_no_member_talks_to_it() {
    let mut entries = Entries::from([1, 2, 3].map(entry));
    assert_eq!(standing(&own(&[1], &[2, 3]), &entries), Standing::Member);

    for member in [1, 2] {
        entries.get_mut(&id(member)).unwrap().removed = Some(5);
    }
    assert_eq!(standing(&own(&[1, 2], &[3]), &entries), Standing::Removed);
    let mut own = own(&[1, 3], &[2]);
    assert_eq!(standing(&own, &entries), Standing::Member);
    own.members[1].liveness = Liveness::Unheard;
    assert_eq!(standing(&own, &entries), Standing::InDoubt);
}

#[test]
fn old_disk_neither_displaces_a_larger_cluster_nor_is_erased() {
    let step = contest(&own(&[1], &[2]), &[10], &[900, 900], Some(THEIRS));
    assert_eq!(step, Step::Conflict(Conflict::Outnumbered));
}

#[test]
fn administrator_s_invitation_moves_only_a_lone_node_without_pods() {
    let step = |own: &Own| contest(own, &[10], &[], Some(OURS));
    assert_eq!(step(&own(&[1], &[])), Step::Join);
    let waits = Step::Conflict(Conflict::HasPods);
    assert_eq!(step(&with_pod(own(&[1], &[]))), waits);
    let wrong = Step::Conflict(Conflict::WrongSecret);
    assert_eq!(step(&own(&[1, 2], &[])), wrong);
}

#[test]
fn restricted_node_stays_and_passes_its_restrictions_on() {
    let mut own = own(&[1, 2], &[]);
    own.me.ephemeral = true;
    own.me.lacks = vec!["publish".to_owned()];
    let request = invitation_request(&own, None);
    assert!(request.ephemeral && request.no_publish && !request.no_invite);

    own.me.lacks = vec!["invite".to_owned()];
    assert_eq!(step(&own, Some(&invitation(OURS)), 9000), Step::Stay);
    assert_eq!(step(&own, None, 9000), Step::Stay);
}
