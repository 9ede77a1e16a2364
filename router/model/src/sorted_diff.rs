//! Compares two sorted lists in one pass. Looking up ten thousand keys would take several times as
//! long.

use std::cmp::Ordering;

/// An item before and after a change.
pub type Change<T> = (Option<T>, Option<T>);

/// Returns the items that differ.
pub fn differing<T: PartialEq>(
    before: impl IntoIterator<Item = T>,
    now: impl IntoIterator<Item = T>,
    order: impl Fn(&T, &T) -> Ordering,
) -> Vec<Change<T>> {
    let mut before = before.into_iter().peekable();
    let mut now = now.into_iter().peekable();

    let mut changes = Vec::new();
    loop {
        let order = match (before.peek(), now.peek()) {
            (None, None) => return changes,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(old), Some(new)) => order(old, new),
        };

        let old = if order.is_le() { before.next() } else { None };
        let new = if order.is_ge() { now.next() } else { None };
        if old != new {
            changes.push((old, new));
        }
    }
}
