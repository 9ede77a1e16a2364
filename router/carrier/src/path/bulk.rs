//! Lets requests overtake bulk transfers. A stream that is faster than encryption keeps its whole
//! window in the TAP's ring, where all other packets wait behind it. So its large frames are moved
//! to this queue, and small frames of other flows are sent first. That costs up to a fifth of the
//! throughput, so it happens only while there are such frames.
//!
//! INVARIANT: the frames of one flow stay in order.

use std::collections::VecDeque;

use crate::packet::inner;
use crate::packet::vnet::FRAME_HEAD;

/// Largest frame of a TAP in bytes: headers and an IPv6 packet.
const MAX_FRAME: usize = 24 + 40 + 65_535;
/// Longest frame that may overtake others, in bytes.
const MAX_SMALL: usize = 4096;
/// Maximum number of queued frames. They have room for TCP's default send buffer of 4 MiB.
const MAX_QUEUED: usize = 128;
/// Number of large frames that pass through the queue after a request has met one: about a second
/// at 2 Gbit/s.
const ACTIVE_FRAMES: u32 = 4096;
/// Number of bulk transfers that are remembered.
const BULK_FLOWS: usize = 256;

struct Queued {
    flow: u32,
    len: usize,
    buffer: Box<[u8]>,
}

/// Frames of bulk transfers that were read from the TAP.
pub(crate) struct BulkQueue {
    queued: VecDeque<Queued>,
    /// Buffer for the next frame.
    next: Box<[u8]>,
    /// The last one is reused first, because it may still be in the processor's cache.
    free: Vec<Box<[u8]>>,
    /// Hash table of flows with large frames.
    bulk_flows: [u32; BULK_FLOWS],
    /// Whether a large frame was read in this round.
    has_read_large: bool,
    /// Number of further large frames that are queued.
    active_for: u32,
}

impl BulkQueue {
    pub(crate) fn new() -> Self {
        Self {
            queued: VecDeque::new(),
            next: new_buffer(),
            free: Vec::new(),
            bulk_flows: [0; BULK_FLOWS],
            has_read_large: false,
            active_for: 0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }

    /// Returns the buffer to read the next frame into, unless queued frames must be sent first.
    pub(crate) fn buffer(&mut self) -> Option<&mut [u8]> {
        let has_room = self.active_for > 0 && self.queued.len() < MAX_QUEUED;
        (self.is_empty() || has_room).then_some(&mut self.next)
    }

    /// Queues the frame of this length in [`Self::buffer`], or returns it if it need not wait.
    pub(crate) fn push(&mut self, len: usize) -> Option<&mut [u8]> {
        let Some(flow) = self.waiting_flow(len) else {
            return Some(&mut self.next[..len]);
        };

        let buffer = std::mem::replace(&mut self.next, self.free.pop().unwrap_or_else(new_buffer));
        self.queued.push_back(Queued { flow, len, buffer });
        None
    }

    /// Returns the flow of the new frame, if it must wait.
    fn waiting_flow(&mut self, len: usize) -> Option<u32> {
        if len <= MAX_SMALL && self.is_empty() && !self.has_read_large {
            return None;
        }

        let flow = flow_of(&self.next[..len])?;
        let known = &mut self.bulk_flows[flow as usize % BULK_FLOWS];
        if len > MAX_SMALL {
            *known = flow;
            self.has_read_large = true;
            self.active_for = self.active_for.checked_sub(1)?;
            return Some(flow);
        }

        // A small frame outside the bulk transfers is a request.
        if *known != flow {
            self.active_for = ACTIVE_FRAMES;
        }
        self.queued
            .iter()
            .any(|queued| queued.flow == flow)
            .then_some(flow)
    }

    /// Ends a round of reading, and removes the oldest frame.
    pub(crate) fn pop(&mut self) -> Option<&mut [u8]> {
        self.has_read_large = false;
        let Queued { len, buffer, .. } = self.queued.pop_front()?;
        self.free.push(std::mem::replace(&mut self.next, buffer));
        Some(&mut self.next[..len])
    }

    /// Frees the memory of the last transfer.
    pub(crate) fn shrink(&mut self) {
        self.free.truncate(1);
    }
}

fn new_buffer() -> Box<[u8]> {
    vec![0; MAX_FRAME].into_boxed_slice()
}

fn flow_of(frame: &[u8]) -> Option<u32> {
    let packet = frame.get(FRAME_HEAD..)?;
    Some(inner::header(packet).ok()?.flow(packet))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::packet::inner::tests::ip;

    const SMALL: usize = 100;
    const LARGE: usize = 9000;

    /// Pushes a frame that ends with its flow and number. Returns whether it is sent at once.
    fn push(queue: &mut BulkQueue, flow: u8, number: u8, len: usize) -> bool {
        let packet = ip([10, 0, 0, flow].into(), [10, 0, 1, 1].into(), 17, &[0; 8]);
        let buffer = queue.buffer().unwrap();
        buffer[FRAME_HEAD..][..packet.len()].copy_from_slice(&packet);
        buffer[len - 2..len].copy_from_slice(&[flow, number]);
        queue.push(len).is_some()
    }

    fn pop(queue: &mut BulkQueue) -> Option<[u8; 2]> {
        queue.pop()?.last_chunk().copied()
    }

    #[test]
    fn streams_alone_are_not_queued() {
        let mut queue = BulkQueue::new();
        for (flow, len) in [(1, LARGE), (2, LARGE), (1, SMALL), (2, LARGE)] {
            assert!(push(&mut queue, flow, 0, len));
        }
    }

    #[test]
    fn a_stream_is_queued_for_a_while_after_a_request() {
        let mut queue = BulkQueue::new();
        assert!(push(&mut queue, 1, 0, LARGE) && push(&mut queue, 2, 0, SMALL));
        assert!(!push(&mut queue, 1, 1, LARGE) && !push(&mut queue, 1, 2, SMALL));
        assert!(push(&mut queue, 2, 1, SMALL));
        assert_eq!(
            [(); 3].map(|()| pop(&mut queue)),
            [Some([1, 1]), Some([1, 2]), None]
        );
        for _ in 0..ACTIVE_FRAMES {
            if queue.buffer().is_none() {
                queue.pop();
            }
            assert!(!push(&mut queue, 1, 0, LARGE));
        }
        for _ in 0..MAX_QUEUED {
            assert!(queue.buffer().is_none() && queue.pop().is_some());
        }
        assert!(push(&mut queue, 1, 0, LARGE));
    }

    proptest! {
        #[test]
        fn each_flow_arrives_whole_and_in_order(steps in prop::collection::vec((0..4u8, any::<bool>(), 0..8), 0..255)) {
            let (mut queue, mut read, mut sent) = (BulkQueue::new(), Vec::new(), Vec::new());
            for (number, (flow, is_large, dice)) in (0..=u8::MAX).zip(steps) {
                if dice == 0 || queue.buffer().is_none() {
                    sent.extend(pop(&mut queue));
                }
                read.push([flow, number]);
                if push(&mut queue, flow, number, if is_large && flow > 0 { LARGE } else { SMALL }) {
                    sent.push([flow, number]);
                }
            }
            sent.extend(std::iter::from_fn(|| pop(&mut queue)));
            sent.sort_by_key(|[flow, _]| *flow);
            read.sort_unstable();
            prop_assert_eq!(sent, read);
        }
    }
}
