//! The containers of one host.

#![cfg_attr(
    test,
    allow(
        clippy::from_iter_instead_of_collect,
        reason = "tests may name the collection first"
    )
)]

mod attachment;
mod attachments;
#[cfg(test)]
#[path = "../../host/src/vectors.rs"]
#[expect(dead_code, reason = "attachments have no format in values.txt")]
mod vectors;

pub use attachment::{Attachment, Namespace, Origin, State};
pub use attachments::Attachments;
