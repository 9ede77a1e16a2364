//! Text that comes from other hosts.

/// Removes control characters from another host's text, which could manipulate a terminal.
pub fn clean(text: &mut String) {
    text.retain(|c| !c.is_control());
}

/// Like [`clean`], by value.
pub fn plain(mut text: String) -> String {
    clean(&mut text);
    text
}
