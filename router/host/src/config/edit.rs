//! Changes one key in the text of the configuration file. It works on lines, because a TOML editor
//! would refuse the files that need repairs.

use std::ops::Range;

use anyhow::{Context, Result, bail, ensure};

use super::FileConfig;
use super::document::{self, Content, Entry};
use super::settings::{Key, of_file};
use crate::system::saved_text::UNREADABLE;

/// Returns the text with this value for the key `name`, or without the key. All comments stay.
pub fn with(text: &str, name: &str, value: Option<&str>) -> Result<String> {
    let key = Key::parse(name)?;
    let value = value.map(|value| checked(key, name, value)).transpose()?;
    let entries = entries(text)?;
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();

    match (
        find(&entries, &|name| Key::parse(name).ok() == Some(key)),
        value,
    ) {
        (Some(entry), value) => {
            let range = own_lines(entry, &lines)?;
            let old = &lines[range.clone()];
            let list = value
                .as_ref()
                .and_then(|value| commented_list(key, value, entry, old));
            let single = value.map(|value| assignment(key, &value));
            let replacement = list.unwrap_or_else(|| with_comments(single, old));
            lines.splice(range, replacement);
        }
        (None, Some(value)) => lines.insert(position(&lines, key), assignment(key, &value)),
        (None, None) => {}
    }

    let edited: String = lines.into_iter().map(|line| line + "\n").collect();
    FileConfig::parse(&edited).context("first correct the file")?;
    Ok(edited)
}

/// Returns the text without a mistyped key, or `None` if it has no such key. Other mistakes stay.
pub fn without_unknown(text: &str, name: &str) -> Result<Option<String>> {
    let entries = entries(text)?;
    let Some(entry) = find(&entries, &|key| key.eq_ignore_ascii_case(name)) else {
        return Ok(None);
    };

    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let range = own_lines(entry, &lines)?;
    let comments = with_comments(None, &lines[range.clone()]);
    lines.splice(range, comments);
    Ok(Some(lines.into_iter().map(|line| line + "\n").collect()))
}

fn entries(text: &str) -> Result<Vec<Entry>> {
    ensure!(
        !text.contains(UNREADABLE),
        "the file has unreadable characters: save it as UTF-8"
    );
    document::read(text).context("first correct the file")
}

/// Returns the indices of an entry's lines. Fails if other keys may share them.
fn own_lines(entry: &Entry, lines: &[String]) -> Result<Range<usize>> {
    let range = entry.line - 1..entry.last_line;
    let first_value = lines[range.start].split_once('=');
    if first_value.is_some_and(|(_, value)| value.trim_start().starts_with('{')) {
        bail!(
            "line {} is an inline table: write one key in each line",
            entry.line
        );
    }
    Ok(range)
}

/// Checks a value, and returns its usual form.
fn checked(key: Key, name: &str, value: &str) -> Result<toml::Value> {
    let file = FileConfig::of_one(name, value)?;
    Ok(toml::Value::try_from(&of_file(&file)[key.name()])?)
}

fn assignment(key: Key, value: &toml::Value) -> String {
    format!("{} = {value}", key.name())
}

fn find<'a>(entries: &'a [Entry], is_wanted: &dyn Fn(&str) -> bool) -> Option<&'a Entry> {
    entries.iter().find_map(|entry| match &entry.content {
        Content::Table(inner) => find(inner, is_wanted),
        Content::Values(_) => is_wanted(&entry.key).then_some(entry),
    })
}

/// Rewrites a list of several lines. An item keeps the comments beside and above it, and the
/// comments of removed items follow the list.
fn commented_list(
    key: Key,
    value: &toml::Value,
    entry: &Entry,
    old: &[String],
) -> Option<Vec<String>> {
    if old.len() <= 1 {
        return None;
    }

    let items = value.as_array()?;
    let Content::Values(old_items) = &entry.content else {
        return None;
    };
    let index_of = |item: &toml::Value| {
        let found = old_items.iter().find(|(_, text)| {
            checked(key, key.name(), text).is_ok_and(|list| list.get(0) == Some(item))
        });
        found.map(|(line, _)| line - entry.line)
    };

    let mut comments: Vec<_> = old.iter().map(|line| comment(line)).collect();
    let mut lines = vec![format!("{} = [", key.name())];
    if old_items.iter().all(|(line, _)| *line != entry.line) {
        lines[0].extend(comments[0].take().map(|text| format!(" {text}")));
    }

    for item in items {
        let mut line = format!("  {item},");
        if let Some(at) = index_of(item) {
            let above = old[..at].iter().rev();
            let count = above
                .take_while(|line| line.trim_start().starts_with('#'))
                .count();
            for above in &mut comments[at - count..at] {
                lines.extend(above.take().map(|text| format!("  {text}")));
            }
            line.extend(comments[at].take().map(|text| format!(" {text}")));
        }
        lines.push(line);
    }

    lines.push("]".to_owned());
    lines.extend(comments.into_iter().flatten());
    Some(lines)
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
                "allow-host = [\n  \"2\",\n  \"3\",\n]\n# db\n",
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
