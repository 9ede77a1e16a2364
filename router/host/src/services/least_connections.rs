//! Gives the scheduler `least-connections` its counts. It sleeps while no service has that scheduler.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use weft_lb::{Balance, CatchUp, CatchUps, Frontend, Gaps, Load};
use weft_model::objects::{BackendPorts, Sent, Span};

use super::Services;
use crate::reconcile::balance::CountedFrontends;

/// Pause between two counts.
const MIN_PAUSE: Duration = Duration::from_millis(400);
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// All hosts ask the hosts of the backends, so they ask less often in a large cluster.
const PAUSE_PER_HOST: Duration = Duration::from_millis(40);
/// After new lists, the pause is this many times as long as it took to apply them.
const PAUSE_PER_COST: u32 = 8;
/// A host without new connections applies new lists only this often.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// The state of a frontend at the last count.
#[derive(Default)]
struct LastCount {
    gaps: Gaps,
    sent: Option<u64>,
    /// Connections that this host had sent since the count before.
    recent: u64,
}

pub async fn watch(services: Services) {
    let kernel = &services.kernel;
    let mut counted = kernel.counted.subscribe();
    let mut last: BTreeMap<Frontend, LastCount> = BTreeMap::new();
    let mut idle_until = Instant::now();
    loop {
        let frontends = counted.borrow_and_update().clone();
        last.retain(|at, _| frontends.contains_key(at));
        let lists = catch_ups(&services, &frontends, &mut last)
            .await
            .unwrap_or_default();

        let begun = Instant::now();
        // Removing a list that other hosts have made obsolete can't wait.
        let is_due =
            begun >= idle_until || lists.is_empty() || last.values().any(|one| one.recent > 0);
        if is_due && kernel.read(|inputs| inputs.catch_ups != lists) {
            kernel.change(|inputs| inputs.catch_ups = lists);
            // The thread logs failures.
            let _ = kernel.catch_up().await;
            idle_until = Instant::now() + IDLE_INTERVAL;
        }

        let hosts = services
            .core
            .view()
            .map_or(1, |view| view.members.len() as u32);
        let pause = (begun.elapsed() * PAUSE_PER_COST).max(PAUSE_PER_HOST * hosts);
        tokio::select! {
            _ = counted.changed() => idle_until = begun,
            () = tokio::time::sleep(pause.clamp(MIN_PAUSE, MAX_PAUSE)), if !frontends.is_empty() => {}
        }
    }
}

/// A frontend gets no list, and so round robin, while one of its counts is unknown.
async fn catch_ups(
    services: &Services,
    frontends: &CountedFrontends,
    last: &mut BTreeMap<Frontend, LastCount>,
) -> Option<CatchUps> {
    let view = services.core.view().filter(|_| !frontends.is_empty())?;
    let hosts = view
        .members
        .iter()
        .filter(|member| view.answers(&member.id))
        .count();
    let backends = frontends
        .iter()
        .flat_map(|(at, balance)| balance.shares.iter().map(|(ip, _)| ports(at, balance, *ip)));
    let backends: Vec<_> = backends.collect::<BTreeSet<_>>().into_iter().collect();

    let sent = services.sent_from_here(backends.clone()).await.ok()?;
    let open = services.open_anywhere(&view, &backends).await;
    let sent: BTreeMap<BackendPorts, Sent> = backends.into_iter().zip(sent).collect();

    let mut lists = CatchUps::new();
    for (at, balance) in frontends {
        let loads = balance.shares.iter().map(|&(ip, share)| {
            let open = *open.get(&ports(at, balance, ip))?;
            Some(Load { ip, share, open })
        });
        let loads = loads.collect::<Option<Vec<_>>>().unwrap_or_default();

        let backends = balance.shares.iter();
        let sent: u64 = backends
            .map(|(ip, _)| sent[&ports(at, balance, *ip)].total)
            .sum();
        let last = last.entry(*at).or_default();
        last.recent = sent.saturating_sub(last.sent.unwrap_or(sent));
        last.sent = Some(sent);

        let turns = last.gaps.plan(&loads, hosts, last.recent);
        if !turns.is_empty() {
            lists.insert(*at, CatchUp { turns, sent });
        }
    }
    Some(lists)
}

fn ports(at: &Frontend, balance: &Balance, ip: Ipv4Addr) -> BackendPorts {
    let ports = Span::new(at.proto, balance.target, at.count);
    BackendPorts { ip, ports }
}
