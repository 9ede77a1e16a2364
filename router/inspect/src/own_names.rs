//! Replaces the names that weft has generated for the networks of Compose projects.

use weft_model::view::View;

/// `text` must have no command, because those need the cluster's names.
pub(crate) fn with_own_names(view: &View, text: &str) -> String {
    let is_boundary = |c: char| !c.is_ascii_alphanumeric() && c != '-';
    let pieces = text.split_inclusive(is_boundary).map(|piece| {
        let word = piece.trim_end_matches(is_boundary);
        match view.compose_name_of(word) {
            Some(name) => name + &piece[word.len()..],
            None => piece.to_owned(),
        }
    });
    pieces.collect()
}
