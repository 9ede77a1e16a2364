//! Stops one thread of a daemon, as a slow disk or a contended kernel lock does.

use std::fs;
use std::io;
use std::ptr::null_mut;

use nix::libc::{self, c_void, pid_t};

use crate::command::wait_until;
use crate::host::Host;

/// A stopped thread. It continues when this is dropped, which must happen on the thread that
/// created it.
#[derive(Debug)]
pub struct Stalled(pid_t);

impl Host {
    /// Stops the daemon's first thread with this name while it sleeps, so that it holds no lock.
    pub fn stall(&self, thread: &str) -> Stalled {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.daemon_pid()));
        let mut tasks = tasks.expect("the daemon runs").flatten();
        let has_name = |task: &fs::DirEntry| {
            fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name.trim() == thread)
        };
        let task = tasks.find(has_name).expect("the daemon has this thread");
        let id = task.file_name().to_string_lossy().parse();
        let id: pid_t = id.expect("a task's name is its id");
        let mut stalled = None;
        wait_until(&format!("{thread} sleeps"), 10, || {
            stalled = Some(Stalled::new(id)).filter(Stalled::sleeps);
            stalled.is_some()
        });
        stalled.expect("it was just stopped")
    }
}

impl Stalled {
    fn new(id: pid_t) -> Self {
        let none = null_mut::<c_void>();
        // SAFETY: these requests and waitpid read and write no memory of this process.
        let has_stopped = unsafe {
            libc::ptrace(libc::PTRACE_SEIZE, id, none, none) == 0
                && libc::ptrace(libc::PTRACE_INTERRUPT, id, none, none) == 0
                && libc::waitpid(id, null_mut(), libc::__WALL) == id
        };
        assert!(has_stopped, "thread {id}: {}", io::Error::last_os_error());
        Self(id)
    }

    /// Whether it was stopped in futex(2). The file begins with the number of the system call
    /// (proc_pid_syscall(5)).
    fn sleeps(&self) -> bool {
        let call = fs::read_to_string(format!("/proc/{}/syscall", self.0));
        call.is_ok_and(|call| call.starts_with(&format!("{} ", libc::SYS_futex)))
    }
}

impl Drop for Stalled {
    fn drop(&mut self) {
        let none = null_mut::<c_void>();
        // SAFETY: this request reads and writes no memory of this process.
        unsafe { libc::ptrace(libc::PTRACE_DETACH, self.0, none, none) };
    }
}
