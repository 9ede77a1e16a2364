//! Receipts: a host asks its peer which of its recent datagrams have arrived. So the traffic itself
//! measures the loss in one direction, with its real sizes and at its real rate.

use std::ops::Range;

use super::replay::ReplayWindow;
use crate::path::losses::Sample;
use weft_model::wire::FrameKind;

/// First bytes of the two messages, in a probe frame.
const REQUEST: u8 = 2;
const RECEIPT: u8 = 3;
/// Most counters of one receipt.
pub(super) const MAX_COUNTERS: u64 = 4096;
/// Most missing datagrams of one receipt. It ends early if there are more.
const MAX_MISSING: usize = 256;
/// Marks an offset whose datagram was rebuilt from parity.
const REBUILT: u16 = 0x8000;
/// A longer probe tests the path's MTU or offloads, and may be meant to get lost.
const MAX_PLAIN_PROBE: usize = 64;

/// Properties of a session's recent datagrams.
#[derive(Default)]
pub(super) struct Marks {
    /// Sent datagrams whose fate says nothing about the current path.
    pub(super) stray: ReplayWindow,
    /// Sent datagrams without packets. Parity does not protect them.
    own: ReplayWindow,
    /// Received datagrams that were rebuilt from parity.
    pub(super) rebuilt: ReplayWindow,
}

impl Marks {
    pub(super) fn is_needed_for(kind: u8) -> bool {
        matches!(
            FrameKind::of(kind),
            Some(FrameKind::Parity | FrameKind::Control | FrameKind::Probe)
        )
    }

    pub(super) fn on_sealed(&mut self, counter: u64, kind: u8, frame_len: usize) {
        self.own.accept(counter);
        if kind == FrameKind::Probe as u8 && frame_len > MAX_PLAIN_PROBE {
            self.stray.accept(counter);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Missing {
    counter: u64,
    is_rebuilt: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Receipt {
    pub(super) counters: Range<u64>,
    /// In ascending order.
    missing: Vec<Missing>,
}

impl Receipt {
    pub(super) fn of(asked: Range<u64>, opened: &ReplayWindow, rebuilt: &ReplayWindow) -> Self {
        let mut counters = asked.start.max(opened.oldest()).min(asked.end)..asked.end;
        let mut all = counters.clone().filter_map(|counter| {
            let is_rebuilt = rebuilt.contains(counter);
            (is_rebuilt || !opened.contains(counter)).then_some(Missing {
                counter,
                is_rebuilt,
            })
        });

        let missing = all.by_ref().take(MAX_MISSING).collect();
        if let Some(next) = all.next() {
            counters.end = next.counter;
        }
        Self { counters, missing }
    }

    /// Counts the datagrams from the counter `first` on. `marks` are the sender's.
    pub(super) fn sample(&self, first: u64, marks: &Marks) -> Sample {
        let mut sample = Sample::default();
        let mut missing = self.missing.iter().peekable();
        let mut is_in_run = false;
        for counter in self.counters.clone() {
            let fate = missing.next_if(|missing| missing.counter == counter);
            if counter < first || marks.stray.contains(counter) {
                continue;
            }

            let has_packets = !marks.own.contains(counter);
            sample.sent += 1;
            sample.packets += u32::from(has_packets);
            if let Some(fate) = fate {
                sample.lost += 1;
                sample.runs += u32::from(!is_in_run);
                sample.rebuilt += u32::from(fate.is_rebuilt);
                sample.remaining += u32::from(has_packets && !fate.is_rebuilt);
            }
            is_in_run = fate.is_some();
        }
        sample
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReceiptMessage {
    Request(Range<u64>),
    Receipt(Receipt),
}

impl ReceiptMessage {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let (flag, counters, missing) = match self {
            Self::Request(counters) => (REQUEST, counters, &[][..]),
            Self::Receipt(receipt) => (RECEIPT, &receipt.counters, &receipt.missing[..]),
        };

        let mut bytes = vec![flag];
        bytes.extend(counters.start.to_le_bytes());
        bytes.extend(((counters.end - counters.start) as u16).to_le_bytes());
        for one in missing {
            let mark = if one.is_rebuilt { REBUILT } else { 0 };
            bytes.extend(((one.counter - counters.start) as u16 | mark).to_le_bytes());
        }
        bytes
    }

    pub(crate) fn parse(body: &[u8]) -> Option<Self> {
        let (flag, rest) = body.split_first()?;
        let (first, rest) = rest.split_first_chunk()?;
        let (count, rest) = rest.split_first_chunk()?;
        let first = u64::from_le_bytes(*first);
        let count = u64::from(u16::from_le_bytes(*count));
        if count > MAX_COUNTERS {
            return None;
        }

        let counters = first..first.checked_add(count)?;
        match (*flag, rest.as_chunks()) {
            (REQUEST, ([], [])) => Some(Self::Request(counters)),
            (RECEIPT, (entries, [])) if entries.len() <= MAX_MISSING => {
                let missing = parse_missing(&counters, entries)?;
                Some(Self::Receipt(Receipt { counters, missing }))
            }
            _ => None,
        }
    }
}

fn parse_missing(counters: &Range<u64>, entries: &[[u8; 2]]) -> Option<Vec<Missing>> {
    let mut missing = Vec::new();
    let mut possible = counters.clone();
    for entry in entries.iter().copied().map(u16::from_le_bytes) {
        let counter = counters.start.checked_add((entry & !REBUILT).into())?;
        if !possible.contains(&counter) {
            return None;
        }

        possible.start = counter + 1;
        missing.push(Missing {
            counter,
            is_rebuilt: entry & REBUILT != 0,
        });
    }
    Some(missing)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn window(counters: impl IntoIterator<Item = u64>) -> ReplayWindow {
        let mut window = ReplayWindow::new();
        for counter in counters {
            window.accept(counter);
        }
        window
    }

    #[test]
    fn a_sample_tells_the_links_loss_from_the_loss_that_remains() {
        let opened = window((0..100).filter(|counter| ![5, 20, 21, 30, 40].contains(counter)));
        let receipt = Receipt::of(0..90, &opened, &window([22, 60]));
        let marks = Marks {
            stray: window([30, 31]),
            own: window([30, 31, 40, 41]),
            ..Marks::default()
        };
        let expected = Sample {
            sent: 78,
            lost: 5,
            runs: 3,
            packets: 76,
            rebuilt: 2,
            remaining: 2,
        };
        assert_eq!(receipt.sample(10, &marks), expected);
    }

    #[test]
    fn a_receipt_covers_only_counters_that_it_can_list() {
        let receipt = Receipt::of(0..4000, &window([10_000]), &window([]));
        assert_eq!(receipt.counters, 1809..1809 + MAX_MISSING as u64);
        let too_old = Receipt::of(0..100, &window([10_000]), &window([]));
        assert!(too_old.counters.is_empty());
    }

    proptest! {
        #[test]
        fn receipts_survive_encoding(first in 0..9000u64, count in 0..=MAX_COUNTERS, step in 1..50usize) {
            let opened = window((0..12_000).filter(|counter| counter % step as u64 != 1));
            let receipt = Receipt::of(first..first + count, &opened, &window((0..12_000).step_by(step + 90)));
            for message in [ReceiptMessage::Request(first..first + count), ReceiptMessage::Receipt(receipt)] {
                prop_assert_eq!(ReceiptMessage::parse(&message.to_bytes()), Some(message));
            }
        }

        #[test]
        fn any_bytes_are_refused_or_have_one_meaning(flag in 2..4u8, first: u64, count in 0..5000u16, rest in prop::collection::vec(0..4u8, 0..7)) {
            let bytes = [&[flag][..], &first.to_le_bytes(), &count.to_le_bytes(), &rest].concat();
            if let Some(message) = ReceiptMessage::parse(&bytes) {
                prop_assert_eq!(message.to_bytes(), bytes);
            }
        }
    }
}
