//! Finds members whose addresses have changed: by their DNS names, and by broadcasts on this host's
//! links, which are encrypted for the member. Also calls hosts that can't reach any member to join.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};
use weft_core::node::{Command, CommandError};
use weft_core::token::Token;
use weft_kernel::Host;
use weft_model::control::{CallRequest, MAX_CALL_TIME, Via};
use weft_model::objects::Liveness;
use weft_model::underlay::HostName;
use weft_model::view::View;
use weft_model::{ErrorKind, NodeId};

use crate::core_thread::{Core, Message};
use crate::host_names::Lookups;

/// Interval of lookups after a change.
const EAGER_INTERVAL: Duration = Duration::from_secs(1);
/// Interval of later lookups. A member that returns with a new address doesn't know the others'
/// addresses, so they must find it by its name within seconds.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
/// Interval of later broadcasts. A returning member sends its own.
const BROADCAST_INTERVAL: Duration = Duration::from_secs(180);
/// How long after a change the short intervals apply.
const EAGER_FOR: Duration = Duration::from_secs(30);

/// Members that don't answer, with their DNS names.
type Lost = BTreeMap<NodeId, Vec<HostName>>;

fn lost(view: &View) -> Lost {
    let others = view.members.iter().filter(|member| member.id != view.me);
    let silent = others.filter(|member| member.liveness != Liveness::Alive);
    silent
        .map(|member| (member.id, dns_names(view, member.id)))
        .collect()
}

fn dns_names(view: &View, node: NodeId) -> Vec<HostName> {
    let away = view.away.iter().map(|away| &away.endpoint);
    let host = view
        .endpoints
        .iter()
        .chain(away)
        .find(|e| e.node == node && e.is_host());
    host.map_or_else(Vec::new, |host| host.host_settings().names.clone())
}

/// Searches for lost members for as long as the daemon lives.
pub async fn find(core: Core, host: Arc<Host>, local_discovery: bool) {
    let mut views = core.watch();
    let mut lookups = Lookups::default();
    let mut last_members: Vec<NodeId> = Vec::new();
    let mut last_links: Vec<SocketAddr> = Vec::new();
    let mut changed = Instant::now();
    let mut last_broadcast: Option<Instant> = None;

    loop {
        let incomplete = views.wait_for(|view| view.as_ref().is_some_and(|v| !lost(v).is_empty()));
        let lost = match incomplete.await {
            Ok(view) => view.as_ref().map(|view| lost(view)).unwrap_or_default(),
            Err(_) => return,
        };

        let links = host.links().unwrap_or_default();
        if !lost.keys().eq(&last_members) || links != last_links {
            last_members = lost.keys().copied().collect();
            last_links = links;
            changed = Instant::now();
        }

        let is_eager = changed.elapsed() < EAGER_FOR;
        let is_due = last_broadcast.is_none_or(|at| at.elapsed() >= BROADCAST_INTERVAL);
        if local_discovery && (is_eager || is_due) {
            last_broadcast = Some(Instant::now());
            core.tell(Message::Seek(last_links.clone()));
        }

        for name in lost.values().flatten() {
            lookups.begin(name);
        }
        let interval = if is_eager {
            EAGER_INTERVAL
        } else {
            LOOKUP_INTERVAL
        };
        let next = Instant::now() + interval;
        while let Ok((name, found)) = timeout_at(next, lookups.next()).await {
            // Several hosts may have the same name.
            for (peer, _) in lost.iter().filter(|(_, names)| names.contains(&name)) {
                let found = found.as_ref().cloned().unwrap_or_default();
                core.tell(Message::Found(*peer, found));
            }
        }
    }
}

/// Looks up the members' DNS names from an invitation until it is dropped.
pub async fn find_by_names(core: &Core, names: &[(NodeId, HostName)]) -> Infallible {
    let mut lookups = Lookups::default();
    loop {
        for (_, name) in names {
            lookups.begin(name);
        }

        let next = Instant::now() + EAGER_INTERVAL;
        while let Ok((name, found)) = timeout_at(next, lookups.next()).await {
            for (peer, _) in names.iter().filter(|(_, known)| *known == name) {
                let found = found.as_ref().cloned().unwrap_or_default();
                core.tell(Message::Found(*peer, found));
            }
        }
    }
}

/// Searches for members of this host's cluster at the addresses in an invitation, and at further
/// ones.
pub async fn find_by(core: &Core, token: &str, via: &[Via]) -> Result<(), CommandError> {
    let token = parse(token)?;
    let names = token.body().names();
    core.ask(Command::SearchAt(Box::new(token))).await?;
    for peer in core.view().iter().flat_map(|view| lost(view).into_keys()) {
        core.tell(Message::Found(peer, Via::addresses_of(&peer, via)));
    }
    if !names.is_empty() {
        let core = core.clone();
        tokio::spawn(async move { timeout(EAGER_FOR, find_by_names(&core, &names)).await });
    }
    Ok(())
}

/// Has the members in an invitation call hosts that are about to join with it.
pub async fn call(core: &Core, request: CallRequest) -> Result<(), CommandError> {
    let token = Box::new(parse(&request.token)?);
    let duration = Duration::from_secs(request.secs).min(MAX_CALL_TIME);
    core.ask(Command::Call(token, request.at, duration))
        .await
        .map(drop)
}

fn parse(token: &str) -> Result<Token, CommandError> {
    Token::parse(token).map_err(|error| CommandError {
        kind: ErrorKind::Invalid,
        text: error.to_string(),
    })
}
