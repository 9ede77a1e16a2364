//! The routes of Docker's API that discovery uses.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::header::{CONNECTION, CONTENT_TYPE};
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router, extract};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tokio::sync::watch;
use weft_host::containers::private_names::netns_at;
use weft_host::system::clients::ClientPid;
use weft_model::view::{View, node_name};

use super::filters::{self, Filters};
use super::list::List;
use super::render::Client;
use super::{DockerApi, NO_RIGHT, State, render};

/// The lowest version that Docker 29's client accepts. Requests may have any.
const API_VERSION: &str = "1.44";
/// How long a request waits for the first list.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

struct Refusal(StatusCode, String);
type Answer = Result<Response, Refusal>;

fn invalid(text: String) -> Refusal {
    Refusal(StatusCode::BAD_REQUEST, text)
}

fn unavailable() -> Refusal {
    Refusal(
        StatusCode::SERVICE_UNAVAILABLE,
        "weft is starting or stopping, and does not know all containers; try again".to_owned(),
    )
}

fn ok(body: Value) -> Answer {
    Ok(Json(body).into_response())
}

/// Whether a segment of a path is a version of the API, such as `v1.44`.
fn is_version(segment: &str) -> bool {
    segment
        .strip_prefix('v')
        .is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
}

pub(super) fn router(api: Arc<DockerApi>) -> Router {
    Router::new().fallback(handle).with_state(api)
}

async fn handle(
    extract::State(api): extract::State<Arc<DockerApi>>,
    Extension(ClientPid(pid)): Extension<ClientPid>,
    method: Method,
    uri: Uri,
) -> Response {
    let request = Request { api, pid, uri };
    let answer = match method {
        Method::GET | Method::HEAD => request.answer().await,
        _ => Err(Refusal(
            StatusCode::FORBIDDEN,
            "weft's list of containers is read-only; use the engine of the container's host"
                .to_owned(),
        )),
    };

    match answer {
        Ok(response) => (
            [("api-version", API_VERSION), ("ostype", "linux")],
            response,
        )
            .into_response(),
        // The client's next request must reach the next daemon.
        Err(Refusal(status, message)) => (
            status,
            [(CONNECTION, "close")],
            Json(json!({"message": message})),
        )
            .into_response(),
    }
}

struct Request {
    api: Arc<DockerApi>,
    pid: i32,
    uri: Uri,
}

impl Request {
    async fn answer(&self) -> Answer {
        let view = self.api.core.view().ok_or_else(unavailable)?;
        let path: Vec<&str> = self
            .uri
            .path()
            .split('/')
            .filter(|segment| !segment.is_empty())
            .skip_while(|segment| is_version(segment))
            .collect();
        let version = concat!("weft-", env!("CARGO_PKG_VERSION"));

        match path[..] {
            ["_ping"] => Ok("OK".into_response()),
            _ if !view.may_publish(&view.me) => {
                Err(Refusal(StatusCode::FORBIDDEN, NO_RIGHT.to_owned()))
            }
            ["version"] => ok(json!({
                "Version": version,
                "ApiVersion": API_VERSION,
                "MinAPIVersion": "1.24",
                "Os": "linux",
            })),
            ["info"] => {
                let count = self.current().await?.containers.len();
                ok(json!({
                    "ID": view.cluster.to_string(),
                    "Name": node_name(&view, &view.me),
                    "ServerVersion": version,
                    "OSType": "linux",
                    "Containers": count,
                    "ContainersRunning": count,
                    "Swarm": {"LocalNodeState": "inactive"},
                }))
            }
            ["containers", "json"] => self.list().await,
            ["containers", name, "json"] => self.inspect(name).await,
            ["images", ref name @ .., "json"] if !name.is_empty() => {
                self.image(&name.join("/")).await
            }
            ["events"] => self.events().await,
            ["networks"] => {
                let filters = self.filters(&["name"])?;
                let client = self.client();
                let networks = view.networks.iter();
                let found =
                    networks.filter(|network| filters.has_name(client.name_of(&network.name)));
                ok(found
                    .map(|network| render::network(network, &client))
                    .collect())
            }
            ["networks", name] => network(&view, name, &self.client()),
            _ => Err(Refusal(
                StatusCode::NOT_FOUND,
                "weft serves only containers, their images, networks and events here".to_owned(),
            )),
        }
    }

    async fn current(&self) -> Result<Arc<List>, Refusal> {
        self.api
            .current(REQUEST_TIMEOUT)
            .await
            .ok_or_else(unavailable)
    }

    /// Returns a parameter of the query, or an empty text.
    fn parameter(&self, name: &str) -> String {
        let mut pairs = self.uri.query().unwrap_or_default().split('&');
        let value = pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        percent_decode_str(&value.unwrap_or_default().replace('+', " "))
            .decode_utf8_lossy()
            .into_owned()
    }

    fn filters(&self, known: &'static [&'static str]) -> Result<Filters, Refusal> {
        Filters::parse(&self.parameter("filters"), known)
            .map_err(|error| invalid(error.to_string()))
    }

    fn client(&self) -> Client {
        let compose_names = self
            .api
            .engine
            .with_projects(|projects| projects.networks.clone());
        let client = netns_at(&format!("/proc/{}/ns/net", self.pid));
        if client == netns_at("/proc/self/ns/net") {
            return Client {
                compose_names,
                ..Client::default()
            };
        }

        let summary = client.and_then(|netns| self.api.engine.summary_at(netns));
        let attachments = self.api.containers.attachments();
        let inside = attachments.all().filter(|a| {
            a.namespace()
                .is_some_and(|netns| Some(netns.number()) == client)
        });
        Client {
            networks: Some(inside.map(|a| a.attached.network.clone()).collect()),
            local_networks: summary
                .iter()
                .flat_map(|own| own.networks.keys().cloned())
                .collect(),
            compose_names,
        }
    }

    async fn image(&self, name: &str) -> Answer {
        let name = percent_decode_str(name).decode_utf8_lossy();
        let list = self.current().await?;
        let mut containers = list.containers.values();
        match containers.find(|container| filters::has_image(container, &name)) {
            Some(container) => ok(render::image(container)),
            None => Err(Refusal(
                StatusCode::NOT_FOUND,
                format!("No such image: {name}"),
            )),
        }
    }

    async fn list(&self) -> Answer {
        let filters = self.filters(filters::OF_LISTS)?;
        let list = self.current().await?;
        self.api
            .readers
            .lock()
            .on_list(self.pid, list.clone(), Instant::now());

        let limit = self
            .parameter("limit")
            .parse()
            .ok()
            .filter(|limit| *limit > 0);
        let client = self.client();
        let filters = filters.with_names(&client.compose_names);

        // Thousands of containers would hold up the daemon's other tasks.
        let rendered = tokio::task::spawn_blocking(move || {
            let mut found: Vec<_> = list
                .containers
                .values()
                .filter(|container| filters.matches(container, ""))
                .collect();
            found.sort_by_key(|container| std::cmp::Reverse(container.details.created));
            found.truncate(limit.unwrap_or(usize::MAX));
            let rows = found
                .into_iter()
                .map(|container| render::summary(container, &client).to_string());
            format!("[{}]", rows.collect::<Vec<_>>().join(","))
        });

        Ok((
            [(CONTENT_TYPE, "application/json")],
            rendered.await.map_err(|_| unavailable())?,
        )
            .into_response())
    }

    async fn inspect(&self, name: &str) -> Answer {
        let state = self.api.state.borrow().clone();
        let list = match state {
            State::Serving(list) | State::Closed(Some(list)) => list,
            State::Starting | State::Closed(None) => self.current().await?,
        };
        self.api.readers.lock().last_request = Some(Instant::now());

        match list.find(name)[..] {
            [container] => ok(render::inspection(container, &self.client())),
            [] => Err(Refusal(
                StatusCode::NOT_FOUND,
                format!("No such container: {name}"),
            )),
            ref several => Err(invalid(format!(
                "{name} matches {} containers of the cluster; use an ID",
                several.len()
            ))),
        }
    }

    async fn events(&self) -> Answer {
        if !self.parameter("until").is_empty() {
            return Err(invalid(
                "weft keeps no past events here; leave out --until, or use: weft events".to_owned(),
            ));
        }

        let filters = self.filters(filters::OF_EVENTS)?;
        let current = self.current().await?;
        let known = self
            .api
            .readers
            .lock()
            .subscribe(self.pid)
            .unwrap_or(current);
        let subscription = Subscription {
            api: self.api.clone(),
            pid: self.pid,
            states: self.api.state.subscribe(),
            filters,
            known,
        };

        let lines = futures_util::stream::unfold(subscription, |mut subscription| async move {
            Some((
                Ok::<_, Infallible>(subscription.next().await?),
                subscription,
            ))
        });
        Ok((
            [(CONTENT_TYPE, "application/json"), (CONNECTION, "close")],
            Body::from_stream(lines),
        )
            .into_response())
    }
}

fn network(view: &View, name: &str, client: &Client) -> Answer {
    let mut networks = view.networks.iter();
    match networks.find(|n| client.name_of(&n.name) == name || render::network_id(&n.name) == name)
    {
        Some(network) => ok(render::network(network, client)),
        None => Err(Refusal(
            StatusCode::NOT_FOUND,
            format!("network {name} not found"),
        )),
    }
}

/// A stream of events. It has no queue: a slow client gets the difference to the latest list.
struct Subscription {
    api: Arc<DockerApi>,
    pid: i32,
    states: watch::Receiver<State>,
    filters: Filters,
    known: Arc<List>,
}

impl Subscription {
    /// Returns the next lines, or `None` when the daemon ends.
    async fn next(&mut self) -> Option<String> {
        loop {
            let State::Serving(list) = self.states.borrow_and_update().clone() else {
                return None;
            };

            let mut lines = String::new();
            for (action, container) in list.events_since(&self.known) {
                if self.filters.matches(container, &action) {
                    lines += &format!("{}\n", render::event(&action, container, list.revision));
                }
            }
            let has_events = !lines.is_empty();
            self.api
                .readers
                .lock()
                .on_events(self.pid, list.revision, has_events, Instant::now());
            self.known = list;
            if has_events {
                return Some(lines);
            }

            self.states.changed().await.ok()?;
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.api.readers.lock().unsubscribe(self.pid);
    }
}
