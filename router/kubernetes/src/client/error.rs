//! Failures of requests, and which of them are worth another attempt.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use hyper::{Method, StatusCode};
use serde::Deserialize;

/// Most repetitions of a request at the server's demand, as in client-go.
const MAX_RETRIES: u32 = 10;
/// Most repetitions after a lost connection. client-go has 10, but weft's callers try again by
/// themselves, and should learn of an outage soon.
const MAX_RECONNECTS: u32 = 2;

#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("can't read {}: {error}", path.display())]
    Account { path: PathBuf, error: io::Error },
    #[error("the API server's address is unknown outside of a pod; write it to {}", .0.display())]
    NoServer(PathBuf),
    #[error("\"{0:.100}\" is no address of an API server; write it as https://HOST:PORT")]
    InvalidServer(String),
    /// The server accepts no TCP connection.
    #[error(
        "no answer from the API server at {0}; if that is a ClusterIP, check that kube-proxy \
         runs on this node"
    )]
    Unreachable(String),
    #[error(
        "the API server at {0} is silent on an open connection; check it and its load balancer"
    )]
    Silent(String),
    /// The connection ended before the answer did.
    #[error("lost the connection to the API server at {server}: {why}")]
    Lost { server: String, why: String },
    #[error("can't use the API server at {server}: {why}")]
    Connection { server: String, why: String },
    #[error("the API server answers {status}: {message:.300}")]
    Refused {
        status: StatusCode,
        message: String,
        /// How long the server wants the client to wait.
        retry_after: Option<Duration>,
    },
    #[error("can't decode the API server's answer: {0}")]
    Undecodable(#[from] serde_json::Error),
}

impl RequestError {
    /// Whether the server has answered with this status.
    pub fn is(&self, wanted: StatusCode) -> bool {
        matches!(self, Self::Refused { status, .. } if *status == wanted)
    }

    /// Returns the pause that an overloaded or stopping server demands.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Refused {
                status,
                retry_after,
                ..
            } if *status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error() => {
                *retry_after
            }
            _ => None,
        }
    }

    /// Returns the pause before the request is sent again, or `None` if it has failed.
    pub(super) fn retry_delay(&self, method: &Method, retries: u32) -> Option<Duration> {
        match self {
            // A write may have had its effect.
            Self::Lost { .. } if method == Method::GET && retries < MAX_RECONNECTS => {
                Some(Duration::from_millis(100))
            }
            _ => self.retry_after().filter(|_| retries < MAX_RETRIES),
        }
    }
}

/// The body of a failure.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    pub(super) code: u16,
    message: String,
    details: Option<Details>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Details {
    retry_after_seconds: Option<u32>,
}

impl Status {
    /// Proxies, and the API server when it throttles, answer with plain text.
    pub(super) fn parse(body: &[u8]) -> Self {
        serde_json::from_slice(body).unwrap_or_else(|_| {
            let text = String::from_utf8_lossy(body);
            let line = text.lines().next().unwrap_or_default();
            Self {
                message: line.replace(char::is_control, " "),
                ..Self::default()
            }
        })
    }

    /// `header` has the seconds of `Retry-After`.
    pub(super) fn into_error(self, status: StatusCode, header: Option<u32>) -> RequestError {
        let seconds = header.or_else(|| self.details?.retry_after_seconds);
        RequestError::Refused {
            status,
            message: self.message,
            retry_after: seconds.map(|seconds| Duration::from_secs(seconds.into())),
        }
    }
}
