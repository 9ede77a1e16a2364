//! Errors with the codes of the CNI specification.

use serde_json::{Value, json};

use weft_model::ErrorKind;

use crate::container_request::RequestError;
use crate::socket::Failure;
use crate::version::Version;

/// CNI's error codes. Those from 100 on are weft's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    Version = 1,
    /// The container is unknown or gone.
    UnknownContainer = 3,
    /// An environment variable (CNI_COMMAND, CNI_CONTAINERID, …) is invalid.
    Environment = 4,
    /// An I/O error, or an error of the kernel.
    Io = 5,
    /// The input can't be decoded.
    Decode = 6,
    /// The network configuration is invalid.
    Config = 7,
    /// The problem is temporary: the runtime should try again.
    TryAgainLater = 11,
    /// For STATUS: ADD is not possible now.
    NotAvailable = 50,
    /// weft's own: something is already in use, or differs from how it was created.
    Conflict = 100,
    /// weft's own: daemon and plugin have incompatible versions.
    Daemon = 101,
}

/// An error for the runtime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CniError {
    pub(crate) code: Code,
    /// One-line message for users.
    pub(crate) text: String,
}

impl CniError {
    pub(crate) fn new(code: Code, text: impl Into<String>) -> Self {
        Self {
            code,
            text: text.into(),
        }
    }

    /// Returns the JSON for the runtime.
    pub(crate) fn json(&self, version: Version) -> Value {
        json!({ "cniVersion": version.name(), "code": self.code as u32, "msg": self.text })
    }
}

impl From<RequestError> for CniError {
    fn from(error: RequestError) -> Self {
        Self::new(Code::Config, error.to_string())
    }
}

impl From<Failure> for CniError {
    fn from(failure: Failure) -> Self {
        let code = match &failure {
            Failure::Unavailable(_) => Code::TryAgainLater,
            Failure::Incompatible(_) => Code::Daemon,
            Failure::Refused(body) => match body.kind {
                ErrorKind::Invalid => Code::Config,
                ErrorKind::NotFound => Code::UnknownContainer,
                ErrorKind::Conflict => Code::Conflict,
                ErrorKind::Unavailable => Code::TryAgainLater,
                ErrorKind::Internal => Code::Io,
            },
        };
        Self::new(code, failure.to_string())
    }
}
