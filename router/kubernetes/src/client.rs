//! A client of Kubernetes' API server, with the credentials of a service account.
//!
//! It follows client-go's rules for retries (`rest/with_retry.go`), pages (`tools/pager`) and
//! compression. An answer may take any time while bytes arrive.

mod error;
mod events;
mod server;

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use flate2::read::GzDecoder;
use hyper::body::Bytes;
use hyper::header::{
    ACCEPT, ACCEPT_ENCODING, AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, HOST, RETRY_AFTER,
    USER_AGENT,
};
use hyper::http::request::Builder;
use hyper::{Method, Request, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;
use weft_host::system::http::{self, ReadError, Response};
use weft_host::system::silence::Silence;
use weft_model::Backoff;

pub use self::error::RequestError;
use self::error::Status;
pub(crate) use self::events::{Event, Events};
use self::server::{Server, server_of_pod};

/// Where kubelet puts the files of a pod's service account.
pub const POD_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Longest time for which weft pauses at the server's demand.
pub(crate) const MAX_RETRY_AFTER: Duration = Duration::from_secs(30);
/// Number of objects in one answer of a list.
const PAGE_SIZE: usize = 200;
/// Longest object in bytes. etcd stores at most 1.5 MiB, and JSON is longer.
const MAX_OBJECT: usize = 8 << 20;
const MAX_ANSWER: usize = 64 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// Limit for TCP's handshake, and for that of TLS.
    pub(crate) connect: Duration,
    /// Limit for the time without a byte of an answer that is due. A busy server queues a request
    /// for up to 15 seconds.
    pub(crate) silence: Duration,
    /// Duration of a watch, to which up to a quarter is added at random. With `silence`, a watch
    /// that hangs is replaced within 45 seconds.
    pub(crate) watch: Duration,
    /// Duration of a watch after a failure. Its end shows that the failure is over.
    pub(crate) trial_watch: Duration,
    /// A watch that ends sooner has failed.
    pub(crate) min_watch: Duration,
    /// How long a collection may be without a working watch before weft warns.
    pub(crate) overdue: Duration,
    /// Pauses between failed watches. client-go's grow to a minute, but new pods wait for these.
    pub(crate) retries: Backoff,
}

impl Timing {
    pub(crate) const DEFAULT: Self = Self {
        connect: Duration::from_secs(10),
        silence: Duration::from_secs(20),
        watch: Duration::from_secs(20),
        trial_watch: Duration::from_secs(2),
        min_watch: Duration::from_secs(1),
        overdue: Duration::from_secs(5),
        retries: Backoff::new(Duration::from_millis(500), Duration::from_secs(5)),
    };
}

/// All objects of a collection.
#[derive(Debug)]
pub struct List<T> {
    pub items: Vec<T>,
    /// Resource version at which a watch continues.
    pub version: String,
}

#[derive(Deserialize)]
struct Page<T> {
    items: Option<Vec<T>>,
    metadata: PageMetadata,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PageMetadata {
    resource_version: String,
    r#continue: String,
}

/// Each request has its own connection.
#[derive(Clone, Debug)]
pub struct ApiClient {
    /// Directory with the files `token` and `ca.crt`, and outside of a pod also `server`. They are
    /// read for each request, because kubelet replaces them.
    account: PathBuf,
    pub(crate) timing: Timing,
}

impl ApiClient {
    pub fn new(account: &Path) -> Self {
        Self {
            account: account.to_owned(),
            timing: Timing::DEFAULT,
        }
    }

    /// Returns the namespace of the pod in which this process runs.
    pub async fn own_namespace(&self) -> Result<String, RequestError> {
        self.read("namespace").await
    }

    /// Reads one object.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, RequestError> {
        self.call(Method::GET, path, None).await
    }

    /// Applies a JSON merge patch (RFC 7386), and returns the changed object.
    pub async fn patch(&self, path: &str, patch: &Value) -> Result<Value, RequestError> {
        let body = ("application/merge-patch+json", patch);
        self.call(Method::PATCH, path, Some(body)).await
    }

    /// Like [`Self::patch`], but merges lists by their keys, such as conditions by their type.
    pub async fn patch_lists(&self, path: &str, patch: &Value) -> Result<Value, RequestError> {
        let body = ("application/strategic-merge-patch+json", patch);
        self.call(Method::PATCH, path, Some(body)).await
    }

    /// Reads all pages of a collection. `path` may have a query.
    pub async fn list<T: DeserializeOwned>(&self, path: &str) -> Result<List<T>, RequestError> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let mut items = Vec::new();
        let mut next = String::new();
        loop {
            let query = format!("limit={PAGE_SIZE}&continue={}", escaped(&next));
            let page: Page<T> = match self.get(&format!("{path}{separator}{query}")).await {
                // The version of the first page has expired. New pages would be as slow.
                Err(error) if error.is(StatusCode::GONE) && !next.is_empty() => {
                    items.clear();
                    self.get(path).await?
                }
                page => page?,
            };
            items.extend(page.items.into_iter().flatten());

            next = page.metadata.r#continue;
            if next.is_empty() {
                let version = page.metadata.resource_version;
                return Ok(List { items, version });
            }
        }
    }

    /// Starts to watch the changes of a collection after this resource version. The server ends the
    /// watch after the whole seconds of `duration`.
    pub(crate) async fn watch(
        &self,
        path: &str,
        version: &str,
        duration: Duration,
    ) -> Result<Events, RequestError> {
        let server = self.server().await?;
        let request = Request::get(format!(
            "{path}?watch=true&allowWatchBookmarks=true&timeoutSeconds={}&resourceVersion={}",
            duration.as_secs(),
            escaped(version)
        ));

        let response = self.send(&server, request, Bytes::new()).await?;
        let silence = Silence::after(duration, self.timing.silence);
        Ok(Events {
            lines: response.with_limit(silence).lines(MAX_OBJECT),
            server,
        })
    }

    /// Repeats a request if that is safe and may help. `body` has a media type and the content.
    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<(&str, &Value)>,
    ) -> Result<T, RequestError> {
        let mut retries = 0;
        let mut paused = Duration::ZERO;
        loop {
            let error = match self.call_once(&method, path, body).await {
                Ok(answer) => return Ok(serde_json::from_slice(&answer)?),
                Err(error) => error,
            };

            let delay = error.retry_delay(&method, retries);
            let delay = delay.filter(|delay| paused + *delay <= MAX_RETRY_AFTER);
            let delay = delay.ok_or(error)?;
            tokio::time::sleep(delay).await;
            paused += delay;
            retries += 1;
        }
    }

    async fn call_once(
        &self,
        method: &Method,
        path: &str,
        body: Option<(&str, &Value)>,
    ) -> Result<Vec<u8>, RequestError> {
        let server = self.server().await?;
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(ACCEPT_ENCODING, "gzip");
        let mut bytes = Bytes::new();
        if let Some((media_type, content)) = body {
            request = request.header(CONTENT_TYPE, media_type);
            bytes = content.to_string().into();
        }

        let response = self.send(&server, request, bytes).await?;
        read_body(&server, response, MAX_ANSWER).await
    }

    /// Returns a response only if its status is a success.
    async fn send(
        &self,
        server: &Server,
        request: Builder,
        body: Bytes,
    ) -> Result<Response, RequestError> {
        let mut request = request
            .header(HOST, &server.authority)
            .header(USER_AGENT, concat!("weft/", env!("CARGO_PKG_VERSION")))
            .header(ACCEPT, "application/json");
        if server.name.is_some() {
            let token = self.read("token").await?;
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(body).map_err(|error| server.failure(error))?;

        let Timing {
            connect, silence, ..
        } = self.timing;
        let stream = server.connect(connect).await?;
        let response = match &server.name {
            Some(name) => {
                let authorities = self.read("ca.crt").await?;
                let stream = server.secure(stream, name, &authorities, connect).await?;
                timeout(silence, http::send(stream, request)).await
            }
            None => timeout(silence, http::send(stream, request)).await,
        };
        let response = response.map_err(|_| server.silent())?;
        let response = response.map_err(|error| server.read_failure(error.into()))?;
        let response = response.with_limit(Silence::new(silence));

        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let retry_after = response.headers().get(RETRY_AFTER);
        let retry_after = retry_after.and_then(|value| value.to_str().ok()?.parse().ok());
        let body = read_body(server, response, MAX_OBJECT).await;
        Err(Status::parse(&body.unwrap_or_default()).into_error(status, retry_after))
    }

    async fn server(&self) -> Result<Server, RequestError> {
        let url = match self.read("server").await {
            Err(RequestError::Account { path, error })
                if error.kind() == io::ErrorKind::NotFound =>
            {
                server_of_pod().ok_or(RequestError::NoServer(path))?
            }
            read => read?,
        };
        Server::parse(&url).ok_or(RequestError::InvalidServer(url))
    }

    async fn read(&self, name: &str) -> Result<String, RequestError> {
        let path = self.account.join(name);
        match tokio::fs::read_to_string(&path).await {
            Ok(text) => Ok(text.trim_start_matches('\u{feff}').trim().to_owned()),
            Err(error) => Err(RequestError::Account { path, error }),
        }
    }
}

/// `max_bytes` applies before and after decompression.
async fn read_body(
    server: &Server,
    mut response: Response,
    max_bytes: usize,
) -> Result<Vec<u8>, RequestError> {
    let body = response.read_data(max_bytes).await;
    let body = body.map_err(|error| server.read_failure(error))?;
    let encoding = response.headers().get(CONTENT_ENCODING);
    if encoding.is_none_or(|encoding| encoding != "gzip") {
        return Ok(body);
    }

    let mut plain = Vec::new();
    let mut decoder = GzDecoder::new(&body[..]).take(max_bytes as u64 + 1);
    match decoder.read_to_end(&mut plain) {
        Ok(length) if length <= max_bytes => Ok(plain),
        Ok(_) => Err(server.read_failure(ReadError::TooLong(max_bytes))),
        Err(error) => Err(server.failure(format!("can't decompress its answer: {error}"))),
    }
}

/// Escapes a segment of a path, or a value in a query.
pub fn escaped(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests;
