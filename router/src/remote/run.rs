//! `weft --on HOSTS COMMAND`: runs any command with the weft of other hosts.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitCode, Output, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use serde::Serialize;
use serde_json::Value;
use weft_model::shell::quoted;

use super::host::Host;
use super::rollout::Rollout;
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

pub(crate) struct RunRequest {
    pub(crate) hosts: Vec<String>,
    /// Arguments of weft.
    pub(crate) words: Vec<OsString>,
    /// Standard input for each host.
    pub(crate) input: Option<String>,
    pub(crate) json: bool,
    /// As in [`Rollout`].
    pub(crate) can_defer: bool,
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
    let rollout = Rollout {
        hosts: &request.hosts,
        can_defer: request.can_defer,
        restarts_replicas: request.restarts_replicas,
    };
    if let [host] = &request.hosts[..] {
        let switches = rollout.awaiting().into_iter().collect();
        let output = run_on(host, request, &replay, switches).with_context(|| host.clone())?;
        return Ok(status_of(&output).into());
    }

    let mut outputs = vec![Value::Null; request.hosts.len()];
    let outcome = rollout.run(|visit| {
        let host = &request.hosts[visit.host];
        if visit.is_rollback {
            eprintln!("weft: rolling back on {host}");
        } else if !request.json {
            show::line(&format!("==> {host} <=="));
        }
        let output = run_on(host, request, &replay, visit.switches)?;
        if !visit.is_rollback {
            outputs[visit.host] = json_of(&output.stdout);
        }
        Ok(status_of(&output))
    });

    if let Some(failure) = &outcome.failure {
        eprintln!("weft: {failure}");
    }
    if request.json {
        let rows = outcome.ended.iter().map(|&(host, status)| Row {
            host: &request.hosts[host],
            status,
            output: outputs[host].take(),
            error: outcome.error.clone().filter(|_| status != 0),
        });
        show::data(true, &rows.collect::<Vec<_>>(), |_| String::new());
    }
    Ok(outcome.ended.last().map_or(0, |(_, status)| *status).into())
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
    host.program()?;
    if !has_terminal {
        host.ask_for_password()?;
    }

    if has_terminal && !show::has_colours() {
        switches.push("NO_COLOR=1".to_owned());
    }
    let input = piped_input(request, host.sudo().1, replay);
    let mut command = weft_command(&host, &request.words, switches, has_terminal)?;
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

/// Returns the ssh that runs the host's weft as root. Its input must begin with the password of
/// [`Host::sudo`], and without a terminal its output must pass [`skip_greeting`].
fn weft_command(
    host: &Host<'_>,
    arguments: &[OsString],
    switches: Vec<String>,
    has_terminal: bool,
) -> Result<Command> {
    let (sudo, _) = host.sudo();
    let script = if has_terminal {
        format!(r#"exec {sudo}"$@""#)
    } else {
        // sshd signals the end of a connection only through a terminal.
        format!(r#"exec {sudo}sh -c {} "$PPID" "$@""#, quoted(WATCH))
    };
    let mut words = ["sh", "-c", &script, "sh"].map(OsString::from).to_vec();
    if !switches.is_empty() {
        words.push("env".into());
        words.extend(switches.into_iter().map(OsString::from));
    }
    words.push(host.program()?.into());
    words.extend_from_slice(arguments);

    Ok(match has_terminal {
        true => host.shell.command(&encoded(&words), true),
        false => host.shell.piped(&encoded(&words)),
    })
}

/// A host's weft, with a pipe for each of its streams. It ends with the connection.
pub(crate) struct Piped {
    /// The local ssh, which still has the standard error.
    pub(crate) child: Child,
    pub(crate) input: ChildStdin,
    pub(crate) output: BufReader<ChildStdout>,
}

impl Piped {
    pub(crate) fn start(host: &Host<'_>, arguments: &[OsString]) -> Result<Self> {
        let mut command = weft_command(host, arguments, Vec::new(), false)?;
        command.stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().context("can't run ssh")?;

        let pipes = child.stdin.take().zip(child.stdout.take());
        let (mut input, output) = pipes.context("ssh has no pipes")?;
        let mut output = BufReader::new(output);
        input.write_all(host.sudo().1.as_bytes())?;
        skip_greeting(&mut output)?;
        Ok(Self {
            child,
            input,
            output,
        })
    }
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
