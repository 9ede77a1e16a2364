//! Finds out how far an earlier command got with a change of program.

use super::files::{digest, running_program};
use crate::remote::copies::Copies;
use crate::remote::host::{Host, Status};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    NotBegun,
    /// The working program is saved, and still runs.
    Saved,
    /// The wanted program runs, but has not passed its checks.
    Unchecked,
    Done,
}

impl Progress {
    /// `wanted` is the digest of the program to install. While that is under way, the working one
    /// is in the file `saved`.
    pub(super) fn find(
        host: &Host<'_>,
        copies: &Copies,
        daemon: &Status,
        wanted: &str,
        saved: &str,
    ) -> Self {
        let is_installed = digest(host, &copies.installed).as_deref() == Some(wanted);
        let running = digest(host, &running_program(daemon));
        let is_running = running.as_deref() == Some(wanted);

        match digest(host, saved) {
            None if is_installed && is_running => Self::Done,
            None => Self::NotBegun,
            // The file is left from a change to another program.
            Some(_) if !is_installed && !is_running => Self::NotBegun,
            saved if saved == running => Self::Saved,
            Some(_) => Self::Unchecked,
        }
    }
}
