//! Commands that weft advises. Users paste them into a root shell, and their arguments can come from
//! labels, files and other hosts.

use std::fmt::{self, Display};

use serde::{Serialize, Serializer};

/// Builds a [`ShellCommand`]. Each `{}` takes one value, and its word stays one argument.
#[macro_export]
macro_rules! command {
    ($template:literal $(, $value:expr)* $(,)?) => {
        $crate::shell::ShellCommand::new($template, &[$(&$value),*])
    };
}

/// A command line. Only weft's own constant text can be syntax of the shell.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShellCommand(Vec<Word>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Word {
    Constant(&'static str),
    Argument(String),
}

impl ShellCommand {
    /// Fills the placeholders of a template, as [`command!`](crate::command) describes.
    pub fn new(template: &'static str, values: &[&dyn Display]) -> Self {
        debug_assert_eq!(template.matches("{}").count(), values.len(), "{template}");
        let mut values = values.iter();

        let words = template.split(' ').map(|word| {
            let Some((start, rest)) = word.split_once("{}") else {
                return Word::Constant(word);
            };
            let filled = rest.split("{}").zip(values.by_ref());
            Word::Argument(filled.fold(start.to_owned(), |text, (constant, value)| {
                format!("{text}{value}{constant}")
            }))
        });
        Self(words.collect())
    }

    #[must_use]
    pub fn arg(self, value: impl Display) -> Self {
        self.args([value])
    }

    #[must_use]
    pub fn args(mut self, values: impl IntoIterator<Item = impl Display>) -> Self {
        let values = values.into_iter().map(|value| value.to_string());
        self.0.extend(values.map(Word::Argument));
        self
    }

    /// Adds a flag with a value, which may begin with a hyphen.
    #[must_use]
    pub fn option(self, flag: &str, value: &str) -> Self {
        match value.starts_with('-') {
            true => self.arg(format!("{flag}={value}")),
            false => self.args([flag, value]),
        }
    }

    /// Adds the last argument, so that the program does not take a name such as `-v` for a flag.
    #[must_use]
    pub fn operand(self, value: impl Display) -> Self {
        let value = value.to_string();
        self.args(value.starts_with('-').then_some("--")).arg(value)
    }

    /// Adds a command that runs if this one succeeds.
    #[must_use]
    pub fn and(self, next: Self) -> Self {
        self.join("&&", next)
    }

    /// Adds a command that runs in any case.
    #[must_use]
    pub fn then(self, next: Self) -> Self {
        self.join(";", next)
    }

    /// Adds the command that a program such as `nsenter` is to run.
    #[must_use]
    pub fn running(mut self, inner: Self) -> Self {
        let is_syntax = |word: &Word| matches!(word, Word::Constant(text) if !is_plain(text));
        if inner.0.iter().any(is_syntax) {
            return self.args(["sh", "-c"]).arg(inner);
        }
        self.0.extend(inner.0);
        self
    }

    fn join(mut self, operator: &'static str, next: Self) -> Self {
        self.0.push(Word::Constant(operator));
        self.0.extend(next.0);
        self
    }
}

impl Display for ShellCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, word) in self.0.iter().enumerate() {
            if position > 0 && *word != Word::Constant(";") {
                f.write_str(" ")?;
            }
            match word {
                Word::Constant(text) => f.write_str(text)?,
                Word::Argument(text) => f.write_str(&shown(text))?,
            }
        }
        Ok(())
    }
}

impl Serialize for ShellCommand {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Whether a command that another host advises can be offered. Correct quotes are not enough: a
/// compromised worker could advise the removal of a host or of a rule.
pub fn is_harmless(command: &str) -> bool {
    [
        "weft restart",
        "weft node drain --undo",
        "weft up --name NAME",
        "weft network create NAME --size /16",
    ]
    .contains(&command)
}

/// Whether a shell takes the text as one word, unchanged.
fn is_plain(text: &str) -> bool {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "-_./:,=@%+".contains(c);
    // zsh expands a leading `=`.
    !text.is_empty() && !text.starts_with('=') && text.chars().all(is_safe)
}

/// Quotes a word for any POSIX shell, if necessary.
pub fn quoted(text: &str) -> String {
    if is_plain(text) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Quotes a word that a terminal shows. Control characters would act on the terminal, and others
/// can be invisible, so both become escapes. A shell without `$'...'` still reads only text.
pub fn shown(text: &str) -> String {
    // In fish, a backslash can end a quotation at another place.
    let is_visible = |c: char| c.is_ascii_graphic() || c.escape_debug().len() == 1;
    if text.chars().all(is_visible) && !text.contains(r"\'") && !text.ends_with('\\') {
        return quoted(text);
    }

    let escaped = text.bytes().map(|byte| match byte.is_ascii_alphanumeric() {
        true => char::from(byte).to_string(),
        false => format!("\\{byte:03o}"),
    });
    format!("$'{}'", escaped.collect::<String>())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NAME: &str =
        r#"([ -~]|[-'"\\$`;&|*!#~{}\n\t\x1b\u{202e}ä]|; echo MARK|\$\(echo MARK\)){0,12}"#;

    /// Returns the arguments that a real shell passes to `weft`.
    fn arguments(shell: &str, command: &ShellCommand) -> Vec<String> {
        let script = format!(r#"PATH=/none; weft() {{ printf '%s\0' "$@"; }}; {command}"#);
        let output = std::process::Command::new(shell)
            .args(["-c", &script])
            .output()
            .unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        text.split_terminator('\0').map(str::to_owned).collect()
    }

    proptest! {
        #[test]
        fn a_shell_splits_a_command_into_its_arguments(key in NAME, value in NAME, name in NAME) {
            let command = command!("weft run --label {}={}", key, value)
                .and(command!("weft rm {}", name))
                .then(command!("weft").args([&key, &value]));
            let label = format!("{key}={value}");
            let intended = ["run", "--label", &label, "rm", &name, &key, &value];

            prop_assert_eq!(arguments("bash", &command), intended);
            prop_assert_eq!(arguments("sh", &command).len(), intended.len());
            prop_assert!(!command.to_string().contains(char::is_control));
        }
    }

    #[test]
    fn a_name_is_no_flag() {
        let remove = |name| command!("weft compose rm").operand(name).to_string();
        assert_eq!(remove("db"), "weft compose rm db");
        assert_eq!(remove("-v"), "weft compose rm -- -v");

        let labels = command!("weft run")
            .option("--label", "a=1")
            .option("--label", "-x=1");
        assert_eq!(labels.to_string(), "weft run --label a=1 --label=-x=1");
    }

    #[test]
    fn all_commands_of_a_list_run_in_the_outer_program() {
        let inside = |inner| command!("nsenter").running(inner).to_string();
        assert_eq!(inside(command!("ip link")), "nsenter ip link");
        assert_eq!(
            inside(command!("a").and(command!("b"))),
            "nsenter sh -c 'a && b'"
        );
    }
}
