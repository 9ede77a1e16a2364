//! Runs code in a container's namespace and waits for the result.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use tokio::sync::oneshot;
use weft_kernel::NetnsWorker;

pub(crate) async fn run_in_netns<T: Send + 'static>(
    worker: &NetnsWorker,
    netns: &Arc<OwnedFd>,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (sender, result) = oneshot::channel();
    worker.run_in(netns.clone(), move |entered| {
        // The caller may be gone.
        let _ = sender.send(entered.and_then(|()| work()));
    });
    result
        .await
        .unwrap_or_else(|gone| Err(io::Error::other(gone)))
}
