//! Notes on options that a start has dropped, or that have no effect. They accompany a command that
//! has succeeded, so a daemon that can't be asked is no error.

use std::collections::BTreeMap;

use serde_json::Value;
use weft_client::{Client, routes};
use weft_host::config::settings::{self, Key, Setting, Source};
use weft_host::config::{DEFAULT_FILE, FileConfig, Options, kernel_hostname};
use weft_model::command;

/// Names the flags among those `before` that the running daemon lacks.
pub(super) fn dropped(before: &Options, client: &Client) {
    let Some((flags, file)) = options_of(client) else {
        return;
    };

    // A flag replaces the file's whole list, so the file makes up only for an equal flag.
    let moved = Key::all().filter(|key| {
        key.given_in(&flags).is_none() && key.given_in(before) == key.given_in(&file.options)
    });
    let moved: Vec<String> = moved.map(Key::flag).collect();

    let (lost, restoring) = before.without(&moved).lost_in(&flags);
    if !lost.is_empty() {
        eprintln!(
            "weft: note: dropped the earlier {}; to undo that: weft up {}",
            lost.join(" "),
            restoring.join(" ")
        );
    }
}

/// Names the restricting flags of an earlier daemon that a start has taken over.
pub(super) fn kept(flags: &[String]) {
    for flag in flags {
        let name = flag.split(' ').next().unwrap_or_default();
        let undo = match name.trim_start_matches('-') {
            "config" => command!("weft down").and(command!("weft up --config {}", DEFAULT_FILE)),
            name => command!("weft up --unset {}", name),
        };
        eprintln!("weft: note: kept the earlier {flag}; to end that: {undo}");
    }
}

/// Names the keys of the configuration file that the running daemon does not follow.
pub(super) fn unapplied(client: &Client) {
    let Some((_, file)) = options_of(client) else {
        return;
    };
    let Ok(all) = client.get(&routes::CONFIG) else {
        return;
    };

    let in_file = settings::of_file(&file);
    for key in pending(&all, &in_file) {
        eprintln!(
            "weft: note: {key} has changed in the configuration file; to apply it: weft restart"
        );
    }
    overridden(&all, &in_file);
}

/// Returns the keys that a restart with these values of the file would change.
pub(super) fn pending<'a>(all: &'a [Setting], in_file: &BTreeMap<String, Value>) -> Vec<&'a str> {
    let none = Options::default();
    let plain = none
        .clone()
        .check(FileConfig::default(), &kernel_hostname());
    let defaults = plain
        .map(|config| settings::in_force(&config, &none, &[]))
        .unwrap_or_default();

    let changed = all.iter().filter(|setting| {
        let default = defaults.iter().find(|row| row.key == setting.key);
        let default = default.map(|row| &row.value);
        in_file.get(&setting.key).or(default) != setting.in_file.as_ref().or(default)
            && !overrides_file(setting)
    });
    changed.map(|setting| setting.key.as_str()).collect()
}

pub(super) fn overridden(all: &[Setting], in_file: &BTreeMap<String, Value>) {
    for setting in all.iter().filter(|setting| overrides_file(setting)) {
        let key = &setting.key;
        let Some(value) = in_file.get(key).filter(|value| **value != setting.value) else {
            continue;
        };

        let source = source_text(setting);
        let advice = match setting.source {
            Source::Flag => {
                command!("weft config set {} {}", key, settings::text(value)).to_string()
            }
            _ => format!("start weft without the {source}"),
        };
        eprintln!(
            "weft: note: the {source} overrides {key} in the configuration file; to use the \
             file's value: {advice}"
        );
    }
}

pub(super) fn source_text(setting: &Setting) -> String {
    let key = Key::parse(&setting.key).ok();
    let flag = key.map_or_else(|| setting.key.clone(), |key| key.flag_for(&setting.value));
    match setting.source {
        Source::Default => "default".to_owned(),
        Source::State => "state directory".to_owned(),
        Source::File => "file".to_owned(),
        Source::Flag => format!("flag --{flag}"),
        Source::Variable => format!("variable {}", key.map(Key::variable).unwrap_or_default()),
        Source::CommandLine => format!("service's flag --{flag}"),
    }
}

fn overrides_file(setting: &Setting) -> bool {
    matches!(
        setting.source,
        Source::Flag | Source::Variable | Source::CommandLine
    )
}

fn options_of(client: &Client) -> Option<(Options, FileConfig)> {
    let flags: Options = client.get(&routes::GIVEN_OPTIONS).ok()?;
    let file = FileConfig::load(flags.file.as_deref()).ok()?;
    Some((flags, file))
}
