//! Makes the plan of a command, gets the user's consent, and states the new layout.

use std::time::{Duration, Instant};

use anyhow::Result;
use weft_client::{Client, routes};
use weft_compose::arguments::{Arguments, StartKind};
use weft_compose::constraints;
use weft_compose::definitions::digest;
use weft_compose::dependencies::awaited;
use weft_compose::model::Model;
use weft_compose::plan::{Decision, Plan, Request};
use weft_compose::preview::{Earlier, Preview, assume};
use weft_compose::storage::storage_ids;
use weft_compose::verdict::{Verdict, verdict};
use weft_model::compose::{FactsRequest, PlanRequest, ProjectFacts, ProjectState, Statement};
use weft_model::objects::Turn;

use super::list::project_state;
use super::turn::OwnTurn;
use crate::consent::accept;
use crate::show;

/// Other commands keep the turn only while they plan.
const TURN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a command that another host runs at the same moment may take to announce the services
/// that it names. A later one is refused, or gets a further copy of a service without data.
const ANNOUNCEMENT_DELAY: Duration = Duration::from_millis(400);
/// Most volumes in a question to another host.
const MAX_VOLUMES: usize = 32;

pub(super) struct Settler<'a> {
    pub(super) arguments: &'a Arguments,
    pub(super) client: &'a Client,
    pub(super) model: &'a Model,
}

impl<'a> Settler<'a> {
    /// Returns the plan that is now part of the layout. A dry run only prints it.
    pub(super) fn settle(&self, request: &mut Request<'a>) -> Result<(Plan<'a>, ProjectState)> {
        let began = Instant::now();
        let (mut plan, mut state) = self.plan(request)?;
        self.note_constraints(request, &state);

        if !self.arguments.is_dry_run() && state.has_other_hosts {
            let new = plan
                .here
                .iter()
                .filter(|name| plan.steps[**name].decision == Decision::First);
            let (named, others): (Vec<&String>, Vec<&String>) =
                new.partition(|name| request.names(name));
            if !named.is_empty() && request.kind != StartKind::Run {
                self.announce_services(named)?;
            }
            if request.is_named && !others.is_empty() {
                std::thread::sleep(ANNOUNCEMENT_DELAY.saturating_sub(began.elapsed()));
            }
        }

        loop {
            let mut turn = None;
            if plan.needs_facts() {
                if !self.arguments.is_dry_run() {
                    let of_layout = Turn {
                        project: self.model.name.clone(),
                        service: None,
                    };
                    turn = Some(OwnTurn::take(self.client, of_layout, TURN_TIMEOUT)?);
                }
                request.facts = Some(self.facts(request)?);
                (plan, state) = self.plan(request)?;
            }
            if plan.refusals.is_empty() {
                self.state(&plan, &state)?;
                return Ok((plan, state));
            }

            // The answer may take long, and the layout may change meanwhile.
            drop(turn);
            accept(&plan.refusals, "weft compose", self.arguments.is_dry_run())?;
            request
                .accepted
                .extend(plan.refusals.iter().map(|one| one.risk));
            (plan, state) = self.plan(request)?;
        }
    }

    /// Returns the plan after those of earlier hosts, and changes nothing.
    pub(super) fn preview(&self, request: &mut Request<'a>, earlier: &Earlier) -> Result<Preview> {
        let mut state = project_state(self.client, &self.model.name)?;
        assume(&mut state, earlier);
        self.note_constraints(request, &state);

        let mut plan = request.plan(self.model, &state)?;
        if plan.needs_facts() {
            request.facts = Some(self.facts(request)?);
            plan = request.plan(self.model, &state)?;
        }
        Ok(Preview::of(&plan, self.model, &state))
    }

    fn plan(&self, request: &Request<'a>) -> Result<(Plan<'a>, ProjectState)> {
        let state = project_state(self.client, &self.model.name)?;
        Ok((request.plan(self.model, &state)?, state))
    }

    fn facts(&self, request: &Request<'a>) -> Result<ProjectFacts> {
        let candidates = request.candidates(self.model).into_iter();
        let volumes = candidates.flat_map(|name| storage_ids(self.model, name));
        let request = FactsRequest {
            project: self.model.name.clone(),
            volumes: volumes.take(MAX_VOLUMES).collect(),
            digest: digest(self.model),
        };
        Ok(self.client.post(&routes::COMPOSE_FACTS, &request)?)
    }

    fn note_constraints(&self, request: &Request<'a>, state: &ProjectState) {
        let members = state.layout.members.keys().cloned().collect();
        for name in request.candidates(self.model) {
            for note in constraints::notes(name, &self.model.services[name], &members) {
                eprintln!("weft: note: {note}");
            }
        }
    }

    fn state(&self, plan: &Plan<'_>, state: &ProjectState) -> Result<()> {
        for note in &plan.notes {
            eprintln!("weft: note: {note}");
        }
        if self.arguments.is_dry_run() {
            self.print(plan, state);
            return Ok(());
        }

        // The file is that of a project with services on this host.
        self.announce(plan)?;
        let statement = Statement {
            project: self.model.name.clone(),
            placements: plan.placements.clone(),
            file: plan.file.clone(),
        };
        let answer = self.client.post(&routes::COMPOSE_LAYOUT, &statement);
        answer.map_err(|error| self.client.with_remedy(error))
    }

    fn print(&self, plan: &Plan<'_>, state: &ProjectState) {
        let awaited = awaited(self.model, &plan.here);
        let rows = plan.elsewhere.iter().chain(&plan.here).map(|&name| {
            let step = &plan.steps[name];
            let action = match awaited.get(name) {
                _ if step.decision.starts_here() && step.count != 1 => {
                    format!("start {} here", step.count)
                }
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

    /// Tells the other hosts which services are about to be created here.
    pub(super) fn announce(&self, plan: &Plan<'_>) -> Result<()> {
        let created = plan
            .lasting()
            .into_iter()
            .filter(|name| plan.steps[name].count > 0);
        self.announce_services(created.collect())
    }

    fn announce_services(&self, services: Vec<&String>) -> Result<()> {
        let plan = PlanRequest {
            project: self.model.name.clone(),
            services: services.into_iter().cloned().collect(),
            pid: std::process::id(),
            is_rollout: self.arguments.has(&["-d", "--detach", "--wait"]),
        };
        self.client.post(&routes::COMPOSE_PLAN, &plan)?;
        Ok(())
    }
}
