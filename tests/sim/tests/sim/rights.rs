//! Members that try to exceed their rights.

use std::time::Duration;

use weft_core::crypto::x25519_public;
use weft_core::mutation::{self, Mutation};
use weft_core::node::{Command, Deviation};
use weft_core::roster::Rights;
use weft_core::session::Trust;
use weft_core::token::Token;
use weft_model::Label;
use weft_model::control::TokenRequest;
use weft_model::objects::{Endpoint, Grant, NodeInfo, Object};
use weft_model::wire::{self, Message};
use weft_sim::faults::Action;
use weft_sim::liars::forger::{admission, roster_frame, sign};
use weft_sim::liars::stage::{Stage, administrator, worker};

const A_WHILE: Duration = Duration::from_secs(10);

fn write(stage: &mut Stage, host: usize, object: Object) {
    stage.misbehave(host, Deviation::Object(Box::new(object), Duration::ZERO));
    stage.run(A_WHILE);
}

/// Returns an invitation by host 1 without any restriction, which leads to the founder.
fn forged_invitation(stage: &mut Stage) -> String {
    stage.ask(0, Command::ReplaceSecret).unwrap();
    stage.run(A_WHILE);
    let real = Token::parse(&stage.invite(0, administrator()).unwrap()).unwrap();
    let secret = stage.secret(1).unwrap();
    Token::issue(&stage.identity(1), &secret, real.body().clone())
        .unwrap()
        .with_proof(real.proof().unwrap().clone())
        .text()
}

#[test]
fn an_invitation_grants_no_more_rights_than_its_issuer_has() {
    let no_publish = TokenRequest {
        no_publish: true,
        ..administrator()
    };
    let mut stage = Stage::with(1, &[no_publish]).unwrap();
    let forged = forged_invitation(&mut stage);
    let honest = stage.invite(1, administrator()).unwrap();
    assert!(!Token::parse(&honest).unwrap().body().may_publish());

    stage.stop(1);
    for (host, token) in [(2, forged), (3, honest)] {
        stage.join_with(host, token).unwrap();
        assert_eq!(
            stage.roster(0).rights_of(&stage.id(host)),
            Rights::ALL.without(Rights::PUBLISH)
        );
    }
}

#[test]
fn an_invitation_that_a_worker_has_signed_admits_nobody() {
    let mut stage = Stage::with(1, &[worker()]).unwrap();
    let forged = forged_invitation(&mut stage);
    let error = stage.join_with(2, forged).unwrap_err();
    assert!(error.contains("may not invite"), "{error}");
}

#[test]
fn workers_clocks_do_not_extend_an_invitation() {
    let mut stage = Stage::with(1, &[worker(), worker()]).unwrap();
    let token = stage
        .invite(
            0,
            TokenRequest {
                ttl_secs: 60,
                ..worker()
            },
        )
        .unwrap();
    stage.run(Duration::from_secs(100));
    for host in [1, 2] {
        stage.cluster.world.act(Action::Clock(host, -100_000_000));
    }
    stage.run(A_WHILE);

    let error = stage.join_with(3, token).unwrap_err();
    assert!(error.contains("expired"), "{error}");
}

#[test]
fn only_administrators_affect_the_count_of_an_invitations_uses() {
    for (sender, is_counted) in [(worker(), false), (administrator(), true)] {
        let mut stage = Stage::with(1, &[sender]).unwrap();
        let text = stage
            .invite(
                0,
                TokenRequest {
                    reusable: false,
                    uses: 1,
                    ..worker()
                },
            )
            .unwrap();
        let token = Token::parse(&text).unwrap().body().clone();
        // The fields of `Request::CountUse`.
        let body = wire::encode(&(2_u8, token.id, token.expires_at, stage.id(5), 1_u32));
        stage.misbehave(1, Deviation::Say(Message::Request { id: 1, body }));
        stage.run(A_WHILE);
        assert_eq!(stage.join_with(2, text).is_err(), is_counted);
    }
}

#[test]
fn a_key_counts_only_with_its_owners_signature() {
    let mut stage = Stage::with(1, &[administrator(), administrator()]).unwrap();
    let (owner, wrong) = (stage.identity(3), x25519_public(&[7; 32]));
    stage.between(&[0, 3], &[1, 2], Action::Block);
    stage.join(3, 0, administrator()).unwrap();

    let body = admission(&owner.id(), &wrong, Rights::ALL);
    let forged = sign(stage.roster(1), &stage.identity(1), 0, &body).unwrap();
    stage.misbehave(1, Deviation::Say(roster_frame(&forged)));
    stage.run(Duration::from_secs(1));
    assert_eq!(stage.roster(2).noise_key(&owner.id()), Some(wrong));

    stage.between(&[0, 3], &[1, 2], Action::Unblock);
    stage.run(3 * A_WHILE);
    stage.join(4, 2, administrator()).unwrap();
    stage.run(A_WHILE);
    for host in [0, 2, 4] {
        assert_eq!(
            stage.roster(host).noise_key(&owner.id()),
            Some(owner.noise_public())
        );
    }
}

#[test]
fn a_worker_cannot_fill_the_roster() {
    let mut stage = Stage::with(1, &[worker()]).unwrap();
    let (liar, invented) = (stage.identity(1), stage.identity(5));
    let body = admission(&invented.id(), &invented.noise_public(), Rights::ALL);
    for index in 0..100 {
        for signer in [&liar, &invented] {
            let body = if index == 0 { &body[..] } else { &[0x77] };
            let record = sign(stage.roster(0), signer, index, body).unwrap();
            stage.misbehave(1, Deviation::Say(roster_frame(&record)));
            stage.run(Duration::from_millis(50));
        }
    }

    let lengths = [liar, invented].map(|of| stage.roster(0).records_from(&of.id(), 0).count());
    assert_eq!(lengths, [64, 0]);
}

#[test]
fn a_worker_hides_neither_a_container_nor_a_host_by_using_its_id() {
    let mut stage = Stage::with(1, &[worker(), worker()]).unwrap();
    stage.attach(0, None).unwrap();
    let view = stage.view(0).unwrap();
    let (own, node) = (view.endpoints[0].clone(), stage.id(1));
    let ip = view.member(&node).unwrap().prefixes[0]
        .hosts()
        .next()
        .unwrap();
    write(
        &mut stage,
        1,
        Object::Endpoint(Endpoint {
            node,
            ip,
            ..own.clone()
        }),
    );
    assert_eq!(stage.view(0).unwrap().endpoints, [own]);

    let other = stage.id(2).short();
    let info = stage.node(1).unwrap().catalog().unwrap().nodes()[&node].clone();
    let info = NodeInfo {
        name: Label::parse(&other).unwrap(),
        ..info
    };
    stage.misbehave(
        1,
        Deviation::Object(Box::new(Object::NodeInfo(info)), Duration::ZERO),
    );
    stage.run(Duration::from_millis(50));
    stage.stop(1);
    assert_eq!(
        stage.view(0).unwrap().member(&node).unwrap().name.as_str(),
        other
    );
    stage
        .ask(
            0,
            Command::RemoveNode {
                node: other,
                force: true,
            },
        )
        .unwrap();
    assert!(stage.roster(0).is_member(&node));
}

#[test]
fn workers_of_an_earlier_version_are_restricted_without_losing_addresses() {
    mutation::select(Some(Mutation::TrustWorkers));
    let mut stage = Stage::with(1, &[administrator(), worker(), worker()]).unwrap();

    let (giver, removed) = (stage.id(2), stage.id(3));
    let ip = stage.view(0).unwrap().member(&giver).unwrap().prefixes[0]
        .hosts()
        .nth(9)
        .unwrap();
    stage.attach(0, Some(ip)).unwrap();
    stage
        .ask(
            0,
            Command::RemoveNode {
                node: removed.short(),
                force: true,
            },
        )
        .unwrap();
    stage.run(9 * A_WHILE);
    let ring = stage.node(1).unwrap().ring().unwrap().clone();
    assert!(!stage.roster(0).restricts_workers());

    mutation::select(None);
    stage.stop(1);
    stage.start(1);
    stage.run(9 * A_WHILE);
    assert!(stage.roster(0).restricts_workers() && stage.roster(0).is_sealed(&removed));

    let grants = stage.node(2).unwrap().catalog().unwrap().grants();
    let (_, gift) = *grants.iter().find(|(by, _)| *by == giver).unwrap();
    write(&mut stage, 2, Object::Grant(Grant { to: giver, ..gift }));
    for host in 0..3 {
        assert_eq!(stage.node(host).unwrap().ring(), Some(&ring));
    }
}

#[test]
fn a_workers_requests_do_not_fill_another_hosts_log() {
    let mut stage = Stage::with(1, &[worker()]).unwrap();
    let own = stage
        .view(0)
        .unwrap()
        .member(&stage.id(0))
        .unwrap()
        .prefixes[0];
    let error = own
        .hosts()
        .take(1001)
        .find_map(|ip| stage.attach(1, Some(ip)).err())
        .unwrap();
    assert!(error.contains("at most 1000 times"), "{error}");
}
