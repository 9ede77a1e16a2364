//! Tells the user on which hosts a firewall closes new ports.

use weft_client::{Client, routes};
use weft_model::objects::{Application, Published};
use weft_model::ports::firewall::{FirewallQuery, Place};

/// Most ports in one query, so that it fits into a question to another host.
const MAX_PORTS: usize = 6;
/// Most queries for one command. `weft port ls` has the other ports.
const MAX_QUERIES: usize = 4;

/// Returns notes on an application's ports. They accompany another command, so a daemon that can't
/// be asked is no error. `is_local`: only this host serves the ports.
pub(crate) fn notes(
    client: &Client,
    application: &Application,
    ports: impl IntoIterator<Item = Published>,
    is_local: bool,
) -> Vec<String> {
    let outside = ports.into_iter().map(Place::from);
    let outside = outside.filter(|place| !place.address.is_some_and(|ip| ip.is_loopback()));
    let outside: Vec<Place> = outside.collect();

    let mut notes = Vec::new();
    for ports in outside.chunks(MAX_PORTS).take(MAX_QUERIES) {
        let query = FirewallQuery {
            application: application.clone(),
            ports: ports.to_vec(),
            is_local,
        };
        let answer = client.post(&routes::RESTRICTIONS, &query);
        notes.extend(answer.unwrap_or_default().notes());
    }
    if !notes.is_empty() && outside.len() > MAX_PORTS * MAX_QUERIES {
        notes.push("for the other ports, see: weft port ls".to_owned());
    }
    notes
}
