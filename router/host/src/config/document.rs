//! TOML as people write it, with the line of each key and value.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::mended::mended;
use crate::system::saved_text::UNREADABLE;

#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    /// `key` is empty, or ends with a colon and a space.
    #[error("line {line}: {key}{message}")]
    Syntax {
        line: usize,
        key: String,
        message: String,
    },
    #[error("line {0}: expected a text, a number, true, false, or a list of these")]
    NotPlain(usize),
    #[error("line {0}: contains unreadable characters: save the file as UTF-8")]
    Unreadable(usize),
}

/// A key with its value. Lines count from 1.
#[derive(Debug)]
pub struct Entry {
    pub key: String,
    pub line: usize,
    pub content: Content,
}

#[derive(Debug)]
pub enum Content {
    Table(Vec<Entry>),
    /// A single value or the items of a list, each with its line.
    Values(Vec<(usize, String)>),
}

/// Returns the entries in the order of the text.
pub fn read(text: &str) -> Result<Vec<Entry>, DocumentError> {
    let text = repaired(text);
    entries(&Lines::of(&text), &parse(&text)?)
}

/// Formats a text as a TOML string.
pub fn string(text: &str) -> String {
    toml::Value::from(text).to_string()
}

/// Reads the usual words for true and false.
pub fn switch(text: &str) -> Option<bool> {
    match text.to_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Repairs a text that is not valid. All lines keep their numbers.
pub(super) fn repaired(text: &str) -> String {
    match DeTable::parse(text) {
        Ok(_) => text.to_owned(),
        Err(_) => mended(text),
    }
}

pub(super) fn parse(text: &str) -> Result<DeTable<'_>, DocumentError> {
    DeTable::parse(text)
        .map(Spanned::into_inner)
        .map_err(|error| {
            let line = Lines::of(text).number(error.span().map_or(0, |span| span.start));
            let key = text
                .lines()
                .nth(line - 1)
                .and_then(|line| line.split_once('='));
            DocumentError::Syntax {
                line,
                key: key.map_or(String::new(), |(key, _)| format!("{}: ", key.trim())),
                message: error.message().to_owned(),
            }
        })
}

/// A text with the positions of its line breaks.
pub(super) struct Lines<'a> {
    text: &'a str,
    breaks: Vec<usize>,
}

impl<'a> Lines<'a> {
    pub(super) fn of(text: &'a str) -> Self {
        let breaks = text.match_indices('\n').map(|(at, _)| at).collect();
        Self { text, breaks }
    }

    pub(super) fn number(&self, at: usize) -> usize {
        self.breaks.partition_point(|end| *end < at) + 1
    }
}

fn entries(lines: &Lines<'_>, table: &DeTable<'_>) -> Result<Vec<Entry>, DocumentError> {
    let mut all = Vec::new();
    for (key, value) in table {
        let content = match value.get_ref() {
            DeValue::Table(inner) => Content::Table(entries(lines, inner)?),
            DeValue::Array(items) => {
                let items = items.iter().map(|item| plain(lines, item));
                Content::Values(items.collect::<Result<_, _>>()?)
            }
            _ => Content::Values(vec![plain(lines, value)?]),
        };
        all.push(Entry {
            key: key.get_ref().to_string(),
            line: lines.number(key.span().start),
            content,
        });
    }

    all.sort_by_key(|entry| entry.line);
    Ok(all)
}

fn plain(
    lines: &Lines<'_>,
    value: &Spanned<DeValue<'_>>,
) -> Result<(usize, String), DocumentError> {
    let line = lines.number(value.span().start);
    match value.get_ref() {
        DeValue::String(text) if text.contains(UNREADABLE) => Err(DocumentError::Unreadable(line)),
        DeValue::String(text) => Ok((line, text.to_string())),
        DeValue::Array(_) | DeValue::Table(_) => Err(DocumentError::NotPlain(line)),
        _ => Ok((line, lines.text[value.span()].to_owned())),
    }
}
