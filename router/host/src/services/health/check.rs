//! Performs a single health check: connects from the host's namespace to the container's address,
//! as a client would.

use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, HeaderMap, TE, USER_AGENT};
use hyper::{Request, StatusCode};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::spawn_blocking;
use weft_model::objects::{Check, HealthCheck};

use super::failure::Failure;
use super::schedule::DueCheck;
use super::{engine, tls};
use crate::services::Services;
use crate::system::http;
use crate::system::listeners::{Acceptance, acceptance};
use crate::system::probe::half_opening_socket;

/// User agent, for the logs of the backends.
const AGENT: &str = "weft-health";
/// Limit for the length of a gRPC answer, in bytes. It consists of a flag, a length and one number.
const MAX_ANSWER: usize = 1024;
/// Values of `grpc-status` for a server without this method, and for an unknown service.
const UNIMPLEMENTED: &str = "12";
const NOT_FOUND: &str = "5";

/// Performs the check with its timeout. Returns the reason for a failure.
pub(super) async fn perform(services: &Services, due: &DueCheck) -> Result<(), Failure> {
    let HealthCheck {
        check, timeout_ms, ..
    } = &due.health;
    let timeout = Duration::from_millis((*timeout_ms).into());
    let answer = async {
        match check {
            Check::Engine => engine::healthy(&services.containers, due.key.0).await,
            Check::Tcp => match is_backlog_full(services, due).await {
                Some(true) => Err(Failure::BacklogFull),
                Some(false) => Ok(()),
                // Rules in the container may redirect the port.
                None => connect(services, due).await.map(drop),
            },
            Check::Http { tls, path, status } => {
                let answer = get(services, due, *tls, path).await;
                answer.and_then(|answer| judge_status(answer, *status))
            }
            Check::Grpc { service } => grpc(services, due, service).await,
            Check::None => Ok(()),
            Check::Other(check) => Err(Failure::Unsupported(check.to_string())),
        }
    };

    let answer = tokio::time::timeout(timeout, answer).await;
    answer.unwrap_or(Err(Failure::Timeout {
        millis: *timeout_ms,
    }))
}

/// Returns whether the queue of the server's listener is full, or `None` without a listener. The
/// check does not connect: some servers count connections without a request as attacks, as MySQL
/// does, and others log each.
async fn is_backlog_full(services: &Services, due: &DueCheck) -> Option<bool> {
    let port = due.port?;
    let ip6 = services.core.view()?.plan.v6(due.ip);
    let addresses: [SocketAddr; 2] = [(due.ip, port).into(), (ip6, port).into()];

    let netns = services.containers.namespace_of(due.key.0)?;
    let listing = spawn_blocking(move || weft_kernel::tcp_listeners(netns.as_fd()));
    let listeners = listing.await.ok()?.ok()?;

    listeners
        .iter()
        .filter(|listener| {
            addresses
                .iter()
                .any(|to| acceptance(&[listener.at], *to) == Acceptance::Yes)
        })
        .map(|listener| listener.is_full)
        .min()
}

/// Connects over IPv4, or else over IPv6. Most servers listen on both, some on one.
async fn connect(services: &Services, due: &DueCheck) -> Result<(TcpStream, SocketAddr), Failure> {
    let port = due.port.ok_or(Failure::NoPort)?;
    if due.wants_header {
        let relays = services.publisher.relays().await;
        let stream = relays.proxy_listeners().connect(due.key.0, port).await?;
        return Ok((stream, SocketAddr::new(due.ip.into(), port)));
    }

    let to = SocketAddr::from((due.ip, port));
    let ipv4_error = match open(to, &due.health.check).await {
        Ok(stream) => return Ok((stream, to)),
        Err(error) => error,
    };

    let view = services.core.view().ok_or(Failure::Stopping)?;
    let to = SocketAddr::from((view.plan.v6(due.ip), port));
    match open(to, &due.health.check).await {
        Ok(stream) => Ok((stream, to)),
        Err(_) => Err(Failure::Connect {
            port,
            error: ipv4_error,
        }),
    }
}

/// A TCP check does not complete the handshake: a server may be behind a redirect, or may have
/// begun to listen just now.
async fn open(to: SocketAddr, check: &Check) -> std::io::Result<TcpStream> {
    if *check != Check::Tcp {
        return TcpStream::connect(to).await;
    }

    let socket = half_opening_socket(to)?;
    socket.set_nonblocking(true)?;
    TcpSocket::from_std_stream(socket.into()).connect(to).await
}

/// Sends a GET request and returns the status.
async fn get(
    services: &Services,
    due: &DueCheck,
    tls: bool,
    path: &str,
) -> Result<StatusCode, Failure> {
    let (stream, to) = connect(services, due).await?;
    let request = Request::get(path)
        .header(HOST, to.to_string())
        .header(USER_AGENT, AGENT)
        .header(CONNECTION, "close")
        .body(Bytes::new())
        .map_err(|error| Failure::HttpRequest {
            path: path.to_owned(),
            error,
        })?;

    let answer = if tls {
        http::send(tls::wrap(stream, &due.key.1).await?, request).await
    } else {
        http::send(stream, request).await
    };
    Ok(answer?.status())
}

fn judge_status(status: StatusCode, wanted: Option<u16>) -> Result<(), Failure> {
    let number = status.as_u16();
    let is_fine = match wanted {
        Some(wanted) => number == wanted,
        None => status.is_success() || status.is_redirection(),
    };
    if is_fine {
        Ok(())
    } else {
        Err(Failure::HttpStatus(status))
    }
}

async fn grpc(services: &Services, due: &DueCheck, service: &str) -> Result<(), Failure> {
    let (stream, to) = connect(services, due).await?;
    check_grpc(stream, to, service).await
}

/// <https://grpc.io/docs/guides/health-checking/>
async fn check_grpc(stream: TcpStream, to: SocketAddr, service: &str) -> Result<(), Failure> {
    let request = Request::post(format!("http://{to}/grpc.health.v1.Health/Check"))
        .header(CONTENT_TYPE, "application/grpc")
        .header(TE, "trailers")
        .header(USER_AGENT, AGENT)
        .body(Bytes::from(grpc_request(service)))
        .map_err(|error| Failure::GrpcRequest {
            service: service.to_owned(),
            error,
        })?;

    let mut answer = http::send_http2(stream, request).await?;
    let body = answer.read_body(MAX_ANSWER).await;
    let body = body.map_err(Failure::GrpcResponse)?;

    // Errors may be in the headers, without a body.
    let status = body
        .trailers()
        .and_then(grpc_status)
        .or_else(|| grpc_status(answer.headers()));
    judge_grpc(service, status.as_deref(), &body.to_bytes())
}

fn grpc_status(headers: &HeaderMap) -> Option<String> {
    Some(headers.get("grpc-status")?.to_str().ok()?.to_owned())
}

/// Encodes `HealthCheckRequest { string service = 1; }` with its flag (not compressed) and length.
fn grpc_request(service: &str) -> Vec<u8> {
    let mut message = Vec::new();
    if !service.is_empty() {
        // A check has fewer than 256 characters, so its length takes one or two bytes with seven
        // bits each.
        let length = service.len();
        message.push(0x0a);
        if length < 0x80 {
            message.push(length as u8)
        } else {
            message.extend([(length & 0x7f) as u8 | 0x80, (length >> 7) as u8])
        }
        message.extend(service.as_bytes());
    }

    let mut framed = vec![0];
    framed.extend((message.len() as u32).to_be_bytes());
    framed.extend(message);
    framed
}

/// Evaluates `HealthCheckResponse { ServingStatus status = 1; }`, where 1 is `SERVING`.
fn judge_grpc(service: &str, status: Option<&str>, body: &[u8]) -> Result<(), Failure> {
    match status {
        None | Some("0") => match body.get(5..) {
            Some([0x08, 1, ..]) => Ok(()),
            Some([0x08, 2, ..]) => Err(Failure::NotServing),
            _ => Err(Failure::UnknownServingStatus),
        },
        Some(UNIMPLEMENTED) => Err(Failure::GrpcUnimplemented),
        Some(NOT_FOUND) => Err(Failure::GrpcUnknownService(service.to_owned())),
        Some(other) => Err(Failure::GrpcStatus(other.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Full};
    use hyper::Response;
    use hyper::body::Incoming;
    use hyper::header::{HeaderName, HeaderValue};
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::net::TcpListener;

    use super::*;

    fn as_text(result: Result<(), Failure>) -> Result<(), String> {
        result.map_err(|failure| failure.to_string())
    }

    #[test]
    fn status_must_be_200_to_399_or_the_configured_one() {
        let judge =
            |status, wanted| as_text(judge_status(StatusCode::from_u16(status).unwrap(), wanted));
        assert_eq!(judge(204, None), Ok(()));
        assert_eq!(judge(302, None), Ok(()));
        assert_eq!(judge(503, Some(503)), Ok(()));
        let refused = judge(503, None).unwrap_err();
        assert_eq!(refused, "status 503 Service Unavailable");
        assert!(judge(200, Some(204)).is_err());
    }

    #[test]
    fn grpc_messages_follow_the_protocol() {
        assert_eq!(grpc_request(""), [0, 0, 0, 0, 0]);
        assert_eq!(grpc_request("ab"), [0, 0, 0, 0, 4, 0x0a, 2, b'a', b'b']);
        assert_eq!(grpc_request(&"x".repeat(190))[5..8], [0x0a, 0xbe, 0x01]);
        let judge = |number| as_text(judge_grpc("", Some("0"), &[0, 0, 0, 0, 2, 0x08, number]));
        assert_eq!(judge(1), Ok(()));
        assert!(judge(2).unwrap_err().contains("NOT_SERVING"));
        assert!(judge(3).is_err() && judge_grpc("", None, &[]).is_err());
        assert!(
            as_text(judge_grpc("a", Some("5"), &[]))
                .unwrap_err()
                .contains("\"a\"")
        );
    }

    /// Serves one connection. The service `shop` is serving; all others are unknown.
    async fn serve_grpc(listener: TcpListener) {
        let answer = async |request: Request<Incoming>| {
            assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
            let request = request.into_body().collect().await?.to_bytes();
            let (status, message) = if request.ends_with(b"shop") {
                ("0", &[0, 0, 0, 0, 2, 0x08, 1][..])
            } else {
                ("5", &[][..])
            };
            let trailers = HeaderMap::from_iter([(
                HeaderName::from_static("grpc-status"),
                HeaderValue::from_static(status),
            )]);
            let body = Full::new(Bytes::from_static(message));
            let body = body.with_trailers(std::future::ready(Some(Ok(trailers))));
            Ok::<_, hyper::Error>(Response::new(body))
        };
        let (stream, _) = listener.accept().await.unwrap();
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        let connection = server.serve_connection(TokioIo::new(stream), service_fn(answer));
        // The client closes the connection after the response.
        let _ = connection.await;
    }

    #[tokio::test]
    async fn a_server_is_asked_by_grpc_as_its_clients_do() {
        for (service, fine) in [("shop", true), ("other", false)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let to = listener.local_addr().unwrap();
            let server = tokio::spawn(serve_grpc(listener));
            let stream = TcpStream::connect(to).await.unwrap();
            let answer = check_grpc(stream, to, service).await;
            assert_eq!(answer.is_ok(), fine, "{answer:?}");
            server.await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_server_that_was_not_listed_does_not_see_a_tcp_check() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let to = listener.local_addr().unwrap();

        // The kernel sends the delayed ACK after all if this thread is suspended for 200 ms.
        let mut seen = 0;
        for _ in 0..20 {
            drop(open(to, &Check::Tcp).await.unwrap());
            seen += usize::from(listener.accept().is_ok());
        }
        assert!(seen < 10, "{seen}");
    }
}
