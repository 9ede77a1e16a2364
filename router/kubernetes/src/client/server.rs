//! The API server's address, and connections to it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{env, io};

use hyper::Uri;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use weft_host::system::host_addresses::resolve_async;
use weft_host::system::http::ReadError;

use super::RequestError;

/// Notices within 20 seconds that the server of a quiet watch is gone.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(10))
    .with_interval(Duration::from_secs(3))
    .with_retries(3);

/// Address of the API server.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Server {
    /// Host and port.
    pub(super) authority: String,
    /// Name in its certificate. `None` without TLS.
    pub(super) name: Option<ServerName<'static>>,
}

impl Server {
    /// Accepts `http` only for loopback addresses, as `kubectl proxy` has.
    pub(super) fn parse(url: &str) -> Option<Self> {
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

    /// `limit` applies to the search for the addresses, and to each of them.
    pub(super) async fn connect(&self, limit: Duration) -> Result<TcpStream, RequestError> {
        let addresses = timeout(limit, resolve_async(self.authority.clone())).await;
        let addresses = addresses.map_err(|_| self.failure("no answer from the name server"))?;
        let addresses = addresses.map_err(|error| self.failure(error))?;

        let stream = connect_to_any(&addresses, limit).await;
        stream.map_err(|error| match error.kind() {
            io::ErrorKind::TimedOut => RequestError::Unreachable(self.authority.clone()),
            _ => self.failure(error),
        })
    }

    /// Starts TLS. `authorities` has the trusted certificates in the PEM format.
    pub(super) async fn secure(
        &self,
        stream: TcpStream,
        name: &ServerName<'static>,
        authorities: &str,
        limit: Duration,
    ) -> Result<TlsStream<TcpStream>, RequestError> {
        let connector = connector(authorities).map_err(|error| self.failure(error))?;
        let stream = timeout(limit, connector.connect(name.clone(), stream)).await;
        let stream = stream.map_err(|_| self.silent())?;
        stream.map_err(|error| match error.kind() {
            // rustls reports certificates and alerts in this way.
            io::ErrorKind::InvalidData => self.failure(error),
            _ => self.lost(error),
        })
    }

    pub(super) fn read_failure(&self, error: ReadError) -> RequestError {
        match error {
            ReadError::Silent(_) => self.silent(),
            ReadError::Connection(error) if !error.is_parse() => self.lost(error),
            ReadError::Connection(_) | ReadError::TooLong(_) => self.failure(error),
        }
    }

    pub(super) fn silent(&self) -> RequestError {
        RequestError::Silent(self.authority.clone())
    }

    fn lost(&self, why: impl ToString) -> RequestError {
        RequestError::Lost {
            server: self.authority.clone(),
            why: why.to_string(),
        }
    }

    pub(super) fn failure(&self, why: impl ToString) -> RequestError {
        RequestError::Connection {
            server: self.authority.clone(),
            why: why.to_string(),
        }
    }
}

/// Returns the URL from the variables that kubelet sets in each pod.
pub(super) fn server_of_pod() -> Option<String> {
    let host = env::var("KUBERNETES_SERVICE_HOST").ok()?;
    let port = env::var("KUBERNETES_SERVICE_PORT").ok()?;
    if host.contains(':') {
        Some(format!("https://[{host}]:{port}"))
    } else {
        Some(format!("https://{host}:{port}"))
    }
}

async fn connect_to_any(addresses: &[SocketAddr], limit: Duration) -> io::Result<TcpStream> {
    let mut failure = io::Error::other("its name has no address");
    for address in addresses {
        match timeout(limit, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => {
                SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Ok(Err(error)) => failure = error,
            Err(elapsed) => failure = elapsed.into(),
        }
    }
    Err(failure)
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

    #[tokio::test]
    async fn an_address_that_drops_packets_does_not_hide_the_next_one() {
        let limit = Duration::from_millis(500);
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = socket.listen(0).unwrap();
        let full = listener.local_addr().unwrap();
        // The kernel drops further handshakes once the backlog is full.
        let mut waiting = Vec::new();
        while let Ok(stream) = connect_to_any(&[full], limit).await {
            waiting.push(stream);
        }

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let working = listener.local_addr().unwrap();
        let stream = connect_to_any(&[full, working], limit).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), working);
    }
}
