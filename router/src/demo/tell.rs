//! Output of the demo.

use std::cell::Cell;
use std::io::IsTerminal;

use super::story::Story;

pub(crate) struct Output {
    /// With `--json`.
    to_stderr: bool,
    colour: bool,
    /// Number of steps so far.
    chapters: Cell<u32>,
}

impl Output {
    pub(crate) fn new(to_stderr: bool) -> Self {
        let colour = match to_stderr {
            true => std::io::stderr().is_terminal(),
            false => std::io::stdout().is_terminal(),
        };
        Self {
            to_stderr,
            colour,
            chapters: Cell::default(),
        }
    }
}

impl Story {
    pub(crate) fn line(&self, text: &str) {
        match self.output.to_stderr {
            true => eprintln!("{text}"),
            false => println!("{text}"),
        }
    }

    /// Prints the title of a numbered step.
    pub(crate) fn chapter(&self, title: &str) {
        self.output.chapters.update(|number| number + 1);
        self.title(&format!("{}. {title}", self.output.chapters.get()));
    }

    /// Prints a heading.
    pub(crate) fn title(&self, title: &str) {
        self.line("");
        self.line(&self.paint("1;36", title));
    }

    /// Prints a command as the user would type it.
    pub(crate) fn typed(&self, host: &str, command: &str) {
        self.line(&format!(
            "  {} {command}",
            self.paint("1", &format!("{host}#"))
        ));
    }

    /// Prints a verified statement.
    pub(crate) fn success(&self, text: &str) {
        self.line(&format!("  {} {text}", self.paint("32", "ok")));
    }

    pub(crate) fn note(&self, text: &str) {
        self.line(&format!("     {text}"));
    }

    /// Prints the summary.
    pub(crate) fn end(&self) {
        self.title("Summary");
        for line in self.figures.lines() {
            self.note(&line);
        }
        self.line("");
        self.line(
            "To do the same on real hosts: `weft up` on the first, `weft token`, `weft up \
            --join TOKEN` on the others.",
        );
    }

    fn paint(&self, code: &str, text: &str) -> String {
        if self.output.colour {
            format!("\x1b[{code}m{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }
}
