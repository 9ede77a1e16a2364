//! Splits a TCP stream into datagrams, each preceded by its length.

use weft_model::wire::{MAX_STREAMED, STREAM_HEAD};

use crate::packet::run::Run;

/// The length is impossible: the stream carries something else, or the reader has lost its
/// position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InvalidLength;

/// Returns the length of the first datagram in `bytes`, without its header. `None` if it is
/// incomplete.
pub(crate) fn first(bytes: &[u8]) -> Result<Option<usize>, InvalidLength> {
    let Some(head) = bytes.first_chunk::<STREAM_HEAD>() else {
        return Ok(None);
    };

    let len = usize::from(u16::from_be_bytes(*head));
    match len {
        0 => Err(InvalidLength),
        1..=MAX_STREAMED => Ok((bytes.len() - STREAM_HEAD >= len).then_some(len)),
        _ => Err(InvalidLength),
    }
}

/// Returns the datagrams of a run with their headers, or `None` if they are too long.
pub(crate) fn with_headers(
    run: Run<'_>,
) -> Option<impl Iterator<Item = ([u8; STREAM_HEAD], &[u8])>> {
    let fits = run.stride <= MAX_STREAMED && run.stride > 0;
    fits.then(|| {
        run.bytes
            .chunks(run.stride)
            .map(|datagram| ((datagram.len() as u16).to_be_bytes(), datagram))
    })
}

/// Returns the length of a run with its headers.
pub(crate) fn length(run: Run<'_>) -> usize {
    run.bytes.len() + run.bytes.len().div_ceil(run.stride.max(1)) * STREAM_HEAD
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_of(bytes: &[u8], stride: usize) -> Run<'_> {
        Run {
            bytes,
            stride,
            tos: 0,
        }
    }

    fn framed(run: Run<'_>) -> Vec<u8> {
        let heads = with_headers(run).unwrap();
        heads
            .flat_map(|(head, d)| [&head[..], d].concat())
            .collect()
    }

    #[test]
    fn datagrams_are_found_wherever_the_stream_is_split() {
        let bytes: Vec<u8> = (0..=250).collect();
        let stream = framed(run_of(&bytes, 100));
        assert_eq!(stream.len(), length(run_of(&bytes, 100)));
        for cut in 0..stream.len() {
            let (mut at, mut found) = (0, Vec::new());
            for end in [cut, stream.len()] {
                while let Some(len) = first(&stream[at..end]).unwrap() {
                    found.push(stream[at + STREAM_HEAD..at + STREAM_HEAD + len].to_vec());
                    at += STREAM_HEAD + len;
                }
            }
            let sent: Vec<_> = bytes.chunks(100).map(<[u8]>::to_vec).collect();
            assert_eq!(found, sent, "cut at {cut}");
        }
    }

    #[test]
    fn impossible_lengths_are_refused_immediately() {
        assert_eq!(first(&[0, 0]), Err(InvalidLength));
        let max = (MAX_STREAMED as u16).to_be_bytes();
        assert_eq!(first(&max), Ok(None));
        let more = (MAX_STREAMED as u16 + 1).to_be_bytes();
        assert_eq!(first(&more), Err(InvalidLength));
        // Other protocols begin with letters, or with a TLS record.
        assert_eq!(first(b"GET / HTTP/1.1\r\n"), Err(InvalidLength));
        assert_eq!(first(b"HTTP/1.1 400"), Err(InvalidLength));
        assert!(with_headers(run_of(&[0; MAX_STREAMED + 1], MAX_STREAMED + 1)).is_none());
    }
}
