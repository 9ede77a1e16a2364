//! Reasons why a health check fails. Their texts are stored in records, and shown on all hosts.

use std::io;

use hyper::StatusCode;

use crate::publish::proxied::ConnectError;
use crate::system::http::BodyError;

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("no answer within {millis} ms")]
    Timeout { millis: u32 },
    #[error("weft on its host does not support the check {0}; upgrade it")]
    Unsupported(String),
    #[error("the daemon is stopping")]
    Stopping,

    #[error("the service has no TCP port")]
    NoPort,
    #[error("port {port}: {error}")]
    Connect { port: u16, error: io::Error },
    #[error(transparent)]
    Proxied(#[from] ConnectError),
    #[error("the server accepts no more connections")]
    BacklogFull,

    #[error(transparent)]
    ServerName(#[from] tokio_rustls::rustls::pki_types::InvalidDnsNameError),
    #[error("TLS failed: {0}")]
    Tls(io::Error),

    #[error("can't request {path}: {error}")]
    HttpRequest {
        path: String,
        error: hyper::http::Error,
    },
    #[error("no valid HTTP response: {0}")]
    HttpResponse(#[from] hyper::Error),
    #[error("status {0}")]
    HttpStatus(StatusCode),

    #[error("can't check {service}: {error}")]
    GrpcRequest {
        service: String,
        error: hyper::http::Error,
    },
    #[error("no valid gRPC response: {0}")]
    GrpcResponse(BodyError),
    #[error("status NOT_SERVING")]
    NotServing,
    #[error("status is not SERVING")]
    UnknownServingStatus,
    #[error("the server does not implement grpc.health.v1.Health")]
    GrpcUnimplemented,
    #[error("the server does not know the service \"{0}\"")]
    GrpcUnknownService(String),
    #[error("gRPC status {0}")]
    GrpcStatus(String),

    #[error("the container was not started by an engine")]
    NoEngine,
    #[error("neither docker nor podman knows the container")]
    UnknownToEngines,
    #[error("the engine has no health check for this container; add one with --health-cmd")]
    NoEngineCheck,
    #[error("{0}")]
    EngineStatus(String),
    #[error("{status}: {output}")]
    EngineOutput { status: String, output: String },
}

impl Failure {
    /// Whether the backend itself has answered the check with no.
    pub(super) fn is_answer(&self) -> bool {
        matches!(
            self,
            Self::HttpStatus(_)
                | Self::NotServing
                | Self::UnknownServingStatus
                | Self::GrpcUnimplemented
                | Self::GrpcUnknownService(_)
                | Self::GrpcStatus(_)
        )
    }
}
