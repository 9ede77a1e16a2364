use std::cell::RefCell;
use std::io;
use std::sync::Arc;

use weft_core::session::transport::Transport;
use weft_model::underlay::Dscp;

use super::*;
use crate::packet::offload::Offloads;
use crate::path::route::Destination;
use crate::path::table::States;
use crate::path::table::tests::{entry, session, table};

const MTU: u16 = 1400;

/// Stores runs, or refuses to segment them.
#[derive(Default)]
struct Recorder {
    runs: RefCell<Vec<Vec<Vec<u8>>>>,
    /// Source port of each send.
    sources: RefCell<Vec<u8>>,
    refuses: bool,
}

impl Wire for Recorder {
    fn max_run(&self, _: UnderlayAddr) -> usize {
        64
    }

    fn take_congestion(&self, _: Destination) -> bool {
        false
    }

    fn send(&self, destination: Destination, run: Run<'_>) -> io::Result<Sent> {
        self.sources.borrow_mut().push(destination.source);
        let datagrams = run.bytes.chunks(run.stride).map(<[u8]>::to_vec);
        self.runs.borrow_mut().push(datagrams.collect());
        Ok(if self.refuses && run.is_many() {
            Sent::OneByOne
        } else {
            Sent::Whole
        })
    }
}

struct Rig {
    shared: Shared,
    table: Table,
    trials: Trials,
    wire: Recorder,
    far: Arc<Transport>,
    now: Instant,
}

fn path() -> UnderlayAddr {
    UnderlayAddr::Udp("192.0.2.2:6783".parse().unwrap())
}

fn rig() -> Rig {
    let (near, far) = session();
    near.seal(FrameKind::Packet, b"inner", &mut Vec::new())
        .unwrap();
    let mut peer = entry(7, 2);
    peer.transport = Some(near.clone());
    peer.path = Some(path().into());
    peer.mtu = Some(MTU);
    Rig {
        shared: Shared::new(Box::new(drop), Dscp::Clear, Offloads::default()),
        table: Table::new(table(vec![peer], vec![near]), &mut States::new()),
        trials: Trials::new(Instant::now()),
        wire: Recorder::default(),
        far,
        now: Instant::now(),
    }
}

impl Rig {
    /// Adds source ports besides the main port.
    fn with_further_ports(mut self, ports: u8) -> Self {
        self.shared = self.shared.with_further_ports(ports);
        self
    }

    /// Continues until the trial is over. `answered` returns whether a position in a send is
    /// answered. Sends are counted from 0; each round has a single datagram and a run.
    fn run(&mut self, answered: impl Fn(usize, usize) -> bool) -> OffloadState {
        let mut seen = self.sends();
        self.go_on();
        while let Some(at) = self.trials.deadline() {
            let runs = self.wire.runs.borrow().clone();
            for (send, run) in runs.iter().enumerate().skip(seen) {
                for (position, datagram) in run.iter().enumerate() {
                    let mut body = self.opened(datagram);
                    if answered(send, position) {
                        body[0] = ECHO_REPLY;
                        assert!(self.state().echoes.take(&body));
                    }
                }
            }
            seen = runs.len();
            self.now = self.now.max(at);
            self.go_on();
        }
        self.state().gso.state()
    }

    fn go_on(&mut self) {
        self.trials
            .advance(self.now, &self.table, &self.shared, &self.wire);
    }

    fn state(&self) -> &crate::path::table::PeerState {
        &self.table.peers[0].state
    }

    fn opened(&self, datagram: &[u8]) -> Vec<u8> {
        assert_eq!(datagram.len(), usize::from(MTU) + OVERHEAD);
        let mut datagram = datagram.to_vec();
        let (kind, body) = self.far.open(&mut datagram).unwrap();
        assert_eq!((kind, body[0]), (FrameKind::Probe as u8, ECHO_REQUEST));
        body.to_vec()
    }

    fn sends(&self) -> usize {
        self.wire.runs.borrow().len()
    }
}

#[test]
fn one_round_suffices_if_a_run_arrives() {
    let mut rig = rig();
    assert_eq!(rig.run(|_, _| true), OffloadState::On);
    assert_eq!(rig.sends(), 2);
    // The same session and path are not tested twice.
    rig.go_on();
    assert_eq!(rig.sends(), 2);
}

#[test]
fn runs_are_switched_off_if_they_or_one_position_never_arrive() {
    let single = |send: usize, _| send.is_multiple_of(2);
    let all_but_the_second = |send: usize, position| send.is_multiple_of(2) || position != 1;
    assert_eq!(rig().run(single), OffloadState::Failing);
    assert_eq!(rig().run(all_but_the_second), OffloadState::Failing);
}

#[test]
fn random_losses_don_t_switch_runs_off() {
    assert_eq!(rig().run(|_, _| false), OffloadState::On);
    // Each position is lost sometimes.
    let lossy = |send: usize, position: usize| !(send + position).is_multiple_of(3);
    assert_eq!(rig().run(lossy), OffloadState::On);
    // Hardly any datagram arrives.
    let poor = |send: usize, _| send == 0 || send == 6;
    assert_eq!(rig().run(poor), OffloadState::On);
}

#[test]
fn a_trial_without_result_is_repeated_while_packets_are_sent() {
    let mut rig = rig();
    assert_eq!(rig.run(|_, _| false), OffloadState::On);
    let sends = rig.sends();
    rig.go_on();
    assert_eq!(rig.sends(), sends, "no new trial yet");
    rig.now += RETRY_DELAY;
    let vanishes = |send: usize, _| send.is_multiple_of(2);
    assert_eq!(rig.run(vanishes), OffloadState::Failing);
}

#[test]
fn a_refusal_ends_the_trial_and_a_new_path_starts_another() {
    let mut rig = rig();
    rig.wire.refuses = true;
    assert_eq!(rig.run(|_, _| true), OffloadState::Refused);
    rig.wire.refuses = false;
    rig.go_on();
    assert_eq!(rig.state().gso.state(), OffloadState::Refused);
    rig.table.peers[0].lead_to(UnderlayAddr::Udp("198.51.100.2:6783".parse().unwrap()));
    assert_eq!(rig.run(|_, _| true), OffloadState::On);
}

#[test]
fn replies_to_other_requests_are_ignored() {
    let mut rig = rig();
    let mut theirs = [ECHO_REPLY; ECHO];
    assert!(!rig.state().echoes.take(&theirs));
    rig.go_on();
    theirs[1..].copy_from_slice(&5u64.to_le_bytes());
    assert!(!rig.state().echoes.take(&theirs));
    let ours = rig.opened(&rig.wire.runs.borrow()[0][0].clone());
    assert!(
        !rig.state().echoes.take(&ours),
        "a request is not a response"
    );
    assert!(!rig.state().echoes.take(&ours[..4]));
}

#[test]
fn a_peer_without_traffic_is_not_tested() {
    let mut rig = rig();
    let (near, _) = session();
    let mut peer = entry(7, 2);
    peer.transport = Some(near.clone());
    peer.path = Some(path().into());
    rig.table = Table::new(table(vec![peer], vec![near]), &mut States::new());
    rig.go_on();
    assert_eq!((rig.sends(), rig.trials.deadline()), (0, None));
    let later = rig.now + POLL_INTERVAL;
    assert!(!rig.trials.is_due_at(rig.now) && rig.trials.is_due_at(later));
}

#[test]
fn disabled_offloads_are_not_tested() {
    let mut rig = rig();
    rig.shared.offloads = Offloads::new(&[Offload::Gso]);
    rig.go_on();
    assert_eq!((rig.sends(), rig.trials.deadline()), (0, None));
}

#[test]
fn a_source_port_is_used_after_a_request_from_it_was_answered() {
    // A round sends the single datagram, the run, and one datagram from each additional port.
    let mut rig = rig().with_further_ports(3);
    assert_eq!(rig.run(|_, _| true), OffloadState::On);
    assert_eq!(*rig.wire.sources.borrow(), [0, 0, 1, 2, 3]);
    assert_eq!(rig.state().source_ports.get(), 0b111);
}

#[test]
fn a_source_port_blocked_by_a_firewall_is_not_used() {
    let mut rig = rig().with_further_ports(3);
    // Only the first round has a run, since it arrives. Datagrams from the second additional port
    // are lost.
    rig.run(|send, _| match send {
        0..5 => send != 3,
        _ => (send - 5) % 4 != 2,
    });
    assert_eq!(rig.state().source_ports.get(), 0b101);
    assert_eq!(rig.sends(), 5 + 5 * 4, "six rounds");
    rig.go_on();
    assert_eq!(rig.sends(), 5 + 5 * 4, "the trial ends after some attempts");
    rig.table.peers[0].lead_to(UnderlayAddr::Udp("198.51.100.2:6783".parse().unwrap()));
    rig.go_on();
    assert_eq!(
        rig.state().source_ports.get(),
        0,
        "a new route starts a new trial"
    );
}

#[test]
fn source_ports_are_tested_even_if_runs_are_switched_off() {
    let mut rig = rig().with_further_ports(1);
    rig.shared.offloads = Offloads::new(&[Offload::Gso]);
    rig.run(|_, _| true);
    assert_eq!(*rig.wire.sources.borrow(), [0, 1]);
    assert_eq!(rig.state().source_ports.get(), 1);
}
