use weft_model::objects::{Kind, Lineage, Object};

use super::*;
use crate::state::LifeEvent::{self, Death, Signal, Start, Stop};

const ID: &str = "shop-db-1";

/// A host whose layout has one container of db.
#[derive(Default)]
struct Host {
    records: Vec<Instance>,
    lives: Lives,
    servers: BTreeSet<String>,
    engine_started: Option<u64>,
    now: u64,
}

fn db(state: ServiceState) -> Summary {
    let mut container = Summary::of_service("shop", "db", state);
    if let ServiceState::Exited(status) = state {
        container.exit_code = status;
        container.ending.time = Some(1);
    }
    container
}

impl Host {
    fn after(&mut self, events: &[LifeEvent], containers: &[Summary]) -> Vec<Run> {
        for event in events {
            self.lives.note(ID, *event, self.now);
        }
        let facts = Facts {
            before: &self.records,
            lives: &self.lives,
            servers: &self.servers,
            addresses: BTreeMap::new(),
            listed: [(("shop".to_owned(), "db".to_owned()), None)].into(),
            planned: BTreeSet::new(),
            engine_started: self.engine_started,
            now: self.now,
        };
        self.records = facts.instances(containers.iter(), 10);
        self.records.iter().map(|one| one.run).collect()
    }

    fn running(is_server: bool) -> Self {
        let mut host = Self {
            servers: is_server.then(|| ID.to_owned()).into_iter().collect(),
            ..Self::default()
        };
        host.after(&[Start], &[db(ServiceState::Running)]);
        host.servers.clear();
        host
    }
}

#[test]
fn cause_of_an_end_outlasts_the_daemon() {
    for (events, status, is_server, run) in [
        (&[Signal, Death(0), Stop][..], 0, true, Run::Stopped),
        (&[Signal, Death(137)], 137, true, Run::Exited(137)),
        (&[Death(0)], 0, true, Run::Exited(0)),
        (&[Death(0)], 0, false, Run::Completed),
        (&[], 0, false, Run::Exited(0)),
        (&[], 255, false, Run::Exited(255)),
    ] {
        let mut host = Host::running(is_server);
        let ended = [db(ServiceState::Exited(status))];
        assert_eq!(host.after(events, &ended), [run]);
        host.lives = Lives::default();
        assert_eq!(host.after(&[], &ended), [run]);
    }
}

#[test]
fn lack_of_memory_is_named() {
    let mut ended = db(ServiceState::Exited(137));
    ended.ending.lacked_memory = true;
    assert_eq!(
        Host::running(true).after(&[Death(137)], &[ended]),
        [Run::OutOfMemory]
    );
}

#[test]
fn end_of_the_engine_is_no_stop_on_purpose() {
    for (always_restarts, run) in [(false, Run::Interrupted), (true, Run::Stopped)] {
        let mut host = Host::running(true);
        let mut ended = [db(ServiceState::Exited(0))];
        ended[0].ending.always_restarts = always_restarts;
        host.after(&[Signal, Death(0), Stop], &ended);
        host.records = without_engine(host.records, 5);
        host.lives = Lives::default();
        assert_eq!(host.after(&[], &ended), [run]);
    }
    assert_eq!(
        without_engine(Host::running(true).records, 5)[0].run,
        Run::Unknown
    );
}

#[test]
fn end_with_the_engine_is_named_without_its_events() {
    for events in [&[][..], &[Signal, Death(0)]] {
        for (engine_ended, run) in [(5, Run::Interrupted), (60, Run::Exited(0))] {
            let mut host = Host::running(true);
            host.records = without_engine(host.records, engine_ended);
            let ended = [db(ServiceState::Exited(0))];
            assert_eq!(host.after(events, &ended), [run]);
            assert_eq!(host.after(&[], &ended), [run]);
        }
    }
}

#[test]
fn stop_by_an_engine_that_has_crashed_is_no_stop_on_purpose() {
    for always_restarts in [false, true] {
        for (restart, status, run) in [
            (7, 1, Run::Interrupted),
            (600, 143, Run::Interrupted),
            (600, 3, Run::Exited(3)),
        ] {
            let mut host = Host::running(true);
            host.records = without_engine(host.records, 5);
            let mut ended = [db(ServiceState::Exited(status))];
            ended[0].ending.time = Some(restart);
            ended[0].ending.always_restarts = always_restarts;
            assert_eq!(host.after(&[], &ended), [run]);
            assert_eq!(host.after(&[], &ended), [run]);

            // The next daemon reads the engine's first events.
            if run == Run::Interrupted {
                assert_eq!(host.after(&[Death(status), Stop], &ended), [run]);
            }
        }
    }
}

#[test]
fn crash_of_the_engine_while_no_daemon_runs_is_no_stop_on_purpose() {
    for (started, run) in [
        (0, Run::Stopped),
        (100, Run::Stopped),
        (600, Run::Interrupted),
    ] {
        let mut host = Host::running(true);
        host.engine_started = Some(started);
        let mut ended = [db(ServiceState::Exited(143))];
        ended[0].ending.time = Some(601);
        assert_eq!(host.after(&[Death(143), Stop], &ended), [run]);
        assert_eq!(host.after(&[], &ended), [run]);
    }
}

#[test]
fn crash_loop_lasts_until_a_run_is_twice_as_long() {
    let mut host = Host::running(true);
    let mut container = [db(ServiceState::Running)];
    let mut at = |now, restarts, events: &[LifeEvent]| {
        (host.now, container[0].ending.restarts) = (now, restarts);
        host.after(events, &container)[0]
    };
    assert_eq!(at(20, 1, &[Death(3), Start]), Run::Running);
    assert_eq!(at(40, 2, &[Death(3), Start]), Run::Crashing(3));
    assert_eq!(at(79, 2, &[]), Run::Crashing(3));
    assert_eq!(at(80, 2, &[]), Run::Running);
    assert_eq!(at(4000, 3, &[Death(3), Start]), Run::Running);
    assert_eq!(at(4060, 4, &[Death(0), Start]), Run::Running);
}

#[test]
fn removed_server_is_missed_but_no_job() {
    assert_eq!(Host::running(true).after(&[], &[]), [Run::Removed]);
    let mut host = Host::running(false);
    host.after(&[Death(0)], &[db(ServiceState::Exited(0))]);
    assert_eq!(host.after(&[], &[]), [Run::Completed]);
    assert_eq!(Host::default().after(&[], &[]), []);
}

#[test]
fn largest_record_fits() {
    let name = "x".repeat(Instance::MAX_NAME);
    let object = Object::Instance(Instance {
        project: name.clone(),
        service: name.clone(),
        name,
        run: Run::Crashing(i32::MIN),
        since: u64::MAX,
        ips: vec![[10, 32, 0, 1].into(); Instance::MAX_IPS],
        image: "0".repeat(SHORT_ID),
        needs: [("n".repeat(Instance::MAX_NEEDS_BYTES - 2), true)].into(),
        ..Instance::default()
    });
    let value = object.encode(Lineage::default());
    assert!(value.len() <= 800, "{}", value.len());
    let writer = weft_model::NodeId([1; 32]);
    let decoded = Object::decode(Kind::INSTANCE, &writer, &object.key(), &value);
    assert_eq!(decoded.unwrap().0, object);
}
