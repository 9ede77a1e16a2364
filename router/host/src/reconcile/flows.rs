//! Removes connection tracking entries that lead to backends which no longer exist
//! ([`weft_lb::CurrentRules`]), and those of connections that policies no longer allow.

mod half_open;
mod notifier;
mod probes;
mod returns;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use tracing::{debug, warn};
use weft_kernel::{Host, KernelError, WeftNetns};
use weft_lb::{CurrentRules, Destinations};
use weft_model::host::LocalVeth;
use weft_model::objects::{PolicyMode, Rule};
use weft_model::outside::Outside;
use weft_model::refusals::Refusals;
use weft_model::view::View;

use super::balance::Balance;
use super::external_rules::ExternalRules;
use notifier::Notifier;

/// State of the last pass.
pub(super) struct Flows {
    weft_netns: Arc<WeftNetns>,
    host: Arc<Host>,
    notifier: Notifier,
    destinations: Destinations,
    /// This host's containers.
    here: BTreeSet<Ipv4Addr>,
    /// A container has left since the host's own connections were checked, which may lead to it
    /// directly.
    left_here: bool,
    /// Nothing has changed since the last pass. False at first, because an earlier daemon may have
    /// missed something.
    is_settled: bool,
    /// Rules, and the state of each network, when connections were last compared with them.
    policy: (Vec<Rule>, Vec<(bool, PolicyMode)>),
    /// Whether the last pass found balanced connections of the host itself.
    led_hosts: Option<bool>,
    external: ExternalRules,
}

impl Flows {
    pub(super) fn new(weft_netns: Arc<WeftNetns>, host: Arc<Host>) -> std::io::Result<Self> {
        Ok(Self {
            notifier: Notifier::start(weft_netns.clone())?,
            weft_netns,
            host,
            destinations: Destinations::default(),
            here: BTreeSet::new(),
            left_here: false,
            is_settled: false,
            policy: Default::default(),
            led_hosts: None,
            external: ExternalRules::default(),
        })
    }

    /// Must be called when the rules are in force. Entries that are removed earlier would be
    /// created again by the old rules.
    pub(super) fn update(
        &mut self,
        view: &Arc<View>,
        outside: &Outside,
        veths: &[LocalVeth],
        balance: &mut Balance,
    ) {
        self.notifier.update(view, Vec::new());
        if let Err(error) = self.forget_external(view) {
            warn!(%error, "can't remove outdated connections of external endpoints; trying again");
        }

        let destinations = Destinations::of(view);
        let may_end_flows = destinations.may_end_flows(&self.destinations);
        self.destinations = destinations;
        let here = veths.iter().map(|veth| veth.ip).collect();
        self.left_here |= !self.here.is_subset(&here);
        self.here = here;

        let networks = view.networks.iter().map(|n| (n.internal, n.policy));
        let policy = (view.rules.clone(), networks.collect());
        let policed = (self.policy != policy).then(|| view.with_awaited());
        let refusals = policed.as_ref().map(|view| Refusals::new(view, outside));
        let backends_moved = balance.take_moves();
        if backends_moved || may_end_flows || refusals.is_some() {
            self.is_settled = false;
        }
        if self.is_settled {
            return;
        }

        match self.forget(view, balance, refusals.as_ref()) {
            Ok(count) => {
                self.is_settled = true;
                self.policy = policy;
                debug!(count, "removed outdated connection tracking entries");
            }
            Err(error) => {
                warn!(%error, "can't remove outdated connection tracking entries; some clients may hang")
            }
        }
    }

    fn forget_external(&mut self, view: &View) -> Result<(), KernelError> {
        let now = ExternalRules::of(view);
        if now != self.external {
            self.weft_netns
                .forget_flows(|flow| now.is_stale(&self.external, flow))?;
            self.host
                .forget_flows(|flow| now.is_stale_on_host(&self.external, flow))?;
            self.external = now;
        }
        Ok(())
    }

    fn forget(
        &mut self,
        view: &Arc<View>,
        balance: &Balance,
        refusals: Option<&Refusals<'_>>,
    ) -> Result<usize, KernelError> {
        let leads = CurrentRules::new(&balance.plan, &self.destinations);
        let inside = self.weft_netns.forget_flows(|flow| {
            leads.is_stale(flow) || refusals.is_some_and(|refusals| refusals.contains(flow))
        })?;
        probes::probe_local_ends(&self.weft_netns, view, &inside);
        self.notifier.update(view, inside.clone());

        let leads_hosts = leads.concern_host();
        let may_have_led = leads_hosts
            || self.led_hosts != Some(false)
            || (self.left_here && !balance.plan.published.is_empty());
        let outside = if may_have_led {
            self.host
                .forget_flows(|flow| leads.is_stale_on_host(flow))?
        } else {
            Vec::new()
        };
        self.led_hosts = Some(leads_hosts);
        self.left_here = false;
        Ok(inside.len() + outside.len())
    }
}
