//! What a project can't do on weft, and an override file that would work.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::json;

#[derive(Debug, Default)]
pub struct Findings {
    /// Nothing may start while there is one.
    pub problems: BTreeSet<String>,
    /// Differences from a bridge that need no change of the file.
    pub notes: BTreeSet<String>,
    /// YAML values by their keys from the top of the file.
    overrides: BTreeMap<Vec<String>, String>,
}

impl Findings {
    /// Sets a key in the override file. Compose merges maps with those of the original file.
    pub fn set(&mut self, keys: &[&str], value: impl Serialize) {
        self.insert(keys, json!(value).to_string());
    }

    /// Like [`Self::set`], for a list or map that must not be merged.
    pub fn replace(&mut self, keys: &[&str], value: impl Serialize) {
        self.insert(keys, format!("!override {}", json!(value)));
    }

    pub fn remove(&mut self, keys: &[&str]) {
        self.insert(keys, "!reset null".to_owned());
    }

    fn insert(&mut self, keys: &[&str], value: String) {
        let keys = keys.iter().map(|key| (*key).to_owned()).collect();
        self.overrides.insert(keys, value);
    }

    pub fn append(&mut self, mut other: Self) {
        self.problems.append(&mut other.problems);
        self.notes.append(&mut other.notes);
        self.overrides.append(&mut other.overrides);
    }

    /// Returns the override file; empty if no change of the file helps. Values are in JSON's syntax,
    /// which YAML includes.
    pub fn override_file(&self) -> String {
        let mut text = String::new();
        let mut previous: &[String] = &[];
        for (keys, value) in &self.overrides {
            let common = previous
                .iter()
                .zip(keys)
                .take_while(|(a, b)| a == b)
                .count();
            for (depth, key) in keys.iter().enumerate().skip(common) {
                let end = if depth + 1 == keys.len() {
                    format!(" {value}")
                } else {
                    String::new()
                };
                text += &format!("{}{}:{end}\n", "  ".repeat(depth), yaml_key(key));
            }
            previous = keys;
        }
        text
    }
}

/// Quotes a key unless YAML reads it as this text in any version.
fn yaml_key(key: &str) -> String {
    const KEYWORDS: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    let is_plain = key.starts_with(|c: char| c.is_ascii_alphabetic())
        && key
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
        && !KEYWORDS.contains(&key.to_ascii_lowercase().as_str());
    if is_plain {
        key.to_owned()
    } else {
        json!(key).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn override_file_nests_its_keys() {
        let mut findings = Findings::default();
        findings.set(&["services", "web", "environment", "no"], "a: #b");
        findings.remove(&["services", "web", "mac_address"]);
        findings.replace(&["services", "1", "dns"], ["10.33.0.2"]);
        let wanted = "\
services:
  \"1\":
    dns: !override [\"10.33.0.2\"]
  web:
    environment:
      \"no\": \"a: #b\"
    mac_address: !reset null
";
        assert_eq!(findings.override_file(), wanted);
    }
}
