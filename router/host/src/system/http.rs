//! weft's HTTP client. Each request has its own connection, which the caller opens: a Unix socket,
//! TCP or TLS. The caller also sets the timeout.

use http_body_util::{BodyExt, Collected, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::{http1, http2};
use hyper::upgrade::Upgraded;
use hyper::{HeaderMap, Request, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;

use super::silence::{Silence, Silent};

/// Sends a request with HTTP/1.1, and waits for the head of the response.
pub async fn send(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Bytes>,
) -> hyper::Result<Response> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let mut task = JoinSet::new();
    task.spawn(connection.with_upgrades());

    let message = sender.send_request(request.map(Full::new)).await?;
    Ok(Response {
        message,
        silence: None,
        _connection: task,
    })
}

/// Like [`send`], with HTTP/2.
pub(crate) async fn send_http2(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Bytes>,
) -> hyper::Result<Response> {
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    let mut task = JoinSet::new();
    task.spawn(connection);

    let message = sender.send_request(request.map(Full::new)).await?;
    Ok(Response {
        message,
        silence: None,
        _connection: task,
    })
}

/// A response whose body is not read yet. Dropping it closes the connection.
pub struct Response {
    message: hyper::Response<Incoming>,
    silence: Option<Silence>,
    _connection: JoinSet<hyper::Result<()>>,
}

/// The body is longer than the limit, or the connection failed before its end.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct BodyError(Box<dyn std::error::Error + Send + Sync>);

impl Response {
    pub fn status(&self) -> StatusCode {
        self.message.status()
    }

    pub fn headers(&self) -> &HeaderMap {
        self.message.headers()
    }

    /// Reads the whole body with its trailers.
    pub async fn read_body(&mut self, max_bytes: usize) -> Result<Collected<Bytes>, BodyError> {
        let body = Limited::new(self.message.body_mut(), max_bytes);
        body.collect().await.map_err(BodyError)
    }

    /// Makes [`Self::read_data`] and [`Self::lines`] fail if the server is silent for too long.
    pub fn with_limit(mut self, silence: Silence) -> Self {
        self.silence = Some(silence);
        self
    }

    /// Reads the whole body without its trailers.
    pub async fn read_data(&mut self, max_bytes: usize) -> Result<Vec<u8>, ReadError> {
        let mut body = Vec::new();
        while let Some(data) = self.next_data().await? {
            if body.len() + data.len() > max_bytes {
                return Err(ReadError::TooLong(max_bytes));
            }
            body.extend_from_slice(&data);
        }
        Ok(body)
    }

    /// Returns `None` at the end of the body.
    async fn next_data(&mut self) -> Result<Option<Bytes>, ReadError> {
        let frame = self.message.body_mut().frame();
        let frame = match &mut self.silence {
            Some(silence) => silence.read(frame).await?,
            None => frame.await,
        };
        let frame = frame.transpose()?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }

    /// Reads a body that has no end, line by line.
    pub fn lines(self, max_line_bytes: usize) -> Lines {
        Lines {
            response: self,
            buffer: Vec::new(),
            max_line_bytes,
        }
    }

    /// Takes over the connection after the status 101 (Switching Protocols).
    pub async fn upgrade(mut self) -> hyper::Result<Upgraded> {
        hyper::upgrade::on(&mut self.message).await
    }
}

pub struct Lines {
    response: Response,
    /// Received bytes that were not returned yet.
    buffer: Vec<u8>,
    max_line_bytes: usize,
}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("a message has more than {0} bytes")]
    TooLong(usize),
    #[error(transparent)]
    Silent(#[from] Silent),
    #[error(transparent)]
    Connection(#[from] hyper::Error),
}

impl Lines {
    /// Returns the next complete line, or `None` if the server has ended the body.
    ///
    /// Cancel safety: data that was read is kept for the next call.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, ReadError> {
        let mut searched = 0;
        loop {
            let unsearched = &self.buffer[searched..];
            if let Some(end) = unsearched.iter().position(|byte| *byte == b'\n') {
                return Ok(Some(self.buffer.drain(..=searched + end).collect()));
            }
            searched = self.buffer.len();
            if searched > self.max_line_bytes {
                return Err(ReadError::TooLong(self.max_line_bytes));
            }

            let Some(data) = self.response.next_data().await? else {
                return Ok(None);
            };
            self.buffer.extend_from_slice(&data);
        }
    }
}
