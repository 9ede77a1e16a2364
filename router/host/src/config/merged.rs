//! Merges options by their JSON fields, where an option that was not given is null, false or an
//! empty list.

use std::path::{Path, PathBuf};

use serde_json::{Map, Value};
use weft_model::shell::quoted;

use super::allowed::Allowed;
use super::typed::ValueError;
use super::{DEFAULT_RUN_DIR, DEFAULT_STATE_DIR, DockerUse, FileConfig, Options};

/// Fields that are kept in the state directory, or apply to a single start.
const NOT_REPEATED: [&str; 4] = ["name", "range", "rebind", "foreground"];
/// The two values of one option.
pub(super) const FIREWALL: [&str; 2] = ["respect_firewall", "no_respect_firewall"];

impl Options {
    pub fn respects_firewall(&self) -> bool {
        !self.no_respect_firewall
    }

    /// Returns the flags that keep others from something. They outlast `weft down`.
    #[must_use]
    pub fn restrictions(&self) -> Self {
        let restricts = |path: &PathBuf| {
            // A file that has become unreadable may have had some.
            FileConfig::load(Some(path)).ok().is_none_or(|file| {
                file.allow_publish != Allowed::default()
                    || file.options.restrictions() != Self::default()
            })
        };
        Self {
            file: self.file.clone().filter(restricts),
            respect_firewall: self.respect_firewall,
            no_relay: self.no_relay,
            no_local_discovery: self.no_local_discovery,
            docker: self.docker.filter(|docker| *docker == DockerUse::Off),
            kubernetes: self.kubernetes.clone(),
            ..Self::default()
        }
    }

    /// Merges these options with those given `before`, which they override. Options in `unset` are
    /// removed from `before`.
    pub fn over(self, before: &Self) -> Self {
        let mut all = before.given();
        all.retain(|field, _| !self.unset.contains(&name(field)));
        let given = self.given();
        if FIREWALL
            .iter()
            .any(|field| given.contains_key(*field) || self.unset.contains(&name(field)))
        {
            all.retain(|field, _| !FIREWALL.contains(&field.as_str()));
        }
        all.extend(given);

        let all = serde_json::from_value(Value::Object(all));
        Self {
            join: self.join,
            via: self.via,
            ..all.expect("merging valid options gives valid options")
        }
    }

    /// Returns these options without the flags of these names.
    pub fn without(&self, flags: &[String]) -> Self {
        let removal = Self {
            unset: flags.to_vec(),
            ..Self::default()
        };
        removal.over(self)
    }

    /// Formats the flags for a shell, without those that the next start doesn't need.
    pub fn flags(&self) -> Vec<String> {
        let mut requested = self.clone();
        requested
            .state_dir
            .take_if(|path| path == Path::new(DEFAULT_STATE_DIR));
        requested
            .run_dir
            .take_if(|path| path == Path::new(DEFAULT_RUN_DIR));

        let given = requested.given().into_iter();
        given
            .filter(|(field, _)| !NOT_REPEATED.contains(&field.as_str()))
            .flat_map(|(field, value)| flag(&field, value))
            .collect()
    }

    /// Returns the flags that `next` has lost, and the flags that bring them back. A flag with a
    /// new value is not lost, but the missing items of a list are.
    pub fn lost_in(&self, next: &Self) -> (Vec<String>, Vec<String>) {
        let next = next.given();
        let mut lost = Vec::new();
        let mut restoring = Vec::new();

        for (field, value) in self.given() {
            let is_replaced = FIREWALL.contains(&field.as_str())
                && FIREWALL.iter().any(|field| next.contains_key(*field));
            if is_replaced || NOT_REPEATED.contains(&field.as_str()) {
                continue;
            }
            let present = match next.get(&field) {
                None => Vec::new(),
                Some(list @ Value::Array(_)) => flag(&field, list.clone()),
                Some(_) => continue,
            };

            let mut missing = flag(&field, value);
            missing.retain(|flag| !present.contains(flag));
            if !missing.is_empty() {
                restoring.extend(missing.iter().cloned().chain(present));
                lost.extend(missing);
            }
        }
        (lost, restoring)
    }

    pub(super) fn given(&self) -> Map<String, Value> {
        let Ok(Value::Object(mut fields)) = serde_json::to_value(self) else {
            unreachable!("a struct of plain data")
        };
        fields.retain(|_, value| match value {
            Value::Null | Value::Bool(false) => false,
            Value::Array(all) => !all.is_empty(),
            _ => true,
        });
        fields
    }
}

/// Name of a field's flag.
pub(super) fn name(field: &str) -> String {
    match field {
        "file" => "config".to_owned(),
        "trusted_subnets" => "trusted-subnet".to_owned(),
        other => other.replace('_', "-"),
    }
}

/// Parses the argument of `--unset`: the name of a flag that `weft up` keeps between starts.
pub(crate) fn kept_flag(text: &str) -> Result<String, ValueError> {
    let flag = text.trim_start_matches('-').to_lowercase();
    let Ok(Value::Object(fields)) = serde_json::to_value(Options::default()) else {
        unreachable!("a struct of plain data")
    };
    let fixed = ["file", "state_dir", "run_dir"];
    let fields = fields.keys().map(String::as_str);
    let known = fields.filter(|field| !NOT_REPEATED.contains(field) && !fixed.contains(field));
    let known: Vec<String> = known.map(name).collect();

    if known.contains(&flag) {
        Ok(flag)
    } else {
        Err(ValueError::NotResettable { known })
    }
}

fn flag(field: &str, value: Value) -> Vec<String> {
    let name = name(field);
    match value {
        Value::Bool(_) => vec![format!("--{name}")],
        Value::Array(all) => all.into_iter().flat_map(|one| flag(field, one)).collect(),
        Value::String(text) => vec![format!("--{name} {}", quoted(&text))],
        other => vec![format!("--{name} {other}")],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::esp::EspUse;

    fn requested() -> Options {
        Options {
            port: Some(7000),
            no_relay: true,
            advertise: vec!["192.0.2.1".to_owned()],
            trusted_subnets: vec![
                "10.1.0.0/16".parse().unwrap(),
                "10.2.0.0/16".parse().unwrap(),
            ],
            state_dir: Some(DEFAULT_STATE_DIR.into()),
            run_dir: Some("/run/my weft".into()),
            ..Options::default()
        }
    }

    #[test]
    fn options_not_given_are_kept() {
        assert_eq!(Options::default().over(&requested()), requested());
        let given = Options {
            esp: Some(EspUse::Always),
            advertise: vec!["192.0.2.9".to_owned()],
            join: Some("weft1_x".to_owned()),
            ..Options::default()
        };
        let wanted = Options {
            esp: given.esp,
            advertise: given.advertise.clone(),
            join: given.join.clone(),
            ..requested()
        };
        assert_eq!(given.over(&requested()), wanted);
    }

    #[test]
    fn the_later_of_two_opposite_flags_counts() {
        let [on, off] = [true, false].map(|respects| Options {
            respect_firewall: respects,
            no_respect_firewall: !respects,
            ..Options::default()
        });
        assert_eq!(on.clone().over(&off), on);
        assert_eq!(off.clone().over(&on), off);
        let unset = ["respect-firewall".to_owned()];
        assert!(off.without(&unset).respects_firewall());
    }

    #[test]
    fn flags_can_be_unset() {
        let unset = ["trusted-subnet", "--No-Relay"].map(|flag| kept_flag(flag).unwrap());
        let given = Options {
            unset: unset.to_vec(),
            ..Options::default()
        };
        let wanted = Options {
            trusted_subnets: Vec::new(),
            no_relay: false,
            ..requested()
        };
        assert_eq!(given.over(&requested()), wanted);
        let error = kept_flag("relay").unwrap_err().to_string();
        assert!(
            error.contains("no-relay") && !error.contains("rebind"),
            "{error}"
        );
    }

    #[test]
    fn flags_can_be_pasted_into_a_shell() {
        let flags = requested().flags().join(" ");
        let wanted = "--advertise 192.0.2.1 --no-relay --port 7000 --run-dir '/run/my weft' \
                      --trusted-subnet 10.1.0.0/16 --trusted-subnet 10.2.0.0/16";
        assert_eq!(flags, wanted);
        assert_eq!(Options::default().flags(), Vec::<String>::new());
    }
}
