//! Changes one key in the text of the configuration file. It works on lines, because a TOML editor
//! would refuse the files that need repairs.

use anyhow::{Context, Result, bail, ensure};

use super::FileConfig;
use super::document::{self, Content, Entry};
use super::settings::{Key, of_file};
use crate::system::saved_text::UNREADABLE;

/// Returns the text with this value for the key `name`, or without the key. All comments stay.
pub fn with(text: &str, name: &str, value: Option<&str>) -> Result<String> {
    let key = Key::parse(name)?;
    let assignment = value
        .map(|value| assignment(key, name, value))
        .transpose()?;
    ensure!(
        !text.contains(UNREADABLE),
        "the file has unreadable characters: save it as UTF-8"
    );

    let entries = document::read(text).context("first correct the file")?;
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    match (find(&entries, key), assignment) {
        (Some(entry), assignment) => {
            let range = entry.line - 1..entry.last_line;
            let first_value = lines[range.start].split_once('=');
            if first_value.is_some_and(|(_, value)| value.trim_start().starts_with('{')) {
                bail!(
                    "line {} is an inline table: write one key in each line",
                    entry.line
                );
            }
            let replacement = with_comments(assignment, &lines[range.clone()]);
            lines.splice(range, replacement);
        }
        (None, Some(assignment)) => lines.insert(position(&lines, key), assignment),
        (None, None) => {}
    }

    let edited: String = lines.into_iter().map(|line| line + "\n").collect();
    FileConfig::parse(&edited).context("first correct the file")?;
    Ok(edited)
}

/// Checks a value, and returns its line in the usual form.
fn assignment(key: Key, name: &str, value: &str) -> Result<String> {
    let file = FileConfig::of_one(name, value)?;
    let value = toml::Value::try_from(&of_file(&file)[key.name()])?;
    Ok(format!("{} = {value}", key.name()))
}

fn find(entries: &[Entry], key: Key) -> Option<&Entry> {
    entries.iter().find_map(|entry| match &entry.content {
        Content::Table(inner) => find(inner, key),
        Content::Values(_) => (Key::parse(&entry.key).ok() == Some(key)).then_some(entry),
    })
}

/// A new key follows its example in a comment. Otherwise it precedes the first table.
fn position(lines: &[String], key: Key) -> usize {
    let example = format!("#{}=", key.name());
    let example = lines
        .iter()
        .position(|line| line.replace(' ', "").starts_with(&example));
    let table = lines
        .iter()
        .position(|line| line.trim_start().starts_with('['));
    example
        .map(|index| index + 1)
        .or(table)
        .unwrap_or(lines.len())
}

fn with_comments(assignment: Option<String>, old: &[String]) -> Vec<String> {
    let mut comments = old.iter().map(|line| comment(line));
    let first = match (assignment, comments.next().flatten()) {
        (Some(assignment), Some(comment)) => Some(format!("{assignment} {comment}")),
        (assignment, comment) => assignment.or(comment),
    };
    first.into_iter().chain(comments.flatten()).collect()
}

fn comment(line: &str) -> Option<String> {
    let mut quote = None;
    let mut letters = line.char_indices();
    while let Some((at, letter)) = letters.next() {
        match (quote, letter) {
            (None, '#') => return Some(line[at..].to_owned()),
            (None, '"' | '\'') => quote = Some(letter),
            (Some('"'), '\\') => _ = letters.next(),
            (Some(open), _) if open == letter => quote = None,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_key_changes_and_comments_stay() {
        for (before, key, value, after) in [
            ("", "port", Some("7000"), "port = 7000\n"),
            (
                "# a\nPort: 1 # b\nname = x",
                "port",
                Some("2"),
                "# a\nport = 2 # b\nname = x\n",
            ),
            ("port = nonsense", "port", Some("2"), "port = 2\n"),
            (
                "#port = 1\n# b",
                "port",
                Some("2"),
                "#port = 1\nport = 2\n# b\n",
            ),
            (
                "[publish]",
                "no-relay",
                Some("yes"),
                "relay = false\n[publish]\n",
            ),
            (
                "allow-host = [\n 1, # db\n]",
                "allow-host",
                Some("2, 3"),
                "allow-host = [\"2\", \"3\"]\n# db\n",
            ),
            (
                "[publish]\nallow_ports = 1",
                "allow-ports",
                Some(""),
                "[publish]\nallow-ports = []\n",
            ),
            ("kubernetes = '/a#b' # c", "kubernetes", None, "# c\n"),
        ] {
            assert_eq!(with(before, key, value).unwrap(), after);
        }
    }

    #[test]
    fn every_key_of_the_example_can_be_set() {
        let example = include_str!("../../../../examples/weft.toml");
        for key in Key::all() {
            let start = format!("#{} =", key.name());
            let line = example
                .lines()
                .find(|line| line.starts_with(&start))
                .unwrap();
            let wanted = FileConfig::parse(&line[1..]).unwrap();
            let value = super::super::settings::text(&of_file(&wanted)[key.name()]);

            let edited = with(example, key.name(), Some(&value)).unwrap();
            assert_eq!(FileConfig::parse(&edited).unwrap(), wanted);
            assert_eq!(with(&edited, key.name(), None).unwrap(), example);
        }
    }

    #[test]
    fn edit_that_would_lose_or_add_something_is_refused() {
        assert!(with("", "port", Some("1\nrelay = false")).is_err());
        assert!(with("# h\u{fffd}her", "port", Some("1")).is_err());
        assert!(with("publish = { port = 1, relay = false }", "port", None).is_err());
    }
}
