//! Runs a command that only prints on several hosts at once, such as `weft compose logs -f`.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Write};

use anyhow::{Context, Result};

use super::host::Host;
use super::run::Piped;

/// Prints each line with its host. Returns whether the command has succeeded on all of them.
pub(crate) fn merge(hosts: &[&Host<'_>], arguments: &[OsString]) -> Result<bool> {
    let width = hosts.iter().map(|host| host.name.len()).max().unwrap_or(0);
    let mut started = Vec::new();
    for host in hosts {
        let piped = Piped::start(host, arguments).with_context(|| host.name.clone())?;
        started.push((&host.name, piped));
    }

    std::thread::scope(|scope| {
        let threads = started.into_iter().map(|(name, piped)| {
            scope.spawn(move || {
                let ended = print_output(&format!("{name:width$} | "), piped);
                ended
                    .inspect_err(|error| eprintln!("weft: {name}: {error}"))
                    .is_ok()
            })
        });
        let threads: Vec<_> = threads.collect();
        let results = threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or(false));
        Ok(results.filter(|is_ok| !is_ok).count() == 0)
    })
}

fn print_output(prefix: &str, mut piped: Piped) -> Result<()> {
    drop(piped.input);
    let errors = piped.child.stderr.take().map(BufReader::new);
    let copied = std::thread::scope(|scope| {
        scope.spawn(|| errors.map(|errors| copy(prefix, errors, io::stderr())));
        let copied = copy(prefix, piped.output, io::stdout());
        if copied.is_err() {
            // The command would go on until its next line.
            let _ = piped.child.kill();
        }
        copied
    });

    let status = piped.child.wait()?;
    match copied {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        Ok(()) if !status.success() => anyhow::bail!("{status}"),
        copied => Ok(copied?),
    }
}

fn copy(prefix: &str, from: impl BufRead, mut to: impl Write) -> io::Result<()> {
    for line in from.split(b'\n') {
        // One call, so that the lines of two hosts don't mix.
        to.write_all(&[prefix.as_bytes(), &line?, b"\n"].concat())?;
    }
    Ok(())
}
