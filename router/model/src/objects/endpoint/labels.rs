//! The labels of an endpoint's record, together with their decoded form.

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::codec::Fields;
use crate::objects::Labels;

/// The labels of an endpoint. Selectors and `weft ps` read them as a map of texts. Features use
/// the typed methods of [`Endpoint`](super::Endpoint) instead.
///
/// Clones share the decoded form. So a record is decoded once, for the first view that contains it.
#[derive(Clone, Default)]
pub struct EndpointLabels(Arc<Shared>);

/// INVARIANT: `fields` is empty or decoded from `text`. A change replaces both.
#[derive(Default)]
struct Shared {
    text: Labels,
    fields: OnceLock<Box<Fields>>,
}

impl EndpointLabels {
    pub(super) fn fields(&self) -> &Fields {
        self.0
            .fields
            .get_or_init(|| Box::new(Fields::decode(&self.0.text)))
    }

    pub fn to_map(&self) -> Labels {
        self.0.text.clone()
    }

    pub fn insert(&mut self, key: String, value: String) {
        self.extend([(key, value)]);
    }

    /// Replaces a label, or removes it if `value` is `None`.
    pub(super) fn set(&mut self, key: &str, value: Option<String>) {
        if self.get(key) == value.as_ref() {
            return;
        }

        let mut text = self.to_map();
        match value {
            Some(value) => text.insert(key.to_owned(), value),
            None => text.remove(key),
        };
        *self = text.into();
    }
}

impl Deref for EndpointLabels {
    type Target = Labels;

    fn deref(&self) -> &Labels {
        &self.0.text
    }
}

impl From<Labels> for EndpointLabels {
    fn from(text: Labels) -> Self {
        Self(Arc::new(Shared {
            text,
            fields: OnceLock::new(),
        }))
    }
}

impl<const N: usize> From<[(String, String); N]> for EndpointLabels {
    fn from(labels: [(String, String); N]) -> Self {
        Labels::from(labels).into()
    }
}

impl FromIterator<(String, String)> for EndpointLabels {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(labels: I) -> Self {
        labels.into_iter().collect::<Labels>().into()
    }
}

impl Extend<(String, String)> for EndpointLabels {
    fn extend<I: IntoIterator<Item = (String, String)>>(&mut self, labels: I) {
        let mut text = self.to_map();
        text.extend(labels);
        *self = text.into();
    }
}

impl PartialEq for EndpointLabels {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0.text == other.0.text
    }
}

impl Eq for EndpointLabels {}

impl fmt::Debug for EndpointLabels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.text.fmt(f)
    }
}

impl Serialize for EndpointLabels {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.text.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for EndpointLabels {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Labels::deserialize(deserializer).map(Self::from)
    }
}
