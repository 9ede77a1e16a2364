//! Shows what happens on each host. A terminal has one row for each host below the lasting lines,
//! and a log gets one line for each step.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;

use parking_lot::Mutex;

/// First words of Compose's lines of progress.
const RESOURCES: [&str; 4] = ["Container", "Network", "Volume", "Image"];
/// Starts of the lines that `weft compose` repeats in each stage.
const REPEATED: [&str; 2] = ["note: ", "warning: "];
/// Parts of its lines about the other hosts, which the result shows anyway.
const OF_OTHER_HOSTS: [&str; 4] = [
    "using ",
    ", but has no container there",
    "the other hosts go first",
    "no service of the project belongs",
];

pub(super) struct Progress {
    /// Width of the terminal, if there is one.
    width: Option<usize>,
    screen: Mutex<Screen>,
}

#[derive(Default)]
struct Screen {
    /// The present state of each host.
    rows: BTreeMap<String, String>,
    /// The number of rows that the terminal shows.
    drawn: usize,
    /// The repeated lines that were shown, each with its host.
    seen: BTreeSet<(String, String)>,
}

impl Progress {
    pub(super) fn new() -> Self {
        let can_draw = std::io::stderr().is_terminal()
            && !std::env::var("TERM").is_ok_and(|name| name == "dumb");
        let size = terminal_size::terminal_size_of(std::io::stderr()).filter(|_| can_draw);
        Self {
            width: size.map(|(width, _)| usize::from(width.0)),
            screen: Mutex::default(),
        }
    }

    /// Shows that a host begins a step.
    pub(super) fn step(&self, host: &str, text: &str) {
        let is_new = self
            .screen
            .lock()
            .seen
            .insert((host.to_owned(), text.to_owned()));
        match self.width {
            Some(_) => self.status(host, text),
            None if is_new => eprintln!("{host}: {text}"),
            None => {}
        }
    }

    /// Changes a host's row. A log gets nothing.
    pub(super) fn status(&self, host: &str, text: &str) {
        let mut screen = self.screen.lock();
        if screen
            .rows
            .insert(host.to_owned(), text.to_owned())
            .as_deref()
            != Some(text)
        {
            self.draw(&mut screen, None);
        }
    }

    /// Shows a line that a host has printed.
    pub(super) fn output(&self, host: &str, line: &str) {
        let own = line.strip_prefix("weft: ");
        let words: Vec<&str> = line.split_whitespace().collect();
        if let [kind, _, state] = words[..]
            && RESOURCES.contains(&kind)
        {
            if state != "Running" {
                self.step(host, &words[1..].join(" "));
            }
            return;
        }
        if own.is_some_and(|text| text.starts_with("waiting: ")) {
            return self.step(host, own.unwrap_or(line));
        }

        let is_of_others = |text: &str| {
            OF_OTHER_HOSTS
                .iter()
                .any(|part| text.starts_with(part) || text.ends_with(part))
        };
        if own.is_some_and(is_of_others) {
            return;
        }

        let is_repeated =
            own.is_some_and(|text| REPEATED.iter().any(|start| text.starts_with(start)));
        let mut screen = self.screen.lock();
        if !is_repeated || screen.seen.insert((host.to_owned(), line.to_owned())) {
            self.draw(
                &mut screen,
                Some(&format!("{host}: {}", own.unwrap_or(line))),
            );
        }
    }

    pub(super) fn note(&self, text: &str) {
        self.draw(
            &mut self.screen.lock(),
            Some(&format!("weft: note: {text}")),
        );
    }

    /// Removes the rows, so that others can write to the terminal.
    pub(super) fn clear(&self) {
        let mut screen = self.screen.lock();
        screen.rows.clear();
        self.draw(&mut screen, None);
    }

    fn draw(&self, screen: &mut Screen, lasting: Option<&str>) {
        // Each moves the cursor one line up, and erases that line.
        let mut text = "\x1b[A\x1b[2K".repeat(screen.drawn);
        text.extend(lasting.map(|line| format!("{line}\n")));
        if let Some(width) = self.width {
            for (host, row) in &screen.rows {
                text.extend(
                    format!("{host}: {row}")
                        .chars()
                        .take(width.saturating_sub(1)),
                );
                text.push('\n');
            }
            screen.drawn = screen.rows.len();
        }
        eprint!("{text}");
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}
