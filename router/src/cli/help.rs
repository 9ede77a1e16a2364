//! Lays out the parts of the help that clap does not: the groups of commands, and the text below a
//! command's flags.

use clap::Command;
use clap::error::{ContextKind, ContextValue};

/// Longer lines are hard to read.
const MAX_WIDTH: usize = 120;
/// Width without a terminal.
const DEFAULT_WIDTH: usize = 100;
/// Indent of an explanation that doesn't fit beside its example.
const INDENT: &str = "      ";

/// Headings of `weft --help` with their commands. docs/reference.md has the same groups.
pub(super) const GROUPS: [(&str, &str); 7] = [
    ("Cluster", "up config token node down reset"),
    ("Containers", "deploy compose run attach detach ps stop"),
    (
        "Networking",
        "service port network policy dns multicast export apply",
    ),
    ("Monitoring", "status peers ui events flows top ready"),
    ("Troubleshooting", "why doctor path bench tap exec report"),
    ("Maintenance", "install upgrade restart backup restore"),
    ("Other", "demo completions version help"),
];
/// Description of `weft help`. clap adds this command only when it parses.
const ABOUT_HELP: &str = "Print this message or the help of a command";

/// Commands of Docker and other tools, each with weft's command for that job.
const EQUIVALENTS: [(&str, &str); 8] = [
    ("init start", "weft up"),
    ("leave", "weft reset"),
    ("join-token invite", "weft token"),
    ("info", "weft status"),
    ("logs", "weft events, or journalctl -u weft"),
    (
        "inspect",
        "weft ps --json, or ls --json after network or node",
    ),
    ("connect", "weft attach"),
    ("disconnect", "weft detach"),
];

/// Adds weft's own command to the error for a command of another tool.
pub(super) fn with_equivalent(mut error: clap::Error) -> clap::Error {
    let typed = error
        .get(ContextKind::InvalidSubcommand)
        .map(ToString::to_string);
    let found = EQUIVALENTS
        .iter()
        .find(|(names, _)| names.split(' ').any(|name| Some(name) == typed.as_deref()));
    if let Some((_, command)) = found {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![format!("use: {command}").into()]),
        );
    }
    error
}

/// Lays out the help of `weft` and its subcommands for this terminal.
pub(crate) fn for_screen(command: Command) -> Command {
    let columns = std::env::var("COLUMNS")
        .ok()
        .and_then(|text| text.parse().ok());
    let terminal = terminal_size::terminal_size().map(|(width, _)| usize::from(width.0));
    let width = terminal.or(columns).unwrap_or(DEFAULT_WIDTH).min(MAX_WIDTH);
    grouped(for_width(command.term_width(width), width), width)
}

/// Replaces clap's list of commands, which has only one heading, by [`GROUPS`].
fn grouped(command: Command, width: usize) -> Command {
    let styles = command.get_styles();
    let header = styles.get_header();
    let literal = styles.get_literal();
    let lengths = command.get_subcommands().map(|c| c.get_name().len());
    let longest = lengths.max().unwrap_or_default();
    let indent = " ".repeat(longest + 4);

    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for name in names.split(' ') {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            let about = about.map_or_else(|| ABOUT_HELP.to_owned(), ToString::to_string);
            let about = filled(&about, &indent, width);
            let about = about.trim_start();
            template += &format!("  {literal}{name:longest$}{literal:#}  {about}\n");
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    command.help_template(template)
}

/// Lays out the help of a command and its subcommands for a width.
pub(crate) fn for_width(command: Command, width: usize) -> Command {
    let text = command
        .get_after_help()
        .map(|text| laid_out(&text.to_string(), width));
    let command = match text {
        Some(text) => command.after_help(text),
        None => command,
    };

    // Beside long flags, only a few words would fit in a line.
    let is_narrow = width < DEFAULT_WIDTH && !command.has_subcommands();
    let command = command.next_line_help(is_narrow);
    command.mut_subcommands(|below| for_width(below, width))
}

/// Wraps paragraphs, but keeps examples on their lines.
fn laid_out(text: &str, width: usize) -> String {
    let blocks: Vec<String> = text
        .split("\n\n")
        .map(|block| block_of(block, width))
        .collect();
    blocks.join("\n\n")
}

fn block_of(block: &str, width: usize) -> String {
    if !block.contains("\n  ") {
        return filled(block, "", width);
    }

    let fits = block.lines().all(|line| line.chars().count() <= width);
    let lines = block.lines().map(|line| match line.rsplit_once("  ") {
        Some((example, explanation)) if !fits && !example.trim().is_empty() => {
            format!(
                "{}\n{}",
                example.trim_end(),
                filled(explanation, INDENT, width)
            )
        }
        _ => line.to_owned(),
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn filled(text: &str, indent: &str, width: usize) -> String {
    let mut lines = vec![indent.to_owned()];
    for word in text.split_whitespace() {
        let last = lines.last_mut().expect("the list starts with one line");
        let is_empty = last.len() == indent.len();
        if !is_empty && last.chars().count() + 1 + word.chars().count() > width {
            lines.push(format!("{indent}{word}"));
            continue;
        }
        if !is_empty {
            last.push(' ');
        }
        last.push_str(word);
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    const TEXT: &str = "It was broken\nfor another width.\n\nExamples:\n  weft a        does this\n  weft bcd      \
                        does something that takes more words";

    #[test]
    fn paragraphs_are_wrapped_and_examples_are_not() {
        assert_eq!(
            laid_out(TEXT, 60),
            TEXT.replace("broken\nfor", "broken for")
        );
        assert_eq!(
            laid_out(TEXT, 40),
            "It was broken for another width.\n\nExamples:\n  weft a\n      does this\n  weft bcd\n      \
             does something that takes more\n      words"
        );
    }

    #[test]
    fn help_lists_every_command_once_in_a_group() {
        let mut weft = grouped(crate::cli::Cli::command(), 1000);
        let help = weft.render_help().to_string();
        let mut listed = Vec::new();
        for (heading, _) in GROUPS {
            let (_, rest) = help.split_once(&format!("\n{heading}:\n")).unwrap();
            let lines = rest.lines().take_while(|line| !line.is_empty());
            listed.extend(lines.map(|line| line.split_whitespace().next().unwrap()));
        }
        let mut commands = Vec::from_iter(weft.get_subcommands().map(Command::get_name));
        listed.sort_unstable();
        commands.sort_unstable();
        assert_eq!(listed, commands, "each command needs a place in GROUPS");
        assert!(help.contains("--run-dir") && help.contains("Getting started"));
    }

    #[test]
    fn help_fits_the_terminal() {
        for width in [80, 120] {
            let weft = crate::cli::Cli::command().term_width(width);
            let mut all = vec![grouped(for_width(weft, width), width)];
            while let Some(mut command) = all.pop() {
                let help = command.render_long_help().to_string();
                for line in help.lines() {
                    assert!(line.chars().count() <= width, "{width}: {line}");
                }
                all.extend(command.get_subcommands().cloned());
            }
        }
    }
}
