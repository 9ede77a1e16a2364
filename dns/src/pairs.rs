//! Recognises the two queries of `getaddrinfo`: glibc and musl ask for A and then for AAAA from one
//! socket. If they get both kinds of address, they sort them by the prefix that each shares with
//! their own (RFC 6724 §6, rule 9), so all connections go to one replica. So the second query gets
//! no addresses if the first one has got all replicas.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hickory_proto::rr::Name;
use parking_lot::Mutex;

/// Most first queries that wait for their second one.
const MAX_WAITING: usize = 64;
const MAX_DELAY: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Pairs(Mutex<VecDeque<(SocketAddr, Name, Instant)>>);

impl Pairs {
    /// Notes that a socket has got several IPv4 addresses for a name.
    pub(crate) fn begin(&self, from: SocketAddr, name: &Name) {
        let mut waiting = self.0.lock();
        if waiting.len() == MAX_WAITING {
            waiting.pop_back();
        }
        waiting.push_front((from, name.clone(), Instant::now()));
    }

    /// Whether this query for AAAA completes a pair.
    pub(crate) fn complete(&self, from: SocketAddr, name: &Name) -> bool {
        let mut waiting = self.0.lock();
        let found = waiting
            .iter()
            .position(|(socket, first, _)| *socket == from && first == name);
        let found = found.and_then(|index| waiting.remove(index));
        found.is_some_and(|(_, _, time)| time.elapsed() < MAX_DELAY)
    }
}
