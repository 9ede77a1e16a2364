//! Names outside of the cluster that policy rules let containers connect to. The packet filter
//! knows only addresses, so the name server reports those of each answer before it returns it.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::sync::Arc;

use hickory_proto::op::Message;
use weft_model::objects::Domain;

use crate::rebinding::addresses_in;

/// Addresses of a name, each with its TTL in seconds.
pub type Addresses = BTreeMap<IpAddr, u32>;
/// Learns of a lookup. Addresses that it opens can be used when the future ends.
pub type Opener = Arc<dyn Fn(Lookup) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

/// Longest TTL of a name that a rule has, in seconds. It limits how long an answer opens the packet
/// filter.
const MAX_TTL: u32 = 3600;

/// A lookup of a name outside of the cluster.
#[derive(Debug, PartialEq, Eq)]
pub enum Lookup {
    Answered {
        name: Domain,
        addresses: Addresses,
        by: Answerer,
        /// `None` for a host.
        client: Option<Ipv4Addr>,
        /// Names and wildcards of policy rules that match the name.
        rules: Vec<Domain>,
    },
    /// The policy refused the query.
    Refused { client: Ipv4Addr, name: Domain },
}

/// The server that gave an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answerer {
    /// The host's resolvers, asked by weft. Only these answers open addresses.
    Host,
    /// The container engine's server, or a resolver of the host that the container addressed.
    Engine,
    /// A server that the container chose. It can say anything.
    Container,
}

/// An opener for clients without a packet filter.
pub fn no_filter() -> Opener {
    Arc::new(|_| Box::pin(std::future::ready(())))
}

/// Shortens TTLs, so that a client keeps no address for longer than it is open.
pub(crate) fn limit_ttls(answer: &mut Message) {
    for record in &mut answer.answers {
        record.ttl = record.ttl.min(MAX_TTL);
    }
}

/// Returns the name that an answer is about, and its addresses. `None` if it has none, or if no
/// rule can have the name.
pub(crate) fn found(answer: &Message) -> Option<(Domain, Addresses)> {
    let name = name_of(answer.queries.first()?.name())?;

    // Includes the addresses behind aliases.
    let addresses = answer.answers.iter().flat_map(|record| {
        let ttl = record.ttl.min(MAX_TTL);
        addresses_in(&record.data)
            .into_iter()
            .map(move |ip| (ip, ttl))
    });
    let addresses: Addresses = addresses.collect();
    (!addresses.is_empty()).then_some((name, addresses))
}

/// `None` for names that no rule can have.
pub(crate) fn name_of(name: &hickory_proto::rr::Name) -> Option<Domain> {
    Domain::of_query(&name.to_ascii())
}
