//! Runs commands with a time limit, and keeps their output for failure messages.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{PidfdFlags, pidfd_open};
use serde_json::Value;

/// Pauses between two checks of a condition.
const MIN_PAUSE: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// The same for checks that take long. They start processes, which would take the processors from
/// the daemons.
const MAX_PAUSE_AFTER_COMMANDS: Duration = Duration::from_millis(400);

/// Output and exit status of a command.
#[derive(Debug, Clone)]
pub struct Out {
    /// Exit status; 128 + n after signal n.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
    what: String,
}

impl Out {
    /// Returns the trimmed standard output. Panics unless the command succeeded.
    #[track_caller]
    pub fn ok(self) -> String {
        assert!(self.code == 0, "{self}");
        self.stdout.trim().to_owned()
    }

    /// Returns the trimmed standard error. Panics unless the command exited with `code`.
    #[track_caller]
    pub fn fails_with(self, code: i32) -> String {
        assert!(self.code == code, "expected exit status {code}: {self}");
        self.stderr.trim().to_owned()
    }

    /// Parses the standard output as JSON. Panics unless the command succeeded.
    #[track_caller]
    pub fn json(self) -> Value {
        let text = self.clone().ok();
        serde_json::from_str(&text).unwrap_or_else(|e| panic!("not JSON ({e}): {self}"))
    }

    pub fn is_ok(&self) -> bool {
        self.code == 0
    }
}

impl std::fmt::Display for Out {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "`{}` ended with {}\n--- stdout\n{}\n--- stderr\n{}",
            self.what,
            self.code,
            self.stdout.trim_end(),
            self.stderr.trim_end()
        )
    }
}

/// Runs `argv` with additional environment `env` and standard input `input`, for at most `limit`.
///
/// Output goes to files instead of pipes: a daemon that wrongly keeps descriptors open must not
/// block the test.
pub fn run_command(
    argv: &[String],
    env: &[(String, String)],
    input: &[u8],
    limit: Duration,
) -> Out {
    let (mut stdout, mut stderr) = (scratch(), scratch());
    let mut child = command(argv, env)
        .stdin(input_file(input))
        .stdout(share(&stdout))
        .stderr(share(&stderr))
        .spawn()
        .unwrap_or_else(|e| panic!("can't start {argv:?}: {e}"));
    let code = match wait(&mut child, limit) {
        Some(code) => code,
        None => {
            signal(child.id(), Signal::SIGKILL);
            let _ = child.wait();
            let (out, err) = (contents(&mut stdout), contents(&mut stderr));
            panic!(
                "`{}` did not end within {limit:?}\n--- stdout\n{out}\n--- stderr\n{err}",
                argv.join(" ")
            );
        }
    };
    Out {
        code,
        stdout: contents(&mut stdout),
        stderr: contents(&mut stderr),
        what: argv.join(" "),
    }
}

/// A background process, killed when dropped.
#[derive(Debug)]
pub struct Spawned {
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
    what: String,
}

impl Spawned {
    /// Starts `argv`, with its output in `<log>.out` and `<log>.err`.
    pub fn start(argv: &[String], env: &[(String, String)], log: &Path) -> Self {
        let (stdout, stderr) = (log.with_extension("out"), log.with_extension("err"));
        let file = |p: &Path| {
            File::create(p).unwrap_or_else(|e| panic!("can't create {}: {e}", p.display()))
        };
        let child = command(argv, env)
            .stdin(Stdio::null())
            .stdout(file(&stdout))
            .stderr(file(&stderr))
            .spawn()
            .unwrap_or_else(|e| panic!("can't start {argv:?}: {e}"));
        Self {
            child,
            stdout,
            stderr,
            what: argv.join(" "),
        }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Standard output so far.
    pub fn stdout(&self) -> String {
        lossy(&self.stdout)
    }

    /// Standard error so far.
    pub fn stderr(&self) -> String {
        lossy(&self.stderr)
    }

    /// Returns the exit status if the process has ended.
    pub fn ended(&mut self) -> Option<i32> {
        match self.child.try_wait() {
            Ok(status) => status.map(exit_code),
            Err(e) => panic!("can't wait for `{}`: {e}", self.what),
        }
    }

    /// Waits until a `lab-tool` with these arguments listens or has failed, if it is a server.
    pub fn once_listening(mut self, args: &[&str]) -> Self {
        if matches!(args, ["serve" | "dns" | "web", ..]) {
            let has_started = becomes_true(patient(Duration::from_secs(30)), || {
                self.stdout().contains("ready") || self.ended().is_some()
            });
            assert!(has_started, "`{}` does not listen", self.what);
        }
        self
    }

    /// Waits for `text` in its output, for as long as `patient` allows.
    #[track_caller]
    pub fn wait_for(&mut self, text: &str, limit: Duration) {
        let output = |this: &Self| this.stdout().contains(text) || this.stderr().contains(text);
        let mut ended = None;
        becomes_true(patient(limit), || {
            // Checked before the output is read, since the last output may come just before the
            // exit.
            ended = self.ended();
            output(self) || ended.is_some()
        });
        assert!(
            output(self),
            "`{}` did not say \"{text}\" ({})\n{}",
            self.what,
            ended.map_or("it runs".to_owned(), |code| format!("it ended with {code}")),
            self.output()
        );
    }

    pub fn signal(&self, signal: Signal) {
        self::signal(self.pid(), signal);
    }

    /// Asks the process to end, and kills it after `limit`.
    pub fn terminate(&mut self, limit: Duration) {
        self.signal(Signal::SIGTERM);
        let _ = wait(&mut self.child, limit);
    }

    /// Waits for the process to end, for as long as `patient` allows.
    #[track_caller]
    pub fn wait(&mut self, limit: Duration) -> i32 {
        let limit = patient(limit);
        match wait(&mut self.child, limit) {
            Some(code) => code,
            None => panic!(
                "`{}` did not end within {limit:?}\n{}",
                self.what,
                self.output()
            ),
        }
    }

    pub(crate) fn output(&self) -> String {
        format!(
            "--- stdout\n{}\n--- stderr\n{}",
            self.stdout(),
            self.stderr()
        )
    }
}

impl Drop for Spawned {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            signal(self.child.id(), Signal::SIGKILL);
            let _ = self.child.wait();
        }
    }
}

/// Extends the time limit for an action that takes at most `limit` on an idle machine. A busy
/// machine may need several times as long, and no test may depend on speed: the limit only ends a
/// wait for something that never happens.
pub(crate) fn patient(limit: Duration) -> Duration {
    limit * 6
}

/// Polls `condition` for at most `limit`. Returns whether it became true.
pub(crate) fn becomes_true(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    loop {
        let check = Instant::now();
        if condition() {
            return true;
        }
        let waited = start.elapsed();
        if waited > limit {
            return false;
        }
        // The longer it takes, the less the exact moment matters.
        let max = (check.elapsed() * 20).clamp(MAX_PAUSE, MAX_PAUSE_AFTER_COMMANDS);
        std::thread::sleep((waited / 4).clamp(MIN_PAUSE, max));
    }
}

/// Polls `condition` for as long as `patient` allows, and panics if it stays false.
#[track_caller]
pub(crate) fn wait_until(what: &str, secs: u64, condition: impl FnMut() -> bool) {
    let limit = patient(Duration::from_secs(secs));
    assert!(becomes_true(limit, condition), "it never came: {what}");
}

/// Signals a process that may have ended.
pub fn signal(pid: u32, signal: Signal) {
    if let Ok(pid) = i32::try_from(pid) {
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

fn command(argv: &[String], env: &[(String, String)]) -> Command {
    let (program, args) = argv.split_first().expect("a command has a name");
    let mut command = Command::new(program);
    command.args(args);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("WEFT_") {
            command.env_remove(name);
        }
    }
    command.envs(env.iter().map(|(k, v)| (k, v)));
    command
}

/// Waits for the process to end, for at most `limit`. Returns its exit status.
fn wait(child: &mut Child, limit: Duration) -> Option<i32> {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(status) = child.try_wait().expect("waiting for a child process") {
            return Some(exit_code(status));
        }
        let left = deadline.checked_duration_since(Instant::now())?;
        let left = Timespec::try_from(left).expect("a limit of minutes");
        let pid = rustix::process::Pid::from_child(child);
        let process = pidfd_open(pid, PidfdFlags::empty()).expect("opening a child process");
        // After an interruption, the loop waits again.
        let _ = poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&left));
    }
}

fn exit_code(status: std::process::ExitStatus) -> i32 {
    use std::os::unix::process::ExitStatusExt;
    status
        .code()
        .unwrap_or_else(|| 128 + status.signal().unwrap_or(0))
}

fn scratch() -> File {
    tempfile::tempfile().expect("a scratch file for a command's output")
}

fn share(file: &File) -> File {
    file.try_clone()
        .expect("a second descriptor of a scratch file")
}

fn input_file(input: &[u8]) -> Stdio {
    if input.is_empty() {
        return Stdio::null();
    }
    let mut file = scratch();
    file.write_all(input).expect("writing a command's input");
    file.seek(SeekFrom::Start(0))
        .expect("rewinding a command's input");
    Stdio::from(file)
}

fn contents(file: &mut File) -> String {
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(0))
        .expect("rewinding a command's output");
    file.read_to_end(&mut bytes)
        .expect("reading a command's output");
    String::from_utf8_lossy(&bytes).into_owned()
}

fn lossy(path: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// Locks a mutex, also after a panic of another thread.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
