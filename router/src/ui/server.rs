//! HTTP server on loopback: files for every client, the daemon's answers for clients with the key.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use serde::Serialize;
use serde_json::json;
use tokio::sync::Semaphore;
use weft_client::{Client, ClientError, routes};

use super::files;
use super::guard::{Key, is_own};
use super::layout::{LayoutRequest, layout};
use super::part::Part;
use super::poll::{PollRequest, poll};
use crate::show;

/// Default port: the one after weft's own.
const PORT: u16 = 6784;
/// Limit for connections. A browser opens up to six.
const MAX_CLIENTS: usize = 64;
/// Limit for concurrent requests. Each page sends up to three at a time.
const MAX_POLLS: usize = 24;
/// Timeout for the head of a request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Limit for the size of a request, in bytes. It contains a number for each host of the cluster.
const MAX_REQUEST: usize = 256 * 1024;

struct Ui {
    client: Client,
    key: Key,
    polls: Semaphore,
}

/// Serves the page until ctrl-C.
pub(crate) fn serve(client: Client, port: Option<u16>) -> anyhow::Result<()> {
    match client.get(&routes::STATUS) {
        Err(error @ ClientError::Denied(_)) => return Err(error.into()),
        // The page shows the error as well, and continues once the daemon answers.
        Err(error) => eprintln!("weft: note: {error}"),
        Ok(_) => {}
    }

    let listener = listen(port)?;
    listener.set_nonblocking(true)?;
    let at = listener.local_addr()?;
    let key = Key::new();
    let address = format!("http://{at}/#{key}");
    let ui = Arc::new(Ui {
        client,
        key,
        polls: Semaphore::new(MAX_POLLS),
    });

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        eprintln!(
            "Open this address in a browser. It contains the key: anyone with it can view \
            the cluster until you press ctrl-C."
        );
        show::line(&address);
        if show::output::is_lost() {
            return Ok(());
        }

        tokio::select! {
            () = accept(&listener, router(ui)) => Ok(()),
            ended = tokio::signal::ctrl_c() => ended.map_err(anyhow::Error::from),
        }
    })?;

    // Requests may still wait for the daemon.
    runtime.shutdown_background();
    Ok(())
}

/// Listens on the given port. Without one, another port is used if the default is taken.
fn listen(port: Option<u16>) -> anyhow::Result<TcpListener> {
    let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let listener = match port {
        Some(port) => TcpListener::bind(at(port)),
        None => TcpListener::bind(at(PORT)).or_else(|_| TcpListener::bind(at(0))),
    };
    listener.with_context(|| {
        let port = port.unwrap_or(PORT);
        format!("can't listen on 127.0.0.1:{port}; choose another port with --port")
    })
}

async fn accept(listener: &tokio::net::TcpListener, router: Router) {
    let permits = Arc::new(Semaphore::new(MAX_CLIENTS));
    while let Ok(permit) = permits.clone().acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };

        let service = TowerToHyperService::new(router.clone());
        tokio::spawn(async move {
            // Browsers may close connections at any time.
            let _ = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEADER_TIMEOUT)
                .serve_connection(TokioIo::new(stream), service)
                .await;
            drop(permit);
        });
    }
}

fn router(ui: Arc<Ui>) -> Router {
    Router::new()
        .route("/look", post(look))
        .route("/part", post(part))
        .route("/layout", post(place))
        .fallback(get(file))
        .layer(DefaultBodyLimit::max(MAX_REQUEST))
        .layer(from_fn(guarded))
        .with_state(ui)
}

/// Rejects requests of other pages, and adds the security headers.
async fn guarded(request: Request, next: Next) -> Response {
    let mut response = if is_own(request.headers()) {
        next.run(request).await
    } else {
        refusal(
            StatusCode::FORBIDDEN,
            "only weft ui's own page on this machine may connect",
        )
    };

    for (name, value) in files::HEADERS {
        let value = HeaderValue::from_static(value);
        response.headers_mut().insert(name, value);
    }
    response
}

async fn file(uri: Uri) -> Response {
    match files::find(uri.path()) {
        Some(file) => file.into_response(),
        None => refusal(StatusCode::NOT_FOUND, "no such page"),
    }
}

type Posted<T> = Result<Json<T>, JsonRejection>;

async fn look(
    State(ui): State<Arc<Ui>>,
    headers: HeaderMap,
    body: Posted<PollRequest>,
) -> Response {
    answer(&ui, &headers, body, |client, request| {
        Ok(poll(client, &request)?)
    })
    .await
}

async fn part(State(ui): State<Arc<Ui>>, headers: HeaderMap, body: Posted<Part>) -> Response {
    answer(&ui, &headers, body, |client, part| part.read(client)).await
}

async fn place(
    State(ui): State<Arc<Ui>>,
    headers: HeaderMap,
    body: Posted<LayoutRequest>,
) -> Response {
    answer(&ui, &headers, body, |_, request| Ok(layout(&request)?)).await
}

/// Checks the key, and then does the work on a thread that may block.
async fn answer<T: Send + 'static, R: Serialize + Send + 'static>(
    ui: &Ui,
    headers: &HeaderMap,
    body: Posted<T>,
    work: fn(&Client, T) -> anyhow::Result<R>,
) -> Response {
    if !ui.key.is_in(headers) {
        let why = "wrong key; open the address that weft ui printed last";
        return refusal(StatusCode::UNAUTHORIZED, why);
    }
    let request = match body {
        Ok(Json(request)) => request,
        Err(error) => return refusal(StatusCode::BAD_REQUEST, &error.body_text()),
    };
    let Ok(_permit) = ui.polls.try_acquire() else {
        let why = "too many pages are open; close some of them";
        return refusal(StatusCode::TOO_MANY_REQUESTS, why);
    };

    let client = ui.client.clone();
    match tokio::task::spawn_blocking(move || work(&client, request)).await {
        Ok(Ok(reply)) => Json(reply).into_response(),
        Ok(Err(error)) => refusal(StatusCode::SERVICE_UNAVAILABLE, &error.to_string()),
        Err(error) => refusal(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}

fn refusal(status: StatusCode, error: &str) -> Response {
    (status, Json(json!({ "error": error }))).into_response()
}
