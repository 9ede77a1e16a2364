//! Runs of datagrams, as the packet path passes them to sockets.

/// Datagrams of equal length that one system call sends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run<'a> {
    /// The concatenated datagrams.
    pub(crate) bytes: &'a [u8],
    /// Length of each datagram. The last one may be shorter.
    pub(crate) stride: usize,
    /// Traffic class and ECN field of the outer headers.
    pub(crate) tos: u8,
}

impl<'a> Run<'a> {
    /// Creates a run of a single datagram with an empty traffic class.
    pub(crate) fn of_one(datagram: &'a [u8]) -> Self {
        Run {
            bytes: datagram,
            stride: datagram.len(),
            tos: 0,
        }
    }

    /// Whether the run has more than one datagram.
    pub(crate) fn is_many(&self) -> bool {
        self.bytes.len() > self.stride
    }
}

/// How a run was sent.
#[derive(Debug)]
pub(crate) enum Sent {
    Whole,
    /// Datagram by datagram, because the kernel refused to segment the run.
    OneByOne,
}

/// How far a send queue exceeds its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fill {
    Normal,
    /// Only small packets fit.
    High,
    Full,
}
