use proptest::prelude::*;

use super::*;

fn addr(n: u8) -> UnderlayAddr {
    UnderlayAddr::Udp(([192, 0, 2, n], 6783).into())
}

fn tcp(n: u8) -> UnderlayAddr {
    UnderlayAddr::Tcp(([192, 0, 2, n], 443).into())
}

fn path(n: u8) -> Path {
    match n {
        0..200 => Path::Direct(addr(n)),
        _ => Path::Relayed(NodeId([n; 32])),
    }
}

fn secs(n: u64) -> Now {
    Now(Duration::from_secs(n))
}

/// A link that has a session along path 1 since `secs(0)`.
fn through_one(recorded: &[u8]) -> Paths {
    let mut paths = Paths::default();
    let recorded: Vec<UnderlayAddr> = recorded.iter().copied().map(addr).collect();
    paths.set_recorded(&recorded);
    paths.on_handshake(secs(0), path(1), false);
    paths
}

fn answer(paths: &mut Paths, now: Now, n: u8, after: u64) {
    paths.on_request(now, path(n), 7);
    let then = now.plus(Duration::from_millis(after));
    assert!(paths.on_echo(then, path(n), 7));
}

#[test]
fn a_path_is_kept_while_it_answers() {
    let mut paths = through_one(&[1, 2]);
    assert!(paths.on_received(secs(1), path(9)));
    answer(&mut paths, secs(1), 9, 10);
    answer(&mut paths, secs(1), 1, 10);
    assert!(!paths.choose(secs(2), Activity::default()));
    assert_eq!(paths.current(), Some(path(1)));
}

#[test]
fn a_silent_path_is_left_only_for_one_that_answers() {
    let mut paths = through_one(&[1, 2]);
    let silent = Activity {
        silent: true,
        busy: true,
    };
    assert!(!paths.choose(secs(9), silent), "nothing else has answered");
    answer(&mut paths, secs(9), 2, 10);
    assert!(paths.choose(secs(10), silent));
    assert_eq!(paths.current(), Some(path(2)));
}

#[test]
fn an_idle_link_gives_its_silent_path_a_moment_to_answer_too() {
    let mut paths = through_one(&[1, 2]);
    let silent = Activity {
        silent: true,
        busy: false,
    };
    answer(&mut paths, secs(9), 2, 10);
    paths.on_received(secs(10), path(2));
    assert!(!paths.choose(secs(10), silent));
    assert!(paths.choose(secs(11), silent));
}

#[test]
fn an_unrequested_echo_proves_nothing() {
    let mut paths = through_one(&[1, 2]);
    paths.on_request(secs(1), path(2), 7);
    assert!(!paths.on_echo(secs(1), path(2), 8));
    assert!(!paths.on_echo(secs(1), path(9), 7));
    assert!(!paths.on_echo(secs(1), path(1), 7));
    let gone = Activity {
        silent: true,
        ..Activity::default()
    };
    assert!(!paths.choose(secs(1), gone));
}

#[test]
fn a_faster_path_is_taken_after_three_measurements() {
    let mut paths = through_one(&[1, 2]);
    let busy = Activity {
        busy: true,
        ..Activity::default()
    };
    for n in 1..=3 {
        answer(&mut paths, secs(n), 1, 40);
        assert!(!paths.choose(secs(n), busy));
        answer(&mut paths, secs(n), 2, 20);
    }
    assert!(paths.choose(secs(4), busy));
    assert_eq!(paths.current(), Some(path(2)));
}

#[test]
fn the_choice_of_the_peer_is_followed_once_it_answers() {
    let mut paths = through_one(&[1, 2]);
    let idle = Activity::default();
    paths.on_request(secs(0), path(2), 7);
    paths.follow(Some(addr(2).ip()));
    assert!(!paths.choose(secs(1), idle));
    assert_eq!(paths.due(secs(1), idle), [path(2)]);
    for n in 1..=4 {
        answer(&mut paths, secs(n), 1, 20);
        answer(&mut paths, secs(n), 2, 40);
        paths.choose(secs(n + 1), idle);
        assert_eq!(paths.current(), Some(path(2)));
    }
}

#[test]
fn tcp_is_tried_only_if_nothing_answers_by_udp() {
    let mut paths = through_one(&[1, 2]);
    paths.set_recorded(&[addr(1), addr(2), tcp(1)]);
    let connection = Path::Direct(tcp(1));
    for (busy, silent) in [(false, false), (true, false), (true, true)] {
        let due = paths.due(secs(1), Activity { busy, silent });
        assert_eq!(due.contains(&connection), silent);
    }
    assert_eq!(paths.to_try().last(), Some(&connection));
    // TCP answers, and nothing else does.
    paths.on_request(secs(9), connection, 7);
    paths.on_echo(secs(9), connection, 7);
    let silent = Activity {
        busy: true,
        silent: true,
    };
    assert!(paths.choose(secs(9), silent));
    assert_eq!(paths.current(), Some(connection));
    let busy = Activity {
        busy: true,
        silent: false,
    };
    assert!(paths.due(secs(60), busy).contains(&path(2)));
    answer(&mut paths, secs(60), 2, 10);
    assert!(paths.choose(secs(60), busy));
    assert_eq!(paths.current(), Some(path(2)));
}

#[test]
fn a_closed_connection_proves_nothing_and_an_incoming_one_is_forgotten() {
    let mut paths = through_one(&[1]);
    let (recorded, seen) = (Path::Direct(tcp(1)), Path::Direct(tcp(9)));
    paths.set_recorded(&[addr(1), tcp(1)]);
    paths.on_received(secs(1), seen);
    for path in [recorded, seen] {
        paths.on_request(secs(1), path, 7);
        paths.on_echo(secs(1), path, 7);
        assert!(!paths.lose_connection(secs(1), path));
    }
    let silent = Activity {
        busy: true,
        silent: true,
    };
    assert!(!paths.choose(secs(1), silent), "both paths are gone");
    assert_eq!(paths.to_try(), [path(1), recorded]);
    paths.switch_to(recorded);
    assert!(paths.lose_connection(secs(1), recorded));
}

#[test]
fn without_traffic_worse_paths_are_not_probed() {
    let mut paths = through_one(&[1, 2, 3]);
    (0..3).for_each(|_| answer(&mut paths, secs(0), 1, 10));
    let due = paths.due(secs(1), Activity::default());
    assert_eq!(due, [path(2), path(3)], "once, to know whether they work");
    for other in due {
        paths.on_request(secs(1), other, 1);
    }
    assert_eq!(paths.due(secs(10_000), Activity::default()), []);
}

/// This host's address `from`, and the far one of path `n`.
fn from(from: u8, n: u8) -> Path {
    let from = IpAddr::from([198, 51, 100, from]);
    Path::Direct(UnderlayAddr::UdpFrom(from, addr(n).socket()))
}

#[test]
fn other_sources_are_tried_while_the_peer_is_silent_and_left_for_the_kernel_s_choice() {
    let mut paths = through_one(&[1]);
    let own = [1, 2].map(|n| IpAddr::from([198, 51, 100, n]));
    paths.add_sources(&own[..1]);
    assert_eq!(
        paths.to_try(),
        [path(1)],
        "one address is the kernel's choice"
    );
    paths.add_sources(&own);
    assert_eq!(paths.to_try(), [path(1), from(1, 1), from(2, 1)]);
    assert_eq!(paths.list(secs(0)).len(), 1, "none has answered");
    let busy = Activity {
        busy: true,
        silent: false,
    };
    assert_eq!(paths.due(secs(300), busy), []);
    let silent = Activity {
        silent: true,
        ..busy
    };
    assert_eq!(paths.due(secs(300), silent), [from(1, 1), from(2, 1)]);
    paths.on_request(secs(300), from(2, 1), 7);
    assert!(paths.on_echo(secs(300), from(2, 1), 7));
    assert!(paths.choose(secs(300), silent));
    assert_eq!(paths.current(), Some(from(2, 1)));
    assert!(!paths.is_off_record());
    answer(&mut paths, secs(301), 1, 10);
    assert!(paths.choose(secs(301), busy));
    assert_eq!(paths.current(), Some(path(1)));
}

#[test]
fn a_path_without_answers_is_one_way_even_if_the_peer_is_heard() {
    let mut paths = through_one(&[1, 2]);
    for n in 0..u64::from(ONE_WAY) {
        assert!(!paths.is_one_way());
        paths.on_request(secs(n), path(1), n);
    }
    assert!(paths.is_one_way());
    answer(&mut paths, secs(9), 1, 10);
    assert!(!paths.is_one_way());
}

proptest! {
    #[test]
    fn the_table_is_bounded_and_contains_the_path_in_use(
        steps in proptest::collection::vec((0..7u8, any::<u8>()), 0..300)
    ) {
        let mut paths = through_one(&[1]);
        for (at, (step, n)) in steps.into_iter().enumerate() {
            let now = secs(at as u64);
            match step {
                0 => drop(paths.on_received(now, path(n))),
                1 => paths.set_recorded(&[addr(n), addr(n.wrapping_add(1))]),
                2 => paths.set_relays(&[NodeId([n; 32]), NodeId([7; 32])]),
                3 => paths.on_handshake(now, path(n), n % 2 == 0),
                4 => drop(paths.lose_relay(&NodeId([n; 32]))),
                5 => drop(paths.choose(now, Activity { busy: true, silent: n % 2 == 0 })),
                _ => {
                    paths.on_request(now, path(n), 5);
                    paths.on_echo(now, path(n), 5);
                }
            }
            let known = paths.list(secs(0));
            prop_assert!(known.len() <= MAX_RECORDED + MAX_HEARD + MAX_RELAYS + 2);
            prop_assert_eq!(known.iter().filter(|known| known.in_use).count(), 1);
            prop_assert_eq!(paths.to_try().len(), known.len());
        }
    }
}
