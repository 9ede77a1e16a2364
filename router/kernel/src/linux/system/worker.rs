//! A thread for short tasks in other namespaces. It returns to its own namespace after each task.
//! [`inside`] starts a new thread for each call, which is too slow for frequent tasks.
//!
//! [`inside`]: crate::linux::system::netns::inside

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use nix::fcntl::{OFlag, open};
use nix::sched::{CloneFlags, setns};
use nix::sys::stat::Mode;

use crate::linux::system::netns::OWN;

type Work = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Handle to the thread, which ends when the handle is dropped.
#[derive(Clone, Debug)]
pub struct NetnsWorker(Sender<(Arc<OwnedFd>, Work)>);

impl NetnsWorker {
    /// Starts the thread in the caller's namespace.
    pub fn start() -> io::Result<Self> {
        let home = open(OWN, OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty())?;
        let (tasks, queue) = channel();
        std::thread::Builder::new()
            .name("weft-netns".to_owned())
            .spawn(move || serve(&home, &queue))?;
        Ok(Self(tasks))
    }

    /// Queues `work` to run inside a namespace. It receives an error if the namespace can't be
    /// entered. It must be short, because later tasks wait for it.
    pub fn run_in(&self, netns: Arc<OwnedFd>, work: impl FnOnce(io::Result<()>) + Send + 'static) {
        // If the thread has ended, the task is dropped, together with any channel that the caller
        // waits on.
        let _ = self.0.send((netns, Box::new(work)));
    }
}

fn serve(home: &OwnedFd, queue: &Receiver<(Arc<OwnedFd>, Work)>) {
    while let Ok((netns, work)) = queue.recv() {
        work(enter(netns.as_fd()));
        drop(netns);
        // Staying would keep the namespace alive.
        if enter(home.as_fd()).is_err() {
            return;
        }
    }
}

fn enter(netns: BorrowedFd<'_>) -> io::Result<()> {
    Ok(setns(netns, CloneFlags::CLONE_NEWNET)?)
}
