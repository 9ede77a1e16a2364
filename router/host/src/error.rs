//! Errors of requests.

use std::fmt::{Debug, Display};

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use weft_core::node::CommandError;
use weft_model::ErrorKind;
use weft_model::control::ErrorBody;

/// Error response.
pub struct ApiError(pub CommandError);

impl ApiError {
    pub fn new(kind: ErrorKind, error: impl Into<String>) -> Self {
        Self(CommandError {
            kind,
            text: error.into(),
        })
    }

    pub fn invalid(cause: impl Display) -> Self {
        Self::new(ErrorKind::Invalid, cause.to_string())
    }

    pub fn conflict(cause: impl Display) -> Self {
        Self::new(ErrorKind::Conflict, cause.to_string())
    }

    pub(crate) fn internal(cause: impl Display) -> Self {
        Self::new(ErrorKind::Internal, cause.to_string())
    }
}

impl From<CommandError> for ApiError {
    fn from(error: CommandError) -> Self {
        Self(error)
    }
}

impl From<anyhow::Error> for ApiError {
    fn from(error: anyhow::Error) -> Self {
        Self::new(ErrorKind::Internal, format!("{error:#}"))
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = match self.0.kind {
            ErrorKind::Invalid => StatusCode::BAD_REQUEST,
            ErrorKind::NotFound => StatusCode::NOT_FOUND,
            ErrorKind::Conflict => StatusCode::CONFLICT,
            ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            ErrorKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        };

        (
            status,
            Json(ErrorBody {
                error: self.0.text,
                kind: self.0.kind,
            }),
        )
            .into_response()
    }
}

pub fn unexpected(reply: &impl Debug) -> ApiError {
    ApiError::new(ErrorKind::Internal, format!("unexpected reply: {reply:?}"))
}

/// Formats an error with its causes on a single line.
pub fn one_line(error: &anyhow::Error) -> String {
    let text = format!("{error:#}");
    text.split(['\n', '\r'])
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .collect::<Vec<_>>()
        .join("; ")
}
