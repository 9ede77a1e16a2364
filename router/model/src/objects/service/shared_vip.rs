//! Gives the published ports of containers their ports on the virtual address that they share.
//!
//! A port keeps the host's number there if it can. Only then is a range a single rule. The other
//! ports *move* to free numbers.

use std::collections::BTreeMap;

use super::ports::MAX_MOVED;
use super::{ContainerPorts, ServicePort, Span};
use crate::Proto;
use crate::digest::short_hash;

/// Ports move to the kernel's range for outgoing connections, which few containers publish.
const MOVED_FIRST: u16 = 32_768;
const MOVED_COUNT: u64 = 28_000;

/// Ports in use: the last port of each range by its first one.
#[derive(Default)]
pub(super) struct SharedVip(BTreeMap<(Proto, u16), u16>);

impl SharedVip {
    /// Takes the host's numbers, except for those in use or in `avoided`. Adds the parts that have
    /// got them to `placed`, and returns the other parts.
    pub(super) fn keep_numbers(
        &mut self,
        ports: ContainerPorts,
        mut avoided: Vec<Span>,
        placed: &mut Vec<ServicePort>,
    ) -> Vec<ContainerPorts> {
        let wanted = ports.span();
        avoided.extend(self.overlapping(wanted));

        let free = wanted.without(avoided);
        for &span in &free {
            self.0.insert((span.proto, span.first), span.last);
            placed.push(ports.part(span).behind(span.first));
        }
        let rest = wanted.without(free).into_iter();
        rest.map(|span| ports.part(span)).collect()
    }

    /// Takes other numbers. They depend on `owner`, so that they stay when other containers come
    /// and go. Returns `None` if none are free, or if the range would need too many rules.
    pub(super) fn relocate(&mut self, ports: ContainerPorts, owner: &str) -> Option<ServicePort> {
        if ports.count > MAX_MOVED {
            return None;
        }

        let offset = short_hash(&format!("{owner} {ports}")) % MOVED_COUNT;
        let starts = [MOVED_FIRST + offset as u16, u16::MAX - ports.count];
        let span = starts
            .into_iter()
            .find_map(|first| self.free_below(Span::new(ports.proto, first, ports.count)))?;
        self.0.insert((span.proto, span.first), span.last);
        Some(ports.behind(span.first))
    }

    /// Returns these ports if they are free, and otherwise the next free ones below them.
    fn free_below(&self, mut span: Span) -> Option<Span> {
        while let Some(used) = self.overlapping(span).next() {
            let first = used.first.checked_sub(span.count());
            span = Span::new(span.proto, first.filter(|first| *first > 0)?, span.count());
        }
        Some(span)
    }

    /// Returns the ranges in use that overlap these ports, the highest first.
    fn overlapping(&self, span: Span) -> impl Iterator<Item = Span> {
        let below = self.0.range((span.proto, 0)..=(span.proto, span.last));
        below
            .rev()
            .map(|(&(proto, first), &last)| Span { proto, first, last })
            .take_while(move |used| used.last >= span.first)
    }
}
