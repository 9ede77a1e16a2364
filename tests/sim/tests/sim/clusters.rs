//! Whole nodes, under every kind of fault.

use weft_sim::clusters;
use weft_sim::faults::Kind;

/// Each of these seeds once found a bug, which is fixed.
const MENDED: [(u64, usize); 122] = [
    (40, 3),
    (275, 6),
    (365, 8),
    (378, 5),
    (436, 7),
    (580, 7),
    (693, 8),
    (704, 3),
    (715, 6),
    (832, 3),
    (1651, 6),
    (1716, 7),
    (1821, 8),
    (1855, 10),
    (2048, 3),
    (2915, 6),
    (10_455, 10),
    (10_688, 3),
    (10_977, 4),
    (11_077, 8),
    (20_123, 6),
    (20_169, 4),
    (20_232, 3),
    (20_392, 3),
    (20_817, 4),
    (20_830, 9),
    (20_831, 10),
    (20_910, 9),
    (21_013, 8),
    (21_032, 3),
    (21_554, 5),
    (22_712, 3),
    (22_909, 8),
    (25_347, 6),
    (26_487, 10),
    (29_050, 5),
    (29_071, 10),
    (29_588, 7),
    (30_170, 5),
    (30_216, 3),
    (31_210, 5),
    (33_343, 10),
    (34_408, 3),
    (36_104, 3),
    (40_126, 9),
    (50_340, 7),
    (50_976, 3),
    (51_004, 7),
    (51_385, 4),
    (51_429, 8),
    (51_774, 9),
    (51_920, 3),
    (62_214, 9),
    (100_669, 8),
    (101_288, 3),
    (102_280, 3),
    (140_042, 5),
    (141_290, 5),
    (144_543, 10),
    (144_776, 3),
    (306_529, 4),
    (401_184, 3),
    (402_491, 6),
    (600_684, 7),
    (601_354, 5),
    (608_877, 8),
    (608_986, 5),
    (646_123, 6),
    (1_004_572, 7),
    (1_004_679, 10),
    (1_007_778, 5),
    (1_020_927, 10),
    (1_024_629, 8),
    (1_026_264, 3),
    (1_031_120, 3),
    (1_038_596, 7),
    (1_106_332, 7),
    (1_107_458, 5),
    (1_109_772, 7),
    (1_110_762, 5),
    (1_215_041, 4),
    (1_216_431, 10),
    (1_221_693, 8),
    (1_223_820, 7),
    (1_224_582, 9),
    (1_230_648, 3),
    (1_236_570, 5),
    (1_250_914, 5),
    (1_266_960, 3),
    (1_281_660, 7),
    (1_291_307, 6),
    (1_299_923, 6),
    (1_325_556, 7),
    (1_329_450, 5),
    (1_330_248, 3),
    (1_424_027, 6),
    (1_506_800, 3),
    (1_507_899, 6),
    (1_508_000, 3),
    (1_511_906, 5),
    (1_518_053, 8),
    (1_528_528, 3),
    (1_600_945, 4),
    (115_317_616_387_383, 10),
    (141_685_977_023_328, 3),
    (61_496_157_865_508, 7),
    (68_372_551_965_311, 10),
    (910_251, 6),
    (41_843_207_350_659, 6),
    (41_843_207_351_265, 4),
    (41_843_207_351_934, 9),
    (68_368_311_919_420, 7),
    (68_368_311_920_382, 9),
    (68_368_311_920_552, 3),
    (185_882_065_248_909, 8),
    (32_286_735_940_275, 6),
    (32_286_735_939_976, 3),
    (190_669_459_421_760, 3),
    (224_436_550_620_793, 4),
    (44_230_339_763_791, 10),
    (215_232_291_928_548, 7),
    (110_974_404_644_881, 4),
];

/// The same for worlds in which roster chains were forked and the forking member was removed.
const FORKED: [(u64, usize); 17] = [
    (22, 9),
    (29, 8),
    (30, 9),
    (36, 7),
    (67, 6),
    (108, 7),
    (124, 7),
    (135, 10),
    (150, 9),
    (186, 5),
    (546, 5),
    (911, 10),
    (1068, 7),
    (1282, 5),
    (1327, 10),
    (2432, 3),
    (4609, 4),
];

/// Faults in those worlds.
const FORKING: [Kind; 10] = [
    Kind::Fork,
    Kind::Remove,
    Kind::Evict,
    Kind::Wipe,
    Kind::Partition,
    Kind::Crash,
    Kind::Restore,
    Kind::Clone,
    Kind::Late,
    Kind::Leave,
];

/// A world in which a branch was forked again.
const FORKED_AGAIN: ([Kind; 6], (u64, usize)) = (
    [
        Kind::Fork,
        Kind::Weather,
        Kind::Partition,
        Kind::Crash,
        Kind::Late,
        Kind::Remove,
    ],
    (297, 4),
);

/// Worlds found by random seeds of the gate, which leave out these kinds.
const FRESH: [(u64, usize); 3] = [
    (60_838_467_537_198, 9),
    (138_039_057_512_141, 8),
    (280_133_169_948_285, 8),
];
const STRANGE: [Kind; 4] = [Kind::Restore, Kind::Clone, Kind::Liar, Kind::Fork];

fn seeds(range: std::ops::Range<u64>) {
    all(range.map(|seed| (seed, 3 + seed as usize % 8)));
}

fn all(worlds: impl IntoIterator<Item = (u64, usize)>) {
    with(&Kind::ALL, worlds);
}

fn with(kinds: &[Kind], worlds: impl IntoIterator<Item = (u64, usize)>) {
    let mut violations = Vec::new();
    for (seed, hosts) in worlds {
        let verdict = clusters::run(seed, hosts, kinds, false);
        let lines = verdict.violations.into_iter();
        violations.extend(lines.map(|line| format!("seed {seed}, {hosts} nodes: {line}")));
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn seeds_0_to_9_keep_every_promise() {
    seeds(0..10);
}

#[test]
#[ignore = "for the long search"]
fn seeds_10_to_99_keep_every_promise() {
    seeds(10..100);
}

#[test]
fn every_eighth_seed_that_broke_a_promise_once_breaks_none() {
    all(MENDED.into_iter().step_by(8));
    let ordinary: Vec<Kind> = Kind::ALL
        .into_iter()
        .filter(|kind| !STRANGE.contains(kind))
        .collect();
    with(&ordinary, FRESH);
}

#[test]
#[ignore = "for the long search: since the core has changed, most of them are seeds like any other"]
fn seeds_that_broke_a_promise_once_break_none() {
    all(MENDED);
}

#[test]
fn members_agree_after_removing_a_forked_chain() {
    with(&FORKING, FORKED.into_iter().step_by(4));
    with(&FORKED_AGAIN.0, [FORKED_AGAIN.1]);
}

#[test]
#[ignore = "for the long search"]
fn earlier_forks_no_longer_divide_the_cluster() {
    with(&FORKING[..6], FORKED[..10].to_vec());
    with(&FORKING, FORKED);
}

#[test]
fn equal_seeds_give_equal_traces_byte_for_byte() {
    let [once, again, other] = [5, 5, 6].map(|seed| clusters::run(seed, 4, &Kind::ALL, true));
    assert!(!once.trace.is_empty());
    assert!(once.trace == again.trace);
    assert_eq!(once.fingerprint, again.fingerprint);
    assert_ne!(once.fingerprint, other.fingerprint);
}
