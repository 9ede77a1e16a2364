//! DNS messages in a TCP stream: each follows its length in two bytes (RFC 1035 §4.2.2).

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Reads one message. Returns `None` at the end of the stream, or if the message is longer than
/// `max_length`.
pub(crate) async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    max_length: u16,
) -> io::Result<Option<Vec<u8>>> {
    let length = match stream.read_u16().await {
        Ok(length) if length <= max_length => length,
        Ok(_) => return Ok(None),
        Err(end) if end.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut message = vec![0; usize::from(length)];
    stream.read_exact(&mut message).await?;
    Ok(Some(message))
}

pub(crate) async fn write(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    // A single write, so that length and message leave in one segment.
    stream
        .write_all(&[&length.to_be_bytes(), bytes].concat())
        .await
}
