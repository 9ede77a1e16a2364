//! The connection to one host's receiver.

use std::io::{self, Read, Write};
use std::process::Child;
use std::sync::mpsc::{self, RecvTimeoutError};

use anyhow::{Result, anyhow};
use serde::de::DeserializeOwned;
use weft_deploy::host::Inventory;
use weft_model::command;
use weft_model::text::plain;

use super::channel::{Incoming, Kind, Outgoing};
use super::progress::Progress;
use super::request::{BEAT_INTERVAL, Identity, RECEIVER, Request, UpCommand};
use crate::remote::{Host, Piped, last_words};
use crate::show;

/// Exit status of a weft that lacks a command.
const UNKNOWN_COMMAND: i32 = 2;

pub(super) struct Link<'a> {
    /// As the user has named the host.
    pub(super) name: String,
    pub(super) identity: Identity,
    /// As it was before the deployment.
    pub(super) inventory: Inventory,
    /// Bytes of images and files, after compression.
    pub(super) sent: u64,
    /// The last line that the host has printed.
    last_line: String,
    progress: &'a Progress,
    ssh: Child,
    outgoing: Outgoing,
    incoming: Incoming,
    /// The beats end when this is dropped.
    _beating: mpsc::Sender<()>,
}

impl<'a> Link<'a> {
    pub(super) fn open(host: &Host<'_>, progress: &'a Progress) -> Result<Self> {
        let piped = Piped::start(host, &[RECEIVER.into()])?;
        let outgoing = Outgoing::new(piped.input);
        let (beating, stopped) = mpsc::channel();
        let beats = outgoing.clone();
        std::thread::spawn(move || {
            while stopped.recv_timeout(BEAT_INTERVAL) == Err(RecvTimeoutError::Timeout)
                && beats.send(Kind::Beat, &[]).is_ok()
            {}
        });

        Ok(Self {
            name: host.name.clone(),
            identity: Identity::default(),
            inventory: Inventory::default(),
            sent: 0,
            last_line: String::new(),
            progress,
            ssh: piped.child,
            outgoing,
            incoming: Incoming::new(piped.output, || ()),
            _beating: beating,
        })
    }

    pub(super) fn call<T: DeserializeOwned>(&mut self, request: &Request) -> Result<T> {
        // The lack of an answer says more than a broken pipe.
        let _ = self.outgoing.message(request);
        self.answer()
    }

    /// Returns the exit status, or the error with which `weft compose` has ended.
    pub(super) fn up(&mut self, command: UpCommand) -> Result<u8> {
        self.last_line.clear();
        match (
            self.call(&Request::Up(command))?,
            self.last_line.strip_prefix("weft: "),
        ) {
            (1, Some(why)) => Err(anyhow!("{why}")),
            (status, _) => Ok(status),
        }
    }

    /// Sends a request that takes a stream. `what` describes its content.
    pub(super) fn upload(
        &mut self,
        request: &Request,
        what: &str,
        produce: impl FnOnce(&mut dyn Write) -> Result<()>,
    ) -> Result<()> {
        self.progress.step(&self.name, &format!("sending {what}"));
        let mut size = 0;
        let report = |count: usize| {
            size += count as u64;
            self.progress.status(
                &self.name,
                &format!("sending {what}: {}", show::bytes(size)),
            );
        };
        let sent = self
            .outgoing
            .message(request)
            .and_then(|()| self.outgoing.stream(report, produce));
        self.sent += size;

        let is_broken = |error: &io::Error| error.kind() == io::ErrorKind::BrokenPipe;
        match sent {
            Err(error) if !error.downcast_ref().is_some_and(is_broken) => Err(error),
            _ => self.answer(),
        }
    }

    /// Sends a request that returns a stream, and stores that in a temporary file.
    pub(super) fn download(&mut self, request: &Request, what: &str) -> Result<std::fs::File> {
        self.progress
            .step(&self.name, &format!("fetching {what} for other hosts"));
        self.call::<()>(request)?;
        let mut file = tempfile::tempfile()?;
        self.incoming
            .stream(|from| Ok(io::copy(from, &mut file)?))?;
        Ok(file)
    }

    fn answer<T: DeserializeOwned>(&mut self) -> Result<T> {
        loop {
            match self.incoming.next() {
                Some((Kind::Line, text)) => {
                    let text = plain(String::from_utf8_lossy(&text).into_owned());
                    self.progress.output(&self.name, &text);
                    self.last_line = text;
                }
                Some((Kind::Message, json)) => {
                    let answer: Result<T, String> = serde_json::from_slice(&json)?;
                    return answer.map_err(|text| anyhow!(plain(text)));
                }
                Some(_) => return Err(anyhow!("weft there has sent an unexpected answer")),
                None => return Err(self.cause_of_end()),
            }
        }
    }

    fn cause_of_end(&mut self) -> anyhow::Error {
        let mut errors = String::new();
        if let Some(mut pipe) = self.ssh.stderr.take() {
            let _ = pipe.read_to_string(&mut errors);
        }
        match self.ssh.wait().ok().and_then(|status| status.code()) {
            Some(UNKNOWN_COMMAND) => anyhow!(
                "it has another version of weft; to install this one: {}",
                command!("weft upgrade --on {}", self.name)
            ),
            _ => anyhow!(
                "the connection has ended: {}",
                plain(last_words(&errors).to_owned())
            ),
        }
    }
}

impl Drop for Link<'_> {
    fn drop(&mut self) {
        // The receiver ends with its input, and gives up its lock.
        let _ = self.ssh.kill();
        let _ = self.ssh.wait();
    }
}
