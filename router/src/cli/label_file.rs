//! `--label-file`: reads labels from a file with one `K=V` per line.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{anyhow, bail};
use weft_host::config::typed::bare;
use weft_host::system::saved_text;

use super::endpoint_args::parse_label;

/// Like [`bare`], but keeps a quote at the end that closes one inside the text.
fn unquoted(text: &str) -> &str {
    let trimmed = text.trim();
    let bare = bare(text);
    if trimmed.starts_with(bare) && !bare.is_empty() && trimmed.ends_with(['"', '\'']) {
        trimmed
    } else {
        bare
    }
}

/// Reads all labels. The same key with two values is an error.
pub(super) fn read(path: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let mut labels = BTreeMap::new();
    for (number, line) in saved_text::read(path)?.lines().enumerate() {
        let line = unquoted(line);
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let at = |why: String| anyhow!("{}: line {}: {why}", path.display(), number + 1);
        let (key, value) = line.split_once('=').unwrap_or((line, ""));
        let (key, value) = parse_label(&format!("{}={}", bare(key), unquoted(value)))
            .map_err(|error| at(error.to_string()))?;
        if let Some(other) = labels.insert(key.clone(), value.clone())
            && other != value
        {
            bail!(at(format!("{key} has two values, {other} and {value}")));
        }
    }
    Ok(labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_text(text: &str) -> anyhow::Result<String> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(file.path(), text)?;
        let labels = read(file.path())?.into_iter();
        let labels = labels.map(|(key, value)| format!("{key}={value}"));
        Ok(labels.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn comments_quotes_and_blanks_are_accepted() {
        for text in [
            "tier=front\nring=2\nspare=\n",
            "\u{feff}# ours\r\n\r\n  tier = \"front\"\r\nring='2'\r\nspare\r\n",
            "ring=2\u{a0}\n\"tier=front\"\ntier=front\nspare=",
        ] {
            assert_eq!(
                read_text(text).unwrap(),
                "ring=2 spare= tier=front",
                "{text}"
            );
        }
    }

    #[test]
    fn quotes_inside_a_value_stay() {
        assert_eq!(
            read_text("csp=default-src 'self'\r\n").unwrap(),
            "csp=default-src 'self'"
        );
    }

    #[test]
    fn error_names_the_line() {
        for (text, want) in [
            ("a=b\nmy tier=a", "line 2: a key can't contain spaces"),
            ("a=b\na=c", "line 2: a has two values, b and c"),
        ] {
            let error = read_text(text).unwrap_err().to_string();
            assert!(error.contains(want), "{error}");
        }
    }
}
