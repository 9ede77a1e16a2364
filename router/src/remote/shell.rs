//! Runs shell text on a host.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use anyhow::Context;

use super::ssh::Connection;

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

    /// Runs a command with `input` on its standard input.
    pub(super) fn run(&self, text: &str, input: &[u8]) -> anyhow::Result<Output> {
        let mut command = self.command(text, false);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("can't run {}", command.get_program().display()))?;

        let mut stdin = child.stdin.take().expect("stdin was asked to be a pipe");
        // A command that doesn't read its input reports why itself.
        let _ = stdin.write_all(input);
        drop(stdin);
        Ok(child.wait_with_output()?)
    }
}
