//! Answers the requests of `weft deploy` on a host. It ends with its connection, and so does the
//! command that it runs.

mod directory;
mod store;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use weft_client::{Client, routes};
use weft_deploy::images::Image;

pub(super) use store::directory_of;

use super::archive::{self, Archive};
use super::channel::{Incoming, Kind, Outgoing};
use super::engine;
use super::request::{Identity, Request, UpCommand};
use store::Store;

/// After this time without a beat, the deploying machine counts as gone, so that its lock ends.
const MAX_SILENCE: Timespec = Timespec {
    tv_sec: 45,
    tv_nsec: 0,
};
/// Maximum number of bytes in a line of a command's output.
const MAX_LINE: u64 = 16 << 10;

/// Standard input, which fails after [`MAX_SILENCE`].
struct Input(File);

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match poll(
            &mut [PollFd::new(&self.0, PollFlags::IN)],
            Some(&MAX_SILENCE),
        )? {
            0 => Err(io::ErrorKind::TimedOut.into()),
            _ => self.0.read(buffer),
        }
    }
}

struct Receiver<'a> {
    client: &'a Client,
    incoming: Incoming,
    outgoing: Outgoing,
    /// The process group of the command that runs.
    running: Arc<Mutex<Option<Pid>>>,
    store: Option<Store>,
    /// The stream that follows the answer.
    reply: Option<File>,
}

pub(crate) fn receive(client: &Client) -> Result<()> {
    let running = Arc::new(Mutex::new(None));
    let group = running.clone();
    let end = move || {
        let group = group.lock();
        if let Some(group) = *group {
            let _ = kill_process_group(group, Signal::TERM);
        }
        std::process::exit(0);
    };
    let mut receiver = Receiver {
        client,
        incoming: Incoming::new(Input(io::stdin().as_fd().try_clone_to_owned()?.into()), end),
        outgoing: Outgoing::new(File::from(io::stdout().as_fd().try_clone_to_owned()?)),
        running,
        store: None,
        reply: None,
    };

    while let Some((Kind::Message, json)) = receiver.incoming.next() {
        let answer = receiver.answer(serde_json::from_slice(&json)?);
        receiver
            .outgoing
            .message(&answer.map_err(|error| format!("{error:#}")))?;
        if let Some(mut file) = receiver.reply.take() {
            file.rewind()?;
            receiver
                .outgoing
                .stream(drop, |to| Ok(io::copy(&mut file, to).map(drop)?))?;
        }
    }
    Ok(())
}

impl Receiver<'_> {
    fn store(&self) -> Result<&Store> {
        self.store.as_ref().context("no project is locked")
    }

    fn say(&self, line: &str) {
        // Without the connection, this process is about to end.
        let _ = self.outgoing.send(Kind::Line, line.as_bytes());
    }

    fn answer(&mut self, request: Request) -> Result<Value> {
        match request {
            Request::Identify => return Ok(json!(self.identity()?)),
            Request::Inventory => return Ok(json!(self.store()?.inventory()?)),
            Request::Survey(survey) => {
                return Ok(json!(directory::survey(&survey, &self.store()?.project)?));
            }
            Request::Preview {
                directory,
                file,
                command,
            } => return self.preview(&directory, &file, &command),
            Request::Images => return Ok(json!(engine::images()?)),
            Request::Up(command) => return Ok(json!(self.up(&command)?)),
            Request::Lock(project) => {
                let waiting = || self.say(&format!("waiting for another deployment of {project}"));
                self.store = Some(Store::lock(&project, waiting)?);
            }
            Request::Tag { id, name } => _ = engine::run(&["tag", "--", &id, &name])?,
            Request::Load { name, layers, base } => self
                .incoming
                .stream(|from| self.load(from, &name, layers, base))?,
            Request::Save(id) => {
                self.reply = Some(engine::save(&id, None, self.store()?.scratch()?)?)
            }
            Request::Store { name, salt } => self
                .incoming
                .stream(|from| self.store()?.add_copy(from, &name, &salt))?,
            Request::Fetch(name) => self.reply = Some(self.store()?.packed_copy(&name)?),
            Request::Create { path, mode, owner } => {
                let draft = self
                    .incoming
                    .stream(|from| directory::draft_of(&path, from))?;
                directory::create(draft, &path, mode, owner)?;
            }
            Request::Begin { directory, history } => self.store()?.begin(directory, history)?,
            Request::Finish {
                history,
                services,
                superseded,
                compose_files,
            } => {
                for note in self
                    .store()?
                    .finish(history, &services, superseded, &compose_files)?
                {
                    self.say(&format!("weft: note: {note}"));
                }
            }
        }
        Ok(Value::Null)
    }

    fn identity(&self) -> Result<Option<Identity>> {
        let status = match self.client.get(&routes::STATUS) {
            Err(error) if error.is_not_running() => return Ok(None),
            status => status?,
        };
        Ok(Some(Identity {
            cluster: status.cluster.to_string(),
            id: status.node.to_string(),
            node: status.name.to_string(),
            platform: engine::platform()?,
        }))
    }

    fn load(
        &self,
        from: &mut dyn Read,
        name: &str,
        layers: usize,
        base: Option<(Image, usize)>,
    ) -> Result<()> {
        let mut saved = None;
        if let Some((image, shared)) = base
            && engine::uses_containerd()?
        {
            let file = engine::save(&image.id, None, self.store()?.scratch()?)?;
            saved = Some((Archive::read(file, &image.layers)?, shared));
        }
        let base = saved.as_ref().map(|(archive, shared)| (archive, *shared));
        engine::load(|to| archive::complete(from, to, name, layers, base))
    }

    fn preview(&self, directory: &Path, file: &Value, command: &UpCommand) -> Result<Value> {
        let mut input = File::from(nix::sys::memfd::memfd_create(
            "compose.yaml",
            nix::sys::memfd::MFdFlags::MFD_CLOEXEC,
        )?);
        input.write_all(weft_deploy::version::yaml(file).as_bytes())?;
        input.rewind()?;

        let mut up = self.compose(directory, "-".as_ref(), command)?;
        let output = up.arg("--dry-run").stdin(input).output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        if output.status.success() {
            errors.lines().for_each(|line| self.say(line));
            return Ok(serde_json::from_slice(&output.stdout)?);
        }

        let (before, last) = errors
            .trim()
            .rsplit_once('\n')
            .unwrap_or(("", errors.trim()));
        before
            .lines()
            .chain(String::from_utf8_lossy(&output.stdout).lines())
            .for_each(|line| self.say(line));
        bail!("{}", last.trim_start_matches("weft: "))
    }

    fn up(&self, command: &UpCommand) -> Result<u8> {
        let store = self.store()?;
        let directory = store
            .record()?
            .directory
            .context("no deployment has begun")?;
        let (reader, writer) = io::pipe()?;
        let mut child = {
            let mut up = self.compose(&directory, &store.attempt_file(), command)?;
            up.stdin(Stdio::null())
                .stdout(writer.try_clone()?)
                .stderr(writer)
                .process_group(0);
            let mut running = self.running.lock();
            let child = up.spawn()?;
            *running = Some(Pid::from_child(&child));
            child
        };

        let mut reader = BufReader::new(reader);
        let mut line = Vec::new();
        while (&mut reader).take(MAX_LINE).read_until(b'\n', &mut line)? > 0 {
            self.say(String::from_utf8_lossy(&line).trim_end());
            line.clear();
        }
        let status = child.wait();
        *self.running.lock() = None;
        Ok(status?
            .code()
            .and_then(|code| u8::try_from(code).ok())
            .unwrap_or(u8::MAX))
    }

    /// The directory is missing before the first deployment.
    fn compose(&self, directory: &Path, file: &Path, up: &UpCommand) -> Result<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("compose").args(&up.flags);
        command.arg("--project-name").arg(&self.store()?.project);
        command
            .arg("--project-directory")
            .arg(directory)
            .arg("--file")
            .arg(file);
        // The file is resolved, so a `.env` that was there before has nothing to add.
        command
            .args(["--env-file=/dev/null", "up", "--detach"])
            .args(&up.words);
        command.envs(
            up.switches
                .iter()
                .filter_map(|switch| switch.split_once('=')),
        );
        command.current_dir(if directory.is_dir() {
            directory
        } else {
            "/".as_ref()
        });
        Ok(command)
    }
}
