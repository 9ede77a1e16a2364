//! Compares `tests/promises.txt` with the manual and with the tests that it names.

use super::docs::{heading, read};

const LIST: &str = "tests/promises.txt";
const PAGES: [&str; 3] = [
    "docs/security.md",
    "docs/removing-nodes.md",
    "docs/deploy.md",
];

struct Promise {
    page: String,
    quotation: String,
    /// Files and functions.
    tests: Vec<(String, String)>,
}

fn promises() -> Vec<Promise> {
    let list = read(LIST);
    let mut promises: Vec<Promise> = Vec::new();
    let mut page = None;
    for line in list
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        if PAGES.contains(&line) {
            page = Some(line);
        } else if let Some(quotation) = line.strip_prefix("> ") {
            promises.push(Promise {
                page: page.expect("a page precedes its quotations").to_owned(),
                quotation: one_line(quotation),
                tests: Vec::new(),
            });
        } else {
            let test = line
                .strip_prefix("    ")
                .and_then(|test| test.split_once(' '));
            let (Some((file, function)), Some(promise)) = (test, promises.last_mut()) else {
                panic!("invalid line in {LIST}: {line}");
            };
            promise.tests.push((file.to_owned(), function.to_owned()));
        }
    }
    promises
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns each heading of a page, with the text up to the next heading of any level.
fn sections(page: &str) -> Vec<(&str, String)> {
    let mut sections = Vec::new();
    let mut is_code = false;
    for line in page.lines() {
        is_code ^= line.starts_with("```");
        if let Some(title) = heading(line).filter(|_| !is_code) {
            sections.push((title, String::new()));
        } else if let Some((_, text)) = sections.last_mut() {
            text.extend([line, "\n"]);
        }
    }
    sections
}

fn has_test(source: &str, function: &str) -> bool {
    source
        .match_indices(&format!("fn {function}("))
        .any(|(at, _)| {
            let above = source[..at].rsplit('\n').skip(1).map(str::trim);
            above
                .take_while(|line| line.starts_with("#["))
                .any(|line| line == "#[test]" || line.starts_with("#[tokio::test"))
        })
}

#[test]
fn each_promise_is_on_its_page() {
    for Promise {
        page, quotation, ..
    } in promises()
    {
        assert!(
            one_line(&read(&page)).contains(&quotation),
            "{page} no longer says \"{quotation}\"; update {LIST}"
        );
    }
}

#[test]
fn each_promise_names_tests_that_exist() {
    for promise in promises() {
        assert!(
            !promise.tests.is_empty(),
            "{LIST} has no test for \"{}\"",
            promise.quotation
        );
        for (file, function) in promise.tests {
            assert!(
                has_test(&read(&file), &function),
                "{file} has no test {function}; update {LIST}"
            );
        }
    }
}

#[test]
fn each_section_has_a_promise() {
    let promises = promises();
    for page in PAGES {
        for (title, text) in sections(&read(page)) {
            let text = one_line(&text);
            let is_quoted =
                |promise: &Promise| promise.page == page && text.contains(&promise.quotation);
            assert!(
                promises.iter().any(is_quoted),
                "{LIST} has no entry for \"{title}\" in {page}"
            );
        }
    }
}
