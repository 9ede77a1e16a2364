//! Divides a list among several questions to other members.

/// Keeps the order. An item that is larger than `limit` gets a portion of its own.
pub(crate) fn divide<T>(
    items: impl IntoIterator<Item = T>,
    limit: usize,
    size_of: impl Fn(&T) -> usize,
) -> Vec<Vec<T>> {
    let mut portions: Vec<Vec<T>> = Vec::new();
    let mut size = 0;
    for item in items {
        let own = size_of(&item);
        size += own;
        match portions.last_mut() {
            Some(last) if size <= limit => last.push(item),
            _ => {
                size = own;
                portions.push(vec![item]);
            }
        }
    }
    portions
}
