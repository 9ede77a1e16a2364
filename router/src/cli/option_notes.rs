//! Notes on options that a start has dropped, or that have no effect. They accompany a command that
//! has succeeded, so a daemon that can't be asked is no error.

use weft_host::config::settings::{self, Key, Setting, Source};
use weft_host::config::{FileConfig, Options, quoted};

use crate::client::Client;

/// Names the flags among those `before` that the running daemon lacks.
pub(super) fn dropped(before: &Options, client: &Client) {
    let Some((flags, file)) = options_of(client) else {
        return;
    };

    let (lost, restoring) = before.lost_in(&flags.over(&file.options));
    if !lost.is_empty() {
        eprintln!(
            "weft: note: dropped the earlier {}; to undo that: weft up {}",
            lost.join(" "),
            restoring.join(" ")
        );
    }
}

/// Names the keys of the configuration file that the running daemon does not follow.
pub(super) fn unapplied(client: &Client) {
    let (Some((_, file)), Ok(mut all)) =
        (options_of(client), client.get::<Vec<Setting>>("/v1/config"))
    else {
        return;
    };

    let mut in_file = settings::of_file(&file);
    for setting in &mut all {
        let now = in_file.remove(&setting.key);
        if now != setting.in_file && !overrides_file(setting) {
            eprintln!(
                "weft: note: {} has changed in the configuration file; to apply it: weft restart",
                setting.key
            );
        }
        setting.in_file = now;
    }
    overridden(&all);
}

pub(super) fn overridden(all: &[Setting]) {
    for setting in all.iter().filter(|setting| overrides_file(setting)) {
        if let Some(value) = &setting.in_file
            && *value != setting.value
        {
            eprintln!(
                "weft: note: the {} overrides {key} in the configuration file; to use the file's \
                 value: weft config set {key} {}",
                source_text(setting),
                quoted(&settings::text(value)),
                key = setting.key,
            );
        }
    }
}

pub(super) fn source_text(setting: &Setting) -> String {
    let key = Key::parse(&setting.key).ok();
    let flag = key.map_or_else(|| setting.key.clone(), Key::flag);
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
    let flags: Options = client.get("/v1/asked").ok()?;
    let file = FileConfig::load(flags.file.as_deref()).ok()?;
    Some((flags, file))
}
