//! The user's own SSH client, with its configuration, keys, agent and jump hosts. All commands for
//! a host share one connection, so that ssh asks for a password only once.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, bail};

/// Waits for the end of its input, closes the connections in the directory `$0`, and removes it.
const CLEAN_UP: &str = concat!(
    r#"read -r line; for socket in "$0"/*; do "#,
    r#"test -S "$socket" && ssh -F /dev/null -S "$socket" -O exit host; done; rm -r "$0""#
);

/// Directory of the control sockets for shared connections. These end with this value.
#[derive(Debug)]
pub(crate) struct Ssh {
    directory: PathBuf,
    /// Runs [`CLEAN_UP`], also if this process is killed. A connection that stayed would keep its
    /// command running, and this process's outputs open.
    cleaner: Child,
}

impl Ssh {
    pub(crate) fn new() -> anyhow::Result<Self> {
        // Paths of sockets are limited in length, so a long TMPDIR can't be used.
        let own = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
        let own = own
            .filter(|dir| dir.is_dir())
            .unwrap_or_else(|| "/tmp".into());
        let directory = own.join(format!("weft-ssh-{}", std::process::id()));
        let made = DirBuilder::new().mode(0o700).create(&directory);
        made.with_context(|| format!("can't create {}", directory.display()))?;

        let cleaner = Command::new("/bin/sh")
            .args(["-c", CLEAN_UP])
            .arg(&directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Ctrl-C and timeout(1) signal a whole group.
            .process_group(0)
            .spawn()
            .context("can't run /bin/sh")?;
        Ok(Self { directory, cleaner })
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.cleaner.wait();
    }
}

/// An open connection.
#[derive(Debug)]
pub(super) struct Connection<'a> {
    ssh: &'a Ssh,
    destination: Vec<String>,
}

impl<'a> Connection<'a> {
    pub(super) fn open(ssh: &'a Ssh, name: &str) -> anyhow::Result<Self> {
        let connection = Self {
            ssh,
            destination: destination(name)?,
        };

        let log = ssh.directory.join("log");
        // The time limit ends an unused connection if the cleaner is killed too.
        let mut command = connection.command(&[
            "-o",
            "ControlMaster=yes",
            "-o",
            "ControlPersist=30m",
            "-f",
            "-N",
        ]);
        // Standard error is a file, because a pipe would stay open as long as the connection.
        command.stdout(Stdio::null()).stderr(File::create(&log)?);
        let status = command.status();
        let status = status.context("can't run ssh: is the package openssh-client installed?")?;
        if !status.success() {
            let output = fs::read_to_string(&log).unwrap_or_default();
            bail!("can't connect: {}", last_words(&output));
        }
        Ok(connection)
    }

    fn command(&self, options: &[&str]) -> Command {
        let socket = self.ssh.directory.join("%C");
        let mut command = Command::new("ssh");
        command
            .arg("-o")
            .arg(format!("ControlPath={}", socket.display()))
            // Detects a dead host.
            .args(["-o", "ServerAliveInterval=10", "-T"])
            .args(options)
            .args(&self.destination);
        command
    }

    /// Returns the name or address to which ssh connects, after its aliases.
    pub(super) fn host_name(&self) -> Option<String> {
        let output = self.command(&["-G"]).stdin(Stdio::null()).output().ok()?;
        let options = String::from_utf8_lossy(&output.stdout);
        let name = options
            .lines()
            .find_map(|line| line.strip_prefix("hostname "));
        name.map(str::to_owned)
    }

    /// Returns the ssh that runs a command in the remote login shell.
    pub(super) fn session(&self, text: &str, has_terminal: bool) -> Command {
        let mut options = vec!["-o", "ControlMaster=no"];
        if has_terminal {
            // -q: ssh would report the end of each session.
            options.extend(["-tt", "-q"]);
        }
        let mut command = self.command(&options);
        command.arg(text);
        command
    }
}

/// Converts `[USER@]HOST[:PORT]` to arguments of ssh.
pub(super) fn destination(name: &str) -> anyhow::Result<Vec<String>> {
    let (user, host) = match name.rsplit_once('@') {
        Some((user, host)) => (format!("{user}@"), host),
        None => (String::new(), name),
    };
    let (host, port) = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((ip, port)) => (ip, port.strip_prefix(':')),
        None => match host.split_once(':') {
            Some((host, port)) if !port.contains(':') => (host, Some(port)),
            _ => (host, None),
        },
    };
    if host.is_empty() || name.starts_with('-') || name.contains(char::is_whitespace) {
        bail!("\"{name}\" is not a valid host: write it as for ssh, such as root@203.0.113.7");
    }

    let mut args = Vec::new();
    if let Some(port) = port {
        let number: u16 = port
            .parse()
            .with_context(|| format!("{name}: {port} is not a valid port"))?;
        args.extend(["-p".to_owned(), number.to_string()]);
    }
    args.extend(["--".to_owned(), format!("{user}{host}")]);
    Ok(args)
}

/// Returns the last line with text. Earlier ones are mostly about host keys.
pub(crate) fn last_words(output: &str) -> &str {
    let mut lines = output.lines().rev().map(str::trim);
    lines
        .find(|line| !line.is_empty())
        .unwrap_or("ssh gave no reason")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_converted_to_ssh_arguments() {
        for (name, args) in [
            ("h1", "-- h1"),
            ("root@h1", "-- root@h1"),
            ("root@h1:2222", "-p 2222 -- root@h1"),
            ("2001:db8::7", "-- 2001:db8::7"),
            ("ops@[2001:db8::7]:22", "-p 22 -- ops@2001:db8::7"),
        ] {
            assert_eq!(destination(name).unwrap().join(" "), args);
        }
        for bad in ["", "-oProxyCommand=x", "root@", "a b", "h1:ssh", "h1:0x"] {
            assert!(destination(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn directory_is_private_and_removed_at_the_end() {
        use std::os::unix::fs::PermissionsExt;
        let ssh = Ssh::new().unwrap();
        let path = ssh.directory.clone();
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o700
        );
        drop(ssh);
        assert!(!path.exists());
    }
}
