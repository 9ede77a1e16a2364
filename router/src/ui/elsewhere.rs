//! `weft ui --on HOST`: runs the same command on the host and forwards its port, both with the
//! user's own SSH client.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::{Context, bail};
use weft_model::command;
use weft_model::shell::quoted;

use crate::remote::PROGRAMS;

/// The host's kernel gives ports from 32768 on to its programs and connections, and Kubernetes uses
/// those from 30000 on.
const PORTS: Range<u16> = 20_000..30_000;

/// Runs weft as root. sudo may ask for a password, because there is a terminal.
const THERE: &str = r#"missing=$1; shift
for weft in "$@" $(command -v weft); do [ -x $weft ] && break; done
[ -x $weft ] || { echo "$missing" >&2; exit 1; }
if [ "$(id -u)" = 0 ]; then exec $weft ui --port $0; else exec sudo $weft ui --port $0; fi"#;

/// Becomes ssh, so that each signal that ends the command also closes the page.
pub(crate) fn serve_on(host: &str, port: Option<u16>) -> anyhow::Result<ExitCode> {
    let port = port.map_or_else(free_port, Ok)?;
    let error = Command::new("ssh").args(words(host, port)?).exec();
    Err(error).context("can't run ssh: is the package openssh-client installed?")
}

/// Both ends use the same port, so that the address printed by the remote host is valid here.
fn free_port() -> anyhow::Result<u16> {
    let mut ports = (0..100).map(|_| rand::random_range(PORTS));
    let free = ports.find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok());
    free.context("can't listen on 127.0.0.1; choose a port with --port")
}

fn words(host: &str, port: u16) -> anyhow::Result<Vec<String>> {
    if host.is_empty() || host.starts_with('-') || host.contains(char::is_whitespace) {
        bail!("\"{host}\" is not a valid host: write it as for ssh, such as root@203.0.113.7");
    }

    let forward = format!("127.0.0.1:{port}:127.0.0.1:{port}");
    let install = command!("weft up --on {}", host);
    let missing = format!("weft: weft is not installed on {host}: {install}");
    let there = format!(
        "sh -c {} {port} {} {PROGRAMS}",
        quoted(THERE),
        quoted(&missing)
    );
    let words = [
        "-o",
        "ExitOnForwardFailure=yes",
        // Detects a dead host.
        "-o",
        "ServerAliveInterval=10",
        // Answers about large clusters are long and compress well.
        "-C",
        // With a terminal, the remote command ends with the connection.
        "-tt",
        "-L",
        &forward,
        "--",
        // A URL can contain a port.
        &format!("ssh://{host}"),
        &there,
    ];
    Ok(words.map(str::to_owned).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_forwarded_and_host_is_never_an_option() {
        let words = words("ops@h2:2222", 7000).unwrap();
        assert!(words.contains(&"127.0.0.1:7000:127.0.0.1:7000".to_owned()));
        assert!(words.contains(&"ssh://ops@h2:2222".to_owned()));
        assert!(words.last().unwrap().contains("' 7000 "));
        for host in ["", "-oProxyCommand=true", "h1 h2"] {
            assert!(super::words(host, 7000).is_err(), "{host}");
        }
    }
}
