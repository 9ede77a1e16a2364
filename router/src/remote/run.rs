//! `weft --on HOSTS COMMAND`: runs any command with the weft of other hosts.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::process::{ExitCode, Output, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use serde::Serialize;
use serde_json::Value;
use weft_model::command;
use weft_model::shell::quoted;

use super::host::Host;
use super::shell::skip_greeting;
use super::ssh::Ssh;
use crate::show;

/// Decodes the arguments that [`encoded`] has written, and executes them. The `x` keeps line ends.
const DECODE: &str =
    r#"for a do shift; a=$(printf %bx "$a"); set -- "$@" "${a%x}"; done; exec "$@""#;
/// Executes its arguments, and terminates them when the process `$0` ends. The loop is not their
/// child, because a program may wait for all its children.
const WATCH: &str = concat!(
    "(test -d /proc/$0 && while sleep 1 && test -d /proc/$$; do ",
    "test -d /proc/$0 || { kill $$; break; }; done &) </dev/null >/dev/null 2>&1; ",
    r#"exec "$@""#
);

/// Set for a command that may end with [`DEFERRED_STATUS`] instead of waiting for another host.
pub(crate) const MAY_DEFER_VARIABLE: &str = "WEFT_MAY_DEFER";
/// The number of hosts on which the command has not run yet, so that this one leaves them their share.
pub(crate) const LATER_HOSTS_VARIABLE: &str = "WEFT_LATER_HOSTS";
/// Set for a command that must not end before the containers that it has started serve.
pub(crate) const AWAITS_REPLICAS_VARIABLE: &str = "WEFT_AWAITS_REPLICAS";
/// `EX_TEMPFAIL` of sysexits.h: the command is to run again after the other hosts.
pub(crate) const DEFERRED_STATUS: u8 = 75;
/// Number of the stage whose part a command is to do, from 0. A command that ignores it does all.
pub(crate) const STAGE_VARIABLE: &str = "WEFT_STAGE";
/// The command is to run again with the next stage, once all hosts have finished this one.
pub(crate) const NEXT_STAGE_STATUS: u8 = 76;
/// A random number that all runs of one command on several hosts share.
pub(crate) const ROLLOUT_VARIABLE: &str = "WEFT_ROLLOUT";
/// The command has failed, and the hosts that it has changed are to undo that.
pub(crate) const ROLLBACK_STATUS: u8 = 77;
/// Set for a command that is only to undo the changes of its earlier runs.
pub(crate) const ROLLBACK_VARIABLE: &str = "WEFT_ROLLBACK";
/// How often a host may defer before it has to wait. A round starts one level of dependencies.
const MAX_DEFERRALS: usize = 8;

pub(crate) struct RunRequest {
    pub(crate) hosts: Vec<String>,
    /// Arguments of weft.
    pub(crate) words: Vec<OsString>,
    /// Standard input for each host.
    pub(crate) input: Option<String>,
    pub(crate) json: bool,
    /// The command understands [`MAY_DEFER_VARIABLE`] and [`STAGE_VARIABLE`].
    pub(crate) can_defer: bool,
    /// The command understands [`AWAITS_REPLICAS_VARIABLE`].
    pub(crate) restarts_replicas: bool,
}

impl RunRequest {
    /// Whether the command gets a terminal on the host, which merges its two outputs and changes
    /// their line ends.
    pub(crate) fn has_terminal(&self) -> bool {
        io::stdin().is_terminal()
            && io::stdout().is_terminal()
            && io::stderr().is_terminal()
            && self.input.is_none()
            && !self.collects()
    }

    fn collects(&self) -> bool {
        self.json && self.hosts.len() > 1
    }
}

/// Reader of standard input whose clones all read the same bytes. It reads on demand, because the
/// input may never end.
#[derive(Clone, Default)]
struct Replay {
    recorded: Arc<Mutex<Vec<u8>>>,
    position: usize,
}

impl Replay {
    fn recorded(&self) -> MutexGuard<'_, Vec<u8>> {
        self.recorded.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Read for Replay {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.recorded().len() == self.position {
            let mut input = io::stdin().lock();
            // The reader of an earlier host may have held the lock, and recorded more.
            if self.recorded().len() == self.position {
                let count = input.read(buffer)?;
                self.recorded().extend_from_slice(&buffer[..count]);
            }
        }

        let count = (&self.recorded()[self.position..]).read(buffer)?;
        self.position += count;
        Ok(count)
    }
}

/// Result for one of several hosts.
#[derive(Serialize)]
struct Row<'a> {
    host: &'a str,
    status: u8,
    output: Value,
    /// Why the command could not be started.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

pub(crate) fn run(request: &RunRequest) -> Result<ExitCode> {
    super::check_names(&request.hosts)?;
    let replay = Replay::default();
    let awaits = request
        .restarts_replicas
        .then(|| format!("{AWAITS_REPLICAS_VARIABLE}=1"));
    if let [host] = &request.hosts[..] {
        let switches = awaits.into_iter().collect();
        let output = run_on(host, request, &replay, switches).with_context(|| host.clone())?;
        return Ok(status_of(&output).into());
    }

    let mut rows = Vec::new();
    let mut status = 0;
    let mut queue: VecDeque<_> = request.hosts.iter().map(|host| (host, 0)).collect();
    let rollout = format!("{ROLLOUT_VARIABLE}={}", rand::random::<u64>());
    let mut visited = Vec::new();
    let mut stage = 0;
    let mut next_stage = VecDeque::new();
    loop {
        if queue.is_empty() {
            queue = std::mem::take(&mut next_stage);
            stage += 1;
        }
        let Some((host, deferrals)) = queue.pop_front() else {
            break;
        };

        if !request.json {
            show::line(&format!("==> {host} <=="));
        }
        let may_defer = request.can_defer && !queue.is_empty() && deferrals < MAX_DEFERRALS;
        visited.retain(|other| *other != host);
        visited.push(host);
        let mut switches: Vec<String> = awaits.iter().cloned().collect();
        let later = request.hosts.len() - visited.len();
        switches.extend([rollout.clone(), format!("{LATER_HOSTS_VARIABLE}={later}")]);
        switches.extend(may_defer.then(|| format!("{MAY_DEFER_VARIABLE}=1")));
        switches.extend(
            request
                .can_defer
                .then(|| format!("{STAGE_VARIABLE}={stage}")),
        );
        let result = run_on(host, request, &replay, switches);
        status = result.as_ref().map_or(1, status_of);
        if may_defer && status == DEFERRED_STATUS {
            queue.push_back((host, deferrals + 1));
            continue;
        }
        if request.can_defer && status == NEXT_STAGE_STATUS {
            next_stage.push_back((host, 0));
            continue;
        }

        if request.can_defer && status == ROLLBACK_STATUS {
            status = 1;
            roll_back(&visited[..visited.len() - 1], request, &replay, &rollout);
        }

        let error = result.as_ref().err().map(|error| format!("{error:#}"));
        let output = result.map_or(Value::Null, |output| json_of(&output.stdout));
        rows.push(Row {
            host,
            status,
            output,
            error: error.clone(),
        });

        if status != 0 {
            let why = error.unwrap_or_else(|| format!("exit status {status}"));
            let has_begun = stage > 0
                || !next_stage.is_empty()
                || queue.iter().any(|(_, deferrals)| *deferrals > 0);
            let rest = next_stage.iter().chain(&queue);
            let rest: Vec<&str> = rest.map(|(host, _)| host.as_str()).collect();
            let verb = if has_begun { "finish" } else { "run" };
            match rest.join(",").as_str() {
                "" => eprintln!("weft: {host}: {why}"),
                rest => eprintln!("weft: {host}: {why}; the command did not {verb} on {rest}"),
            }
            break;
        }
    }

    if request.json {
        show::data(true, &rows, |_| String::new());
    }
    Ok(status.into())
}

/// Undoes a command on these hosts, in the opposite order.
fn roll_back(hosts: &[&String], request: &RunRequest, replay: &Replay, rollout: &str) {
    for host in hosts.iter().rev() {
        eprintln!("weft: rolling back on {host}");
        let switches = vec![rollout.to_owned(), format!("{ROLLBACK_VARIABLE}=1")];
        let why = match run_on(host, request, replay, switches) {
            Ok(output) if output.status.success() => continue,
            Ok(output) => format!("exit status {}", status_of(&output)),
            Err(error) => format!("{error:#}"),
        };
        eprintln!("weft: warning: {host} may still run the new version: {why}");
    }
}

/// `switches` are environment variables to set, each with its value.
fn run_on(
    name: &str,
    request: &RunRequest,
    replay: &Replay,
    mut switches: Vec<String>,
) -> Result<Output> {
    let has_terminal = request.has_terminal();
    let ssh = Ssh::new()?;
    let mut host = Host::examine(&ssh, name)?;
    let weft = host.weft.clone().with_context(|| {
        format!(
            "weft is not installed there; to install it: {}",
            command!("weft up --on {}", name)
        )
    })?;
    if !has_terminal {
        host.ask_for_password()?;
    }

    let (sudo, password) = host.sudo();
    let script = if has_terminal {
        format!(r#"exec {sudo}"$@""#)
    } else {
        // sshd signals the end of a connection only through a terminal.
        format!(r#"exec {sudo}sh -c {} "$PPID" "$@""#, quoted(WATCH))
    };
    let mut words = ["sh", "-c", &script, "sh"].map(OsString::from).to_vec();
    if has_terminal && !show::has_colours() {
        switches.push("NO_COLOR=1".to_owned());
    }
    if !switches.is_empty() {
        words.push("env".into());
        words.extend(switches.into_iter().map(OsString::from));
    }
    words.push(weft.into());
    words.extend(request.words.iter().cloned());

    let input = piped_input(request, password, replay);
    let mut command = match has_terminal {
        true => host.shell.command(&encoded(&words), true),
        false => host.shell.piped(&encoded(&words)),
    };
    if input.is_some() {
        command.stdin(Stdio::piped());
    }

    let mut child = command.spawn().context("can't run ssh")?;
    if let Some((mut input, mut pipe)) = input.zip(child.stdin.take()) {
        // Nothing waits for this thread, because the command can end before its input.
        std::thread::spawn(move || io::copy(&mut input, &mut pipe));
    }

    let mut stdout = Vec::new();
    if let Some(mut output) = child.stdout.take().map(BufReader::new) {
        skip_greeting(&mut output)?;
        if request.collects() {
            output.read_to_end(&mut stdout)?;
        } else {
            match pass_on(&mut output) {
                // Closing ssh's output passes this on to the command.
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
                passed => passed.context("can't write the output")?,
            }
        }
    }
    Ok(Output {
        status: child.wait()?,
        stdout,
        stderr: Vec::new(),
    })
}

/// Copies to standard output without delay. ssh makes its standard error non-blocking, and after
/// `2>&1` that is the same open file.
fn pass_on(from: &mut impl BufRead) -> io::Result<()> {
    let stdout = io::stdout();
    loop {
        let bytes = from.fill_buf()?;
        if bytes.is_empty() {
            return Ok(());
        }
        match rustix::io::write(&stdout, bytes) {
            Ok(count) => from.consume(count),
            Err(Errno::AGAIN) => _ = poll(&mut [PollFd::new(&stdout, PollFlags::OUT)], None),
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns the input of one host, or `None` if ssh reads standard input itself.
fn piped_input(
    request: &RunRequest,
    password: &str,
    replay: &Replay,
) -> Option<impl Read + Send + use<>> {
    let is_alone = request.hosts.len() == 1;
    let is_typed = io::stdin().is_terminal();
    let input: Box<dyn Read + Send> = match &request.input {
        Some(text) => Box::new(io::Cursor::new(text.clone())),
        None if password.is_empty() && (is_alone || is_typed) => return None,
        None if is_alone => Box::new(io::stdin()),
        // A reader that outlives this command would take the password for the next host.
        None if is_typed => Box::new(io::empty()),
        None => Box::new(replay.clone()),
    };
    Some(io::Cursor::new(password.to_owned()).chain(input))
}

/// Formats a command for any login shell. sh, csh and fish differ in their quoting, so all bytes
/// that one of them could interpret travel as octal escapes.
fn encoded(words: &[OsString]) -> String {
    let mut text = format!("exec sh -c '{DECODE}' sh");
    for word in words {
        text += " '";
        for &byte in word.as_encoded_bytes() {
            if byte.is_ascii_alphanumeric() || b"-_./:,=@".contains(&byte) {
                text.push(byte.into());
            } else {
                text += &format!("\\0{byte:03o}");
            }
        }
        text.push('\'');
    }
    text
}

fn status_of(output: &Output) -> u8 {
    let code = output
        .status
        .code()
        .and_then(|code| u8::try_from(code).ok());
    code.unwrap_or(u8::MAX)
}

/// Several values, as from `weft top`, become a list. Other output becomes a string.
fn json_of(output: &[u8]) -> Value {
    let values = serde_json::Deserializer::from_slice(output).into_iter();
    match values.collect::<Result<Vec<Value>, _>>() {
        Ok(mut values) if values.len() <= 1 => values.pop().unwrap_or_default(),
        Ok(values) => values.into(),
        Err(_) => String::from_utf8_lossy(output).into(),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    #[test]
    fn every_byte_of_an_argument_arrives_as_text() {
        let all: Vec<u8> = (1..=u8::MAX).collect();
        for text in [&all[..], b"", b"$(echo a) `echo b`; * \\c 1\n\n"] {
            let words = [
                "printf".into(),
                "<%s>".into(),
                OsString::from_vec(text.to_vec()),
            ];
            let output = std::process::Command::new("sh")
                .args(["-c", &encoded(&words)])
                .output();
            assert_eq!(output.unwrap().stdout, [b"<", text, b">"].concat());
        }
    }
}
