//! Removes secrets from reports: invitations, values of labels, and public addresses. Each address
//! is replaced by a name of its own, so that equal ones can be recognized.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::Value;
use weft_core::token::PREFIX;

/// Prefix of weft's own labels, whose values are kept.
const OWN_LABELS: &str = "weft.";

/// Replacements of addresses.
#[derive(Debug, Default)]
pub(super) struct Redaction {
    addresses: BTreeMap<IpAddr, String>,
}

impl Redaction {
    /// Redacts labels. Other texts are redacted later by [`Self::text`].
    pub(super) fn json(&self, value: Value) -> Value {
        match value {
            Value::Object(fields) => fields
                .into_iter()
                .map(|(name, value)| {
                    let value = match (name.as_str(), value) {
                        ("labels", Value::Object(labels)) => labels
                            .into_iter()
                            .map(|(name, value)| label(name, value))
                            .collect(),
                        (_, value) => self.json(value),
                    };
                    (name, value)
                })
                .collect(),
            Value::Array(all) => all.into_iter().map(|value| self.json(value)).collect(),
            plain => plain,
        }
    }

    pub(super) fn text(&mut self, text: &str) -> String {
        let mut shown = String::with_capacity(text.len());
        let mut rest = text;
        while !rest.is_empty() {
            let end = rest.find(|c| !is_word_char(c)).unwrap_or(rest.len());
            let (word, behind) = rest.split_at(end);
            shown += &self.word(word);
            let next = behind.find(is_word_char).unwrap_or(behind.len());
            shown += &behind[..next];
            rest = &behind[next..];
        }
        shown
    }

    fn word(&mut self, word: &str) -> String {
        if let Some(at) = word.find(PREFIX) {
            return format!("{}(invitation)", &word[..at]);
        }

        // `203.0.113.7:6783`, `203.0.113.7.`
        let bare = word.trim_end_matches(['.', ':']);
        let (ip, rest) = match bare.parse::<IpAddr>() {
            Ok(ip) => (ip, &word[bare.len()..]),
            Err(_) => match word.split_once(':').map(|(ip, _)| (ip, ip.parse())) {
                Some((text, Ok(ip))) => (ip, &word[text.len()..]),
                _ => return word.to_owned(),
            },
        };

        if is_public(ip) {
            self.name(ip) + rest
        } else {
            word.to_owned()
        }
    }

    fn name(&mut self, ip: IpAddr) -> String {
        let number = self.addresses.len() + 1;
        self.addresses
            .entry(ip)
            .or_insert_with(|| format!("(public-{number})"))
            .clone()
    }
}

fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | ':' | '_' | '-')
}

fn label(name: String, value: Value) -> (String, Value) {
    if name.starts_with(OWN_LABELS) {
        (name, value)
    } else {
        (name, Value::String("(value)".to_owned()))
    }
}

fn is_public(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            let [a, b, ..] = ip.octets();
            let is_shared = a == 100 && b & 0xc0 == 64;
            let is_special = a == 0 || a >= 224;
            !(ip.is_private() || ip.is_loopback() || ip.is_link_local() || is_shared || is_special)
        }
        // Only 2000::/3 is assigned to public addresses.
        IpAddr::V6(ip) => ip.segments()[0] & 0xe000 == 0x2000,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_and_public_addresses_are_replaced_consistently() {
        let mut redaction = Redaction::default();
        let text = "join weft1_abcDEF-9 at 203.0.113.7:6783, 2001:db8::7 or [2001:db8::7]:6783; 203.0.113.7. 10.32.0.1/12";
        let shown = redaction.text(text);
        assert_eq!(
            shown,
            "join (invitation) at (public-1):6783, (public-2) or [(public-2)]:6783; (public-1). 10.32.0.1/12"
        );
        for retained in [
            "12:30:00 wu0 fe80::1 fd00::7 127.0.0.1:53",
            "a.b-c 1.2.3 \u{e9}!",
        ] {
            assert_eq!(redaction.text(retained), retained);
        }
    }

    #[test]
    fn names_of_labels_are_kept() {
        let row =
            json!([{"name": "web", "labels": {"key": "s3cret", "weft.health": "*=draining@1"}}]);
        let shown =
            json!([{"name": "web", "labels": {"key": "(value)", "weft.health": "*=draining@1"}}]);
        assert_eq!(Redaction::default().json(row), shown);
    }
}
