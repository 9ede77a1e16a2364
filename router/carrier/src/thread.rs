//! The packet threads and the TAP.

pub(crate) mod priority;
pub(crate) mod reception;
pub(crate) mod sender;
pub(crate) mod stream_reader;
pub(crate) mod tap;
pub(crate) mod threads;
