//! Gives the arrows of the map the causes that `weft why` finds at their servers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::JoinSet;
use weft_model::diagnostics::{PathCheck, PathRole};
use weft_model::reach::Traffic;
use weft_model::view::View;
use weft_model::{EndpointId, Proto};

use super::stage::Stage;
use super::trace::Query;
use super::{Tracer, run};
use crate::flows::map::data::{Arrow, ArrowState, Map};

/// A server is examined at most this often.
const INTERVAL: Duration = Duration::from_secs(5);
/// Limit for the servers that are examined for one map. The others follow with later maps.
const MAX_AT_ONCE: usize = 8;
/// A silent host must not hold up the map.
const TIMEOUT: Duration = Duration::from_secs(1);

type Server = (EndpointId, Proto, u16);

/// The last result for each server of the last map, with its time.
#[derive(Default)]
pub struct Causes(Mutex<BTreeMap<Server, (Instant, Option<String>)>>);

/// Returns the server of an arrow that fails without a known cause. UDP shows no failures at all.
fn doubtful(arrow: &Arrow) -> Option<Server> {
    let may_fail = match arrow.state {
        ArrowState::Failing => arrow.cause.is_none(),
        ArrowState::Allowed | ArrowState::NoRule => arrow.proto == Proto::Udp,
        ArrowState::Refused | ArrowState::Ended => false,
    };
    Some((arrow.server.filter(|_| may_fail)?, arrow.proto, arrow.port))
}

impl Causes {
    pub async fn add(&self, tracer: &Tracer, view: &Arc<View>, map: &mut Map) {
        let mut known = self.0.lock().clone();
        let servers = map.arrows.iter().filter_map(doubtful);
        let mut results: BTreeMap<_, _> =
            servers.map(|one| (one, known.remove(&one))).rev().collect();

        let times = results
            .iter()
            .map(|(server, last)| (last.as_ref().map(|(at, _)| *at), *server));
        let mut due: Vec<_> = times
            .filter(|(at, _)| at.is_none_or(|at| at.elapsed() >= INTERVAL))
            .collect();
        due.sort();
        let examining: JoinSet<_> = due
            .into_iter()
            .take(MAX_AT_ONCE)
            .map(|(_, server)| examine(tracer.clone(), view.clone(), server))
            .collect();
        for (server, cause) in examining.join_all().await {
            results.insert(server, Some((Instant::now(), cause)));
        }

        let results = results
            .into_iter()
            .filter_map(|(server, last)| Some((server, last?)));
        let results: BTreeMap<_, _> = results.collect();
        for arrow in &mut map.arrows {
            if let Some((_, Some(cause))) = doubtful(arrow).and_then(|server| results.get(&server))
            {
                arrow.state = ArrowState::Failing;
                arrow.cause = Some(cause.clone());
            }
        }
        *self.0.lock() = results;
    }
}

async fn examine(tracer: Tracer, view: Arc<View>, server: Server) -> (Server, Option<String>) {
    let (endpoint, proto, port) = server;
    let Some(node) = view
        .endpoints
        .iter()
        .find(|one| one.id == endpoint)
        .map(|one| one.node)
    else {
        return (server, None);
    };
    let part = PathRole::Answers {
        back: None,
        traffic: Traffic::Port(proto, port),
        through: None,
    };
    let check = PathCheck { endpoint, part };

    let seen = tokio::time::timeout(TIMEOUT, run(tracer, view, Query { node, check })).await;
    let mut steps = seen.unwrap_or_default().steps.into_iter();
    let fault = steps.find(|step| !step.ok && step.step == Stage::Listener.name());
    (
        server,
        fault.map(|step| format!("{}: {}", step.place, step.text)),
    )
}
