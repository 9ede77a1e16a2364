//! Order of the events of several hosts, whose clocks may have jumped.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use weft_model::events::Event;

/// Orders each host's events by their numbers, and interleaves the hosts by time. An event can't be
/// later than its host's next one, whatever the clock said.
pub(super) fn merge(mut events: Vec<Event>) -> Vec<Event> {
    events.sort_by_key(|event| Reverse(event.seq));

    let mut next_times = BTreeMap::new();
    let mut ordered = BTreeMap::new();
    for (index, event) in events.into_iter().enumerate() {
        let time = next_times.entry(event.node_id.clone()).or_insert(u64::MAX);
        *time = event.time_ms.min(*time);
        ordered.insert((*time, Reverse(index)), event);
    }
    ordered.into_values().collect()
}
