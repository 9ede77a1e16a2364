//! Severity and subject of a warning. Both follow from its code and its fields, which never change.

use std::collections::BTreeMap;

use weft_model::control::{Severity, Subject, SubjectKind};

const ERRORS: &[&str] = &[
    "addresses-missing",
    "clone-of-this-node",
    "clone-writes",
    "configuration-invalid",
    "container-disconnected",
    "cut-off",
    "disk-refuses",
    "disk-stalled",
    "docker-network",
    "forwards-dropped",
    "home-lost",
    "host-down",
    "host-lacks",
    "kernel-refuses",
    "key-mismatch",
    "kubernetes-unreachable",
    "lan-dropped",
    "left-out",
    "let-in-by-removed",
    "names-silent",
    "network-gone",
    "no-answer",
    "no-backend-ready",
    "objects-lost",
    "output-dropped",
    "peer-deaf",
    "peer-down",
    "pod-address-lost",
    "policy-bypassed",
    "policy-ignored",
    "port-dropped",
    "port-held",
    "port-lost",
    "port-taken",
    "publish-from-ignored",
    "range-in-use",
    "removed",
    "roster-forked",
    "roster-other-keys",
    "state-deleted",
    "state-unusable",
    "tunnel-dropped",
];
const NOTES: &[&str] = &[
    "bridge-rule-skipped",
    "copy-stopped",
    "input-rule-skipped",
    "ipv6-clients-relayed",
    "name-spans-projects",
    "no-fast-path",
    "node-drained",
    "published-past-firewall",
    "relayed-port-dropped",
];

/// Fields that name an object, the most specific one first.
const SUBJECTS: [(&str, SubjectKind); 13] = [
    ("container", SubjectKind::Container),
    ("pod", SubjectKind::Container),
    ("endpoint", SubjectKind::Container),
    ("project", SubjectKind::Project),
    ("service", SubjectKind::Service),
    ("network", SubjectKind::Network),
    ("rule", SubjectKind::Rule),
    ("policy", SubjectKind::Rule),
    ("node_name", SubjectKind::Node),
    ("node_id", SubjectKind::Node),
    ("node", SubjectKind::Node),
    ("file", SubjectKind::File),
    ("port", SubjectKind::Port),
];

pub(super) fn severity(code: &str) -> Severity {
    if ERRORS.contains(&code) {
        Severity::Error
    } else if NOTES.contains(&code) {
        Severity::Note
    } else {
        Severity::Warning
    }
}

pub(super) fn subject(fields: &BTreeMap<String, String>) -> Option<Subject> {
    // The fields of a `Named`.
    if let Some((kind, name)) = fields.get("object_kind").zip(fields.get("object_name")) {
        let kind = serde_json::from_value(kind.as_str().into()).ok()?;
        let name = name.clone();
        return Some(Subject { kind, name });
    }

    SUBJECTS.into_iter().find_map(|(field, kind)| {
        let name = fields.get(field)?.clone();
        Some(Subject { kind, name })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_that_was_created_twice_is_the_subject() {
        let named = weft_model::warning::Named::Name("nas.lan".parse().unwrap());
        let mut fields = BTreeMap::new();
        let value = serde_json::json!({ "object": named });
        crate::warning::flatten("", &value, &mut fields);

        let Subject { kind, name } = subject(&fields).unwrap();
        assert_eq!((kind, name.as_str()), (SubjectKind::Name, "nas.lan"));
    }

    #[test]
    fn classified_codes_are_in_the_manual() {
        let manual = include_str!("../../../../docs/warnings.md");
        for code in ERRORS.iter().chain(NOTES) {
            assert!(manual.contains(&format!("`{code}`")), "{code}");
        }
    }
}
