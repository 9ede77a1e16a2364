//! Gives [`Life`] its inputs, and carries out its outputs.
//!
//! INVARIANT: outputs begin while the machine is locked, so disk, core and readers get them in the
//! machine's order. Nothing waits under that lock.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot, watch};
use tracing::debug;
use weft_core::node::CommandError;
use weft_kernel::WeftNetns;
use weft_life::{Action, JobId, Life, Outcome, Output, Reply, Request};
use weft_model::view::View;
use weft_model::{EndpointId, Now};

use super::actions::Work;
use super::ended_connections::EndedConnections;
use super::{Attacher, blocking};
use crate::containers::Containers;
use crate::error::ApiError;
use crate::reconcile::jobs::InterfaceChange;

/// Most interfaces that are created in containers or removed at the same time. Each takes a thread
/// and descriptors, and all containers can end at once.
const MAX_INTERFACE_CHANGES: usize = 64;

/// The state machine of this host's containers, and the resources of its jobs.
pub struct Owner {
    state: Mutex<State>,
    /// Results of actions that the machine has not got yet.
    results: Mutex<Vec<(JobId, Result<Outcome, CommandError>)>>,
    deadline: watch::Sender<Option<Now>>,
    pub(super) interface_gone: watch::Sender<()>,
    pub(super) interface_slots: Semaphore,
    pub(super) ended_connections: EndedConnections,
}

struct State {
    life: Life,
    jobs: BTreeMap<JobId, Resources>,
}

/// Handles that a job holds until it is answered.
#[derive(Default)]
struct Resources {
    caller: Option<oneshot::Sender<Result<Reply, CommandError>>>,
    shared_pass: Option<InterfaceChange>,
    interrupt: Arc<Notify>,
}

impl Owner {
    pub fn new(now: Now, view: Arc<View>, containers: &Containers) -> Self {
        let life = Life::new(now, view, containers.attachments());
        Self {
            state: Mutex::new(State {
                life,
                jobs: BTreeMap::new(),
            }),
            results: Mutex::default(),
            deadline: watch::Sender::default(),
            interface_gone: watch::Sender::default(),
            interface_slots: Semaphore::new(MAX_INTERFACE_CHANGES),
            ended_connections: EndedConnections::default(),
        }
    }

    /// Takes the kernel's event, on any thread.
    pub fn on_interface_gone(&self) {
        self.interface_gone.send_replace(());
    }
}

impl Attacher {
    /// Catches up on what has happened to the containers since the last daemon. `is_fresh`: weft's
    /// own namespace is new.
    pub async fn resume(&self, run_dir: &Path, is_fresh: bool) {
        self.detach_removed(run_dir).await;
        self.change(|life| life.resume(is_fresh));
        self.settle().await;
    }

    /// Ends the repairs. Otherwise a daemon that removes its interfaces would detach the containers.
    pub fn close(&self) {
        self.change(Life::close);
    }

    /// Waits until nothing is being attached or detached.
    pub async fn settle(&self) {
        let _ = self.request(Request::Settle).await;
    }

    /// Passes on views, the kernel's events and the time, for as long as the daemon lives.
    pub async fn watch(self) {
        let mut views = self.core.watch();
        let mut deadlines = self.owner.deadline.subscribe();
        let mut interface_gone = self.owner.interface_gone.subscribe();
        // Containers can have ended before the kernel's events were subscribed to.
        interface_gone.mark_changed();

        loop {
            let pause = deadlines
                .borrow_and_update()
                .map(|time| time.since(self.core.now()));
            tokio::select! {
                Ok(()) = interface_gone.changed() => self.change(Life::doubt_interfaces),
                Ok(()) = views.changed() => self.change(|_| {}),
                () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => self.change(|_| {}),
                _ = deadlines.changed() => {}
            }
        }
    }

    /// Queues a request at once. It continues if the future is dropped.
    pub fn request(
        &self,
        request: Request,
    ) -> impl Future<Output = Result<Reply, ApiError>> + use<> {
        let (caller, answer) = oneshot::channel();
        self.input(|state| {
            let job = state.life.submit(request);
            state.jobs.entry(job).or_default().caller = Some(caller);
        });
        async move { Ok(answer.await.map_err(ApiError::internal)??) }
    }

    /// Gives the machine an input that needs no job. `change` must not call the attacher.
    pub fn change<T>(&self, change: impl FnOnce(&mut Life) -> T) -> T {
        self.input(|state| change(&mut state.life))
    }

    pub fn read<T>(&self, read: impl FnOnce(&Life) -> T) -> T {
        read(&self.owner.state.lock().life)
    }

    fn input<T>(&self, input: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.owner.state.lock();
        state.life.observe(self.core.now(), self.core.view());
        let result = input(&mut state);
        for output in state.life.poll() {
            self.carry_out(&mut state.jobs, output);
        }

        let deadline = state.life.deadline();
        self.owner
            .deadline
            .send_if_modified(|known| std::mem::replace(known, deadline) != deadline);
        result
    }

    fn carry_out(&self, jobs: &mut BTreeMap<JobId, Resources>, output: Output) {
        match output {
            Output::Publish(attachments) => self.containers.publish(attachments),
            Output::Store(batch) => self.disk.write(None, batch),
            Output::Exclude(ids) => self.kernel.change(|inputs| inputs.excluded = ids),
            Output::ListMissing(ids) => drop(tokio::spawn(self.clone().list_missing(ids))),

            Output::SharePass(job) => {
                jobs.entry(job).or_default().shared_pass =
                    Some(self.kernel.begin_interface_change());
            }
            Output::Interrupt(job) => jobs.entry(job).or_default().interrupt.notify_one(),
            Output::Act(job, action) => {
                if let (Action::AwaitRules, Some(resources)) = (&action, jobs.get_mut(&job)) {
                    resources.shared_pass = None;
                }

                let interrupt = || jobs.entry(job).or_default().interrupt.clone();
                let work = self.clone().begin_action(action, interrupt);
                tokio::spawn(self.clone().finish_action(job, work));
            }

            Output::Answer(job, answer) => {
                let caller = jobs.remove(&job).and_then(|resources| resources.caller);
                // The client has hung up, so nobody would ever detach this.
                if let Some(caller) = caller
                    && let Err(Ok(Reply::Attached(attached))) = caller.send(answer)
                {
                    let attacher = self.clone();
                    tokio::spawn(
                        async move { attacher.request(Request::Detach(attached.id)).await },
                    );
                }
            }
        }
    }

    async fn finish_action(self, job: JobId, work: Work) {
        let result = work.await.map_err(|error| error.0);
        self.owner.results.lock().push((job, result));

        // Each input looks at all containers, so actions that end together share one.
        tokio::task::yield_now().await;
        let results = std::mem::take(&mut *self.owner.results.lock());
        if !results.is_empty() {
            self.change(|life| {
                for (job, result) in results {
                    life.on_outcome(job, result);
                }
            });
        }
    }

    async fn list_missing(self, mut ids: BTreeSet<EndpointId>) {
        match blocking(self.weft_netns.clone(), WeftNetns::veths).await {
            Ok(veths) => ids.retain(|id| !veths.contains(&weft_kernel::veth_name(id))),
            Err(error) => {
                debug!(%error, "can't list the containers' interfaces");
                ids.clear();
            }
        }

        self.change(|life| life.on_missing(&ids));
        if !ids.is_empty() {
            self.kernel.trigger();
        }
    }
}
