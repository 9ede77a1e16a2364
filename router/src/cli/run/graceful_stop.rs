//! Graceful stop of `weft run`: drains the command's services before its first SIGTERM.

use std::time::Duration;

use weft_client::Client;
use weft_model::EndpointId;
use weft_model::objects::{Attached, ToDrain};

use crate::cli::RunArgs;
use crate::cli::drain::drain;
use crate::process::Process;
use crate::show::warn_if_unconfirmed;

pub(super) struct GracefulStop {
    client: Client,
    endpoint: EndpointId,
    limit: Duration,
    command: Process,
}

impl GracefulStop {
    /// Returns `None` if draining is disabled or the command has ended.
    pub(super) fn prepare(
        args: &RunArgs,
        client: &Client,
        attached: &Attached,
        pid: u32,
    ) -> Option<Self> {
        if args.drain.is_zero() {
            return None;
        }

        let command = Process::open(pid).ok()?;
        Some(Self {
            client: client.clone(),
            endpoint: attached.id,
            limit: args.drain,
            command,
        })
    }

    /// Drains in the background, because the command may end by itself or get other signals.
    pub(super) fn begin(self) {
        std::thread::spawn(move || {
            let what = ToDrain::Endpoint(self.endpoint);
            match drain(&self.client, what, false, self.limit) {
                Ok(drained) => warn_if_unconfirmed(&drained),
                Err(error) => eprintln!("weft: can't drain its services: {error:#}"),
            }
            // Fails if the command has just ended.
            let _ = self.command.terminate();
        });
    }
}
