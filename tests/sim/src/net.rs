//! Links between hosts, each with its latency, and common loss and delay.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use weft_core::crypto::Random;

/// Underlay address of host `n`.
pub fn address_of(host: usize) -> SocketAddr {
    let [high, low] = u16::try_from(host).unwrap_or(u16::MAX).to_be_bytes();
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 168, high, low)), 6783)
}

/// Host with this address.
pub fn host_of(address: SocketAddr) -> Option<usize> {
    match address.ip() {
        IpAddr::V4(ip) if ip.octets()[..2] == [192, 168] => {
            Some(usize::from(u16::from_be_bytes([
                ip.octets()[2],
                ip.octets()[3],
            ])))
        }
        _ => None,
    }
}

/// Disturbances on all links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Weather {
    /// Lost datagrams per thousand.
    pub loss: u64,
    /// Duplicated datagrams per thousand.
    pub twice: u64,
    /// Maximum additional delay in microseconds, which reorders datagrams.
    pub jitter: u64,
}

/// Loss and delay in one direction of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Impairment {
    pub loss_per_mille: u64,
    pub delay: Duration,
}

/// All links.
pub struct Net {
    /// Current disturbances.
    pub weather: Weather,
    hosts: usize,
    latency: Vec<Duration>,
    blocked: BTreeMap<(usize, usize), u32>,
    impaired: BTreeMap<(usize, usize), Impairment>,
}

impl Net {
    /// Latencies of 0.2 to 0.5 ms, or in every fourth world up to 40 ms.
    pub fn new(hosts: usize, random: &mut Random) -> Self {
        let spread = if random.range(4) == 0 { 40_000 } else { 300 };
        let mut latency = vec![Duration::ZERO; hosts * hosts];
        for from in 0..hosts {
            for to in 0..from {
                let one = Duration::from_micros(200 + random.range(spread));
                latency[from * hosts + to] = one;
                latency[to * hosts + from] = one;
            }
        }
        Self {
            weather: Weather::default(),
            hosts,
            latency,
            blocked: BTreeMap::new(),
            impaired: BTreeMap::new(),
        }
    }

    /// Sets the latency of every link.
    pub fn set_latency(&mut self, latency: Duration) {
        self.latency.fill(latency);
    }

    /// Sets the loss and delay that a link has besides the weather and its latency.
    pub fn impair(&mut self, from: usize, to: usize, impairment: Impairment) {
        self.impaired.insert((from, to), impairment);
    }

    /// The whole loss and delay of a link, without jitter.
    pub fn link(&self, from: usize, to: usize) -> Impairment {
        let own = self.impaired.get(&(from, to)).copied().unwrap_or_default();
        Impairment {
            loss_per_mille: own.loss_per_mille + self.weather.loss,
            delay: own.delay + self.latency[from * self.hosts + to],
        }
    }

    /// Blocks datagrams from `from` to `to` until it is unblocked as often.
    pub fn block(&mut self, from: usize, to: usize) {
        *self.blocked.entry((from, to)).or_default() += 1;
    }

    /// Removes one block.
    pub fn unblock(&mut self, from: usize, to: usize) {
        if let Some(count) = self.blocked.get_mut(&(from, to)) {
            *count -= 1;
            if *count == 0 {
                self.blocked.remove(&(from, to));
            }
        }
    }

    /// Delays after which copies of a datagram arrive; none if it is lost.
    pub fn carry(&self, from: usize, to: usize, random: &mut Random) -> Vec<Duration> {
        // Always draws all three numbers, so that a fault changes the following random numbers as
        // little as possible.
        let (lost, twice) = (random.range(1000), random.range(1000));
        let jitter = [
            random.range(self.weather.jitter + 1),
            random.range(self.weather.jitter + 1),
        ];
        let link = self.link(from, to);
        if self.blocked.contains_key(&(from, to)) || lost < link.loss_per_mille {
            return Vec::new();
        }
        let copies = if twice < self.weather.twice { 2 } else { 1 };
        jitter[..copies]
            .iter()
            .map(|late| link.delay + Duration::from_micros(*late))
            .collect()
    }
}
