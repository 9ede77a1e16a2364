//! Starts the daemon in the way that this node's state requires, and watches it.

mod member;

use std::path::Path;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use weft_client::ClientError;
use weft_daemon::SavedNode;
use weft_host::config::DEFAULT_RUN_DIR;
use weft_host::system::signals::Signals;
use weft_kubernetes::client::ApiClient;
use weft_model::Backoff;

use super::daemon::{self, Daemon, Start};
use super::election::{self, Founding};
use super::nodes::{self, MEMBER_ANNOTATION, Node, Pod};
use super::secret::SecretClient;
use super::settings::Settings;
use super::succession::Succession;
use super::{NodeArgs, founder, range, readiness};

/// Pause after the daemon has ended. `weft reset` needs it to delete the state.
const RESTART_DELAY: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(30));
/// Most pods or nodes that a message names.
const MAX_NAMED: usize = 20;

/// When the next pass runs.
#[derive(Clone, Copy)]
enum Next {
    /// Something has just changed.
    Soon,
    /// The node waits for other nodes or for an administrator.
    Waiting,
    Settled,
}

impl Next {
    fn delay(self) -> Duration {
        Duration::from_secs(match self {
            Self::Soon => 1,
            Self::Waiting => 3,
            Self::Settled => 15,
        })
    }
}

struct Supervisor<'a> {
    args: &'a NodeArgs,
    settings: Settings,
    api: ApiClient,
    secret: SecretClient,
    succession: Succession,
    daemon: Option<Daemon>,
    /// This pod has installed its version of the plugin.
    has_installed: bool,
    /// Since when this node could have created the cluster.
    empty_since: Option<Instant>,
    /// The Secret has told this node of its removal.
    is_removed: bool,
    /// This node's cluster has data that a move would lose.
    has_data: bool,
    /// Pods that are left from an earlier installation. `None` until they are known.
    stranded: Option<Vec<Pod>>,
    /// How often the daemon has failed since this node was last in order.
    failures: u32,
    last_warning: Option<String>,
}

/// Runs until a signal arrives, or the daemon fails to take over.
pub(super) async fn run(args: &NodeArgs, settings: Settings) -> Result<()> {
    let mut signals = Signals::listen()?;
    let api = ApiClient::new(&args.account);
    let mut supervisor = Supervisor {
        args,
        settings,
        secret: SecretClient::new(api.clone(), &args.secret),
        api,
        succession: Succession::claim(Path::new(DEFAULT_RUN_DIR))?,
        daemon: None,
        has_installed: false,
        empty_since: None,
        is_removed: false,
        has_data: false,
        stranded: None,
        failures: 0,
        last_warning: None,
    };

    tokio::select! {
        outcome = supervisor.supervise() => outcome?,
        () = signals.received() => {}
    }
    supervisor.stop_daemon().await
}

impl Supervisor<'_> {
    async fn supervise(&mut self) -> Result<()> {
        loop {
            let outcome = self.pass().await;
            let pause = tokio::time::sleep(self.report(outcome).delay());

            let Some(daemon) = &mut self.daemon else {
                pause.await;
                continue;
            };
            tokio::select! {
                () = pause => {}
                status = daemon.ended() => self.on_daemon_ended(status?).await?,
            }
        }
    }

    /// Logs a failure, unless the previous pass had the same one.
    fn report(&mut self, outcome: Result<Next>) -> Next {
        let warning = outcome.as_ref().err().map(|error| format!("{error:#}"));
        if warning != self.last_warning
            && let Some(warning) = &warning
        {
            eprintln!("weft: warning: {warning}");
        }
        self.last_warning = warning;
        outcome.unwrap_or(Next::Waiting)
    }

    /// Fails if the previous pod's daemon still runs, so that that pod is in charge again.
    /// Otherwise the container stays, because a repair may need `kubectl exec`.
    async fn on_daemon_ended(&mut self, status: ExitStatus) -> Result<()> {
        let was_joining = self.daemon.take().is_some_and(|daemon| daemon.is_joining);
        if was_joining && !status.success() {
            readiness::refuse_pods(
                "can't join with the Secret's invitation; the log has the cause. If no member is \
                 left, remove the key invitation from the Secret",
            )?;
        } else if !status.success() && self.saved_node() != SavedNode::Removed {
            ensure!(
                !matches!(daemon::status().await, Ok(Some(_))),
                "the daemon can't take over ({status})"
            );
            readiness::set_unready(&format!(
                "the daemon has ended ({status}); the log has the cause, and the commands that it \
                 advises work in this pod"
            ))?;
        }

        tokio::time::sleep(RESTART_DELAY.delay(self.failures)).await;
        self.failures += u32::from(!status.success());
        Ok(())
    }

    async fn pass(&mut self) -> Result<Next> {
        if !self.succession.is_in_charge()? {
            return Ok(Next::Soon);
        }

        let status = match daemon::status().await {
            // The daemon reports its own start.
            Err(error) if error.downcast_ref().is_some_and(ClientError::may_pass) => {
                return Ok(Next::Soon);
            }
            status => status?,
        };
        match (&mut self.daemon, status) {
            (None, None) => self.start().await,
            (None, Some(status)) => {
                daemon::check_is_of_pod(&status)?;
                self.start_daemon(Start::TakeOver).await
            }
            (Some(daemon), Some(status)) if daemon.has_pid(status.pid) => {
                daemon.is_joining = false;
                if status.exclusion().is_some() {
                    self.stop_daemon().await?;
                    return Ok(Next::Soon);
                }
                self.reconcile(&daemon::own(status, self.has_data).await?)
                    .await
            }
            (Some(_), _) => Ok(Next::Soon),
        }
    }

    async fn start_daemon(&mut self, start: Start) -> Result<Next> {
        self.daemon = Some(Daemon::start(start).await?);
        Ok(Next::Soon)
    }

    async fn stop_daemon(&mut self) -> Result<()> {
        if let Some(daemon) = &mut self.daemon {
            daemon.stop().await?;
        }
        self.daemon = None;
        Ok(())
    }

    /// A member starts without the API server.
    async fn start(&mut self) -> Result<Next> {
        match self.saved_node() {
            SavedNode::Member { .. } => self.start_daemon(Start::Resume).await,
            SavedNode::Absent => self.enter().await,
            SavedNode::Removed => self.forget_removed_node().await,
        }
    }

    fn saved_node(&self) -> SavedNode {
        match daemon::saved_node() {
            SavedNode::Member { .. } if self.is_removed => SavedNode::Removed,
            saved => saved,
        }
    }

    /// Joins the cluster, or creates it.
    async fn enter(&mut self) -> Result<Next> {
        self.is_removed = false;
        self.has_data = false;
        self.stranded = None;
        if !readiness::refuses_pods() {
            readiness::refuse_pods("this node is in no cluster yet")?;
        }
        if let Some(node) = self.own_node().await? {
            nodes::annotate(&self.api, &node, None).await?;
        }

        if let Some(invitation) = self.secret.read().await?.invitation {
            self.empty_since = None;
            return self.start_daemon(Start::Join(invitation.into())).await;
        }
        let nodes = nodes::list(&self.api).await?;
        if !self.may_found(nodes.clone())? {
            return Ok(Next::Waiting);
        }
        let nodes = nodes.unwrap_or_default();
        if self.awaits_founder(&nodes).await? {
            return Ok(Next::Waiting);
        }
        let range = range::choose(&self.api, &nodes, self.settings.range).await?;
        self.start_daemon(Start::Found(range)).await
    }

    /// Whether other nodes are better suited to create the cluster.
    async fn awaits_founder(&mut self, nodes: &[Node]) -> Result<bool> {
        let waited = self.waited();
        let Some(own) = &self.args.node else {
            return Ok(false);
        };
        let awaited = founder::awaited(&self.api, own, nodes, waited).await?;
        if awaited.is_empty() {
            return Ok(false);
        }

        readiness::refuse_pods(&format!(
            "waiting for a node that is easier to reach to create the cluster: {}; check weft's \
             pods there, or delete those Nodes if they will never start",
            listed(&awaited)
        ))?;
        Ok(true)
    }

    /// Returns how long this node has found the Secret without an invitation.
    fn waited(&mut self) -> Duration {
        self.empty_since.get_or_insert_with(Instant::now).elapsed()
    }

    fn may_found(&mut self, mut nodes: Option<Vec<Node>>) -> Result<bool> {
        if let Some(nodes) = &mut nodes {
            nodes.retain(|node| Some(&node.id.name) != self.args.node.as_ref());
        }

        let reason = match election::founding(nodes.as_deref(), self.waited()) {
            Founding::Now => return Ok(true),
            Founding::Later => "waiting some seconds for an invitation from other nodes".to_owned(),
            Founding::Never(members) => format!(
                "waiting for an invitation from the members {}; if they will never return, delete \
                 their Nodes, or run: kubectl annotate nodes --all {MEMBER_ANNOTATION}-",
                listed(&members)
            ),
        };
        readiness::refuse_pods(&reason)?;
        Ok(false)
    }

    /// Deletes the key of a removed node, so that the next pass joins with a new one.
    async fn forget_removed_node(&self) -> Result<Next> {
        let node = self.own_node().await?;
        // Sandboxes can outlive the pods of a deleted Node. Nobody could delete these.
        let pods = match &node {
            Some(node) if daemon::has_containers()? => {
                nodes::pods(&self.api, &node.id.name).await?
            }
            _ => Vec::new(),
        };

        let obstacle = match node {
            None if self.args.node.is_none() => {
                "to join again, run in this pod: weft reset".to_owned()
            }
            None => "it joins again when its Node exists".to_owned(),
            Some(_) if !pods.is_empty() => format!(
                "it joins again when its pods are gone; delete them: {}",
                listed(&pods)
            ),
            Some(_) => {
                eprintln!("weft: this node was removed from the cluster; joining with a new key");
                daemon::forget()?;
                readiness::refuse_pods("this node is in no cluster yet")?;
                return Ok(Next::Soon);
            }
        };

        readiness::refuse_pods(&format!(
            "this node was removed from the cluster; {obstacle}"
        ))?;
        Ok(Next::Waiting)
    }

    async fn own_node(&self) -> Result<Option<Node>> {
        match &self.args.node {
            Some(name) => Ok(nodes::get(&self.api, name).await?),
            None => Ok(None),
        }
    }
}

fn listed(items: &[impl ToString]) -> String {
    let names: Vec<String> = items.iter().map(ToString::to_string).collect();
    match names.len() {
        0 => "none".to_owned(),
        1..=MAX_NAMED => names.join(", "),
        all => format!(
            "{} and {} more",
            names[..MAX_NAMED].join(", "),
            all - MAX_NAMED
        ),
    }
}
