//! Messages and streams of bytes over one pair of pipes.
//!
//! A frame is one byte for its kind, four for its length, and its content. A stream is compressed,
//! and counts only once its end has arrived.

use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};

use anyhow::{Result, bail};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use parking_lot::Mutex;
use serde::Serialize;

const MAX_FRAME: usize = 64 << 20;
/// Size of the frames of a stream.
const CHUNK: usize = 64 << 10;
/// Number of frames that are read ahead.
const QUEUE: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A request or its answer, in JSON.
    Message,
    Data,
    End,
    /// Shows that the sender is still there.
    Beat,
    /// A line for the user.
    Line,
}

const KINDS: [Kind; 5] = [Kind::Message, Kind::Data, Kind::End, Kind::Beat, Kind::Line];

#[derive(Clone)]
pub(super) struct Outgoing(Arc<Mutex<dyn Write + Send>>);

pub(super) struct Incoming(Receiver<(Kind, Vec<u8>)>);

impl Outgoing {
    pub(super) fn new(pipe: impl Write + Send + 'static) -> Self {
        Self(Arc::new(Mutex::new(pipe)))
    }

    pub(super) fn send(&self, kind: Kind, content: &[u8]) -> io::Result<()> {
        let length = u32::try_from(content.len()).map_err(io::Error::other)?;
        let mut pipe = self.0.lock();
        pipe.write_all(&[&[kind as u8][..], &length.to_be_bytes(), content].concat())?;
        pipe.flush()
    }

    pub(super) fn message(&self, value: &impl Serialize) -> Result<()> {
        Ok(self.send(Kind::Message, &serde_json::to_vec(value)?)?)
    }

    /// Sends what `produce` writes, and reports the size of each frame. After an error, the stream
    /// has no end.
    pub(super) fn stream(
        &self,
        report: impl FnMut(usize),
        produce: impl FnOnce(&mut dyn Write) -> Result<()>,
    ) -> Result<()> {
        let frames = BufWriter::with_capacity(
            CHUNK,
            Frames {
                outgoing: self,
                report,
            },
        );
        let mut encoder = GzEncoder::new(frames, Compression::fast());
        produce(&mut encoder)?;
        encoder.finish()?.flush()?;
        Ok(self.send(Kind::End, &[])?)
    }
}

struct Frames<'a, F> {
    outgoing: &'a Outgoing,
    report: F,
}

impl<F: FnMut(usize)> Write for Frames<'_, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.outgoing.send(Kind::Data, bytes)?;
        (self.report)(bytes.len());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn read_frame(pipe: &mut impl Read) -> Result<(Kind, Vec<u8>)> {
    let mut head = [0; 5];
    pipe.read_exact(&mut head)?;
    let [kind, length @ ..] = head;
    let length = usize::try_from(u32::from_be_bytes(length))?;
    let Some(&kind) = KINDS.get(usize::from(kind)).filter(|_| length <= MAX_FRAME) else {
        bail!("invalid frame");
    };

    let mut content = vec![0; length];
    pipe.read_exact(&mut content)?;
    Ok((kind, content))
}

impl Incoming {
    /// Reads in a thread, which calls `at_end` once the pipe has ended or failed.
    pub(super) fn new(
        mut pipe: impl Read + Send + 'static,
        at_end: impl FnOnce() + Send + 'static,
    ) -> Self {
        let (sender, receiver) = sync_channel(QUEUE);
        std::thread::spawn(move || {
            while let Ok(frame) = read_frame(&mut pipe) {
                if frame.0 != Kind::Beat && sender.send(frame).is_err() {
                    break;
                }
            }
            at_end();
        });
        Self(receiver)
    }

    /// Returns `None` at the end of the pipe.
    pub(super) fn next(&self) -> Option<(Kind, Vec<u8>)> {
        self.0.recv().ok()
    }

    /// Gives `consume` the next stream, and reads up to its end whatever that does.
    pub(super) fn stream<T>(&self, consume: impl FnOnce(&mut dyn Read) -> Result<T>) -> Result<T> {
        let mut stream = Stream {
            incoming: self,
            chunk: io::Cursor::default(),
            has_ended: false,
        };
        let result = consume(&mut GzDecoder::new(&mut stream));
        io::copy(&mut stream, &mut io::sink())?;
        result
    }
}

struct Stream<'a> {
    incoming: &'a Incoming,
    chunk: io::Cursor<Vec<u8>>,
    has_ended: bool,
}

impl Read for Stream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.chunk.read(buffer)?;
            if count > 0 || self.has_ended || buffer.is_empty() {
                return Ok(count);
            }
            match self.incoming.next() {
                Some((Kind::Data, bytes)) => self.chunk = io::Cursor::new(bytes),
                Some((Kind::End, _)) => self.has_ended = true,
                _ => return Err(io::Error::other("the transfer was interrupted")),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> (Outgoing, Incoming) {
        let (reader, writer) = io::pipe().unwrap();
        (Outgoing::new(writer), Incoming::new(reader, || ()))
    }

    #[test]
    fn message_follows_a_stream_that_was_not_read() {
        let (outgoing, incoming) = pair();
        outgoing
            .stream(drop, |to| Ok(to.write_all(&[7; 500_000])?))
            .unwrap();
        outgoing.send(Kind::Beat, &[]).unwrap();
        outgoing.message(&1).unwrap();

        incoming
            .stream(|from| Ok(from.read_exact(&mut [0; 3])?))
            .unwrap();
        assert_eq!(incoming.next(), Some((Kind::Message, b"1".to_vec())));
    }

    #[test]
    fn stream_of_a_failed_producer_does_not_count() {
        let (outgoing, incoming) = pair();
        let produce = |to: &mut dyn Write| {
            to.write_all(b"half")?;
            bail!("can't read")
        };
        outgoing.stream(drop, produce).unwrap_err();
        drop(outgoing);
        incoming
            .stream(|from| Ok(io::copy(from, &mut io::sink())?))
            .unwrap_err();
    }
}
