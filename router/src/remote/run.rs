//! `weft --on HOSTS COMMAND`: runs any command with the weft of other hosts.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::process::{ExitCode, Output, Stdio};

use anyhow::{Context, Result};
use nix::sys::signal::{SigSet, Signal};
use serde::Serialize;
use serde_json::Value;

use super::host::Host;
use super::ssh::Ssh;
use crate::show;

/// Decodes the arguments that [`encoded`] has written, and executes them. The `x` keeps line ends.
const DECODE: &str =
    r#"for a do shift; a=$(printf %bx "$a"); set -- "$@" "${a%x}"; done; exec "$@""#;

pub(crate) struct RunRequest {
    pub(crate) hosts: Vec<String>,
    /// Arguments of weft.
    pub(crate) words: Vec<OsString>,
    /// Standard input for each host.
    pub(crate) input: Option<String>,
    pub(crate) json: bool,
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
    if let [host] = &request.hosts[..] {
        let output = run_on(host, request).with_context(|| host.clone())?;
        return Ok(status_of(&output).into());
    }

    let mut rows = Vec::new();
    let mut status = 0;
    for (index, host) in request.hosts.iter().enumerate() {
        if !request.json {
            show::line(&format!("==> {host} <=="));
        }
        let result = run_on(host, request);
        status = result.as_ref().map_or(1, status_of);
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
            match request.hosts[index + 1..].join(",").as_str() {
                "" => eprintln!("weft: {host}: {why}"),
                rest => eprintln!("weft: {host}: {why}; the command did not run on {rest}"),
            }
            break;
        }
    }

    if request.json {
        show::data(true, &rows, |_| String::new());
    }
    Ok(status.into())
}

fn run_on(name: &str, request: &RunRequest) -> Result<Output> {
    let output = run_connected(name, request);
    // The connection is closed now, so a pending ctrl-C can end this process.
    SigSet::from(Signal::SIGINT).thread_unblock()?;
    output
}

fn run_connected(name: &str, request: &RunRequest) -> Result<Output> {
    let is_alone = request.hosts.len() == 1;
    let collects = request.json && !is_alone;
    // A terminal on the host would merge the two outputs, and change their line ends.
    let has_terminal = io::stdin().is_terminal()
        && io::stdout().is_terminal()
        && io::stderr().is_terminal()
        && request.input.is_none()
        && !collects;

    let ssh = Ssh::new()?;
    let mut host = Host::examine(&ssh, name)?;
    let weft = host.weft.clone().with_context(|| {
        format!("weft is not installed there; to install it: weft up --on {name}")
    })?;
    if !has_terminal {
        host.ask_for_password()?;
    }

    let (sudo, password) = host.sudo();
    let mut words: Vec<OsString> = sudo.iter().map(Into::into).collect();
    if has_terminal && !show::has_colours() {
        words.extend(["env".into(), "NO_COLOR=1".into()]);
    }
    words.push(weft.into());
    words.extend(request.words.iter().cloned());

    let first_input = [password, request.input.as_deref().unwrap_or_default()].concat();
    let passes_input = has_terminal || (is_alone && request.input.is_none());
    let mut command = host.connection.session(&encoded(&words), has_terminal);
    if !passes_input || !first_input.is_empty() {
        command.stdin(Stdio::piped());
    }
    if collects {
        command.stdout(Stdio::piped());
    }

    let mut child = command.spawn().context("can't run ssh")?;
    SigSet::from(Signal::SIGINT).thread_block()?;
    if let Some(mut pipe) = child.stdin.take() {
        // Nothing waits for this thread, because the command can end before its input.
        std::thread::spawn(move || {
            if pipe.write_all(first_input.as_bytes()).is_ok() && passes_input {
                let _ = io::copy(&mut io::stdin(), &mut pipe);
            }
        });
    }
    Ok(child.wait_with_output()?)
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
