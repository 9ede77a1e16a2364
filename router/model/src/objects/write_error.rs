//! Errors when writing an object.

/// Why an object was not written.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum WriteError {
    /// The object is too long for a record.
    #[error("names, labels and ports together are too long for one record (about 700 characters)")]
    TooLarge,
    /// This node has too many records.
    #[error(
        "this host has too many objects (10,000 records, 4 MiB); use another host, and see: weft \
         status"
    )]
    Full,
    /// This node's records of later kinds have reached the limit of level 7. The text says which
    /// members hold the next level back.
    #[error("this host has no room for more rules, dotted names and service options (64 KiB) {0}")]
    HeldBack(String),
    /// Grants can't be removed.
    #[error("addresses that were granted to another node can't be taken back")]
    Permanent,
}
