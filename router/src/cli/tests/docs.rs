//! Checks the links and the terms of the documentation, and compares docs/reference.md with the
//! commands and the control API.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use clap::{Command, CommandFactory};

use crate::cli::Cli;
use crate::cli::help::GROUPS;

const REFERENCE: &str = "docs/reference.md";
/// Flags that the reference describes once for all commands.
const COMMON_FLAGS: [&str; 4] = ["--config", "--run-dir", "--json", "--help"];
/// Words that the manual avoids, each with the term of docs/concepts.md.
const SYNONYMS: [(&str, &str); 5] = [
    ("node", "host"),
    ("member", "host"),
    ("peer", "host"),
    ("invitation", "token"),
    ("endpoint", "container"),
];
/// Pages that describe the program's output and its earlier releases in the program's own words.
const PAGES_WITH_SYNONYMS: [&str; 6] = [
    "CHANGELOG.md",
    "benchmarks.md",
    "metrics.md",
    "monitoring.md",
    "reference.md",
    "warnings.md",
];
/// Pages on which a node is that of Kubernetes.
const KUBERNETES_PAGES: [&str; 2] = ["kubernetes.md", "network-policy.md"];

/// Row of a table, with the heading above it.
struct Row {
    heading: String,
    cells: Vec<String>,
}

fn in_repository(path: impl AsRef<Path>) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

pub(super) fn read(path: impl AsRef<Path>) -> String {
    let path = in_repository(path);
    fs::read_to_string(&path).unwrap_or_else(|e| panic!("can't read {}: {e}", path.display()))
}

/// Returns a page without its code blocks.
fn prose(path: impl AsRef<Path>) -> String {
    read(path).split("```").step_by(2).collect()
}

pub(super) fn heading(line: &str) -> Option<&str> {
    line.strip_prefix('#')?
        .trim_start_matches('#')
        .strip_prefix(' ')
}

fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

fn pages_below(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|e| e.unwrap().path());
    paths
        .flat_map(|path| match path.extension() {
            _ if path.is_dir() => pages_below(&path),
            Some(extension) if extension == "md" => vec![path],
            _ => Vec::new(),
        })
        .collect()
}

/// Returns the anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let text = heading.to_lowercase().replace(' ', "-");
    text.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        file => page.with_file_name(file),
    };
    let has_anchor = || {
        let text = prose(&target);
        let mut headings = text.lines().filter_map(heading);
        // A renamed section keeps its former anchor.
        let former = format!("<a id=\"{fragment}\">");
        text.contains(&former) || headings.any(|heading| anchor(heading) == fragment)
    };
    target.exists() && (fragment.is_empty() || has_anchor())
}

fn reference_rows() -> Vec<Row> {
    let mut rows = Vec::new();
    let mut current = "";
    let text = prose(REFERENCE).replace("\\|", " ");
    for line in text.lines() {
        current = heading(line).unwrap_or(current);
        if let Some(cells) = line.strip_prefix("| ") {
            rows.push(Row {
                heading: current.to_owned(),
                cells: cells.split('|').map(str::to_owned).collect(),
            });
        }
    }
    rows
}

/// Returns the command that a row describes, without its arguments: `weft node rm`.
fn command_of(row: &Row) -> Option<String> {
    let words = code_spans(&row.cells[0]).next()?.split(' ');
    let is_name = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_lowercase());
    let names = words.take_while(|word| word.split('-').all(is_name));
    Some(Vec::from_iter(names).join(" ")).filter(|name| name.starts_with("weft "))
}

fn flags_in(cell: &str) -> impl Iterator<Item = String> {
    let words = code_spans(cell).flat_map(|span| span.split(' '));
    let flags = words.filter(|word| word.starts_with("--") && word.len() > 2);
    flags.map(str::to_owned)
}

/// Returns the flags of all commands below `command`, whose full name is `name`.
fn commands(name: &str, command: &Command) -> BTreeMap<String, BTreeSet<String>> {
    if command.has_subcommands() {
        let below = command.get_subcommands();
        return below
            .flat_map(|below| commands(&format!("{name} {}", below.get_name()), below))
            .collect();
    }
    let visible = command.get_arguments().filter(|arg| !arg.is_hide_set());
    let flags = visible.filter_map(|arg| Some(format!("--{}", arg.get_long()?)));
    BTreeMap::from([(name.to_owned(), flags.collect())])
}

#[track_caller]
fn assert_documented(what: &str, actual: &BTreeSet<String>, documented: &BTreeSet<String>) {
    let missing = Vec::from_iter(actual.difference(documented));
    let unknown = Vec::from_iter(documented.difference(actual));
    assert!(
        missing.is_empty() && unknown.is_empty(),
        "{what}: {REFERENCE} lacks {missing:?}, and lists {unknown:?}, which the code lacks"
    );
}

#[test]
fn relative_links_and_anchors_resolve() {
    let mut pages = vec![in_repository("README.md")];
    pages.extend(pages_below(&in_repository("docs")));
    pages.extend(pages_below(&in_repository(".github")));
    let (mut count, mut broken) = (0, Vec::new());
    for page in &pages {
        let text: String = prose(page).split('`').step_by(2).collect();
        let links = text.split("](").skip(1).filter_map(|s| s.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            count += 1;
            if !resolves(page, link) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(count > 100, "found only {count} links");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn index_links_every_page() {
    let docs = in_repository("docs");
    let index = read("docs/README.md");
    for page in pages_below(&docs) {
        let name = page.strip_prefix(&docs).unwrap().to_str().unwrap();
        let is_linked = index.contains(&format!("]({name})"));
        assert!(is_linked || name == "README.md", "the index lacks {name}");
    }
}

/// Returns the words that a reader sees outside of code, in lower case.
fn words(page: &Path) -> Vec<String> {
    let text: String = prose(page).split('`').step_by(2).collect();
    let without = |text: &str, start: &str, end: char| {
        let mut parts = text.split(start);
        let first = parts.next().into_iter();
        let rest = parts.filter_map(|part| Some(part.split_once(end)?.1));
        Vec::from_iter(first.chain(rest)).join(" ")
    };
    let text = without(&without(&text, "](", ')'), "<a ", '>').to_lowercase();
    let words = text.split(|c: char| !c.is_alphabetic());
    words.filter(|w| !w.is_empty()).map(str::to_owned).collect()
}

#[test]
fn manual_has_one_word_for_each_concept() {
    let docs = in_repository("docs");
    let mut pages = pages_below(&docs);
    pages.retain(|page| page.parent() == Some(&docs));
    pages.retain(|page| !PAGES_WITH_SYNONYMS.iter().any(|name| page.ends_with(name)));
    pages.push(in_repository("README.md"));
    assert!(pages.len() > 20, "found only {} pages", pages.len());

    let mut found = Vec::new();
    for page in &pages {
        let is_about_kubernetes = KUBERNETES_PAGES.iter().any(|name| page.ends_with(name));
        for pair in words(page).windows(2) {
            let word = pair[1].trim_end_matches('s');
            if word == "node" && (is_about_kubernetes || pair[0] == "kubernetes") {
                continue;
            }
            if let Some((_, term)) = SYNONYMS.iter().find(|(synonym, _)| *synonym == word) {
                let (page, pair) = (page.display(), pair.join(" "));
                found.push(format!("{page}: \"{pair}\": write \"{term}\""));
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// Installed examples and the notes of earlier releases name these pages.
#[test]
fn pages_that_releases_name_exist() {
    for name in ["CHANGELOG", "containers", "kubernetes", "podman"] {
        assert!(in_repository(format!("docs/{name}.md")).exists(), "{name}");
    }
}

/// A flag is in the second cell of its command's row, or in the first column below a heading that
/// names the command.
#[test]
fn reference_lists_exactly_the_commands_and_their_flags() {
    let rows = reference_rows();
    let commands = commands("weft", &Cli::command());
    let mut names = BTreeSet::from_iter(commands.keys().cloned());
    names.insert("weft help".to_owned());
    let documented = rows.iter().filter_map(command_of).collect();
    assert_documented("commands", &names, &documented);
    for (name, mut flags) in commands {
        let cells = rows.iter().filter_map(|row| {
            if command_of(row).as_ref() == Some(&name) {
                return Some(&row.cells[1]);
            }
            let is_about_command = code_spans(&row.heading).any(|span| span == name);
            is_about_command.then_some(&row.cells[0])
        });
        let mut documented = BTreeSet::from_iter(cells.flat_map(|cell| flags_in(cell)));
        for common in COMMON_FLAGS {
            flags.remove(common);
            documented.remove(common);
        }
        assert_documented(&name, &flags, &documented);
    }
    let text = read(REFERENCE);
    for flag in COMMON_FLAGS {
        assert!(text.contains(flag), "{flag}");
    }
}

#[test]
fn reference_groups_commands_like_the_help() {
    for row in reference_rows() {
        let Some(command) = command_of(&row) else {
            continue;
        };
        let name = command.split(' ').nth(1).unwrap();
        let mut groups = GROUPS.iter();
        let group = groups.find(|(_, names)| names.split(' ').any(|n| n == name));
        assert_eq!(group.map(|g| g.0), Some(&*row.heading), "{command}");
    }
}

#[test]
fn reference_lists_exactly_the_routes() {
    let routes = weft_client::routes::all().into_iter();
    let routes =
        routes.map(|(method, path)| format!("{method} {}", path.replace("{name}", "NAME")));
    let routes = routes.collect();
    let rows = reference_rows();
    let spans = rows.iter().flat_map(|row| code_spans(&row.cells[0]));
    let documented = spans.filter(|span| span.contains(" /v1/"));
    assert_documented("routes", &routes, &documented.map(str::to_owned).collect());
}
