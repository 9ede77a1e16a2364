//! Watches the ways out of containers that a policy restricts: closes Docker's name server, and
//! warns of other default routes.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use tokio::task::spawn_blocking;
use weft_kernel::ResolverAccess;
use weft_life::Attachment;
use weft_model::objects::Engine;
use weft_model::view::View;

use super::routes::{Container, candidates};
use crate::containers::Containers;
use crate::core_thread::Core;
use crate::warning::policy::PolicyWarning;
use crate::warning::{DaemonWarning, Reported};

/// Interval for reading the routes of restricted containers. Engines change them without notice.
const INTERVAL: Duration = Duration::from_secs(5);

/// Decides by the routes through a restricted container's other networks.
fn access(other_routes: &BTreeSet<IpNet>) -> ResolverAccess {
    if has_default(other_routes) {
        ResolverAccess::All
    } else if other_routes.is_empty() {
        ResolverAccess::Nobody
    } else {
        ResolverAccess::Weft
    }
}

fn has_default(routes: &BTreeSet<IpNet>) -> bool {
    routes.iter().any(|net| net.prefix_len() == 0)
}

/// Whether the container has Docker's name server.
pub(crate) fn has_engine_resolver(attachment: &Attachment) -> bool {
    attachment.is_of_docker() || attachment.engine() == Some(Engine::Docker)
}

impl Container {
    /// Whether each of its networks is internal or enforced.
    fn restrictions(&self, view: &View) -> impl Iterator<Item = bool> {
        let attachments = self.attachments.iter();
        attachments.map(|a| view.closed_network(a.attached.ip).is_some())
    }

    /// Closes or opens Docker's name server. Blocks. `is_restricted` is also false after the
    /// container has left weft's networks.
    fn confine(&self, view: &View, is_restricted: bool) -> Option<PolicyWarning> {
        let netns = self.netns()?;
        let routes = if is_restricted {
            Some(weft_kernel::other_routes(netns.as_fd(), &view.plan).ok()?)
        } else {
            None
        };
        let applied = if self.attachments.iter().any(has_engine_resolver) {
            routes
                .as_ref()
                .map_or(ResolverAccess::All, access)
                .apply(netns.as_fd())
        } else {
            Ok(())
        };

        let endpoint = view.endpoint_at(self.attachments[0].attached.ip)?;
        let container = endpoint.called();
        let network = endpoint.network.clone();
        match applied {
            Err(error) if self.netns().is_some() => Some(PolicyWarning::LookupsUnrestricted {
                container,
                why: error.to_string(),
            }),
            _ => has_default(&routes?)
                .then_some(PolicyWarning::PolicyBypassed { container, network }),
        }
    }
}

/// Runs for as long as the daemon lives.
pub async fn watch(core: Core, containers: Arc<Containers>, reported: Reported) {
    let mut passes = core.passes().also_on(containers.changes());
    // Containers that may have rules. At first these are all, because an earlier daemon may have
    // left some.
    let mut restricted = candidates(&containers);
    let mut next = tokio::time::Instant::now();
    while let Some(view) = passes.next().await {
        let mut present = candidates(&containers);
        present.retain(|_, container| container.restrictions(&view).any(|is_closed| is_closed));
        if tokio::time::Instant::now() >= next || !present.keys().eq(restricted.keys()) {
            next = tokio::time::Instant::now() + INTERVAL;
            let before = std::mem::take(&mut restricted);
            let pass = spawn_blocking(move || (reconcile(&view, &before, &present), present));
            let Ok((warnings, present)) = pass.await else {
                return;
            };
            restricted = present;
            reported.set(warnings.into_iter().map(DaemonWarning::Policy).collect());
        }

        if !restricted.is_empty() {
            passes.repeat_at(next);
        }
    }
}

fn reconcile(
    view: &View,
    before: &BTreeMap<u64, Container>,
    present: &BTreeMap<u64, Container>,
) -> Vec<PolicyWarning> {
    let released = before
        .iter()
        .filter(|(netns, _)| !present.contains_key(netns));
    for (_, container) in released {
        container.confine(view, false);
    }

    let mut warnings = Vec::new();
    for container in present.values() {
        let is_restricted = container.restrictions(view).all(|is_closed| is_closed);
        warnings.extend(container.confine(view, is_restricted));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engine_s_resolver_is_open_only_as_far_as_other_networks_need_it() {
        let with = |nets: &[&str]| access(&nets.iter().map(|net| net.parse().unwrap()).collect());
        assert_eq!(with(&[]), ResolverAccess::Nobody);
        assert_eq!(with(&["172.18.0.0/16"]), ResolverAccess::Weft);
        assert_eq!(with(&["172.18.0.0/16", "0.0.0.0/0"]), ResolverAccess::All);
    }
}
