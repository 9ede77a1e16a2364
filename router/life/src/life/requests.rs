//! Decides when a request begins, and selects its plan. The caller's knowledge may be outdated by
//! then, so each plan has a condition.

use weft_core::node::CommandError;
use weft_model::objects::PUBLISH_LABEL;
use weft_model::{EndpointId, ErrorKind};

use super::Life;
use super::entry::Phase;
use super::jobs::{Busy, Claims, Job};
use super::plans::{self, Step, attempt, require};
use crate::attachment::is_selected;
use crate::{Action, Attachment, Origin, Output, Place, Reply, Request, State};

type Plan = Result<Vec<Step>, CommandError>;

impl Life {
    pub(super) fn begin_requests(&mut self) {
        if self.waiting.is_empty() {
            return;
        }

        let mut busy = Busy::of(self.jobs.values());
        for (id, request) in std::mem::take(&mut self.waiting) {
            let claims = self.claims(&request);
            if busy.blocks(&claims) || self.must_follow(&request) {
                // Later requests must not overtake it.
                busy.add(&claims);
                self.waiting.push((id, request));
                continue;
            }

            match self.plan(&request) {
                Ok(steps) if steps.is_empty() => {
                    let reply = match &request {
                        Request::Find(which) => Reply::Found(self.attachments.which(which)),
                        _ => Reply::Done,
                    };
                    self.outputs.push(Output::Answer(id, Ok(reply)));
                }
                Ok(steps) => {
                    busy.add(&claims);
                    self.begin(Job::new(id, claims, Some(request)), steps);
                }
                Err(error) => self.outputs.push(Output::Answer(id, Err(error))),
            }
        }
    }

    pub(super) fn claims(&self, request: &Request) -> Claims {
        match request {
            Request::Attach { namespace, .. } => Claims::new(None, namespace.as_ref()),
            Request::Restart(id, place) => Claims::new(Some(*id), place.namespace.as_ref()),
            Request::Detach(id) | Request::Adapt(id) | Request::Free { id, .. } => {
                self.claims_of(*id)
            }
            // Docker sets the routes in its namespaces itself.
            Request::Reuse(id)
            | Request::Unreserve(id)
            | Request::Join { id, .. }
            | Request::Ended { id, .. } => Claims::new(Some(*id), None),
            Request::Find(_) | Request::Reserve { .. } | Request::Settle => Claims::default(),
        }
    }

    /// Returns the claims for an endpoint and its namespace.
    pub(super) fn claims_of(&self, id: EndpointId) -> Claims {
        Claims::new(
            Some(id),
            self.attachments.get(&id).and_then(Attachment::namespace),
        )
    }

    /// Keeps a `Find` and a matching `Attach` in their order. Only earlier requests are waiting.
    fn must_follow(&self, request: &Request) -> bool {
        let running = self
            .jobs
            .values()
            .filter_map(|job| Some((job.claims.endpoint, job.request.as_ref()?)));
        let waiting = self.waiting.iter().map(|(_, request)| (None, request));

        running
            .chain(waiting)
            .any(|(id, earlier)| match (earlier, request) {
                (Request::Attach { request, .. }, Request::Find(which))
                | (Request::Find(which), Request::Attach { request, .. }) => {
                    let key = request.container_id.as_deref();
                    is_selected(which, id, &request.target, &request.ifname, key)
                }
                _ => false,
            })
    }

    fn plan(&self, request: &Request) -> Plan {
        let phase = |id| self.entries.get(id).map(|entry| entry.phase);
        let docker_id = |id| self.entries.get(id)?.docker_id.as_ref();
        let kept_for = |id| self.attachments.get(id)?.kept_for();
        let lent_by = |id| self.entries.get(id)?.lent_row.as_ref()?.kept_for();

        Ok(match request {
            Request::Attach { request, .. } => vec![require(Action::Allocate(request.clone()))],
            Request::Detach(id) if phase(id).is_some() => plans::leave(*id),
            Request::Restart(id, place) => self.plan_start(*id, place)?,
            Request::Adapt(id) if phase(id) == Some(Phase::Running) => {
                vec![attempt(Action::Adapt(*id))]
            }

            Request::Reserve { network, ip } => vec![require(Action::Reserve {
                network: network.clone(),
                ip: *ip,
            })],
            Request::Reuse(id) if kept_for(id).is_some() && phase(id) != Some(Phase::Leaving) => {
                plans::reuse(self.record(id)?)
            }
            Request::Reuse(_) => return Err(conflict("the address is not kept any more")),
            Request::Unreserve(id)
                if phase(id) == Some(Phase::Reserved) && docker_id(id).is_none() =>
            {
                self.plan_return(*id)
            }
            Request::Join { id, sandbox } => match (phase(id), docker_id(id)) {
                (Some(Phase::Reserved), Some(docker_id)) => {
                    plans::join(self.endpoint(id)?, docker_id.clone(), sandbox.clone())
                }
                _ => {
                    return Err(conflict(
                        "the address is not reserved any more; start the container again",
                    ));
                }
            },
            Request::Ended {
                id,
                docker_id: ended,
            } if docker_id(id) == Some(ended) => self.plan_return(*id),
            Request::Free { id, container } if kept_for(id) == Some(container) => plans::leave(*id),
            Request::Free { id, container } if lent_by(id) == Some(container) => {
                vec![Step::ForgetLentRow]
            }

            Request::Detach(_)
            | Request::Adapt(_)
            | Request::Unreserve(_)
            | Request::Ended { .. }
            | Request::Free { .. }
            | Request::Find(_)
            | Request::Settle => Vec::new(),
        })
    }

    fn plan_start(&self, id: EndpointId, place: &Place) -> Plan {
        let row = self
            .attachments
            .get(&id)
            .filter(|row| row.engine().is_some());
        let (Some(row), Some(entry)) = (row, self.entries.get(&id)) else {
            return Ok(Vec::new());
        };

        Ok(match entry.phase {
            Phase::Leaving => return Err(conflict("it is being detached")),
            Phase::Running if row.namespace() == place.namespace.as_ref() => {
                plans::confirm_start(row, self.record(&id)?, place.clone())
            }
            _ => plans::restart(row, self.record(&id)?, place.clone()),
        })
    }

    /// Plans the end of a container's run, which no engine has reported.
    pub(super) fn plan_end(&self, id: EndpointId) -> Vec<Step> {
        self.plan_stop(id).unwrap_or_else(|| {
            let mut steps = vec![Step::Log("its interface is gone; detached")];
            steps.extend(plans::leave(id));
            steps
        })
    }

    /// Plans for an address that Docker gives back.
    fn plan_return(&self, id: EndpointId) -> Vec<Step> {
        self.plan_stop(id)
            .unwrap_or_else(|| plans::leave_at_once(id))
    }

    /// Returns `None` if no engine will start the container again with this address.
    fn plan_stop(&self, id: EndpointId) -> Option<Vec<Step>> {
        let entry = self.entries.get(&id)?;
        if entry.phase == Phase::Leaving {
            return None;
        }
        let record = self.records.get(&id);

        let mut kept = match (&entry.lent_row, self.attachments.get(&id)) {
            (Some(lent), _) => lent.clone(),
            (None, Some(row)) if row.engine().is_some() => {
                return Some(plans::stop(id, record, None));
            }
            (None, row) => self.kept_row(row?)?,
        };
        kept.state = State::Stopped;

        // A container keeps one address per network.
        let others = self.attachments.kept_for(kept.kept_for()?);
        let mut networks = others.iter().map(|other| &other.attached.network);
        let has_another = networks.any(|network| *network == kept.attached.network);
        (!has_another).then(|| plans::stop(id, record, Some(kept)))
    }

    /// Returns the row with which Docker's container keeps this address.
    fn kept_row(&self, row: &Attachment) -> Option<Attachment> {
        let Origin::DockerEndpoint {
            owner: Some(container),
            ..
        } = &row.origin
        else {
            return None;
        };

        let endpoint = self.endpoint(&row.attached.id).ok()?;
        let mut labels = endpoint.labels.to_map();
        // Docker requests ports at every start.
        labels.remove(PUBLISH_LABEL);

        let mut kept = row.clone();
        kept.origin = Origin::DockerKept {
            container: container.clone(),
            labels,
        };
        kept.attached.names = endpoint.names;
        kept.attached.ifname = format!("weft{}", row.attached.ip.octets()[1]);
        Some(kept)
    }
}

pub(super) fn conflict(text: &str) -> CommandError {
    CommandError {
        kind: ErrorKind::Conflict,
        text: text.to_owned(),
    }
}
