//! Colours for states, in a terminal and without `NO_COLOR` (<https://no-color.org>).

use std::io::IsTerminal;

use clap::builder::styling::AnsiColor;

pub(crate) fn has_colours() -> bool {
    std::io::stdout().is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var_os("TERM").is_none_or(|name| name != "dumb")
}

/// Colours the text of a state by its first word.
pub(crate) fn state(text: &str) -> String {
    let colour = match text.split([' ', ',']).next().unwrap_or_default() {
        "alive" | "ready" | "running" | "healthy" | "connected" | "ok" => AnsiColor::Green,
        "silent" | "starting" | "draining" | "warning" | "too" | "not" => AnsiColor::Yellow,
        "down" | "too-old" | "lost" | "failing" | "failed" | "unhealthy" | "revoked" | "error"
        | "no" => AnsiColor::Red,
        _ => return text.to_owned(),
    };
    if !has_colours() {
        return text.to_owned();
    }

    let style = colour.on_default();
    format!("{style}{text}{style:#}")
}
