//! Ties a path to its method, and to the types of its body and its answer.

use std::borrow::Cow;
use std::marker::PhantomData;

use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub type Get<Answer> = Route<method::Get, Empty, Answer>;
pub type Post<Body, Answer> = Route<method::Post, Body, Answer>;
pub type Put<Body, Answer> = Route<method::Put, Body, Answer>;
pub type Delete = Route<method::Delete, Empty, Empty>;

/// The part of a path that [`Route::named`] replaces.
const NAME: &str = "{name}";

mod method {
    pub enum Get {}
    pub enum Post {}
    pub enum Put {}
    pub enum Delete {}
}

/// An HTTP method as a type.
pub trait HttpMethod {
    const METHOD: Method;
}

impl HttpMethod for method::Get {
    const METHOD: Method = Method::GET;
}

impl HttpMethod for method::Post {
    const METHOD: Method = Method::POST;
}

impl HttpMethod for method::Put {
    const METHOD: Method = Method::PUT;
}

impl HttpMethod for method::Delete {
    const METHOD: Method = Method::DELETE;
}

/// The body `{}`, or none.
#[derive(Serialize, Deserialize)]
pub struct Empty {}

pub struct Route<M, Body, Answer> {
    pub(crate) path: Cow<'static, str>,
    types: PhantomData<fn(M, Body) -> Answer>,
}

impl<M: HttpMethod, Body, Answer> Route<M, Body, Answer> {
    pub(crate) const fn at(path: &'static str) -> Self {
        Self::new(Cow::Borrowed(path))
    }

    const fn new(path: Cow<'static, str>) -> Self {
        Self {
            path,
            types: PhantomData,
        }
    }

    pub fn method(&self) -> Method {
        M::METHOD
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the route for one object. `name` must be valid in a URL.
    pub(crate) fn named(&self, name: impl ToString) -> Self {
        Self::new(self.path.replace(NAME, &name.to_string()).into())
    }

    pub(crate) fn with_query(&self, query: &str) -> Self {
        Self::new(format!("{}?{query}", self.path).into())
    }

    /// Accepts any answer, and keeps the fields that this version does not know.
    pub fn untyped(&self) -> Route<M, Body, Value> {
        Route::new(self.path.clone())
    }
}
