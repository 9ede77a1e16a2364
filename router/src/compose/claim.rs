//! Makes the plan of a command, shows it, and claims its homes.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use weft_client::{Client, routes};
use weft_compose::arguments::{Arguments, StartKind};
use weft_compose::constraints;
use weft_compose::dependencies::awaited;
use weft_compose::model::Model;
use weft_compose::plan::{Concern, Decision, Plan, Request};
use weft_compose::verdict::{Verdict, verdict};
use weft_model::compose::{ClaimRequest, Claimed, PlanRequest, ProjectState};

use super::list::project_state;
use crate::consent::confirm;
use crate::show;

/// How long a command that another host runs at the same moment may take to announce the services
/// that it names.
const ANNOUNCEMENT_DELAY: Duration = Duration::from_millis(400);
/// Longer than the daemon waits for its turn.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(120);
/// Each further attempt means that another host has started the project meanwhile.
const MAX_ATTEMPTS: usize = 100;

pub(super) struct Claimant<'a> {
    pub(super) arguments: &'a Arguments,
    pub(super) client: &'a Client,
    pub(super) model: &'a Model,
}

impl<'a> Claimant<'a> {
    /// Returns the plan that the hosts have agreed on. A dry run only prints it.
    pub(super) fn settle(&self, request: &Request<'a>) -> Result<(Plan<'a>, ProjectState)> {
        let began = Instant::now();
        let is_dry_run = self.arguments.is_dry_run();
        if request.is_named && request.kind != StartKind::Run && !is_dry_run {
            self.announce(&request.selected)?;
        }

        let mut shown = Vec::new();
        for attempt in 0..MAX_ATTEMPTS {
            // An answer that arrives after the delay can still tell the state before it.
            let is_early = began.elapsed() < ANNOUNCEMENT_DELAY;
            let state = project_state(self.client, &self.model.name)?;
            if attempt == 0 {
                self.note_constraints(request, &state);
            }
            let plan = request.plan(self.model, &state)?;
            if is_early && state.has_other_hosts && self.adds_dependency(&plan) {
                std::thread::sleep(ANNOUNCEMENT_DELAY.saturating_sub(began.elapsed()));
                continue;
            }

            self.warn(&plan, &mut shown)?;
            if is_dry_run {
                self.print(&plan, &state);
                return Ok((plan, state));
            }
            if self.claim(&plan)? {
                self.announce(&plan.lasting())?;
                return Ok((plan, state));
            }
        }
        bail!("other hosts keep changing the project, so nothing was started; repeat the command")
    }

    /// Whether the plan takes a service that a command on another host is likely to name.
    fn adds_dependency(&self, plan: &Plan<'_>) -> bool {
        let mut needed = plan
            .here
            .iter()
            .flat_map(|name| self.model.dependencies(name));
        needed.any(|(name, _)| {
            plan.here.contains(&name) && plan.steps[name].decision == Decision::First
        })
    }

    fn note_constraints(&self, request: &Request<'a>, state: &ProjectState) {
        let members = &state.homes.members;
        for name in request.candidates(self.model) {
            for note in constraints::notes(name, &self.model.services[name], members) {
                eprintln!("weft: note: {note}");
            }
        }
    }

    /// Prints the concerns that are not `shown` yet. Fails if the user does not accept them.
    fn warn(&self, plan: &Plan<'_>, shown: &mut Vec<Concern>) -> Result<()> {
        let mut new = plan.concerns.clone();
        new.retain(|concern| !shown.contains(concern));
        for concern in &new {
            eprintln!("weft: warning: {concern}");
        }

        if new.iter().any(Concern::needs_consent) && !self.arguments.is_dry_run() {
            confirm("Continue?", self.arguments.has(&["-y", "--yes"]))?;
        }
        shown.append(&mut new);
        Ok(())
    }

    fn print(&self, plan: &Plan<'_>, state: &ProjectState) {
        let awaited = awaited(self.model, &plan.here);
        let rows = plan.elsewhere.iter().chain(&plan.here).map(|&name| {
            let step = &plan.steps[name];
            let action = match awaited.get(name) {
                _ if step.decision.starts_here() => "start here".to_owned(),
                Some(goal) if verdict(state, name, *goal) != Verdict::Met => {
                    format!("wait for {}", step.other_hosts())
                }
                _ => format!("use on {}", step.other_hosts()),
            };
            vec![name.clone(), action, step.reason().to_owned()]
        });
        if let Some(table) = show::table(&["SERVICE", "PLAN", "REASON"], rows) {
            show::line(table.trim_end());
        }
    }

    /// Returns false if another host was faster.
    fn claim(&self, plan: &Plan<'_>) -> Result<bool> {
        let mut request = ClaimRequest {
            project: self.model.name.clone(),
            claims: plan.claims.clone(),
            file: plan.file.clone(),
            global: plan.global.clone(),
            renamed: plan.renamed(),
            pid: std::process::id(),
        };
        request.claims.retain(|name, _| self.is_created(name));

        let answer = self
            .client
            .post_for(CLAIM_TIMEOUT, &routes::COMPOSE_CLAIM, &request);
        let claimed: Claimed = answer.map_err(|error| self.client.with_remedy(error))?;
        if let Some(why) = claimed.unconfirmed {
            eprintln!("weft: note: other hosts don't know of this start yet: {why}");
        }
        Ok(!claimed.is_outdated)
    }

    /// Whether the service gets at least one container.
    fn is_created(&self, name: &str) -> bool {
        self.arguments.wanted_count(self.model, name) > 0
    }

    /// Tells the other hosts that these services are about to be
    /// created here.
    pub(super) fn announce(&self, services: &[&String]) -> Result<()> {
        let created = services
            .iter()
            .copied()
            .filter(|name| self.is_created(name));
        let plan = PlanRequest {
            project: self.model.name.clone(),
            services: created.cloned().collect(),
            pid: std::process::id(),
        };
        self.client.post(&routes::COMPOSE_PLAN, &plan)?;
        Ok(())
    }
}
