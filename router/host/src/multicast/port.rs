//! The interface of a container of this host: reads its multicast and broadcast packets, and its
//! reports of groups.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::debug;
use weft_core::node::Command;
use weft_kernel::GroupSocket;
use weft_model::layout::{GATEWAY_MAC, container_link_local, container_mac, group_mac};
use weft_model::objects::{Endpoint, Groups, Rate, is_group};
use weft_model::{AddressPlan, EndpointId, Now, Quota, TokenBucket};

use super::Multicast;
use super::meter::Meter;
use super::neighbours::{advertisement, solicited};
use super::packet::{FRAME_HEAD, Packet};
use super::reports::{Joined, QUERY_INTERVAL, QUERY4, QUERY6};

/// Offset of the Ethernet header in a frame.
const ETHERNET: usize = 10;
/// Share of the bytes that count if a packet has only one receiver.
const UNICAST_COST_FACTOR: f64 = 0.1;
/// Seconds for which a container may send faster after a pause.
const BURST_SECS: f64 = 0.2;
/// Bytes of all fragments of the largest datagram.
const LARGEST_DATAGRAM: f64 = 70_000.0;
/// Longest time for which excess packets stay in the socket. They are dropped, because a late
/// packet is worse than a lost one.
const MAX_PAUSE: Duration = Duration::from_millis(10);
/// Changes of a container's groups per second that are reported to the cluster.
const REPORTS: Quota = Quota::per_second(5, 20);
/// Bytes that a packet counts in addition if policy rules must be searched for it.
const POLICY_SEARCH_COST: u64 = 5_000;

pub(super) struct Port {
    id: EndpointId,
    ip: Ipv4Addr,
    /// Addresses from which the container may send.
    sources: [IpAddr; 3],
    /// For IPv4 and IPv6.
    sockets: [GroupSocket; 2],
    state: Mutex<State>,
}

struct State {
    /// Start of the buckets' time.
    epoch: Instant,
    joined: Joined,
    /// Groups that the cluster knows.
    reported: Groups,
    /// Limits reports to the cluster.
    reports: TokenBucket,
    /// Limits packets, in bytes.
    bucket: TokenBucket,
    quota: Quota,
    /// Bytes that were counted against the limit.
    sent: Meter,
    next_query: Instant,
    /// Time at which the groups may have changed.
    next_check: Instant,
    dropped: Dropped,
}

impl State {
    fn bucket_time(&self, now: Instant) -> Now {
        Now(now.saturating_duration_since(self.epoch))
    }

    /// Returns the time until the container may send again, if it has exceeded its limit.
    fn pause(&self, now: Instant) -> Option<Duration> {
        self.bucket.pause(self.quota, self.bucket_time(now))
    }

    fn spend(&mut self, now: Instant, bytes: u64) {
        self.bucket.spend(self.quota, self.bucket_time(now), bytes);
    }
}

fn quota_in_bytes(limit: Rate) -> Quota {
    let rate = limit.bits() / 8;
    let burst = (rate as f64 * BURST_SECS).max(LARGEST_DATAGRAM);
    Quota::per_second(rate, burst as u64)
}

/// Returns how much of the container's allowance a frame takes, in bytes.
fn cost(frame: &[u8], packet: Option<&Packet<'_>>) -> f64 {
    let length = frame.len().saturating_sub(FRAME_HEAD) as f64;
    match packet {
        Some(packet) if !is_group(packet.to) => length * UNICAST_COST_FACTOR,
        _ => length,
    }
}

/// Packets beyond the container's allowance.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Dropped {
    pub(crate) packets: u64,
    pub(crate) last: Option<Instant>,
}

impl Port {
    pub(super) fn new(plan: &AddressPlan, endpoint: &Endpoint, sockets: [GroupSocket; 2]) -> Self {
        let now = Instant::now();
        let reported = endpoint.groups().clone();
        Self {
            id: endpoint.id,
            ip: endpoint.ip,
            sources: [
                endpoint.ip.into(),
                plan.v6(endpoint.ip).into(),
                container_link_local(endpoint.ip).into(),
            ],
            sockets,
            state: Mutex::new(State {
                joined: Joined::known(&reported, now),
                reported,
                epoch: now,
                reports: TokenBucket::default(),
                bucket: TokenBucket::default(),
                quota: quota_in_bytes(endpoint.multicast_limit()),
                sent: Meter::new(now),
                next_query: now,
                next_check: now,
                dropped: Dropped::default(),
            }),
        }
    }

    /// Applies changed labels.
    pub(super) fn update(&self, endpoint: &Endpoint) {
        self.state.lock().quota = quota_in_bytes(endpoint.multicast_limit());
    }

    pub(super) fn bits_per_second(&self) -> u64 {
        (self.state.lock().sent.rate(Instant::now()) * 8.0) as u64
    }

    pub(super) fn dropped(&self) -> Dropped {
        self.state.lock().dropped
    }

    /// Serves the container until its interface is gone.
    pub(super) async fn serve(&self, multicast: &Multicast) -> io::Result<()> {
        loop {
            let next = self.reconcile_groups(multicast).await;
            let [v4, v6] = &self.sockets;
            tokio::select! {
                read = v4.receive(|frame| self.handle(multicast, frame)) => read?,
                read = v6.receive(|frame| self.handle(multicast, frame)) => read?,
                () = tokio::time::sleep_until(next.into()) => {}
            }

            let pause = self.state.lock().pause(Instant::now());
            if let Some(pause) = pause {
                // The kernel drops most of a flood meanwhile, because the socket's queue is full.
                sleep(pause.min(MAX_PAUSE)).await;
                self.count_dropped();
            }
        }
    }

    fn count_dropped(&self) {
        let dropped = self.sockets.iter().map(GroupSocket::take_dropped);
        let packets = dropped.map(u64::from).sum::<u64>();
        if packets > 0 {
            let counted = &mut self.state.lock().dropped;
            counted.packets += packets;
            counted.last = Some(Instant::now());
        }
    }

    /// Sends a frame to the container. `to` is the destination of its packet.
    pub(super) fn deliver(&self, to: IpAddr, frame: &mut [u8]) {
        let mac = if is_group(to) {
            group_mac(to)
        } else {
            container_mac(self.ip)
        };
        frame[ETHERNET..ETHERNET + 6].copy_from_slice(&mac);
        frame[ETHERNET + 6..ETHERNET + 12].copy_from_slice(&GATEWAY_MAC);

        let [v4, v6] = &self.sockets;
        let socket = if to.is_ipv4() { v4 } else { v6 };
        if let Err(error) = socket.send(frame) {
            debug!(endpoint = %self.id, %to, %error, "can't deliver a packet");
        }
    }

    /// Handles a frame from the container.
    fn handle(&self, multicast: &Multicast, frame: &mut [u8]) {
        let now = Instant::now();
        let is_own = frame.get(ETHERNET + 6..ETHERNET + 12) == Some(&container_mac(self.ip)[..]);
        let packet = if is_own {
            Packet::of_frame(frame)
        } else {
            None
        };

        let mut state = self.state.lock();
        let is_excess = state.pause(now).is_some();
        if !is_excess {
            let cost = cost(frame, packet.as_ref());
            state.spend(now, cost.round() as u64);
            state.sent.add(now, cost);
        }

        let Some(packet) = packet else {
            return;
        };
        if packet.is_for_link() {
            let needs_query = state.joined.handle(now, &packet);
            if needs_query {
                state.next_query = now;
            }
            state.next_check = now;
            if let Some(target) = solicited(&packet) {
                self.answer(multicast, target, packet.from);
            }
        } else if is_excess {
            state.dropped.packets += 1;
            state.dropped.last = Some(now);
        } else if self.sources.contains(&packet.from) {
            // INVARIANT: the lock is not held during the distribution, which locks the ports of
            // other containers.
            drop(state);
            let has_searched = multicast.distribute_own(self.ip, frame);
            if has_searched {
                self.state.lock().spend(now, POLICY_SEARCH_COST);
            }
        }
    }

    /// Asks for the container's groups if it is time, and reports changes to the cluster. Returns
    /// the time of the next call.
    async fn reconcile_groups(&self, multicast: &Multicast) -> Instant {
        let (next, changed) = self.check(Instant::now());
        if let Some(groups) = changed {
            let id = self.id;
            let command = Command::SetGroups {
                id,
                groups: groups.clone(),
            };
            match multicast.core.command(command).await {
                Ok(_) => self.state.lock().reported = groups,
                // If the disk is full, the next query tries again. If the endpoint is gone, this
                // task ends soon.
                Err(error) => debug!(endpoint = %id, %error, "can't report its groups"),
            }
        }
        next
    }

    /// Returns the time of the next call, and the container's groups if the cluster must learn of a
    /// change.
    fn check(&self, now: Instant) -> (Instant, Option<Groups>) {
        let mut state = self.state.lock();
        if now < state.next_check {
            return (state.next_check, None);
        }

        if state.next_query <= now {
            state.next_query = now + QUERY_INTERVAL;
            self.send_queries();
        }

        state.joined.expire(now);
        let groups = state.joined.groups();
        let mut changed = (groups.label() != state.reported.label()).then_some(groups);
        let mut next = state.next_query;
        next = state.joined.deadline().map_or(next, |at| at.min(next));
        if changed.is_some() {
            let bucket_time = state.bucket_time(now);
            match state.reports.pause(REPORTS, bucket_time) {
                Some(pause) => {
                    changed = None;
                    next = next.min(now + pause);
                }
                None => state.reports.spend(REPORTS, bucket_time, 1),
            }
        }

        state.next_check = next;
        (next, changed)
    }

    /// Sends the MAC address of a container in the same network to this one.
    fn answer(&self, multicast: &Multicast, target: Ipv6Addr, to: IpAddr) {
        if let Some(neighbour) = multicast.neighbour(self.ip, target)
            && let Some(packet) = advertisement(target, container_mac(neighbour), to)
        {
            self.send_packet(to, &packet);
        }
    }

    /// Sends a packet of weft's own to the container.
    fn send_packet(&self, to: IpAddr, packet: &[u8]) {
        let mut frame = vec![0; FRAME_HEAD];
        let ether_type = if to.is_ipv4() {
            [0x08, 0x00]
        } else {
            [0x86, 0xdd]
        };
        frame[FRAME_HEAD - 2..].copy_from_slice(&ether_type);
        frame.extend_from_slice(packet);
        self.deliver(to, &mut frame);
    }

    /// Sends queries, to which the container's kernel replies with its groups.
    fn send_queries(&self) {
        self.send_packet([224, 0, 0, 1].into(), &QUERY4);
        self.send_packet([0xff02, 0, 0, 0, 0, 0, 0, 1].into(), &QUERY6);
    }
}
