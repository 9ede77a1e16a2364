//! A client of Kubernetes' API server, with the credentials of a service account.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, io};

use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use hyper::{Method, Request, StatusCode, Uri};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use weft_host::system::host_addresses::resolve_async;
use weft_host::system::http::{self, Lines, Response};

use crate::objects::{Object, Unread};

/// Where kubelet puts the files of a pod's service account.
pub const POD_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

const TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which the server ends a watch.
const WATCH_SECONDS: u64 = 300;
/// Number of objects in one answer of a list.
const PAGE_SIZE: usize = 200;
/// Longest object in bytes. etcd stores at most 1.5 MiB, and JSON is longer.
const MAX_OBJECT: usize = 8 << 20;
const MAX_ANSWER: usize = 64 << 20;
/// Notices within 20 seconds that the server of a quiet watch is gone.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(10))
    .with_interval(Duration::from_secs(3))
    .with_retries(3);

#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("can't read {}: {error}", path.display())]
    Account { path: PathBuf, error: io::Error },
    #[error("the API server's address is unknown outside of a pod; write it to {}", .0.display())]
    NoServer(PathBuf),
    #[error("\"{0:.100}\" is no address of an API server; write it as https://HOST:PORT")]
    InvalidServer(String),
    #[error("no answer from the API server at {0}; check that kube-proxy runs on this node")]
    Timeout(String),
    #[error("can't use the API server at {server}: {why}")]
    Connection { server: String, why: String },
    #[error("the API server answers {status}: {message:.300}")]
    Refused { status: StatusCode, message: String },
    #[error("can't decode the API server's answer: {0}")]
    Undecodable(#[from] serde_json::Error),
}

impl RequestError {
    /// Whether the server has answered with this status.
    pub fn is(&self, wanted: StatusCode) -> bool {
        matches!(self, Self::Refused { status, .. } if *status == wanted)
    }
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

/// Address of the API server.
#[derive(Debug, PartialEq, Eq)]
struct Server {
    /// Host and port.
    authority: String,
    /// Name in its certificate. `None` without TLS.
    name: Option<ServerName<'static>>,
}

impl Server {
    /// Accepts `http` only for loopback addresses, as `kubectl proxy` has.
    fn parse(url: &str) -> Option<Self> {
        let uri: Uri = url.parse().ok().filter(|uri: &Uri| uri.path() == "/")?;
        let host = uri.host()?;
        let bare_host = host.trim_matches(['[', ']']);
        let is_loopback = bare_host
            .parse::<std::net::IpAddr>()
            .is_ok_and(|ip| ip.is_loopback());

        let (name, default_port) = match uri.scheme_str()? {
            "https" => (Some(bare_host.to_owned().try_into().ok()?), 443),
            "http" if is_loopback => (None, 80),
            _ => return None,
        };
        Some(Self {
            authority: format!("{host}:{}", uri.port_u16().unwrap_or(default_port)),
            name,
        })
    }

    fn failure(&self, why: impl ToString) -> RequestError {
        RequestError::Connection {
            server: self.authority.clone(),
            why: why.to_string(),
        }
    }
}

/// Each request has its own connection.
#[derive(Clone, Debug)]
pub struct ApiClient {
    /// Directory with the files `token` and `ca.crt`, and outside of a pod also `server`. They are
    /// read for each request, because kubelet replaces them.
    account: PathBuf,
}

impl ApiClient {
    pub fn new(account: &Path) -> Self {
        Self {
            account: account.to_owned(),
        }
    }

    /// Returns the namespace of the pod in which this process runs.
    pub async fn own_namespace(&self) -> Result<String, RequestError> {
        self.read("namespace").await
    }

    /// Reads one object.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, RequestError> {
        self.call(Method::GET, path, Bytes::new()).await
    }

    /// Applies a JSON merge patch (RFC 7386), and returns the changed object.
    pub async fn patch(&self, path: &str, patch: &Value) -> Result<Value, RequestError> {
        self.call(Method::PATCH, path, patch.to_string().into())
            .await
    }

    /// Reads all pages of a collection. `path` may have a query.
    pub async fn list<T: DeserializeOwned>(&self, path: &str) -> Result<List<T>, RequestError> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let mut items = Vec::new();
        let mut next = String::new();
        loop {
            let query = format!("limit={PAGE_SIZE}&continue={}", escaped(&next));
            let page: Page<T> = self.get(&format!("{path}{separator}{query}")).await?;
            items.extend(page.items.into_iter().flatten());

            next = page.metadata.r#continue;
            if next.is_empty() {
                let version = page.metadata.resource_version;
                return Ok(List { items, version });
            }
        }
    }

    /// Starts to watch the changes of a collection after this resource version.
    pub async fn watch(&self, path: &str, version: &str) -> Result<Events, RequestError> {
        let server = self.server().await?;
        let path = format!(
            "{path}?watch=true&allowWatchBookmarks=true&timeoutSeconds={WATCH_SECONDS}&\
             resourceVersion={}",
            escaped(version)
        );

        let response = self.send(&server, Method::GET, &path, Bytes::new());
        let response = within(TIMEOUT, &server, response).await?;
        Ok(Events {
            lines: response.lines(MAX_OBJECT),
            server,
        })
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<T, RequestError> {
        let server = self.server().await?;
        let exchange = async {
            let mut response = self.send(&server, method, path, body).await?;
            let body = response.read_body(MAX_ANSWER).await;
            Ok(body.map_err(|error| server.failure(error))?.to_bytes())
        };

        let body = within(TIMEOUT, &server, exchange).await?;
        Ok(serde_json::from_slice(&body)?)
    }

    /// Returns a response only if its status is a success.
    async fn send(
        &self,
        server: &Server,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Response, RequestError> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, &server.authority)
            .header(USER_AGENT, concat!("weft/", env!("CARGO_PKG_VERSION")))
            .header(CONTENT_TYPE, "application/merge-patch+json");
        if server.name.is_some() {
            let token = self.read("token").await?;
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(body).map_err(|error| server.failure(error))?;

        let stream = connect(&server.authority).await;
        let stream = stream.map_err(|error| server.failure(error))?;
        let response = match &server.name {
            Some(name) => {
                let connector = connector(&self.read("ca.crt").await?);
                let connector = connector.map_err(|error| server.failure(error))?;
                let stream = connector.connect(name.clone(), stream).await;
                http::send(stream.map_err(|error| server.failure(error))?, request).await
            }
            None => http::send(stream, request).await,
        };

        let mut response = response.map_err(|error| server.failure(error))?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }

        let body = response.read_body(MAX_OBJECT).await;
        let body = body.map(|body| body.to_bytes()).unwrap_or_default();
        let message = serde_json::from_slice::<Status>(&body).unwrap_or_default();
        Err(RequestError::Refused {
            status,
            message: message.message,
        })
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

/// The body of a failure.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    code: u16,
    message: String,
}

/// A change of a collection.
#[derive(Debug)]
pub enum Event<T> {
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
pub struct Events {
    lines: Lines,
    server: Server,
}

impl Events {
    /// Returns `None` when the server ends the watch. If the resource version is too old, the error
    /// has the status 410 (Gone).
    pub async fn next<T: DeserializeOwned>(&mut self) -> Result<Option<Event<T>>, RequestError> {
        let Self { lines, server } = self;
        let line = async { lines.next().await.map_err(|error| server.failure(error)) };
        let limit = Duration::from_secs(WATCH_SECONDS) + TIMEOUT;
        let Some(line) = within(limit, server, line).await? else {
            return Ok(None);
        };

        match serde_json::from_slice(&line)? {
            RawEvent::Added(object) | RawEvent::Modified(object) => Ok(Some(Event::Stored(object))),
            RawEvent::Deleted(object) => Ok(Some(Event::Deleted(object))),
            RawEvent::Bookmark(object) => {
                Ok(Some(Event::Bookmark(object.metadata.resource_version)))
            }
            RawEvent::Error(Status { code, message }) => Err(RequestError::Refused {
                status: StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
                message,
            }),
        }
    }
}

/// Escapes a segment of a path, or a value in a query.
pub fn escaped(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Returns the URL from the variables that kubelet sets in each pod.
fn server_of_pod() -> Option<String> {
    let host = env::var("KUBERNETES_SERVICE_HOST").ok()?;
    let port = env::var("KUBERNETES_SERVICE_PORT").ok()?;
    if host.contains(':') {
        Some(format!("https://[{host}]:{port}"))
    } else {
        Some(format!("https://{host}:{port}"))
    }
}

async fn connect(authority: &str) -> io::Result<TcpStream> {
    let addresses = resolve_async(authority.to_owned()).await?;
    let stream = TcpStream::connect(&addresses[..]).await?;
    SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn connector(authorities: &str) -> Result<TlsConnector, Box<dyn std::error::Error + Send + Sync>> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(authorities.as_bytes()) {
        roots.add(certificate?)?;
    }
    if roots.is_empty() {
        return Err("ca.crt contains no certificate in the PEM format".into());
    }

    let config = ClientConfig::builder_with_provider(weft_host::system::tls::provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(config).into())
}

async fn within<T>(
    limit: Duration,
    server: &Server,
    work: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, RequestError> {
    let outcome = tokio::time::timeout(limit, work).await;
    outcome.unwrap_or_else(|_| Err(RequestError::Timeout(server.authority.clone())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_servers_may_lack_tls() {
        let parsed = |url| Server::parse(url).map(|at| (at.authority, at.name.is_some()));
        let at = |authority: &str, has_tls| Some((authority.to_owned(), has_tls));
        assert_eq!(parsed("https://api.example"), at("api.example:443", true));
        assert_eq!(
            parsed("https://[fd00::1]:6443/"),
            at("[fd00::1]:6443", true)
        );
        assert_eq!(parsed("http://127.0.0.1:8001"), at("127.0.0.1:8001", false));
        for invalid in ["http://192.0.2.1", "api.example:6443", "https://a/k8s", ""] {
            assert_eq!(parsed(invalid), None, "{invalid}");
        }
    }
}
