//! Log output: standard error in the foreground, a file of limited size in the background.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::Context;
use parking_lot::Mutex;
use tracing_subscriber::EnvFilter;
use weft_host::system::spool::Spool;

/// Size at which the file is renamed, in bytes. One old file is kept.
const MAX_BYTES: u64 = 10 << 20;
/// Number of lines that wait for a slow disk or a full pipe.
const MAX_QUEUED_LINES: usize = 4096;

/// Unset if the log goes to standard error.
static FILE: OnceLock<Mutex<LogFile>> = OnceLock::new();
static SPOOL: OnceLock<Spool<Vec<u8>>> = OnceLock::new();

/// Path of the log for a run directory.
pub fn path(run_dir: &Path) -> PathBuf {
    run_dir.join("weft.log")
}

pub fn parse_filter(filter: &str) -> anyhow::Result<EnvFilter> {
    // boringtun logs an error whenever a device goes to sleep.
    EnvFilter::try_new(format!("boringtun=off,{filter}")).map_err(|_| {
        anyhow::anyhow!("\"{filter}\" is not a valid log filter; examples: info, weft=debug,info")
    })
}

/// Initializes logging to a file in the run directory, or to standard error without one.
pub fn init(run_dir: Option<&Path>, filter: &str, json: bool) -> anyhow::Result<()> {
    let filter = parse_filter(filter)?;
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // They would be printed on standard error, which panics if that is the same full disk.
        .log_internal_errors(false)
        .with_target(true)
        .with_ansi(run_dir.is_none() && io::IsTerminal::is_terminal(&io::stderr()))
        .with_writer(|| LineWriter);

    if let Some(dir) = run_dir {
        let _ = FILE.set(Mutex::new(LogFile::open(path(dir))?));
    }
    let installed = if json {
        builder.json().try_init()
    } else {
        builder.try_init()
    };
    installed.map_err(|e| anyhow::anyhow!("can't initialize the log: {e}"))
}

/// Leaves all further writes to a thread. It inherits the caller's capabilities.
pub(crate) fn start_thread() -> io::Result<()> {
    let name = match FILE.get() {
        Some(file) => file.lock().path.clone(),
        None => PathBuf::from("/dev/stderr"),
    };

    let mut unreported = 0;
    let spool = Spool::start(name, MAX_QUEUED_LINES, move |line: Vec<u8>, dropped| {
        write_line(&line);

        // While the queue is full, the report would displace another line.
        unreported += dropped;
        if dropped == 0 && unreported > 0 {
            let lines = std::mem::take(&mut unreported);
            tracing::warn!(lines, "the log was blocked, and has lost lines");
        }
    })?;
    let _ = SPOOL.set(spool);
    Ok(())
}

/// Waits for queued lines, but only for a few seconds. Must precede the end of the process.
pub(crate) fn flush() {
    if let Some(spool) = SPOOL.get() {
        spool.flush();
    }
}

fn write_line(line: &[u8]) {
    // There is no other place to report an error.
    let _ = match FILE.get() {
        Some(file) => file.lock().write_all(line),
        None => io::stderr().write_all(line),
    };
}

/// Gets one whole line with each write.
struct LineWriter;

impl Write for LineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match SPOOL.get() {
            Some(spool) => spool.push(line.to_vec()),
            None => write_line(line),
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Log file that is at most one line longer than [`MAX_BYTES`]. Standard error is redirected to it
/// as well, so that panics are logged.
struct LogFile {
    path: PathBuf,
    file: File,
    written: u64,
}

impl LogFile {
    fn open(path: PathBuf) -> anyhow::Result<Self> {
        let (file, written) =
            open(&path).with_context(|| format!("can't open the log {}", path.display()))?;
        nix::unistd::dup2_stderr(&file).context("can't redirect standard error to the log")?;
        Ok(Self {
            path,
            file,
            written,
        })
    }

    fn rotate(&mut self) -> io::Result<()> {
        std::fs::rename(&self.path, self.path.with_extension("log.1"))?;
        self.reopen()
    }

    fn reopen(&mut self) -> io::Result<()> {
        let (file, written) = open(&self.path)?;
        nix::unistd::dup2_stderr(&file)?;
        self.file = file;
        self.written = written;
        Ok(())
    }
}

fn open(path: &Path) -> io::Result<(File, u64)> {
    let file = File::options()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)?;
    let length = file.metadata()?.len();
    Ok((file, length))
}

impl Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // Another program may have deleted the file.
        if !self.path.exists() {
            let _ = self.reopen();
        }
        // If the file can't be renamed, it grows further: a full disk must not silence the daemon.
        if self.written >= MAX_BYTES {
            let _ = self.rotate();
        }

        let count = self.file.write(line)?;
        self.written += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
