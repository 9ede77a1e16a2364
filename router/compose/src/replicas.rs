//! Decides which containers to drain, and when their successors serve.

use std::collections::{BTreeMap, BTreeSet};

use weft_model::Label;
use weft_model::compose::{ProjectState, Replica, UnreadyHosts};
use weft_model::objects::{Run, ServiceState};
use weft_model::placement::Layout;
use weft_model::view::{View, node_name};

use crate::rows::rows_of;

/// Servers that let the kernel choose a port get one from here on.
const FIRST_RANDOM_PORT: u16 = 32_768;

/// Returns how many containers of each service must serve after `restart`, before the next host may
/// begin. `named` are the command's operands.
pub fn needed_counts<'a>(before: &'a [Replica], named: &[String]) -> BTreeMap<&'a str, usize> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for one in before.iter().filter(|one| one.is_ready) {
        *counts.entry(&one.service).or_default() += 1;
    }

    // An earlier attempt may have failed here. The next host would then lose the last good replica.
    for one in before.iter().filter(|one| one.is_served_elsewhere) {
        // Higher numbers come from signals, as those of `stop`.
        let is_wanted =
            one.state.is_running() || matches!(one.state, ServiceState::Exited(1..=127));
        if is_wanted && (named.is_empty() || named.contains(&one.service)) {
            counts.entry(&one.service).or_insert(1);
        }
    }
    counts
}

/// Returns the running containers among `ending` for which another replica remains.
pub fn to_drain<'a>(all: &'a [Replica], ending: &BTreeSet<&str>) -> Vec<&'a Replica> {
    let (ending, remaining): (Vec<&Replica>, Vec<&Replica>) =
        all.iter().partition(|one| ending.contains(one.id.as_str()));
    let has_local_substitute = |one: &Replica| {
        let mut siblings = remaining
            .iter()
            .filter(|other| other.service == one.service);
        siblings.any(|other| other.is_ready)
    };

    let running = ending.into_iter().filter(|one| one.state.is_running());
    running
        .filter(|one| one.has_remote_substitute || has_local_substitute(one))
        .collect()
}

/// Returns the services that would lose their last serving container with `ending`, each with the
/// hosts of its other replicas.
pub fn at_risk<'a>(
    all: &'a [Replica],
    ending: &BTreeSet<&str>,
) -> BTreeMap<&'a str, &'a UnreadyHosts> {
    let drained = to_drain(all, ending);
    all.iter()
        .filter(|one| one.is_ready && ending.contains(one.id.as_str()) && !drained.contains(one))
        .map(|one| (one.service.as_str(), &one.unready_on))
        .collect()
}

/// Returns the other hosts that report a replica which has ended by itself, or could not start. It has
/// no endpoint.
pub fn crashed_hosts(view: &View, project: &str, service: &str) -> Vec<Label> {
    let crashed = view.reported_instances().filter(|(node, one)| {
        let has_crashed = matches!(
            one.run,
            Run::Exited(_) | Run::OutOfMemory | Run::NotStarted | Run::Crashing(_)
        );
        has_crashed && one.project == project && one.service == service && *node != view.me
    });
    let has_clients = |node| {
        let layouts = view.layouts_of(project);
        let layout = layouts.get(service);
        view.answers(node) && layout.is_none_or(|layout| !layout.is_spare(node.into()))
    };
    let hosts = crashed.filter(|(node, _)| has_clients(node));
    hosts.map(|(node, _)| node_name(view, node)).collect()
}

/// Counts the other replicas of `returning` containers as starting if they have ended since `before`.
/// The command that had the turn before this one may have been interrupted.
pub fn expect_others(all: &mut [Replica], before: &[Replica], returning: &BTreeSet<&str>) {
    let earlier = before
        .iter()
        .filter(|one| returning.contains(one.id.as_str()));
    for old in earlier {
        if let Some(one) = all.iter_mut().find(|one| one.id == old.id)
            && !one.is_served_elsewhere
            && one.unready_on.is_empty()
        {
            one.unready_on.starting.clone_from(&old.running_on);
        }
    }
}

/// Returns a service whose last serving container is among `ending`, with another host on which
/// its replica has failed or is still starting. The new version is then not known to work.
pub fn last_good<'a>(
    all: &'a [Replica],
    ending: &BTreeSet<&str>,
    state: &'a ProjectState,
) -> Option<(&'a str, &'a Label)> {
    at_risk(all, ending)
        .into_iter()
        .find_map(|(service, unready)| {
            // Some hosts report only the exit status. Higher numbers come from signals, as those of `stop`.
            let crashed = rows_of(state, service)
                .filter(|row| !row.local && matches!(row.state, ServiceState::Exited(1..=127)));
            let hosts = unready.failing.iter().chain(&unready.starting);
            let host = hosts.chain(crashed.map(|row| &row.node)).next()?;
            let is_served = all
                .iter()
                .any(|one| one.service == service && one.is_served_elsewhere);
            (!is_served).then_some((service, host))
        })
}

/// Returns the services among `ending` that another host has too. That host's replica has no
/// endpoint while it is replaced, so the layout counts as well.
pub fn shared_services<'a>(ending: &[&'a Replica], state: &ProjectState) -> BTreeSet<&'a String> {
    let is_shared = |one: &Replica| {
        let layout = state.layout.services.get(&one.service);
        let mut sites = layout.into_iter().flat_map(Layout::listed);
        one.is_served_elsewhere || !one.unready_on.is_empty() || sites.any(|site| !site.local)
    };
    let shared = ending.iter().filter(|one| is_shared(one));
    shared.map(|one| &one.service).collect()
}

/// Takes out the replacements of these services that have never run, and whose old containers still
/// exist. Compose creates a replacement under a temporary name, removes the old container, and renames
/// the new one. After an interruption between the first two steps, its next run fails on that name.
pub fn take_leftovers(all: &mut Vec<Replica>, services: &[&String]) -> Vec<Replica> {
    let temporary = |old: &Replica| format!("{:.12}_{}", old.id, old.name);
    let names: Vec<String> = all.iter().map(temporary).collect();
    let is_left = |one: &mut Replica| {
        one.state == ServiceState::Created
            && services.contains(&&one.service)
            && names.contains(&one.name)
    };
    all.extract_if(.., is_left).collect()
}

fn ports_before(replica: &Replica, before: &[Replica]) -> BTreeSet<u16> {
    let earlier = before.iter().filter(|one| one.service == replica.service);
    earlier.flat_map(|one| one.open_ports.clone()).collect()
}

/// Returns a port that the service had `before`, and that clients may reach by name. Without a
/// check, only time tells whether an update has given it up.
pub fn dropped_port(replica: &Replica, before: &[Replica]) -> Option<u16> {
    let closed = &ports_before(replica, before) - &replica.open_ports;
    let port = *closed.range(..FIRST_RANDOM_PORT).next()?;
    (!replica.has_check).then_some(port)
}

/// Returns why a container does not serve yet as its service did `before`.
pub fn lack(replica: Option<&Replica>, before: &[Replica]) -> Option<String> {
    let Some(replica) = replica else {
        return Some("has not started".to_owned());
    };
    let were_open = ports_before(replica, before);

    // An update can change ports that no service leads to, and some servers choose them at random.
    let closed = &(&were_open & &replica.balanced_ports) - &replica.open_ports;
    let why = match closed.first() {
        Some(port) => return Some(format!("does not listen on port {port}")),
        None if replica.open_ports.is_empty() && !were_open.is_empty() => "listens on no port",
        None if !replica.is_ready && replica.has_check => "has not passed its health check",
        None if !replica.is_ready => "is not ready",
        None => return None,
    };
    Some(why.to_owned())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn web(id: &str, open: &[u16]) -> Replica {
        Replica {
            id: id.to_owned(),
            name: format!("shop-web-{id}"),
            service: "web".to_owned(),
            state: ServiceState::Running,
            stop_timeout_secs: 10,
            is_on_weft: true,
            has_anonymous_volume: false,
            has_remote_substitute: false,
            is_served_elsewhere: false,
            running_on: BTreeSet::new(),
            unready_on: UnreadyHosts::default(),
            has_check: false,
            is_ready: true,
            open_ports: open.iter().copied().collect(),
            balanced_ports: [80].into(),
        }
    }

    #[test]
    fn a_container_is_drained_only_if_another_replica_remains() {
        let mut all = [web("1", &[80]), web("2", &[80])];
        let count = |all: &[Replica], ending: &[&str]| {
            to_drain(all, &ending.iter().copied().collect()).len()
        };
        assert_eq!([count(&all, &["1"]), count(&all, &["1", "2"])], [1, 0]);
        all[0].has_remote_substitute = true;
        assert_eq!(count(&all, &["1", "2"]), 1);
    }

    #[test]
    fn a_service_is_at_risk_only_if_its_last_serving_container_ends() {
        let mut all = [web("1", &[80]), web("2", &[80])];
        let is_at_risk = |all: &[Replica], id| at_risk(all, &[id].into()).contains_key("web");
        assert!(!is_at_risk(&all, "1"));
        all[1].is_ready = false;
        assert!(is_at_risk(&all, "1") && !is_at_risk(&all[1..], "2"));
        all[0].has_remote_substitute = true;
        assert!(!is_at_risk(&all, "1"));
    }

    #[test]
    fn the_last_good_replica_is_kept_beside_a_crashed_one_but_not_a_stopped_one() {
        let mut all = [web("1", &[80])];
        let mut state = crate::plan::tests::state("web");
        let mut is_kept = |all: &[Replica], other| {
            state.services[0].state = other;
            last_good(all, &["1"].into(), &state).is_some()
        };
        assert!(is_kept(&all, ServiceState::Exited(3)));
        assert!(!is_kept(&all, ServiceState::Exited(143)) && !is_kept(&all, ServiceState::Unknown));

        all[0].unready_on.failing.insert("other".parse().unwrap());
        assert!(is_kept(&all, ServiceState::Running));
        all[0].has_remote_substitute = true;
        assert!(!is_kept(&all, ServiceState::Exited(3)));
    }

    #[test]
    fn a_replica_that_has_ended_during_the_command_is_expected_back() {
        let state = crate::plan::tests::state("web");
        let is_kept = |before: &[Replica], returning: &[&str]| {
            let mut all = [web("1", &[80])];
            expect_others(&mut all, before, &returning.iter().copied().collect());
            last_good(&all, &["1"].into(), &state).is_some()
        };
        let mut before = [web("1", &[80])];
        assert!(!is_kept(&before, &["1"]));
        before[0].running_on.insert("other".parse().unwrap());
        assert!(is_kept(&before, &["1"]) && !is_kept(&before, &[]));
    }

    #[test]
    fn a_broken_replica_is_awaited_only_if_the_next_host_has_a_good_one() {
        let mut before = [web("1", &[])];
        before[0].is_ready = false;
        assert!(needed_counts(&before, &[]).is_empty());
        before[0].is_served_elsewhere = true;
        assert_eq!(needed_counts(&before, &[])["web"], 1);
        assert!(needed_counts(&before, &["db".to_owned()]).is_empty());
    }

    #[test]
    fn a_replacement_is_left_over_only_if_it_never_ran_and_the_old_container_exists() {
        let old = web("0123456789abcdef", &[80]);
        let new = |state| Replica {
            name: format!("0123456789ab_{}", old.name),
            state,
            ..web("2", &[])
        };
        let [created, running] = [ServiceState::Created, ServiceState::Running].map(new);
        let taken = |all: &[&Replica], service: &str| {
            let mut all = Vec::from_iter(all.iter().copied().cloned());
            take_leftovers(&mut all, &[&service.to_owned()])
        };
        assert_eq!(
            taken(&[&old, &created], "web"),
            std::slice::from_ref(&created)
        );
        assert_eq!(taken(&[&old, &created], "db"), []);
        assert_eq!(taken(&[&old, &running], "web"), []);
        assert_eq!(taken(&[&created], "web"), []);
    }

    #[test]
    fn a_successor_needs_the_balanced_ports_that_were_open() {
        let serves =
            |before: &[u16], now: &[u16]| lack(Some(&web("2", now)), &[web("1", before)]).is_none();
        assert!(serves(&[80, 41_234], &[80]) && serves(&[8000], &[9000]) && serves(&[], &[]));
        assert!(!serves(&[80, 9090], &[9090]) && !serves(&[8000], &[]));

        let before = [web("1", &[8080, 9090, 41_234])];
        assert_eq!(dropped_port(&web("2", &[9090]), &before), Some(8080));
        assert_eq!(dropped_port(&web("2", &[8080, 9090]), &before), None);
    }
}
