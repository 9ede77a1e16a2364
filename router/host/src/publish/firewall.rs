//! Reports what the firewalls of this host and of the others do with published ports.

use std::net::IpAddr;

use weft_kernel::KernelWarning;
use weft_model::NodeId;
use weft_model::control::Readiness;
use weft_model::diagnostics::Question;
use weft_model::objects::Span;
use weft_model::ports::firewall::{
    Access, FirewallQuery, Place, Restriction, Restrictions, Verdict,
};
use weft_model::ports::rows::PortState;
use weft_model::text::clean;
use weft_model::view::View;

use super::Publisher;
use crate::error::ApiError;
use crate::members::{Answers, Listing, portion};

impl Publisher {
    /// Returns this host's restrictions of the ports in `query`, or else of those that it serves.
    async fn own_restrictions(&self, query: Option<FirewallQuery>) -> Vec<Restriction> {
        // The user may have just changed the firewall. If the pass fails, the last one counts.
        let _ = self.kernel.catch_up().await;
        let firewall = self.kernel.firewall.borrow().clone();
        let publishing = self.publishing().await;

        let has_loop = !self.kernel.status().warnings.iter().any(|warning| {
            matches!(
                warning,
                KernelWarning::FirewallUnsupported { .. } | KernelWarning::LoopDropped { .. }
            )
        });

        let evaluate = move || match query {
            None => firewall.restrictions(has_loop),
            Some(_) if !publishing.respects_firewall => Vec::new(),
            Some(query) => {
                let mut found = firewall.restrictions_of(&query.ports);
                for Restriction { place, verdict } in &mut found {
                    let parts = publishing.exceptions.iter();
                    let parts = parts.filter_map(|one| one.part_for(*place, &query.application));
                    if verdict.ipv4 > Some(Access::Open)
                        && place.ports.without(parts.collect()).is_empty()
                    {
                        verdict.ipv4 = Some(Access::Exception);
                    }
                }
                found
            }
        };
        let found = tokio::task::spawn_blocking(evaluate).await;
        found.unwrap_or_default()
    }

    /// Answers [`Question::Firewall`].
    pub async fn restrictions_for_member(
        &self,
        query: Option<FirewallQuery>,
        after: Option<Place>,
    ) -> Vec<u8> {
        let listing = match query {
            None => self.server.lock().await.restrictions.clone(),
            Some(_) => Listing::default(),
        };
        let all = listing
            .read(after.is_none(), self.own_restrictions(query))
            .await;
        portion(all.iter().filter(|one| Some(one.place) > after))
    }

    /// Asks this host and these members.
    pub(super) async fn restrictions_on(
        &self,
        view: &View,
        members: &[NodeId],
        query: Option<FirewallQuery>,
    ) -> Answers<Restriction> {
        let mut members = members.to_vec();
        members.retain(|id| !view.behind.contains_key(id));
        let asked = query.clone();
        let question = move |_, last: Option<&Restriction>| Question::Firewall {
            query: asked.clone(),
            after: last.map(|last| last.place),
        };

        let others = self.core.ask_members(view, &members, question);
        let (mut answers, own) = tokio::join!(others, self.own_restrictions(query));
        for restriction in answers.by.values_mut().flatten() {
            restriction.verdict.allow.iter_mut().for_each(clean);
        }
        answers.by.insert(view.me, own);
        answers
    }

    /// Returns the verdict of a member's firewall on a port that it serves at this address. Returns
    /// `None` if the member does not tell.
    pub async fn verdict_on(
        &self,
        view: &View,
        member: NodeId,
        address: IpAddr,
        port: Span,
    ) -> Option<Verdict> {
        let mut answers = self.restrictions_on(view, &[member], None).await;
        let mut found = answers.by.remove(&member)?;
        found.retain(|Restriction { place, .. }| {
            place.ports.shared(&port).is_some() && place.address.is_none_or(|at| at == address)
        });
        Some(found.pop().map_or(Verdict::OPEN, |found| found.verdict))
    }

    /// Returns what the firewalls would do with an application's ports.
    pub async fn restrictions(&self, query: FirewallQuery) -> Result<Restrictions, ApiError> {
        let view = self.core.current_view()?;
        let others = view.members.iter().filter(|_| !query.is_local);
        let others: Vec<NodeId> = others.map(|member| member.id).collect();
        let Answers { by, silent } = self.restrictions_on(&view, &others, Some(query)).await;

        let named = by.into_iter().filter(|(_, found)| !found.is_empty());
        let named =
            named.filter_map(|(id, found)| Some((view.member(&id)?.name.to_string(), found)));
        Ok(Restrictions {
            hosts: named.collect(),
            silent,
        })
    }

    /// Decides whether outside clients reach these ports on this host. The verdict for IPv4 counts,
    /// if the host has it.
    pub async fn port_readiness(&self, ports: Span) -> Result<Readiness, ApiError> {
        let view = self.core.current_view()?;
        let restrictions = self.own_restrictions(None).await;
        let rows = self.own_rows(&view).await.into_iter();
        let mut rows: Vec<_> = rows
            .flat_map(|row| row.behind_firewall(&restrictions))
            .collect();
        rows.retain(|row| {
            let is_outside = !row.publication.address.is_some_and(|ip| ip.is_loopback());
            is_outside && row.publication.ports.meets(&ports).is_some()
        });

        let parts = Span::pieces(rows.iter().map(|row| row.publication.ports).chain([ports]));
        for part in parts.into_iter().filter_map(|part| part.shared(&ports)) {
            let own = rows.iter();
            let own = own.filter(|row| row.publication.ports.meets(&part).is_some());
            let mut all: Vec<Readiness> = own.map(|row| readiness(part, &row.state)).collect();
            all.sort_by_key(|one| !one.ready);
            match all.into_iter().next() {
                Some(best) if best.ready => {}
                Some(best) => return Ok(best),
                None => {
                    let text = format!(
                        "nothing publishes port {part} for outside clients; see: weft port ls"
                    );
                    return Ok(Readiness::no("port-unpublished", text));
                }
            }
        }
        Ok(Readiness::yes())
    }
}

fn readiness(ports: Span, state: &PortState) -> Readiness {
    let verdict = match state {
        PortState::Open(opening) => &opening.firewall,
        PortState::Closed(closure) if closure.firewall.is_none() => {
            let text = format!("port {ports} is closed on this host: {}", closure.reason);
            return Readiness::no("port-closed", text);
        }
        PortState::Closed(closure) => &closure.firewall,
    };

    let Some(verdict) = verdict else {
        return Readiness::yes();
    };
    match verdict.main() {
        // The administrator's list may well have the load balancer.
        Access::Open | Access::Exception | Access::Limited => Readiness::yes(),
        Access::Unknown => Readiness::no(Readiness::UNKNOWN, verdict.explain(ports)),
        Access::Closed => Readiness::no("port-closed", verdict.explain(ports)),
    }
}
