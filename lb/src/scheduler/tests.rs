use proptest::collection::vec;
use proptest::prelude::*;
use weft_model::Proto;

use super::least_connections::{Gaps, Load};
use super::*;

fn ip(n: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(0x0a20_0002 + n as u32)
}

fn slots(scheduler: Scheduler, weights: &[u16], host: u8) -> Arc<[Ipv4Addr]> {
    let mut shares: Vec<_> = (0..).map(ip).zip(weights.iter().copied()).collect();
    shares.retain(|(_, share)| *share > 0);
    let pool = Pool {
        at: Frontend::one([10, 47, 0, 2].into(), Proto::Tcp, 80),
        shares: &shares,
        has_affinity: false,
        host: NodeId([host; 32]),
    };
    schedule(scheduler, pool).slots
}

fn count(slots: &[Ipv4Addr], backend: usize) -> usize {
    slots.iter().filter(|slot| **slot == ip(backend)).count()
}

fn loads(open: &[u32]) -> Vec<Load> {
    let numbered = open.iter().enumerate();
    numbered
        .map(|(n, &open)| Load {
            ip: ip(n),
            share: 1,
            open,
        })
        .collect()
}

proptest! {
    #[test]
    fn round_has_the_exact_proportions(weights in vec(1..=100_u16, 1..10), host: u8) {
        let slots = slots(Scheduler::RoundRobin, &weights, host);
        let sum = usize::from(weights.iter().sum::<u16>());
        for (n, weight) in weights.iter().enumerate() {
            prop_assert_eq!(count(&slots, n) * sum, usize::from(*weight) * slots.len());
        }
    }

    #[test]
    fn source_moves_only_clients_of_the_changed_backend(
        mut weights in vec(1..=100_u16, 2..6),
        changed: prop::sample::Index,
        weight in 0..=100_u16,
    ) {
        let before = slots(Scheduler::Source, &weights, 1);
        let changed = changed.index(weights.len());
        weights[changed] = weight;
        for (old, new) in before.iter().zip(&*slots(Scheduler::Source, &weights, 2)) {
            prop_assert!(old == new || [*old, *new].contains(&ip(changed)));
        }
    }

    #[test]
    fn stale_lists_of_all_hosts_overfill_no_backend(open in vec(0..2000_u32, 1..8), hosts in 1..20_usize) {
        let turns = Gaps::default().plan(&loads(&open), hosts, 0);
        let fullest = *open.iter().max().unwrap() as usize;
        for (n, open) in open.iter().enumerate() {
            prop_assert!(*open as usize + hosts * count(&turns, n) <= fullest + 4 * hosts);
        }
    }

    #[test]
    fn any_count_of_another_host_gives_a_short_list(open in vec(any::<u32>(), 0..8)) {
        prop_assert!(Gaps::default().plan(&loads(&open), 1, 0).len() <= 256);
    }
}

#[test]
fn long_round_is_scaled_down_and_keeps_every_backend() {
    let mut weights = vec![1000; 400];
    weights.push(1);
    let slots = slots(Scheduler::RoundRobin, &weights, 1);
    assert!(slots.len() < 1500 && count(&slots, 400) == 1);
}

#[test]
fn source_moves_little_more_than_necessary_up_to_40_replicas() {
    for first in [0, 100, 4096] {
        let mut weights = vec![0; first];
        for replicas in 1..=40 {
            weights.push(1);
            let slots = slots(Scheduler::Source, &weights, 1);
            let percent = 100 * count(&slots, weights.len() - 1) * replicas / slots.len();
            assert!((65..=135).contains(&percent), "{replicas}: {percent}");
        }
    }
}

#[test]
fn source_has_the_same_weighted_table_in_every_release() {
    let slots = slots(Scheduler::Source, &[1, 2, 3], 1);
    assert_eq!([0, 1, 2].map(|n| count(&slots, n)), [721, 1316, 2059]);
}

#[test]
fn emptiest_backend_comes_first_by_its_weight() {
    let mut loads = loads(&[10, 8, 19]);
    loads[2].share = 2;
    assert_eq!(Gaps::default().plan(&loads, 3, 0), [1, 1, 2].map(ip));
}

#[test]
fn gap_must_last_for_two_counts_unless_the_backend_is_new() {
    let mut gaps = Gaps::default();
    assert!(gaps.plan(&loads(&[5, 5]), 1, 0).is_empty());
    assert!(gaps.plan(&loads(&[60, 20]), 1, 0).is_empty());
    assert_eq!(gaps.plan(&loads(&[60, 59]), 1, 0), [ip(1)]);
    assert_eq!(gaps.plan(&loads(&[60, 60, 0]), 3, 0), [ip(2); 20]);
}

#[test]
fn only_busy_host_of_a_large_cluster_fills_the_gap() {
    let turns = |recent| Gaps::default().plan(&loads(&[30, 30, 0]), 50, recent).len();
    assert_eq!([0, 10, 5000].map(turns), [4, 10, 16]);
}
