//! The events of a watch.

use hyper::StatusCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use weft_host::system::http::Lines;

use super::error::{RequestError, Status};
use super::server::Server;
use crate::objects::{Object, Unread};

/// A change of a collection.
#[derive(Debug)]
pub(crate) enum Event<T> {
    /// The object was created or changed.
    Stored(T),
    Deleted(T),
    /// Nothing has changed until this resource version.
    Bookmark(String),
}

#[derive(Deserialize)]
#[serde(tag = "type", content = "object", rename_all = "UPPERCASE")]
enum RawEvent<T> {
    Added(T),
    Modified(T),
    Deleted(T),
    Bookmark(Object<Unread>),
    Error(Status),
}

/// A running watch.
pub(crate) struct Events {
    pub(super) lines: Lines,
    pub(super) server: Server,
}

impl Events {
    /// Returns `None` when the server ends the watch. If the resource version is too old, the error
    /// has the status 410 (Gone).
    pub(crate) async fn next<T: DeserializeOwned>(
        &mut self,
    ) -> Result<Option<Event<T>>, RequestError> {
        let line = self.lines.next().await;
        let Some(line) = line.map_err(|error| self.server.read_failure(error))? else {
            return Ok(None);
        };

        match serde_json::from_slice(&line)? {
            RawEvent::Added(object) | RawEvent::Modified(object) => Ok(Some(Event::Stored(object))),
            RawEvent::Deleted(object) => Ok(Some(Event::Deleted(object))),
            RawEvent::Bookmark(object) => {
                Ok(Some(Event::Bookmark(object.metadata.resource_version)))
            }
            RawEvent::Error(status) => {
                let code = StatusCode::from_u16(status.code);
                Err(status.into_error(code.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), None))
            }
        }
    }
}
