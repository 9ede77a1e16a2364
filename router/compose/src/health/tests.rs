use weft_model::objects::{Liveness, Member, Turn};
use weft_model::{AddressPlan, ClusterId, Label};

use super::*;
use crate::warning::HealthWarning;

fn node(host: u8) -> NodeId {
    NodeId([host; 32])
}

/// The view of h1. Each container is a host, a service and a state. web needs db.
fn view(containers: &[(u8, &str, Run)]) -> View {
    let cluster = ClusterId([1; 16]);
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
    let mut view = View::empty(node(1), cluster, plan);
    for host in 1..=3 {
        let name = Label::parse(&format!("h{host}")).unwrap();
        view.members.push(Member::new(node(host), name));
    }
    for &(host, service, run) in containers {
        let needs = [("db".to_owned(), false), ("migrate".to_owned(), true)];
        let instance = Instance {
            project: "shop".to_owned(),
            service: service.to_owned(),
            name: format!("shop-{service}-1"),
            needs: needs.into_iter().filter(|_| service == "web").collect(),
            run,
            ..Instance::default()
        };
        view.instances.push((node(host), instance));
    }
    view
}

fn service(view: &View, name: &str) -> ServiceHealth {
    let mut all = of_view(view).into_iter();
    all.find(|one| one.name == format!("shop/{name}")).unwrap()
}

#[test]
fn standing_follows_from_the_containers_and_the_rest_of_the_project() {
    use Run::{Completed, Crashing, Created, Exited, Removed, Running, Stopped, Stopping, Unknown};
    for (db, other, standing) in [
        (&[Running][..], Running, Standing::Ok),
        (&[Completed], Running, Standing::Completed),
        (&[Exited(1)], Running, Standing::Down),
        (&[Exited(1)], Stopped, Standing::Down),
        (&[Exited(1)], Created, Standing::Down),
        (&[Exited(1), Running], Running, Standing::Degraded),
        (&[Crashing(1), Running], Running, Standing::CrashLoop),
        (&[Unknown], Running, Standing::Unknown),
        (&[Stopped], Running, Standing::Stopped),
        (&[Stopped], Crashing(1), Standing::Stopped),
        (&[Stopped], Created, Standing::Stopped),
        (&[Stopped], Stopping, Standing::Changing),
        (&[Stopped], Completed, Standing::Off),
        (&[Removed], Removed, Standing::Off),
        (&[Stopped, Created], Running, Standing::Changing),
        (&[Stopped, Running], Running, Standing::Reduced),
        (&[Removed, Running], Running, Standing::Degraded),
        (&[Running, Removed], Running, Standing::Reduced),
    ] {
        let mut all: Vec<_> = (1..)
            .zip(db)
            .map(|(host, run)| (host, "db", *run))
            .collect();
        all.push((1, "web", other));
        assert_eq!(service(&view(&all), "db").state, standing, "{all:?}");
    }
}

#[test]
fn message_has_the_effect_the_cause_and_the_host_for_the_command() {
    let view = view(&[(2, "db", Run::OutOfMemory), (1, "web", Run::Running)]);
    assert_eq!(
        service(&view, "db").message(),
        "shop/db is down, which affects shop/web; shop-db-1 on h2: it ran out of memory. For its \
         log, run on h2: docker logs --tail 50 shop-db-1. To start it again, run there: docker \
         start shop-db-1"
    );
}

#[test]
fn advice_for_a_removed_replica_spares_its_neighbours() {
    for (host, removes_all) in [(1, false), (2, true)] {
        let all = [(1, "db", Run::Removed), (host, "db", Run::Running)];
        let advice = service(&view(&all), "db").advice.unwrap();
        assert_eq!(advice.contains("compose rm"), removes_all, "{advice}");
    }
}

#[test]
fn rollout_excuses_missing_containers_but_no_failure() {
    let mut view = view(&[(1, "db", Run::Missing), (1, "web", Run::Unhealthy)]);
    view.turns.push((node(2), Turn::of_rollout("shop")));
    assert_eq!(service(&view, "db").state, Standing::Changing);
    assert_eq!(HealthWarning::all(&of_view(&view)).len(), 1);

    view.members[1].liveness = Liveness::Down;
    assert_eq!(service(&view, "db").state, Standing::Stopped);
}

#[test]
fn awaited_job_may_have_listened() {
    let view = view(&[(1, "migrate", Run::Exited(0)), (2, "web", Run::Running)]);
    assert_eq!(service(&view, "migrate").state, Standing::Completed);
}

#[test]
fn containers_of_silent_hosts_are_never_good() {
    let mut view = view(&[(2, "db", Run::Running), (2, "migrate", Run::Completed)]);
    view.members[1].liveness = Liveness::Down;
    assert_eq!(service(&view, "db").state, Standing::Down);
    assert_eq!(service(&view, "migrate").state, Standing::Completed);

    view.members[2].liveness = Liveness::Down;
    assert_eq!(service(&view, "db").state, Standing::Unknown);
}

#[test]
fn stopped_service_may_wait_for_its_dependency() {
    let view = view(&[(1, "db", Run::Starting), (2, "web", Run::Stopped)]);
    assert_eq!(service(&view, "web").state, Standing::Changing);
}
