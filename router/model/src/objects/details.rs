//! Details of a container that don't fit its record: all of its labels, and what its engine knows.
//! Only its own host stores them. Other hosts fetch them by a question if they need them.
//!
//! The record has the labels that every host needs ([`Details::apply_to`]), and the revision of the
//! details.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    ALLOW_FROM_LABEL, CHECK_LABEL, Condition, Endpoint, LIMIT_LABELS, Lineage, MAX_LABEL_PART,
    Object, POD_NAMESPACE_LABEL, POD_UID_LABEL, PROJECT_LABEL, REPLICATED_LABEL, REPORT_LABELS,
    SCHEDULER_LABEL, SCOPE_LABEL, SLOW_START_LABEL, WEIGHT_LABEL,
};
use crate::NetworkName;

pub type Labels = BTreeMap<String, String>;

/// Label with [`Details::revision`].
pub const DETAILS_LABEL: &str = "weft.details";
/// Prefix of the labels that weft interprets.
pub const WEFT_PREFIX: &str = "weft.";
/// Most bytes in the keys and values of one container's labels.
pub const MAX_LABEL_BYTES: usize = 32 << 10;
/// Longest value of a record with an endpoint's key.
const RECORD_VALUE: usize = 865;
/// The same without the room for draining and one result of a check.
const MAX_VALUE: usize = RECORD_VALUE - 100;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Details {
    /// Time of the last change, in microseconds since 1970. A hash would let other hosts guess
    /// secrets.
    pub revision: u64,
    /// 64 hexadecimal digits, equal for all endpoints of a container. The engine's id, if it has
    /// one.
    pub id: String,
    /// Name as the engine writes it.
    pub name: String,
    pub image: String,
    /// Seconds since 1970.
    pub created: u64,
    /// Ports that the image declares, such as `80/tcp`.
    pub exposed: BTreeSet<String>,
    pub labels: Labels,
    /// Labels and options that were left out, each with the reason.
    pub ignored: BTreeMap<String, String>,
    /// The engine's id of the image, such as `sha256:9a0b…`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub image_id: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_paused: bool,
    /// It stores data on its host. Never set in a Compose project, whose homes record that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_data: bool,
    /// Its engine has not yet reported its labels and mounts, so its application is unknown.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_incomplete: bool,
    /// Its networks, internal ones last, if it has several and is in no Compose project.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<NetworkName>,
    /// Running containers that share this one's network namespace.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sidecars: Vec<Sidecar>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sidecar {
    pub details: Details,
    /// Result of the engine's health check; `None` while the container is ready.
    pub condition: Option<Condition>,
}

/// Whether a key or value is a short word. Password hashes, URLs and rules of proxies are not.
pub fn is_plain_label(text: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"-_./".contains(&b);
    text.len() <= MAX_LABEL_PART && text.bytes().all(is_allowed)
}

/// Whether the program that attaches a container decides about this label of its record.
pub fn is_interpreted(key: &str) -> bool {
    key.starts_with(WEFT_PREFIX) || key == PROJECT_LABEL
}

/// Labels of weft that work unchanged for every kind of container, most important first.
pub fn common_labels() -> impl Iterator<Item = &'static str> {
    LIMIT_LABELS
        .into_iter()
        .chain([CHECK_LABEL, WEIGHT_LABEL, ALLOW_FROM_LABEL])
        .chain([
            SCHEDULER_LABEL,
            SLOW_START_LABEL,
            REPLICATED_LABEL,
            SCOPE_LABEL,
        ])
}

pub fn label_bytes(labels: &Labels) -> usize {
    labels
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum()
}

/// Size of a label in a record. bincode needs three bytes for a length above 250.
fn encoded_size(key: &str, value: &str) -> usize {
    let size = |text: &str| text.len() + if text.len() > 250 { 3 } else { 1 };
    size(key) + size(value)
}

impl Details {
    /// Drops the longest labels until the rest is within [`MAX_LABEL_BYTES`], and notes that.
    pub fn limit_labels(&mut self) {
        let mut total = label_bytes(&self.labels);
        if total <= MAX_LABEL_BYTES {
            return;
        }

        let count = self.labels.len();
        let mut labels: Vec<_> = std::mem::take(&mut self.labels).into_iter().collect();
        labels.sort_by_key(|(key, value)| key.len() + value.len());
        let mut longest = None;
        while total > MAX_LABEL_BYTES
            && let Some((key, value)) = labels.pop()
        {
            total -= key.len() + value.len();
            longest.get_or_insert(format!("{key:.100}"));
        }

        let why = format!(
            "a container can have {} KiB of labels, so weft left out {} of its {count}, the \
             longest first",
            MAX_LABEL_BYTES >> 10,
            count - labels.len()
        );
        self.ignored.extend(longest.map(|key| (key, why)));
        self.labels = labels.into_iter().collect();
    }

    /// Sets the labels of the container's record. The interpreted ones stay. While there is room,
    /// it adds the project, [`common_labels`], and then those with the `selected` keys. Any other
    /// label may be a secret, and stays on this host.
    pub fn apply_to(&self, endpoint: &mut Endpoint, selected: &BTreeSet<String>) {
        let mut labels = endpoint.labels.to_map();
        let reports = REPORT_LABELS.map(|key| labels.remove_entry(key));
        let identity: &[&str] = if endpoint.is_pod() {
            &[POD_NAMESPACE_LABEL, POD_UID_LABEL]
        } else {
            &[]
        };
        labels.retain(|key, _| is_interpreted(key) || identity.contains(&key.as_str()));
        endpoint.labels = labels.into();
        endpoint.set_details_revision(self.revision);
        endpoint.set_has_data(self.has_data);
        endpoint.set_incomplete(self.is_incomplete);
        endpoint.set_joined(&self.networks);

        let report_sizes = reports
            .iter()
            .flatten()
            .map(|(key, value)| encoded_size(key, value));
        let max = MAX_VALUE.min(RECORD_VALUE.saturating_sub(report_sizes.sum()));
        let mut record = GrowingRecord {
            labels: endpoint.labels.to_map(),
            size: endpoint.record_size(),
        };

        let common = [PROJECT_LABEL].into_iter().chain(common_labels());
        let common = common.filter_map(|key| self.labels.get_key_value(key));
        let mut selected: Vec<_> = self
            .user_labels()
            .filter(|(key, _)| selected.contains(*key))
            .collect();
        // `--select shop/web` implies this label, so it yields to those that a user has named.
        selected.sort_by_key(|(key, _)| *key == super::ONE_OFF_LABEL);
        for (key, value) in common.chain(selected) {
            record.add_within(max, key, value);
        }

        record.labels.extend(reports.into_iter().flatten());
        endpoint.labels = record.labels.into();
    }

    fn user_labels(&self) -> impl Iterator<Item = (&String, &String)> {
        self.labels
            .iter()
            .filter(|(key, _)| !key.starts_with(WEFT_PREFIX))
    }
}

/// The labels of a record, and the size of its whole value in bytes.
struct GrowingRecord {
    labels: Labels,
    size: usize,
}

impl GrowingRecord {
    /// Adds a label, unless the record has the key or would exceed `max` bytes.
    fn add_within(&mut self, max: usize, key: &str, value: &str) {
        let size = self.size + encoded_size(key, value);
        if size <= max && !self.labels.contains_key(key) {
            self.size = size;
            self.labels.insert(key.to_owned(), value.to_owned());
        }
    }
}

impl Endpoint {
    fn record_size(&self) -> usize {
        Object::Endpoint(self.clone())
            .encode(Lineage::default())
            .len()
    }

    /// Whether its record leaves this many bytes, besides the room for draining and the result of a
    /// check.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.record_size() + bytes <= MAX_VALUE
    }

    /// Whether it has neither names nor labels, like a stopped container.
    pub fn is_blank(&self) -> bool {
        let mut keys = self.labels.keys();
        self.names.is_empty() && keys.all(|key| REPORT_LABELS.contains(&key.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{EndpointId, NodeId};

    fn record(labels: Labels, selected: &[&str]) -> Endpoint {
        let mut endpoint =
            Endpoint::new(EndpointId([1; 8]), NodeId([1; 32]), [10, 32, 0, 2].into());
        let details = Details {
            labels,
            revision: u64::MAX,
            ..Details::default()
        };
        details.apply_to(
            &mut endpoint,
            &selected.iter().map(|key| (*key).to_owned()).collect(),
        );
        endpoint
    }

    fn crowded() -> Labels {
        let mut labels: Labels = (0..40)
            .map(|n| (format!("a{n}"), "true".to_owned()))
            .collect();
        let clients = "a-rather-long-name-of-a-client:5432,".repeat(11);
        let more = [
            ("auth", "admin:$apr1$abc"),
            ("version", "2024.11"),
            (CHECK_LABEL, "http:/"),
            (ALLOW_FROM_LABEL, &clients),
            ("weft.publish", "80:80"),
        ];
        labels.extend(more.map(|(key, value)| (key.to_owned(), value.to_owned())));
        labels
    }

    #[test]
    fn labels_in_use_come_before_all_others() {
        let labels = record(crowded(), &["version"]).labels;
        for key in ["version", CHECK_LABEL, ALLOW_FROM_LABEL] {
            assert_eq!(labels.get(key), crowded().get(key), "{key}");
        }
    }

    #[test]
    fn a_record_gets_no_unselected_label_and_no_port_from_an_image() {
        let labels = record(crowded(), &["weft.publish", "a7"]).labels;
        let expected = ["a7", ALLOW_FROM_LABEL, CHECK_LABEL, DETAILS_LABEL];
        assert_eq!(labels.keys().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_record_gets_its_project_although_nothing_selects_it() {
        let labels = [(PROJECT_LABEL.to_owned(), "shop".to_owned())].into();
        assert_eq!(record(labels, &[]).project(), Some("shop"));
    }

    #[test]
    fn a_record_loses_a_label_that_nothing_selects_any_more() {
        let mut endpoint = record(crowded(), &["version"]);
        let details = Details {
            labels: crowded(),
            ..Details::default()
        };
        details.apply_to(&mut endpoint, &BTreeSet::new());
        assert!(!endpoint.labels.contains_key("version"));
    }

    #[test]
    fn the_longest_label_is_dropped_with_a_reason() {
        let mut details = Details {
            labels: crowded(),
            ..Details::default()
        };
        details
            .labels
            .insert("blob".to_owned(), "x".repeat(MAX_LABEL_BYTES));
        details.limit_labels();
        assert_eq!(details.labels, crowded());
        assert!(details.ignored["blob"].contains("left out 1 of its 46"));
    }

    proptest! {
        #[test]
        fn any_labels_fit_a_record(
            sizes in prop::collection::vec((1..300_usize, 0..400_usize), 0..30),
        ) {
            let labels: Labels =
                sizes.iter().map(|(key, value)| ("k".repeat(*key), "v".repeat(*value))).collect();
            let selected: Vec<&str> = labels.keys().step_by(2).map(String::as_str).collect();
            let endpoint = record(labels.clone(), &selected);
            let encoded = Object::Endpoint(endpoint).encode(Lineage::default());
            prop_assert!(encoded.len() <= MAX_VALUE);
        }
    }
}
