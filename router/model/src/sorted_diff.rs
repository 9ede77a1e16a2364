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
    let (mut before, mut now) = (before.into_iter().peekable(), now.into_iter().peekable());
    let mut all = Vec::new();
    loop {
        let order = match (before.peek(), now.peek()) {
            (None, None) => return all,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(old), Some(new)) => order(old, new),
        };
        let old = before.next_if(|_| order.is_le());
        let new = now.next_if(|_| order.is_ge());
        if old != new {
            all.push((old, new));
        }
    }
}
