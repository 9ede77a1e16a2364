//! Third phase: starts the node, and waits until it is a member of its cluster.

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tracing::warn;
use weft_core::node::{JoinFailure, Named, Node, NodeConfig};
use weft_core::token::Token;
use weft_docker::DockerState;
use weft_host::config::{UpConfig, kernel_hostname, machine_name};
use weft_host::core_thread::{Clock, Core, Notice};
use weft_host::lost;
use weft_host::publish::ExceptionStore;
use weft_host::reconcile::host_facts::{addresses, underlay};
use weft_host::reconcile::thread;
use weft_host::store::disk::Disk;
use weft_host::warning::{DaemonWarning, to_warning};
use weft_kernel::Host;
use weft_life::Attachments;
use weft_model::NodeName;
use weft_model::control::Warning;
use weft_model::objects::Level;
use weft_model::underlay::UnderlayAddr;
use weft_model::view::View;
use weft_model::waits::{Limit, Usage};

use super::connected::{Connected, Network};
use super::prepared::Facts;
use super::{Context, fast_cipher};
use crate::background::{Origin, Ready};
use crate::handover::Inheritance;
use crate::lifecycle::state::store_identity;
use crate::lifecycle::stop::Underway;
use crate::unanswered;

/// Timeout for joining. The node itself gives up earlier and says why.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// A new host fetches the records of all former members. It gets another second for so many bytes
/// of the roster.
const ROSTER_BYTES_PER_SECOND: u64 = 32 << 10;

pub(super) struct Joined {
    pub(super) disk: Arc<Disk>,
    pub(super) facts: Facts,
    pub(crate) network: Network,
    pub(super) inheritance: Inheritance,
    pub(super) core: Core,
    pub(super) notices: mpsc::UnboundedReceiver<Notice>,
    pub(super) view: Arc<View>,
    pub(super) attachments: Attachments,
    pub(crate) docker: Arc<DockerState>,
    pub(super) exceptions: ExceptionStore,
    pub(super) restoring: Option<RestoringRoutes>,
}

/// Task that restores the routes to other hosts as these are heard. The containers need them before
/// the kernel thread starts.
pub(super) struct RestoringRoutes {
    task: JoinHandle<()>,
    /// Dropped to end the task.
    stop: oneshot::Sender<()>,
}

impl RestoringRoutes {
    fn start(network: &Network, core: &Core) -> Self {
        let (stop, stopped) = oneshot::channel();
        let work = thread::restore_routes(network.weft_netns.clone(), core.clone(), stopped);
        Self {
            task: tokio::spawn(work),
            stop,
        }
    }

    /// Ends the task, after which the kernel thread alone changes routes.
    pub(super) async fn end(self) {
        drop(self.stop);
        let _ = self.task.await;
    }
}

impl Connected {
    pub(super) async fn join(
        self,
        context: &Context<'_>,
        underway: &mut Underway,
    ) -> Result<Joined> {
        let Context {
            config,
            ready,
            host,
        } = context;
        let node_config = self.node_config(config, host);
        let Self {
            node: parts,
            disk,
            facts,
            network,
            inheritance,
            routes_are_gone,
            ..
        } = self;

        let disk = Arc::new(disk);
        let attachments = Attachments::restore(&parts.stored);
        let docker = Arc::new(DockerState::restore(&parts.stored));
        let uptime = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME).ok();
        let uptime = uptime.filter(|_| facts.fresh).map(Into::into);
        let exceptions =
            ExceptionStore::restore(&parts.stored, disk.clone(), &config.options, uptime);
        log_warnings(&weft_host::containers::warnings(&attachments));

        let node = Node::new(
            parts.identity,
            node_config,
            parts.start,
            parts.stored,
            parts.random,
        );
        let (notify, mut notices) = mpsc::unbounded_channel();
        announce(ready, facts.origin);
        let (core, core_thread) = Core::start(
            parts.inbox,
            node,
            Clock::start(),
            parts.vm,
            disk.clone(),
            network.carrier.clone(),
            notify,
        )?;
        underway.core = Some((core.clone(), core_thread));

        let restoring = if routes_are_gone {
            Some(RestoringRoutes::start(&network, &core))
        } else {
            None
        };

        let token = config.join.as_ref().map(|token| token.expose());
        let invitation = token.and_then(|token| Token::parse(token).ok());
        let port = invitation.as_ref().and_then(|token| token.body().port());
        let member_names = invitation.map_or_else(Vec::new, |token| token.body().names());
        let given: Vec<SocketAddr> = config.via.iter().map(|via| via.at).collect();
        let explain =
            |tried: &[UnderlayAddr], after| unanswered::message(tried, after, &given, port);
        tokio::select! {
            joined = wait_until_member(&core, &mut notices, facts.origin, explain) => joined?,
            never = lost::find_by_names(&core, &member_names) => match never {},
        }

        store_identity(&config.state_dir)?;
        if facts.origin == Origin::Returned
            && let Some(token) = token
            && let Err(error) = lost::find_by(&core, token, &config.via).await
        {
            warn!(%error, "can't use the invitation to find other members");
        }

        let view = core.view().context("a member has a view")?;
        Ok(Joined {
            disk,
            facts,
            network,
            inheritance,
            core,
            notices,
            view,
            attachments,
            docker,
            exceptions,
            restoring,
        })
    }

    fn node_config(&self, config: &UpConfig, host: &Host) -> NodeConfig {
        NodeConfig {
            level: Level::OURS,
            name: node_name(config),
            named: match (&config.options.name, machine_name(&kernel_hostname())) {
                (Some(_), _) => Named::ByPerson,
                (None, Some(_)) => Named::ByMachine,
                (None, None) => Named::ByNobody,
            },
            cipher: fast_cipher(),
            host_addrs: addresses(host),
            underlay: underlay(config, &self.network.own_names, host),
            names: config.names.clone(),
            tcp_port: config.options.tcp_port.and_then(NonZeroU16::new),
            relay: !config.options.no_relay,
            detours: !config.options.no_detours,
            repair: !config.options.no_repair,
            trusted_subnets: self.trusted_subnets.clone(),
            esp: self.esp.clone(),
            vm: self.node.vm,
        }
    }
}

pub(super) fn log_warnings(warnings: &[DaemonWarning]) {
    for warning in warnings {
        let Warning { code, text, .. } = to_warning(warning);
        warn!(code, "{text}");
    }
}

fn node_name(config: &UpConfig) -> NodeName {
    config
        .options
        .name
        .clone()
        .unwrap_or_else(|| config.hostname.clone())
}

fn announce(ready: &Ready, origin: Origin) {
    ready.progress(match origin {
        Origin::Founded => "creating a new cluster",
        Origin::Joined => "joining the cluster",
        Origin::Returned => "returning to the cluster",
    });
}

/// Waits until there is something to serve. A returning member knows the cluster at once; a new one
/// waits until it has addresses to assign.
async fn wait_until_member(
    core: &Core,
    notices: &mut mpsc::UnboundedReceiver<Notice>,
    origin: Origin,
    explain_silence: impl Fn(&[UnderlayAddr], Duration) -> String,
) -> Result<()> {
    let mut views = core.watch();
    let knows = views.wait_for(|view| view.is_some() && origin == Origin::Returned);

    let wait = async {
        while let Some(notice) = notices.recv().await {
            match notice {
                Notice::Ready => return Ok(()),
                Notice::JoinFailed(JoinFailure::NoAnswer { tried, after }) => {
                    bail!(explain_silence(&tried, after))
                }
                Notice::JoinFailed(JoinFailure::Refused(text)) | Notice::Fatal(text) => bail!(text),
                Notice::CheckPublish(..)
                | Notice::CheckInForce(_)
                | Notice::Drain(..)
                | Notice::Query(..)
                | Notice::Left => {}
            }
        }
        bail!("the core thread ended during the start; see the log")
    };

    let timeout = async {
        tokio::time::sleep(JOIN_TIMEOUT).await;
        let more = core
            .view()
            .map_or(Duration::ZERO, |view| time_to_fetch(&view.usage));
        tokio::time::sleep(more).await;
        JOIN_TIMEOUT + more
    };

    tokio::select! {
        Ok(_) = knows => Ok(()),
        outcome = wait => outcome,
        waited = timeout => bail!(timeout_text(core.view().as_deref(), waited)),
    }
}

fn time_to_fetch(usage: &[Usage]) -> Duration {
    let roster = usage.iter().find(|usage| usage.limit == Limit::RosterBytes);
    Duration::from_secs(roster.map_or(0, |roster| roster.used / ROSTER_BYTES_PER_SECOND))
}

fn hears_other_member(view: &View) -> bool {
    view.members
        .iter()
        .any(|member| member.id != view.me && member.liveness.is_known_alive())
}

/// Says why a join did not end in time. `view` exists once this node is admitted.
fn timeout_text(view: Option<&View>, waited: Duration) -> String {
    let seconds = waited.as_secs();
    let Some(view) = view.filter(|view| hears_other_member(view)) else {
        return format!(
            "no member answered within {seconds} s; check that at least one other member is up, \
             and that firewalls allow UDP on weft's port in both directions"
        );
    };

    let cause = match view.waits.first() {
        Some(wait) => format!("{wait} (on a member). Then run weft up here again"),
        None => "for the cause, run on a member: weft status".to_owned(),
    };
    format!("this host was admitted, but got no addresses within {seconds} s: {cause}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_old_cluster_extends_the_timeout() {
        let seconds =
            |bytes| time_to_fetch(&[Usage::new(Limit::RosterBytes, bytes, 15 << 20)]).as_secs();
        assert_eq!([10 << 10, 4 << 20].map(seconds), [0, 128]);
    }
}
