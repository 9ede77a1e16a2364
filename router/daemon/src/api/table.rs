//! Binds handlers to the routes of `weft_client::routes`, so that the compiler compares the types of
//! a handler with those of its call.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, FromRequest, Path, RawQuery, Request, State};
use axum::handler::Handler;
use axum::routing::{MethodFilter, MethodRouter, on};
use axum::{Json, Router};
use serde::Serialize;
use serde::de::DeserializeOwned;
use weft_client::{Empty, HttpMethod, Route};
use weft_host::error::ApiError;
use weft_model::control::MAX_BODY;
use weft_model::{ErrorKind, Label};

use crate::Daemon;

/// JSON body. Errors in it are returned as `ErrorBody`.
pub(super) struct Body<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Body<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        match Json::<T>::from_request(request, state).await {
            Ok(Json(value)) => Ok(Self(value)),
            Err(JsonRejection::BytesRejection(_)) => Err(ApiError::invalid(format!(
                "the body is larger than {MAX_BODY} bytes"
            ))),
            Err(error) => Err(ApiError::invalid(error.body_text())),
        }
    }
}

/// The variable parts of a request's URL.
pub(super) struct Url {
    /// Empty if the route has no `{name}`.
    pub(super) name: String,
    pub(super) query: Option<String>,
}

type Names = Path<BTreeMap<String, String>>;

impl Url {
    fn new(Path(mut names): Names, RawQuery(query): RawQuery) -> Self {
        let name = names.remove("name").unwrap_or_default();
        Self { name, query }
    }

    pub(super) fn label(&self) -> Result<Label, ApiError> {
        Label::parse(&self.name).map_err(ApiError::invalid)
    }

    /// Returns the value of a query `KEY=VALUE`.
    pub(super) fn value(&self, key: &str) -> Option<&str> {
        self.query.as_deref()?.strip_prefix(key)?.strip_prefix('=')
    }
}

#[derive(Default)]
pub(super) struct Table {
    router: Router<Arc<Daemon>>,
    /// Method and path of each route.
    served: Vec<(hyper::Method, String)>,
}

impl Table {
    /// Serves a route without a body.
    pub(super) fn plain<M: HttpMethod, A: Serialize, F>(
        self,
        route: &Route<M, Empty, A>,
        handle: impl Fn(Arc<Daemon>, Url) -> F + Clone + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<A, ApiError>> + Send + 'static,
    {
        self.raw(route, move |State(daemon), names, query| async move {
            handle(daemon, Url::new(names, query)).await.map(Json)
        })
    }

    pub(super) fn json<M: HttpMethod, B: DeserializeOwned + Send + 'static, A: Serialize, F>(
        self,
        route: &Route<M, B, A>,
        handle: impl Fn(Arc<Daemon>, B) -> F + Clone + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<A, ApiError>> + Send + 'static,
    {
        self.named(route, MAX_BODY, move |daemon, _, body| handle(daemon, body))
    }

    /// The same for a handler that reads the URL, or a body with another limit in bytes.
    pub(super) fn named<M: HttpMethod, B: DeserializeOwned + Send + 'static, A: Serialize, F>(
        self,
        route: &Route<M, B, A>,
        limit: usize,
        handle: impl Fn(Arc<Daemon>, Url, B) -> F + Clone + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<A, ApiError>> + Send + 'static,
    {
        let handler = move |State(daemon), names, query, Body(body)| async move {
            handle(daemon, Url::new(names, query), body).await.map(Json)
        };
        let served = on(filter(route), handler);
        self.with(route, served.layer(DefaultBodyLimit::max(limit)))
    }

    /// Serves a route whose answer is not one JSON value.
    pub(super) fn raw<M: HttpMethod, B, A, T: 'static>(
        self,
        route: &Route<M, B, A>,
        handler: impl Handler<T, Arc<Daemon>>,
    ) -> Self {
        self.with(route, on(filter(route), handler))
    }

    fn with<M: HttpMethod, B, A>(
        mut self,
        route: &Route<M, B, A>,
        served: MethodRouter<Arc<Daemon>>,
    ) -> Self {
        self.router = self.router.route(route.path(), served);
        self.served.push((route.method(), route.path().to_owned()));
        self
    }

    pub(super) fn into_router(self, daemon: Arc<Daemon>) -> Router {
        self.router
            .fallback(|| async {
                ApiError::new(ErrorKind::NotFound, "unknown path; the API is under /v1")
            })
            .method_not_allowed_fallback(|| async {
                ApiError::invalid("this path does not support the method")
            })
            .layer(DefaultBodyLimit::max(MAX_BODY))
            .with_state(daemon)
    }

    #[cfg(test)]
    pub(super) fn served(&self) -> impl Iterator<Item = (hyper::Method, &str)> {
        self.served
            .iter()
            .map(|(method, path)| (method.clone(), path.as_str()))
    }
}

fn filter<M: HttpMethod, B, A>(route: &Route<M, B, A>) -> MethodFilter {
    MethodFilter::try_from(route.method()).expect("axum knows the four methods of the API")
}
