//! Keeps two upgrades from changing a host at the same time.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};

use anyhow::{Context, bail};
use weft_model::command;
use weft_model::shell::quoted;

use crate::remote::host::Host;
use crate::remote::report;
use crate::remote::shell::skip_greeting;

/// Contains the process id of the last holder.
const FILE: &str = "/run/weft-upgrade.lock";
/// Locks the file `$0` until the end of its input. The second attempt gives an interrupted upgrade
/// time to close its connection.
const HOLD: &str = concat!(
    r#"command -v flock >/dev/null || { echo lock=none; exit; }; umask 077; exec 9>>"$0"; "#,
    r#"if flock -n 9 || { sleep 2; flock -n 9; }; then echo $$ >"$0"; echo lock=held; "#,
    r#"read -r line; else echo "lock=$(cat "$0")"; fi"#
);

/// The process that runs [`HOLD`]. It also ends if this process is killed.
pub(super) struct Lock(Child);

impl Lock {
    pub(super) fn take(host: &Host<'_>) -> anyhow::Result<Self> {
        let (sudo, password) = host.sudo();
        let hold = format!("{sudo}sh -c {} {FILE}", quoted(HOLD));
        let mut command = host.shell.piped(&hold);
        command.stdin(Stdio::piped());
        let mut lock = Self(command.spawn().context("can't lock the host")?);

        match lock.answer(password).as_deref() {
            Some("held") => {}
            Some("none") => report(
                &host.name,
                "warning: flock is missing, so start no other upgrade until this one ends",
            ),
            Some(holder) => bail!(
                "another upgrade is changing this host, so wait for it. If it has lost its \
                 connection, run on that host: {}",
                command!("kill {}", holder)
            ),
            None => bail!("can't lock {FILE}"),
        }
        Ok(lock)
    }

    fn answer(&mut self, password: &str) -> Option<String> {
        self.0.stdin.as_mut()?.write_all(password.as_bytes()).ok()?;

        let mut output = BufReader::new(self.0.stdout.as_mut()?);
        skip_greeting(&mut output).ok()?;
        let line = output.lines().next()?.ok()?;
        line.strip_prefix("lock=").map(str::to_owned)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.0.wait();
    }
}
