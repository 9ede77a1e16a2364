//! Changes one key in the text of the configuration file. All comments stay, and lines that need
//! repairs get them.
//!
//! toml_edit stores a comment with the key, item or table that follows it, so removing one of these
//! would remove the comments above.

use anyhow::{Context, Result, ensure};
use toml_edit::{Array, DocumentMut, Item, RawString, Table, TableLike, Value};

use super::settings::{Key, of_file};
use super::{FileConfig, document};
use crate::system::saved_text::UNREADABLE;

/// Returns the text with this value for the key `name`, or without the key.
pub fn with(text: &str, name: &str, value: Option<&str>) -> Result<String> {
    let key = Key::parse(name)?;
    let value = value.map(|value| checked(name, value)).transpose()?;
    let mut document = parse(text)?;

    let is_wanted = |name: &str| Key::parse(name).ok() == Some(key);
    match (value, find(document.as_table_mut(), &is_wanted)) {
        (None, _) => _ = remove(&mut document, &is_wanted),
        (Some(value), Some((table, old))) => replace(table, &old, key, value),
        (Some(value), None) => document = inserted(&document, key, &value)?,
    }

    let edited = document.to_string();
    FileConfig::parse(&edited).context("first correct the file")?;
    Ok(edited)
}

/// Returns the text without a mistyped key, or `None` if it has no such key. Other mistakes stay.
pub fn without_unknown(text: &str, name: &str) -> Result<Option<String>> {
    let mut document = parse(text)?;
    let removed = remove(&mut document, &|key| key.eq_ignore_ascii_case(name));
    Ok(removed.map(|()| document.to_string()))
}

fn parse(text: &str) -> Result<DocumentMut> {
    ensure!(
        !text.contains(UNREADABLE),
        "the file has unreadable characters: save it as UTF-8"
    );
    let mut text = document::repaired(text);
    // Its errors name the line.
    document::parse(&text).context("first correct the file")?;
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    Ok(text.parse()?)
}

/// Checks a value, and returns its usual form.
fn checked(name: &str, value: &str) -> Result<Value> {
    let file = FileConfig::of_one(name, value)?;
    let usual = toml::Value::try_from(&of_file(&file)[Key::parse(name)?.name()])?;
    Ok(usual.to_string().parse()?)
}

/// Returns the table with the wanted key, and the key as it is spelled there.
fn find<'a>(
    table: &'a mut dyn TableLike,
    is_wanted: &dyn Fn(&str) -> bool,
) -> Option<(&'a mut dyn TableLike, String)> {
    let own = table
        .iter()
        .find(|(name, item)| !item.is_table_like() && is_wanted(name));
    match own.map(|(name, _)| name.to_owned()) {
        Some(name) => Some((table, name)),
        None => table
            .iter_mut()
            .find_map(|(_, item)| find(item.as_table_like_mut()?, is_wanted)),
    }
}

/// Replaces a value and the spelling of its key, which may be a negated one such as `no-relay`.
fn replace(table: &mut dyn TableLike, old_name: &str, key: Key, mut value: Value) {
    if let Some(old) = table.get(old_name).and_then(Item::as_value) {
        let left = match (old.as_array(), value.as_array_mut()) {
            (Some(old), Some(new)) => keep_item_comments(old, new, key),
            (old, _) => old.map(ListComments::of).unwrap_or_default(),
        };
        let below: String = left.all().map(|comment| format!("\n{comment}")).collect();
        let beside = text(old.decor().suffix());
        value = value.decorated(" ", format!("{beside}{below}"));
    }

    let decor = table.key(old_name).map(|old| old.leaf_decor().clone());
    let new = toml_edit::Key::new(key.name()).with_leaf_decor(decor.unwrap_or_default());

    // A table only appends, so the later keys are appended again.
    let later = table
        .iter()
        .skip_while(|(name, _)| *name != old_name)
        .skip(1);
    let later: Vec<_> = later
        .filter_map(|(name, _)| table.key(name).cloned())
        .collect();
    table.remove(old_name);
    table.entry_format(&new).or_insert(value.into());
    for key in later {
        let item = table.remove(key.get()).unwrap_or_default();
        table.entry_format(&key).or_insert(item);
    }
}

/// A new key follows its example in a comment. Otherwise it precedes the first table.
fn inserted(document: &DocumentMut, key: Key, value: &Value) -> Result<DocumentMut> {
    let text = document.to_string();
    let mut lines: Vec<&str> = text.lines().collect();
    let example = format!("#{}=", key.name());
    let example = lines
        .iter()
        .position(|line| line.replace(' ', "").starts_with(&example));
    let table = lines
        .iter()
        .position(|line| line.trim_start().starts_with('['));

    let assignment = format!("{} = {value}", key.name());
    let position = example.map(|index| index + 1).or(table);
    lines.insert(position.unwrap_or(lines.len()), &assignment);
    parse(&lines.join("\n"))
}

/// Returns `None` if the document has no such key.
fn remove(document: &mut DocumentMut, is_wanted: &dyn Fn(&str) -> bool) -> Option<()> {
    let (table, name) = find(document.as_table_mut(), is_wanted)?;
    let position = table.iter().position(|(other, _)| other == name)?;
    let mut kept = text(table.key(&name)?.leaf_decor().prefix()).to_owned();

    let value = table.remove(&name)?.into_value().ok()?;
    let inside = value.as_array().map(ListComments::of).unwrap_or_default();
    let beside = comments(text(value.decor().suffix()));
    kept.extend(
        inside
            .all()
            .chain(beside)
            .map(|comment| format!("{comment}\n")),
    );

    let next = table.iter_mut().nth(position);
    if let Some(mut key) = next.filter(|(_, item)| item.is_value()).map(|(key, _)| key) {
        kept += text(key.leaf_decor().prefix());
        key.leaf_decor_mut().set_prefix(kept);
    } else if let Some(next) = next_section(table) {
        kept += text(next.decor().prefix());
        next.decor_mut().set_prefix(kept);
    } else {
        kept += text(Some(document.trailing()));
        document.set_trailing(kept);
    }
    Some(())
}

fn next_section(table: &mut dyn TableLike) -> Option<&mut Table> {
    let mut tables = table.iter_mut().filter_map(|(_, item)| item.as_table_mut());
    tables.find(|table| !table.is_dotted() && !table.is_implicit())
}

/// In a list of several lines, an item keeps the comments beside and above it. Returns the other
/// comments.
fn keep_item_comments<'a>(old: &'a Array, new: &mut Array, key: Key) -> ListComments<'a> {
    let mut known = ListComments::of(old);
    if !Value::from(old.clone())
        .decorated("", "")
        .to_string()
        .contains('\n')
    {
        return known;
    }

    let line_end =
        |beside: Option<&str>| beside.map_or("\n".to_owned(), |comment| format!(" {comment}\n"));
    let lines =
        |all: Vec<&str>| -> String { all.iter().map(|line| format!("  {line}\n")).collect() };
    let mut before = line_end(known.first.take());
    for item in new.iter_mut() {
        let is_same = |old: &Value| {
            let typed = old
                .as_str()
                .map_or_else(|| old.clone().decorated("", "").to_string(), str::to_owned);
            checked(key.name(), &typed).is_ok_and(|list| {
                list.as_array().and_then(|list| list.get(0)?.as_str()) == item.as_str()
            })
        };
        let own = old
            .iter()
            .position(is_same)
            .map(|index| std::mem::take(&mut known.items[index]));
        let (above, beside) = own.unwrap_or_default();
        item.decor_mut()
            .set_prefix(format!("{before}{}  ", lines(above)));
        before = line_end(beside);
    }
    new.set_trailing(before);
    new.set_trailing_comma(true);
    known
}

/// The comments within a list.
#[derive(Default)]
struct ListComments<'a> {
    /// Beside the opening bracket.
    first: Option<&'a str>,
    /// Above each item, and beside it.
    items: Vec<(Vec<&'a str>, Option<&'a str>)>,
    last: Vec<&'a str>,
}

impl<'a> ListComments<'a> {
    fn of(list: &'a Array) -> Self {
        let prefixes = list.iter().map(|item| text(item.decor().prefix()));
        // Without a last comma, the end of the list is the last item's suffix.
        let end = match (list.trailing_comma(), list.iter().last()) {
            (false, Some(last)) => last.decor().suffix(),
            _ => Some(list.trailing()),
        };

        let mut found = Self::default();
        for gap in prefixes.chain([text(end)]) {
            let (rest_of_line, below) = gap.split_once('\n').unwrap_or_default();
            let beside = found
                .items
                .last_mut()
                .map_or(&mut found.first, |(_, beside)| beside);
            *beside = comments(rest_of_line).next();
            found.items.push((comments(below).collect(), None));
        }
        found.last = found.items.pop().unwrap_or_default().0;
        found
    }

    fn all(self) -> impl Iterator<Item = &'a str> {
        let items = self.items.into_iter();
        let items = items.flat_map(|(above, beside)| above.into_iter().chain(beside));
        self.first.into_iter().chain(items).chain(self.last)
    }
}

fn text(raw: Option<&RawString>) -> &str {
    raw.and_then(RawString::as_str).unwrap_or_default()
}

/// Returns the comments in the text between two tokens.
fn comments(gap: &str) -> impl Iterator<Item = &str> {
    gap.lines().map(str::trim).filter(|line| !line.is_empty())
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
                "# a\nport = 2 # b\nname = \"x\"\n",
            ),
            (
                "name = x # a",
                "port",
                Some("2"),
                "name = \"x\" # a\nport = 2\n",
            ),
            (
                "# a\nport = 1 # b\n# c\nrelay = true",
                "port",
                None,
                "# a\n# b\n# c\nrelay = true\n",
            ),
            (
                "# a\nport = 1\n# b\n[publish]",
                "port",
                None,
                "# a\n# b\n[publish]\n",
            ),
            (
                "allow-host = [\n# a\n1, # b\n2 # c\n] # d",
                "allow-host",
                None,
                "# a\n# b\n# c\n# d\n",
            ),
            (
                "allow-host = [ # a\n 1, # b\n # c\n 2 # d\n]\nport = 1",
                "allow-host",
                Some("2"),
                "allow-host = [ # a\n  # c\n  \"2\", # d\n]\n# b\nport = 1\n",
            ),
            (
                "publish = { port = 1, relay = false }",
                "port",
                Some("2"),
                "publish = { port = 2, relay = false }\n",
            ),
            (
                "# a\npublish.port = 1\nrelay = true",
                "port",
                Some("2"),
                "# a\npublish.port = 2\nrelay = true\n",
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
    }
}
