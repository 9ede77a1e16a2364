//! Decides whether a load balancer should send clients to this host.

use std::time::Duration;

use weft_host::system::deadlines::late_loop;
use weft_model::control::Readiness;
use weft_model::objects::Liveness;
use weft_model::view::View;
use weft_model::warning::ClusterWarning;

use crate::Daemon;

/// Time after which the core's thread counts as stuck.
const CORE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time after which the kernel's rules count as outdated, because a pass does not end.
const LOOP_TIMEOUT: Duration = Duration::from_secs(10);

impl Daemon {
    /// With the query `local`, a host that is cut off is ready while it has a backend itself.
    pub(crate) async fn readiness(&self, query: Option<&str>) -> Readiness {
        let answer = tokio::time::timeout(CORE_TIMEOUT, self.core.peers()).await;
        if answer.is_err() || late_loop(LOOP_TIMEOUT).is_some() {
            return Readiness::no("not-answering", "the daemon is stuck or overloaded");
        }

        match self.core.view() {
            Some(view) => decide(
                &view,
                &self.core.warnings(),
                self.kernel.status().refused.is_some(),
                query == Some("local") && has_own_backend(&view),
            ),
            None => Readiness::no("starting", "the daemon is still starting"),
        }
    }
}

/// Whether a published port has a ready backend on this host.
fn has_own_backend(view: &View) -> bool {
    view.publishing().any(|service| {
        !view.lacks_ready(service)
            && view
                .backends(service)
                .iter()
                .any(|backend| backend.node == view.me)
    })
}

fn decide(
    view: &View,
    warnings: &[ClusterWarning],
    kernel_refuses: bool,
    serves_alone: bool,
) -> Readiness {
    let others: Vec<_> = view
        .members
        .iter()
        .filter(|member| member.id != view.me)
        .collect();
    let all_are_lost = others
        .iter()
        .all(|member| matches!(member.liveness, Liveness::Silent | Liveness::Down));

    if view.me().is_none() || warnings.iter().any(ClusterWarning::excludes_this_node) {
        Readiness::no(
            "removed",
            "the other hosts don't accept this one; see: weft status",
        )
    } else if view.draining.contains(&view.me) {
        Readiness::no(
            "node-drained",
            "this host is drained; to undo this: weft node drain --undo",
        )
    } else if kernel_refuses {
        Readiness::no(
            "kernel-refuses",
            "the kernel refuses weft's routes or rules; see: weft status",
        )
    } else if others.len() > 1 && all_are_lost && !serves_alone {
        // Of two hosts, neither can tell which one has failed.
        Readiness::no("cut-off", "none of the other hosts answers")
    } else {
        Readiness::yes()
    }
}
