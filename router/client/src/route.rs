//! Ties a path to its method, and to the types of its body and its answer.

use std::borrow::Cow;
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::IgnoredAny;
use serde_json::Value;

pub type Get<Answer> = Route<method::Get, (), Answer>;
pub type Post<Body, Answer> = Route<method::Post, Body, Answer>;
pub type Put<Body, Answer> = Route<method::Put, Body, Answer>;
pub type Delete = Route<method::Delete, (), IgnoredAny>;

mod method {
    pub enum Get {}
    pub enum Post {}
    pub enum Put {}
    pub enum Delete {}
}

/// The body `{}`.
#[derive(Serialize)]
pub struct Empty {}

pub struct Route<Method, Body, Answer> {
    pub(crate) path: Cow<'static, str>,
    types: PhantomData<fn(Method, Body) -> Answer>,
}

impl<Method, Body, Answer> Route<Method, Body, Answer> {
    pub(crate) const fn at(path: &'static str) -> Self {
        Self::new(Cow::Borrowed(path))
    }

    pub(crate) fn built(path: String) -> Self {
        Self::new(Cow::Owned(path))
    }

    const fn new(path: Cow<'static, str>) -> Self {
        Self {
            path,
            types: PhantomData,
        }
    }

    /// Accepts any answer, and keeps the fields that this version does not know.
    pub fn untyped(&self) -> Route<Method, Body, Value> {
        Route::new(self.path.clone())
    }
}
