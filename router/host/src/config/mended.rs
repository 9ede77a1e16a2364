//! Repairs common mistakes in TOML: typographic quotes and spaces, values without quotes, and
//! colons.

use toml::de::{DeTable, DeValue};

/// Repairs each line that has only one possible meaning.
pub(super) fn mended(text: &str) -> String {
    let lines: Vec<String> = text.split('\n').map(line).collect();
    lines.join("\n")
}

fn line(line: &str) -> String {
    // A text in a valid line may contain typographic quotes.
    if DeTable::parse(line).is_ok() {
        return line.to_owned();
    }

    let letters = line.chars().map(|letter| match letter {
        '\u{201c}' | '\u{201d}' | '\u{201e}' | '\u{201f}' => '"',
        '\u{2018}' | '\u{2019}' => '\'',
        blank if blank.is_whitespace() => ' ',
        other => other,
    });
    let line: String = letters
        .filter(|c| !matches!(c, '\u{200b}' | '\u{feff}'))
        .collect();
    let (code, comment) = line.split_at(line.find(" #").unwrap_or(line.len()));
    quoted(code).map_or_else(|| line.clone(), |code| code + comment)
}

/// Returns `None` if the line is not a key with a value, or is already valid.
fn quoted(line: &str) -> Option<String> {
    let end =
        line.find(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, ' ' | '-' | '_' | '.'))?;
    let (key, rest) = line.split_at(end);
    let value = rest.strip_prefix(['=', ':'])?.trim();
    let key = key.trim();
    if key.is_empty() || key.contains(' ') || value.is_empty() {
        return None;
    }

    let items = value
        .strip_prefix('[')
        .and_then(|list| list.strip_suffix(']'));
    if let Some(items) = items.filter(|items| !items.contains(['"', '\'', '[', '\\'])) {
        let items = items
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty());
        let items: Vec<String> = items.map(|item| format!("\"{item}\"")).collect();
        return Some(format!("{key} = [{}]", items.join(", ")));
    }

    match DeValue::parse(value) {
        Ok(_) if rest.starts_with('=') => None,
        Ok(_) => Some(format!("{key} = {value}")),
        Err(_) if value.contains(['"', '\'', '[', ']', '{', '}', '\\']) => None,
        Err(_) => Some(format!("{key} = \"{value}\"")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_obvious_mistakes_are_repaired() {
        for (typed, meant) in [
            ("name = db-1", "name = \"db-1\""),
            ("name = db-1   # the first", "name = \"db-1\" # the first"),
            ("port: 7000", "port = 7000"),
            ("port = 7000 # ours", "port = 7000 # ours"),
            ("name =\u{a0}\u{201c}db-1\u{201d}", "name = \"db-1\""),
            (
                "advertise = 192.0.2.1, 192.0.2.2",
                "advertise = \"192.0.2.1, 192.0.2.2\"",
            ),
            ("advertise = [", "advertise = ["),
            (
                "allow-ports = [443, 8000-8010]",
                "allow-ports = [\"443\", \"8000-8010\"]",
            ),
            ("name = \"db-1", "name = \"db-1"),
            ("nas.lan = 192.0.2.1", "nas.lan = \"192.0.2.1\""),
            (
                "a = 1.2.3\nb = \"Jo’s “shop”\"",
                "a = \"1.2.3\"\nb = \"Jo’s “shop”\"",
            ),
            ("# name: x", "# name: x"),
            ("[publish]\nport", "[publish]\nport"),
        ] {
            assert_eq!(mended(typed), meant);
        }
    }
}
