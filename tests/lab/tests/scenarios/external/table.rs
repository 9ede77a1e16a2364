//! Every feature works with every kind of endpoint as it does with a container, also after every
//! event. Otherwise a command says why not, and `docs/external.md` lists that exception.
//!
//! A cell of the table is a client, a server, a feature and an event. The cells contain every pair
//! of such values. Each test sets up all cells of one event, causes the event, and checks them.

mod cells;
mod events;
mod features;
mod world;

use weft_model::objects::{OutsideServer, Role, TargetState};

pub(crate) use self::cells::Event;
use self::cells::{Cell, Exception, Feature, Kind};
use self::world::World;

/// Checks the cells of an event that have a Docker container, or those that have none.
pub(crate) fn check(event: Event, with_docker: bool) {
    let mut cells = cells::covering();
    cells.retain(|cell| cell.event == event && cell.has(Kind::Docker) == with_docker);
    run(event, &cells);
}

fn run(event: Event, cells: &[Cell]) {
    let world = World::start(event, cells);
    for cell in cells {
        features::prepare(&world, cell);
    }
    world.set_policy("enforce");

    let mut faults = events::cause(&world, cells);
    faults.extend(features::check_all(&world, cells));
    println!("{event:?}: {} cells, {} faults", cells.len(), faults.len());
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn sample() {
    let mut cells = cells::covering();
    cells.retain(|cell| !cell.has(Kind::Docker) && cell.exception().is_none());
    let of_feature = |feature| cells.iter().find(|cell| cell.feature == feature);

    let sample = Feature::ALL.into_iter().filter_map(of_feature);
    let event = Event::Restart;
    let sample = Vec::from_iter(sample.map(|cell| Cell { event, ..*cell }));
    run(event, &sample);
}

#[test]
fn after_restart() {
    check(Event::Restart, false);
}

#[test]
fn after_kill() {
    check(Event::Kill, false);
}

#[test]
fn after_reboot() {
    check(Event::Reboot, false);
}

#[test]
fn after_policy_change() {
    check(Event::PolicyChange, false);
}

#[test]
fn after_death() {
    check(Event::Death, false);
}

#[test]
fn after_removal() {
    check(Event::Removal, false);
}

#[test]
fn after_partial_outage() {
    check(Event::PartialOutage, false);
}

/// A new role does not compile without its row.
#[test]
fn each_role_has_a_row() {
    let server = OutsideServer {
        target: None,
        state: TargetState::default(),
    };
    let roles = [
        Role::Host,
        Role::Container,
        Role::Outside(&server),
        Role::Lan(&[]),
        Role::Device(None),
    ];

    let mut kinds = vec![Kind::Outsider];
    for role in roles {
        kinds.extend(match role {
            Role::Host => vec![Kind::Host],
            Role::Container => vec![Kind::Run, Kind::Docker],
            Role::Outside(_) => vec![Kind::TargetByAddress, Kind::TargetByName],
            Role::Lan(_) => vec![Kind::Lan],
            Role::Device(_) => vec![Kind::Device],
        });
    }
    kinds.sort();
    assert_eq!(kinds, Kind::ALL);
}

#[test]
fn the_manual_lists_each_exception() {
    let manual = include_str!("../../../../../docs/external.md");
    let section = manual.split("## Exceptions").nth(1).unwrap();
    let section = section.split("\n## ").next().unwrap();
    let rows = Vec::from_iter(
        section
            .lines()
            .filter(|line| line.starts_with("| "))
            .skip(1),
    );

    assert_eq!(rows.len(), Exception::ALL.len());
    for (row, exception) in rows.iter().zip(Exception::ALL) {
        assert!(row.contains(exception.in_manual()), "{exception:?}: {row}");
    }
}
