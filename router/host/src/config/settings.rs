//! The options in force by the keys of the configuration file, each with its source.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, Command, FromArgMatches};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use weft_model::layout::WIREGUARD_PORT;

use super::allowed::At;
use super::file::{KEYS, lookup};
use super::{DEFAULT_RUN_DIR, DEFAULT_STATE_DIR, FileConfig, Options, UpConfig, merged};

/// A row of `weft config`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    pub key: String,
    /// Null if the option is not set, and has no fixed default.
    pub value: Value,
    pub source: Source,
    /// The file's value, even if it is overridden.
    pub in_file: Option<Value>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Source {
    Default,
    /// The state directory has it from an earlier start, or from the cluster.
    State,
    File,
    /// A flag of `weft up` that each daemon passes to the next one.
    Flag,
    Variable,
    /// The command line with which a service manager starts the daemon.
    CommandLine,
}

/// A key of the configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Key(pub(super) &'static str);

impl Key {
    /// Accepts all spellings that the file accepts.
    pub fn parse(name: &str) -> anyhow::Result<Self> {
        Ok(Self(lookup(name)?.0))
    }

    pub fn all() -> impl Iterator<Item = Self> {
        KEYS.into_iter().map(|(name, _)| Self(name))
    }

    pub fn name(self) -> &'static str {
        self.0
    }

    /// Whether a member of a cluster can't change it.
    pub fn is_fixed(self) -> bool {
        matches!(self.0, "range" | "state-dir" | "run-dir")
    }

    /// Name of its flag, without hyphens in front.
    pub fn flag(self) -> String {
        merged::name(&self.field())
    }

    pub fn variable(self) -> String {
        format!("WEFT_{}", self.flag().to_uppercase().replace('-', "_"))
    }

    /// Returns its value if the options give one.
    pub fn given_in(self, options: &Options) -> Option<Value> {
        let is_given = options.given().contains_key(&self.field())
            || (self.is_firewall() && options.no_respect_firewall);
        is_given.then(|| self.value_in(options))
    }

    /// Returns the options without its flag.
    pub fn removed_from(self, options: &Options) -> Options {
        options.without(&[self.flag()])
    }

    /// Name of the flag that gives this value.
    pub fn flag_for(self, value: &Value) -> String {
        let is_opposite = self.is_firewall() && *value == json!(false);
        format!("{}{}", if is_opposite { "no-" } else { "" }, self.flag())
    }

    /// This key has a flag for each of its values.
    fn is_firewall(self) -> bool {
        merged::FIREWALL.contains(&self.field().as_str())
    }

    fn has_negated_flag(self) -> bool {
        matches!(self.0, "relay" | "detours" | "repair" | "local-discovery")
    }

    fn field(self) -> String {
        let prefix = if self.has_negated_flag() { "no_" } else { "" };
        format!("{prefix}{}", self.0.replace('-', "_"))
    }

    fn value_in(self, options: &Options) -> Value {
        match &json!(options)[self.field()] {
            _ if self.is_firewall() => json!(options.respects_firewall()),
            Value::Bool(is_on) => json!(*is_on != self.has_negated_flag()),
            other => other.clone(),
        }
    }
}

/// Returns the values that a file sets.
pub fn of_file(file: &FileConfig) -> BTreeMap<String, Value> {
    let value = |key| match key {
        "container-connections" => json!(file.container_connections),
        "allow-ports" => {
            let ports = file.allow_publish.ports.iter().flatten();
            ports.map(ToString::to_string).collect()
        }
        "allow-addresses" => {
            let addresses = file.allow_publish.addresses.iter().flatten();
            let texts = addresses.map(|at| match at {
                At::Net(net) => net.to_string(),
                At::Device(name) => name.clone(),
            });
            texts.collect()
        }
        key => Key(key).value_in(&file.options),
    };
    file.keys
        .iter()
        .map(|key| ((*key).to_owned(), value(*key)))
        .collect()
}

/// Formats a value as `weft config set` takes it.
pub fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// Returns the options that this process's environment gives.
pub fn variables() -> anyhow::Result<Options> {
    let matches = Options::augment_args(Command::new("up")).try_get_matches_from(["up"]);
    let options = matches.and_then(|matches| Options::from_arg_matches(&matches));
    let options = options.map_err(|error| {
        let text = error.to_string();
        let cause = text.lines().next().unwrap_or_default();
        anyhow::anyhow!(
            "a WEFT_ variable is wrong: {}",
            cause.trim_start_matches("error: ")
        )
    })?;

    Ok(Options {
        run_dir: std::env::var_os("WEFT_RUN_DIR").map(PathBuf::from),
        ..options
    })
}

/// Lists the options of a daemon with this configuration, environment and command line.
pub fn in_force(config: &UpConfig, variables: &Options, words: &[String]) -> Vec<Setting> {
    // The directories are always among the requested options, wherever they come from.
    let mut flags = config.requested.clone();
    for (key, directory, default) in [
        ("state-dir", &mut flags.state_dir, DEFAULT_STATE_DIR),
        ("run-dir", &mut flags.run_dir, DEFAULT_RUN_DIR),
    ] {
        let otherwise = config
            .in_file
            .get(key)
            .and_then(Value::as_str)
            .unwrap_or(default);
        directory.take_if(|path| path == Path::new(otherwise));
    }
    let defaults = Options {
        allow_host: Vec::new(),
        wireguard_port: Some(WIREGUARD_PORT),
        ..config.options.clone()
    };

    let settings = Key::all().map(|key| {
        let in_file = config.in_file.get(key.0).cloned();
        let flag = format!("--{}", key.flag_for(&key.value_in(&flags)));
        let is_in_words = words
            .iter()
            .any(|word| word.split('=').next() == Some(&flag));

        let (value, source) = match (key.given_in(&flags), &in_file) {
            (Some(value), _) if is_in_words => (value, Source::CommandLine),
            (Some(value), _) if key.given_in(variables).as_ref() == Some(&value) => {
                (value, Source::Variable)
            }
            (Some(value), _) => (value, Source::Flag),
            (None, Some(value)) => (value.clone(), Source::File),
            (None, None) => (key.value_in(&defaults), Source::Default),
        };
        Setting {
            key: key.0.to_owned(),
            value,
            source,
            in_file,
        }
    });
    settings.collect()
}

/// Corrects an option whose value the state directory keeps.
pub fn set_stored(settings: &mut [Setting], key: &str, stored: &impl Serialize) {
    let stored = json!(stored);
    for setting in settings {
        if setting.key == key && setting.value != stored {
            setting.value = stored.clone();
            setting.source = Source::State;
        }
    }
}
