//! Selects the winner of one cell, and the application for which the host reserves it.

use std::net::IpAddr;

use super::{Claim, Claimant, HostFacts};
use crate::objects::{Application, Obstacle, PUBLISH_LABEL, PortReservation, seniority};

/// The claims to some ports at one address, or at all other addresses.
pub(super) struct Contest<'c, 'a> {
    pub(super) host: &'c HostFacts,
    pub(super) addr: Option<IpAddr>,
    pub(super) claims: &'c [&'c Claim<'a>],
    /// The reservation at this address, or else the one at all addresses.
    pub(super) reservation: Option<&'c PortReservation>,
    /// The application that is just getting the reservation at all addresses.
    pub(super) next_wildcard: Option<&'c Application>,
}

/// The order of the fields is that of precedence, and the least wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_application: bool,
    is_wildcard: bool,
    is_elsewhere: bool,
    /// The record of a service from labels outlasts its containers while a member is down.
    is_abandoned: bool,
    lacks_reservation: bool,
    /// Among other hosts' applications, a service from labels comes first.
    is_remote_container: bool,
    since: u64,
}

impl<'c, 'a> Contest<'c, 'a> {
    pub(super) fn winner(&self) -> Option<&'c Claim<'a>> {
        let admitted = self
            .claims
            .iter()
            .copied()
            .filter(|c| self.bar(c).is_none());
        // `min_by` ranks nothing if there is only one claim.
        admitted.min_by(|one, other| {
            let by_rank = self.rank(one).cmp(&self.rank(other));
            by_rank.then_with(|| tiebreak(one).cmp(&tiebreak(other)))
        })
    }

    /// Returns why a claim can't win, whatever its rank.
    pub(super) fn bar(&self, claim: &Claim<'a>) -> Option<Obstacle> {
        let reservation = self.reservation?;
        // A reservation at all addresses does not extend to one that has yet to arrive.
        if reservation.addr.is_none() && !self.host.has_address(claim.place.addr) {
            return None;
        }

        // A floating address stays with its application while it is elsewhere or still wanted, also
        // if another application restarts here.
        let is_wanted = || {
            self.claims.iter().any(|c| c.place.addr.is_some())
                || claim.by.has_absent_rival(reservation)
        };
        let can_take_over = claim.place.addr.is_some()
            || reservation.addr.is_none_or(|ip| ip.is_loopback())
            || (self.host.has_address(reservation.addr) && !is_wanted());
        let is_next_holder = reservation.addr.is_none()
            && self
                .next_wildcard
                .is_some_and(|next| holds(&claim.by, next));
        let is_admitted = claim.by.service.is_created()
            || holds(&claim.by, &reservation.holder)
            || claim
                .by
                .was_before_its_data(self.host.node, &reservation.holder)
            || is_next_holder
            || (can_take_over && self.host.starts.includes(&claim.by, self.host.node));
        (!is_admitted).then(|| Obstacle::Reserved(reservation.holder.clone()))
    }

    fn rank(&self, claim: &Claim<'_>) -> Rank {
        let by = &claim.by;
        // Created services are in the same order on all hosts, wherever their backends are.
        let is_application = !by.service.is_created();
        // This may be another container of that service, which must be ready first.
        let may_join_service = by.is_anonymous()
            && (by.containers().iter().any(|e| e.is_joining())
                || self.claims.iter().any(|c| c.by.service.is_declared()));
        let local = by.containers_on(self.host.node).map(seniority).min();
        let local = if may_join_service { None } else { local };
        let oldest = || by.containers().iter().map(|e| seniority(e)).min();

        let is_elsewhere = is_application && local.is_none();
        // All hosts have a loopback address, so naming it singles out no other host.
        let is_wildcard = claim
            .place
            .addr
            .is_none_or(|ip| ip.is_loopback() && is_elsewhere);

        Rank {
            is_application,
            is_wildcard,
            is_elsewhere,
            is_abandoned: is_application && by.containers().is_empty(),
            lacks_reservation: is_application
                && !self.reservation.is_some_and(|r| holds(by, &r.holder)),
            is_remote_container: local.is_none() && by.service.is_of_containers(),
            since: match local.or_else(oldest) {
                Some(since) if is_application => since,
                _ => u64::MAX,
            },
        }
    }

    /// Returns the new holder of the cell, or `None` if its reservation or lack of one remains.
    /// `obstacle` keeps the host from serving the winner.
    pub(super) fn new_holder(
        &self,
        winner: &Claim<'a>,
        obstacle: Option<&Obstacle>,
    ) -> Option<Application> {
        let is_alone = self.claims.len() == 1 && self.reservation.is_none() && obstacle.is_none();
        if is_alone || winner.by.service.is_created() || !winner.by.is_described() {
            return None;
        }

        // Between claims to all addresses, the cell of all other addresses has the reservation.
        let is_reserved = self.reservation.is_some_and(|r| r.addr == self.addr);
        let is_named = self
            .claims
            .iter()
            .any(|claim| claim.place.addr == self.addr);
        let is_own_cell = is_reserved
            || winner.place.addr == self.addr
            || (is_named && self.reservation.is_none());
        if !is_own_cell {
            return None;
        }

        if self.reservation.is_none()
            && let Some(program) = self.keeping_program(winner, obstacle)
        {
            return Some(program);
        }

        let application = winner.by.application();
        let others = self.claims.iter().map(|claim| &claim.by);
        let mut rivals = others.filter(|by| by.is_described() && by.is_rival_of(&winner.by));

        // A reservation for a project would not keep its own services apart.
        let is_local_sibling =
            |rival: &Claimant<'_>| rival.runs_on(self.host.node) && rival.is(&application);
        if winner.by.project().is_some() && rivals.clone().any(|rival| is_local_sibling(rival)) {
            let part = winner.by.part_of_project();
            let is_held = is_reserved && self.reservation.is_some_and(|r| r.holder.is(&part));
            return (!is_held).then_some(part);
        }

        // A reservation for a name would not keep out a namesake with other data.
        let is_namesake = |rival: &Claimant<'_>| rival.has_name_of(&winner.by);
        if matches!(application, Application::Containers(_))
            && rivals.clone().any(|rival| is_namesake(rival))
        {
            let own = winner.by.application_without_namesakes();
            let is_exclusive = |holder| {
                !rivals
                    .clone()
                    .any(|rival| is_namesake(rival) && rival.is(holder))
            };
            let is_held = is_reserved
                && self.reservation.is_some_and(|r| {
                    r.holder == own || (winner.by.is(&r.holder) && is_exclusive(&r.holder))
                });
            return (!is_held).then_some(own);
        }

        let takes_over = self
            .reservation
            .is_some_and(|r| !holds(&winner.by, &r.holder));
        let is_contested = rivals.any(|rival| !rival.is(&application))
            || self
                .next_wildcard
                .is_some_and(|next| !next.is(&application));
        (takes_over || (is_contested && !is_reserved)).then_some(application)
    }

    /// Returns the program of the host that keeps its port against another host's application.
    fn keeping_program(
        &self,
        winner: &Claim<'_>,
        obstacle: Option<&Obstacle>,
    ) -> Option<Application> {
        let Some(Obstacle::Program(program)) = obstacle else {
            return None;
        };

        // Within a range, a socket may belong to a passing client.
        let keeps_port = !winner.whole().is_range()
            && !winner.by.runs_on(self.host.node)
            && !self.host.runtimes.contains(&program.name);
        keeps_port.then(|| Application::Program(program.name.clone()))
    }
}

fn holds(claimant: &Claimant<'_>, holder: &Application) -> bool {
    claimant.is(holder) || (claimant.project().is_some() && holder.is(&claimant.part_of_project()))
}

/// Orders claims of equal rank alike on all hosts.
fn tiebreak<'a>(claim: &Claim<'a>) -> impl Ord + use<'a> {
    let service = claim.by.service;
    (
        !service.is_routed() && service.is_declared(),
        service.is_of_containers(),
        &service.spec.name,
        service.spec.selector.get(PUBLISH_LABEL),
        claim.by.project(),
        &service.spec.selector,
    )
}
