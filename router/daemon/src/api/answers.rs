//! Requests of the control API that no other module handles.

use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::net::if_::if_nametoindex;
use nix::sys::resource::{Resource, getrlimit};
use tracing::warn;
use weft_core::node::{Command, Reply};
use weft_core::token::Token;
use weft_host::core_thread::Message;
use weft_host::error::{ApiError, unexpected};
use weft_host::external::ended_with;
use weft_host::rows;
use weft_host::warning::stack::StackWarning;
use weft_host::warning::{DaemonWarning, hosts_down, of_health};
use weft_inspect::uplinks;
use weft_model::NodeId;
use weft_model::control::{Status, TokenReply, TokenRequest};
use weft_model::ended_access::ended_access;
use weft_model::objects::{
    AfterTheft, EndpointRow, LevelRequest, NameRow, NetworkRow, NodeRow, Rekeying, RemoveRequest,
    Removed, Service, ServiceRow,
};
use weft_model::view::View;
use weft_model::waits::{Limit, Usage};
use weft_model::{ErrorKind, Label};

use super::status::{PartStates, status};
use crate::Daemon;
use crate::handover::Successor;

/// How long a request to replace the cluster's secret waits for the other members.
const REKEY_TIMEOUT: Duration = Duration::from_secs(5);
/// Interface to which kube-proxy assigns the addresses of services in its IPVS mode.
const KUBE_PROXY_IPVS_DEVICE: &str = "kube-ipvs0";

impl Daemon {
    pub(crate) async fn status(&self) -> Result<Status, ApiError> {
        let mut others = weft_host::containers::warnings(&self.containers.attachments());
        others.extend(self.disk.warnings());
        others.extend(self.metrics.present());
        others.extend(self.own_names.present());
        others.extend(self.confinement.present());
        others.extend(self.docker_api.warnings.present());
        others.extend(self.labels.present());
        others.extend(self.resolved.present());
        others.extend(self.externals.warnings(&*self.core.current_view()?));
        others.extend(self.docker.warnings(&self.containers));
        others.extend(self.setup.original.loss());

        let view = self.core.current_view()?;
        others.extend(self.limit_warnings(&view).await);
        others.extend(self.attacher().pod_warnings(&view));

        let relays = self.publisher().relays().await;
        others.extend(relays.proxy_listeners().warnings(&view));
        let services = weft_compose::health::of_view(&view);
        let mut of_services = of_health(&view, &services);
        let of_projects = weft_compose::warning::of_view(&view);
        of_services.extend(of_projects.into_iter().map(DaemonWarning::Project));
        self.patience
            .lock()
            .retain_lasting(&mut of_services, Instant::now());
        others.extend(of_services);
        let ports = self.publisher().publishing().await.table(&view);
        others.extend(weft_host::publish::warnings(&view, &ports));
        others.extend(self.publisher().exception_warnings().await);
        let of_pods = self.pod_warnings(&view).await;
        others.extend(of_pods.into_iter().map(DaemonWarning::Stack));
        others.extend(relays.warnings());

        others.extend(self.ended_access(&view));
        others.extend(self.names.warnings(&view));
        others.extend(self.multicast.warnings(&view));
        others.extend(hosts_down(&view, &services, |host| {
            self.event_log.down_since(host)
        }));
        others.extend(uplinks::failed(&self.core.peers().await));

        let parts = PartStates {
            now: self.core.now(),
            kernel: self.kernel.status(),
            warnings: self.core.warnings(),
            others,
            drops: self.packets.counters().drops,
            questions: self.names.questions(),
        };
        Ok(status(&view, &self.setup, parts))
    }

    /// Covers this host's containers from before its upgrade. Later ones never had those paths.
    fn ended_access(&self, view: &View) -> Vec<DaemonWarning> {
        let attachments = self.containers.attachments();
        let older = view.own_endpoints().filter(|container| {
            let details = attachments.details(&container.id);
            details.is_some_and(|details| details.created < self.setup.upgraded_at)
        });
        let ended = ended_access(view, view.members.len(), older);
        ended.into_iter().map(DaemonWarning::AccessEnded).collect()
    }

    async fn limit_warnings(&self, view: &View) -> Vec<DaemonWarning> {
        let mut warnings = Vec::new();
        for usage in self.usage(view).await {
            warnings.extend(usage.warning().map(DaemonWarning::Wait));
        }

        for (container, usage) in self.container_usage(view) {
            if usage.warning().is_some() {
                warnings.push(DaemonWarning::ContainerLimitNear { container, usage });
            }
        }
        warnings
    }

    async fn pod_warnings(&self, view: &View) -> Vec<StackWarning> {
        if let Some(kubernetes) = self.kubernetes.get() {
            let mut warnings = kubernetes.warnings().await;
            if if_nametoindex(KUBE_PROXY_IPVS_DEVICE).is_ok() {
                warnings.push(StackWarning::KubeProxyIpvs);
            }
            return warnings;
        }
        if view.own_pods().next().is_none() {
            return Vec::new();
        }

        if self.kernel.read(|inputs| inputs.kube_proxy) {
            vec![StackWarning::NetworkPolicyOff]
        } else {
            vec![StackWarning::KubeProxyOff, StackWarning::NetworkPolicyOff]
        }
    }

    /// Returns the use of the cluster's limits and of this daemon's.
    pub(crate) async fn usage(&self, view: &View) -> Vec<Usage> {
        let mut all = view.usage.clone();
        all.extend(self.publisher().relays().await.usage());
        all.push(weft_host::external::usage(view));

        if let Ok((max, _)) = getrlimit(Resource::RLIMIT_NOFILE) {
            let used = weft_host::system::open_files::count().unwrap_or(max);
            all.push(Usage {
                limit: Limit::OpenFiles,
                used,
                max,
            });
        }
        all
    }

    /// Returns the use of the limits that each container has.
    pub(crate) fn container_usage(&self, view: &View) -> Vec<(Label, Usage)> {
        [self.kernel.status().usage, self.multicast.usage(view)].concat()
    }

    pub(crate) async fn backup(self: Arc<Self>) -> Result<Vec<u8>, ApiError> {
        let archive = tokio::task::spawn_blocking(move || {
            let rows = self.disk.snapshot()?;
            self.setup.original.archive(rows, &self.setup.requested)
        });
        Ok(archive.await.map_err(anyhow::Error::from)??)
    }

    pub(crate) async fn endpoints(&self) -> Result<Vec<EndpointRow>, ApiError> {
        let view = self.core.current_view()?;
        let mut rows = rows::endpoints(&view, &self.event_log.down_hosts(&view));
        rows::add_own_labels(&mut rows, &self.containers.attachments());
        rows::mark_stopped(&mut rows, &self.containers);
        self.externals.add_device_states(&view, &mut rows).await;
        Ok(rows)
    }

    pub(crate) fn nodes(&self) -> Result<Vec<NodeRow>, ApiError> {
        Ok(rows::nodes(&*self.core.current_view()?))
    }

    pub(crate) fn services_called(&self, name: &Label) -> Result<Vec<ServiceRow>, ApiError> {
        let view = self.core.current_view()?;
        let found = view.service(name.as_str());
        let down = self.event_log.down_hosts(&view);
        let rows = found.map(|service| rows::service_row(&view, &down, service));
        Ok(rows.into_iter().collect())
    }

    pub(crate) fn service_rows(&self) -> Result<Vec<ServiceRow>, ApiError> {
        let view = self.core.current_view()?;
        Ok(rows::services(&view, &self.event_log.down_hosts(&view)))
    }

    pub(crate) fn service_row(&self, service: &Service) -> Result<ServiceRow, ApiError> {
        let view = self.core.current_view()?;
        Ok(rows::service_row(
            &view,
            &self.event_log.down_hosts(&view),
            service,
        ))
    }

    pub(crate) fn names(&self) -> Result<Vec<NameRow>, ApiError> {
        Ok(rows::names(&*self.core.current_view()?))
    }

    pub(crate) fn networks(&self) -> Result<Vec<NetworkRow>, ApiError> {
        Ok(rows::networks(&*self.core.current_view()?))
    }

    pub(crate) async fn token(&self, request: TokenRequest) -> Result<TokenReply, ApiError> {
        match self.core.command(Command::MintToken(request)).await? {
            Reply::Token(token) => {
                let note = Token::parse(&token)
                    .ok()
                    .and_then(|token| token.body().lack_of_addresses());
                Ok(TokenReply { token, note })
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Removes a node permanently.
    pub(crate) async fn remove_node(&self, request: RemoveRequest) -> Result<Removed, ApiError> {
        let RemoveRequest {
            node,
            force,
            cancel,
            stolen,
        } = request;
        let command = match (cancel, stolen) {
            (true, _) => Command::CancelRemoval(node),
            (false, true) => Command::RemoveStolen { node, force },
            (false, false) => Command::RemoveNode { node, force },
        };

        let before = self.core.current_view()?;
        let reply = self.core.command(command).await;

        // The node may be removed although the command fails, because its addresses are blocked.
        let now = self.core.current_view()?;
        let removed = before
            .members
            .iter()
            .filter(|m| now.member(&m.id).is_none());
        let warnings = removed.flat_map(|member| ended_with(&before, &member.id));
        let warnings: Vec<String> = warnings.collect();

        match reply {
            Ok(Reply::Removed { node, name }) => Ok(Removed {
                node: node.short(),
                name,
                warnings,
                stolen: match stolen && !cancel {
                    true => Some(self.after_theft(node).await?),
                    false => None,
                },
            }),
            Ok(other) => Err(unexpected(&other)),
            Err(mut error) => {
                for warning in warnings {
                    error.text += &format!("; also, {warning}");
                }
                Err(error.into())
            }
        }
    }

    /// Replaces the cluster's secret, and waits a moment for the other members to accept the new
    /// one.
    pub(crate) async fn rekey(&self) -> Result<Rekeying, ApiError> {
        self.core.command(Command::ReplaceSecret).await?;
        self.await_new_secret().await
    }

    pub(crate) async fn start_level(&self, request: LevelRequest) -> Result<(), ApiError> {
        let command = Command::StartLevel(request.without);
        self.core.command(command).await?;
        Ok(())
    }

    async fn after_theft(&self, node: NodeId) -> Result<AfterTheft, ApiError> {
        self.await_new_secret().await?;
        match self.core.command(Command::AfterTheft(node)).await? {
            Reply::AfterTheft(left) => Ok(left),
            other => Err(unexpected(&other)),
        }
    }

    async fn await_new_secret(&self) -> Result<Rekeying, ApiError> {
        let mut rekeying = self.rekeying().await?;
        let end = Instant::now() + REKEY_TIMEOUT;
        while !rekeying.waiting_for.is_empty() && Instant::now() < end {
            tokio::time::sleep(Duration::from_millis(50)).await;
            rekeying = self.rekeying().await?;
        }
        Ok(rekeying)
    }

    pub(crate) async fn rekeying(&self) -> Result<Rekeying, ApiError> {
        match self.core.command(Command::WithOldSecret).await? {
            Reply::Members(waiting_for) => Ok(Rekeying { waiting_for }),
            other => Err(unexpected(&other)),
        }
    }

    /// Leaves the cluster permanently. The daemon must be stopped afterwards.
    pub(crate) async fn leave(&self) -> Result<(), ApiError> {
        // Heirs need all of this node's records, and can't fetch any after its farewell. But a
        // silent member must not keep it from leaving.
        let _ = self.core.command(Command::Confirm).await;
        self.core.command(Command::LeaveForGood).await?;
        Ok(())
    }

    /// Handles another daemon's request to replace this one. `upgrade` becomes the connection to
    /// it.
    pub(crate) async fn hand_over(self: Arc<Self>, upgrade: hyper::upgrade::OnUpgrade) {
        match Successor::accept(upgrade).await {
            Ok(successor) => self.stop.hand_over(successor),
            Err(error) => warn!(%error, "a client requested a handover but did not start it"),
        }
    }

    /// Removes everything from the kernel and stops the daemon.
    pub(crate) async fn down(&self) -> Result<(), ApiError> {
        let done = self.stop.take_down();
        self.core.tell(Message::Leave);
        let errors = done.await.map_err(|_| {
            ApiError::new(
                ErrorKind::Internal,
                "the daemon ended before everything was removed",
            )
        })?;

        if errors.is_empty() {
            return Ok(());
        }
        Err(ApiError::new(
            ErrorKind::Internal,
            format!("can't remove everything: {}", errors.join("; ")),
        ))
    }
}
