//! Runs shell text on a host.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, bail};

use super::ssh::{Connection, last_words};

/// The line that precedes a command's output. A login shell may print any text before it.
const START: &str = "weft-output-follows";

/// Environment variables that select this host's daemon.
pub(crate) type Variables = BTreeMap<&'static str, PathBuf>;

#[derive(Debug)]
pub(super) enum Shell<'a> {
    Local(Variables),
    Remote(Connection<'a>),
}

impl Shell<'_> {
    pub(super) fn command(&self, text: &str, has_terminal: bool) -> Command {
        match self {
            Self::Local(variables) => {
                let mut command = Command::new("/bin/sh");
                command.args(["-c", text]).envs(variables);
                command
            }
            Self::Remote(connection) => connection.session(text, has_terminal),
        }
    }

    /// Returns a command without a terminal, whose output must pass [`skip_greeting`].
    pub(super) fn piped(&self, text: &str) -> Command {
        let mut command = self.command(&format!("echo {START}; {text}"), false);
        command.stdout(Stdio::piped());
        command
    }

    /// Runs a command with `input` on its standard input.
    pub(super) fn run(&self, text: &str, input: &[u8]) -> anyhow::Result<Output> {
        let mut command = self.piped(text);
        let mut child = command
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("can't run {}", command.get_program().display()))?;

        let mut stdin = child.stdin.take().expect("stdin was asked to be a pipe");
        // A command that doesn't read its input reports why itself.
        let _ = stdin.write_all(input);
        drop(stdin);
        let mut output = child.wait_with_output()?;

        let mut rest = output.stdout.as_slice();
        if let Some(refusal) = skip_greeting(&mut rest)? {
            let errors = String::from_utf8_lossy(&output.stderr);
            bail!("{}", last_words(&format!("{errors}\n{refusal}")));
        }
        output.stdout = rest.to_vec();
        Ok(output)
    }
}

/// Reads up to the output of a command. If the login ends without running the command, returns its
/// last line instead, such as the advice to log in as another user.
pub(super) fn skip_greeting(output: &mut impl BufRead) -> io::Result<Option<String>> {
    let mut last = String::new();
    for line in output.split(b'\n') {
        let line = line?;
        let line = String::from_utf8_lossy(&line);
        // The greeting may lack its line end.
        match line.trim() {
            text if text.ends_with(START) => return Ok(None),
            "" => {}
            text => text.clone_into(&mut last),
        }
    }
    Ok(Some(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_begins_after_any_greeting() {
        for greeting in [&b""[..], b"welcome\n\n", b"\x1b[0m\xff no line end"] {
            let all = [greeting, START.as_bytes(), b"\n\n{}\xff"].concat();
            let mut rest = all.as_slice();
            assert_eq!(skip_greeting(&mut rest).unwrap(), None);
            assert_eq!(rest, b"\n{}\xff");
        }
        let refusal = skip_greeting(&mut &b"Please log in as admin\n\n"[..]);
        assert_eq!(refusal.unwrap().unwrap(), "Please log in as admin");
    }
}
