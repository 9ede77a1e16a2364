//! Protocol levels: when this release's level starts, and what becomes of members below it.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use weft_core::node::{Command, Deviation};
use weft_model::AddressPlan;
use weft_model::control::TokenRequest;
use weft_model::objects::{Level, Liveness, NodeInfo, Object, ServicePort, ServiceSpec};
use weft_model::{Label, Proto};
use weft_sim::figures::cluster::Cluster;
use weft_sim::liars::stage::{Stage, administrator, worker};

use crate::ageing::MINUTE;

const A_WHILE: Duration = Duration::from_secs(30);
/// Services with a description that need more than 64 KiB.
const MANY: usize = 200;
const OLD: usize = 2;

/// The host [`OLD`] starts with `level`, and all others with this release.
struct Mixed {
    stage: Stage,
    level: Rc<Cell<Level>>,
}

impl Mixed {
    fn new(invitations: &[TokenRequest]) -> Self {
        let level = Rc::new(Cell::new(Level::PREVIOUS));
        let of_old = level.clone();
        let versions = move |host, _| match host {
            OLD => of_old.get(),
            _ => Level::OURS,
        };
        let cluster = Cluster::with_founder(1, 6, AddressPlan::DEFAULT_RANGE, Box::new(versions));
        let cluster = cluster.unwrap();
        let mut stage = Stage { cluster, seed: 1 };
        for (invitation, host) in invitations.iter().zip(1..) {
            stage.join(host, 0, invitation.clone()).unwrap();
        }
        stage.run(A_WHILE);
        Self { stage, level }
    }

    fn of_three() -> Self {
        Self::new(&[administrator(), administrator()])
    }

    fn start_old(&mut self, level: Level) {
        self.level.set(level);
        self.stage.stop(OLD);
        self.stage.start(OLD);
        self.stage.run(A_WHILE);
    }

    fn create_many(&mut self, first: usize) -> Result<(), String> {
        for number in first..first + MANY {
            let name = Label::parse(&format!("web-{number}")).unwrap();
            let mut spec = ServiceSpec::new(name, vec![ServicePort::new(Proto::Tcp, 80)]);
            spec.description = Some("x".repeat(256));
            self.stage.ask(0, Command::CreateService(spec))?;
        }
        self.stage.run(A_WHILE);
        Ok(())
    }

    fn leave_behind(&mut self, by: usize, hosts: &[&str]) -> Result<(), String> {
        let hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
        self.stage.ask(by, Command::StartLevel(hosts)).map(drop)
    }

    fn level_of(&mut self, host: usize) -> Level {
        self.stage.view(host).unwrap().level
    }

    /// Whether a host shows the old one as too old, and sends it nothing.
    fn shuts_out(&mut self, host: usize) -> bool {
        let (old, view) = (self.stage.id(OLD), self.stage.view(host).unwrap());
        let is_down = view.member(&old).unwrap().liveness == Liveness::Down;
        assert_eq!(is_down, view.is_too_old(&old));
        is_down
    }
}

#[test]
fn level_starts_with_the_first_data_that_needs_it_once_all_have_it() {
    let mut mixed = Mixed::of_three();
    let error = mixed.create_many(0).unwrap_err();
    assert!(error.contains("upgrade host-2."), "{error}");

    // Until the level is used, the host may go back and forth.
    for level in [Level::OURS, Level::PREVIOUS, Level::OURS] {
        mixed.start_old(level);
        assert!(!mixed.shuts_out(0) && mixed.level_of(0) == Level::PREVIOUS);
    }

    mixed.create_many(MANY).unwrap();
    assert!(mixed.stage.cluster.agrees());
    for host in 0..3 {
        mixed.stage.stop(host);
        mixed.stage.start(host);
        mixed.stage.run(A_WHILE);
        assert_eq!(mixed.level_of(host), Level::OURS);
    }
}

#[test]
fn only_an_administrator_leaves_hosts_behind_and_only_all_that_are_down() {
    let mut mixed = Mixed::new(&[worker(), administrator()]);
    let mut refusal = |by, hosts| mixed.leave_behind(by, hosts).unwrap_err();
    assert!(refusal(0, &["host-2"]).contains("is running"));
    assert!(refusal(0, &["host-1"]).contains("nothing waits"));
    assert!(refusal(0, &["host-0"]).contains("nothing waits"));
    assert!(refusal(0, &[]).contains("too: host-2"));

    mixed.stage.stop(OLD);
    mixed.stage.run(A_WHILE);
    mixed.leave_behind(1, &["host-2"]).unwrap_err();
    let catalog = mixed.stage.node(1).unwrap().catalog().unwrap();
    let lie = Object::NodeInfo(NodeInfo {
        started: Level::OURS,
        ..catalog.nodes()[&mixed.stage.id(1)].clone()
    });
    let lie = Deviation::Object(Box::new(lie), Duration::ZERO);
    mixed.stage.misbehave(1, lie);
    mixed.stage.run(A_WHILE);
    assert_eq!(mixed.level_of(0), Level::PREVIOUS);
}

#[test]
fn host_that_was_left_behind_is_too_old_and_loses_nothing() {
    let ephemeral = TokenRequest {
        ephemeral: true,
        ..worker()
    };
    let mut mixed = Mixed::new(&[administrator(), ephemeral]);
    mixed.stage.attach(OLD, None).unwrap();
    let ring = mixed.stage.node(0).unwrap().ring().unwrap().clone();
    mixed.stage.stop(OLD);
    mixed.stage.run(A_WHILE);
    mixed.leave_behind(0, &["host-2"]).unwrap();
    mixed.create_many(0).unwrap();

    mixed.start_old(Level::PREVIOUS);
    mixed.stage.run(70 * MINUTE);
    assert!(mixed.shuts_out(0) && mixed.shuts_out(1));
    assert!(mixed.stage.view(OLD).unwrap().services.is_empty());

    mixed.start_old(Level::OURS);
    assert!(!mixed.shuts_out(0) && mixed.stage.cluster.agrees());
    assert_eq!(mixed.level_of(OLD), Level::OURS);
    assert_eq!(mixed.stage.node(OLD).unwrap().ring(), Some(&ring));
}

#[test]
fn too_old_host_counts_as_dead_only_when_it_is_silent() {
    let mut mixed = Mixed::new(&vec![administrator(); 4]);
    let remove = |host: usize| Command::RemoveNode {
        node: format!("host-{host}"),
        force: false,
    };
    // After the removal of a running host, only dead ones go without an approval.
    mixed.stage.ask(0, remove(4)).unwrap();
    mixed.start_old(Level(6));
    mixed.stage.run(15 * MINUTE);
    assert!(mixed.shuts_out(0));
    let error = mixed.stage.ask(0, remove(OLD)).unwrap_err();
    assert!(error.contains("is not removed yet"), "{error}");

    mixed.stage.stop(OLD);
    mixed.stage.run(15 * MINUTE);
    let _ = mixed.stage.ask(0, remove(OLD));
    mixed.stage.run(A_WHILE);
    assert!(!mixed.stage.roster(0).is_member(&mixed.stage.id(OLD)));
}
