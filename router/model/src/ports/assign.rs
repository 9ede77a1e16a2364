//! Cuts claims into cells, and collects the decisions about these in a table.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::net::IpAddr;

use super::ranking::Contest;
use super::{Claim, HostFacts, PortTable, Refusal, Refused};
use crate::objects::{Application, ClosedPorts, Obstacle, PortReservation, Published, Span};

/// Decides about all claims on one host. Their order is irrelevant.
pub fn assign<'a>(claims: &[Claim<'a>], host: &HostFacts) -> PortTable<'a> {
    let claims = claims.iter().filter(|claim| claim.by.is_known_on(host));

    let mut claims = Sweep::new(claims.map(|claim| (claim.place.span(), claim)));
    let mut reservations = Sweep::new(host.reservations.iter().map(|r| (r.ports, r)));
    let closed = host.closed.iter().enumerate();
    let mut closed = Sweep::new(closed.map(|(nth, closed)| (closed.ports, nth)));
    let spans = claims.spans().chain(reservations.spans());
    let pieces = Span::pieces(spans.chain(closed.spans()));

    let mut builder = Builder::default();
    for ports in pieces {
        builder.add(&Piece {
            host,
            ports,
            claims: claims.advance(ports),
            reservations: reservations.advance(ports),
            closed: closed.advance(ports),
        });
    }
    builder.finish()
}

/// Finds the items that contain each of the ascending pieces.
struct Sweep<T> {
    ahead: Peekable<std::vec::IntoIter<(Span, T)>>,
    current: Vec<(Span, T)>,
}

impl<T: Copy> Sweep<T> {
    fn new(items: impl Iterator<Item = (Span, T)>) -> Self {
        let mut items: Vec<_> = items.collect();
        items.sort_by_key(|(span, _)| *span);
        Self {
            ahead: items.into_iter().peekable(),
            current: Vec::new(),
        }
    }

    fn spans(&self) -> impl Iterator<Item = Span> {
        self.ahead.clone().map(|(span, _)| span)
    }

    fn advance(&mut self, piece: Span) -> &[(Span, T)] {
        let has_begun =
            |(span, _): &(Span, T)| (span.proto, span.first) <= (piece.proto, piece.first);
        while let Some(item) = self.ahead.next_if(has_begun) {
            self.current.push(item);
        }

        self.current
            .retain(|(span, _)| span.has(piece.proto, piece.first));
        &self.current
    }
}

/// Consecutive ports, and everything that applies to them.
struct Piece<'c, 'a> {
    host: &'c HostFacts,
    ports: Span,
    claims: &'c [(Span, &'c Claim<'a>)],
    reservations: &'c [(Span, &'c PortReservation)],
    /// Positions in [`HostFacts::closed`].
    closed: &'c [(Span, usize)],
}

impl Piece<'_, '_> {
    /// Returns the addresses that need a cell of their own.
    fn addresses(&self) -> Vec<IpAddr> {
        let claimed = self.claims.iter().map(|(_, claim)| claim.place.addr);
        let reserved = self.reservations.iter().map(|(_, r)| r.addr);
        let closed = self.closed.iter();
        let closed = closed.map(|(_, nth)| self.host.closed[*nth].at.addr());

        // Another host's records can name any number of addresses that it does not have.
        let named = reserved.chain(closed).flatten();
        let named = named.filter(|ip| self.host.is_own || self.host.addrs.contains(ip));

        let mut addresses: Vec<IpAddr> = claimed.flatten().chain(named).collect();
        addresses.sort();
        addresses.dedup();
        addresses
    }

    /// Returns the most specific reservation of a cell.
    fn reservation(&self, addr: Option<IpAddr>) -> Option<&PortReservation> {
        let all = self
            .reservations
            .iter()
            .map(|(_, reservation)| *reservation);
        all.filter(|r| r.addr.is_none() || r.addr == addr)
            .min_by_key(|r| (r.addr.is_none(), r.ports.count()))
    }

    /// Returns why the host could not serve a claim in a cell, even as its winner.
    fn obstacle(&self, claim: &Claim<'_>, addr: Option<IpAddr>) -> Option<ClosedPorts> {
        let positions = self.closed.iter().map(|(_, nth)| *nth);
        let covering =
            positions.filter(|nth| self.host.closed[*nth].at.covers(claim.place.addr, addr));
        if let Some(nth) = covering.min() {
            return Some(self.host.closed[nth].clone());
        }

        let service = claim.by.service;
        let obstacle = if service.is_routed() || !self.host.is_own {
            return None;
        } else if service.is_of_containers() {
            Obstacle::NoRoom
        } else {
            Obstacle::NoService
        };
        Some(ClosedPorts::new(self.ports, addr, obstacle))
    }
}

/// Where the cells of one piece lead.
type Row<'a> = Vec<(Option<IpAddr>, Option<Claim<'a>>)>;

struct Decision<'a> {
    served: Option<Claim<'a>>,
    reservation: Option<NextReservation>,
}

/// The reservation that a cell has from now on.
struct NextReservation {
    holder: Application,
    /// Ports of the claim or reservation that it comes from. Its cells form one reservation.
    origin: Span,
    /// The cell had no reservation, or one for another application.
    is_new: bool,
}

#[derive(Default)]
struct Builder<'a> {
    rows: Vec<(Span, Row<'a>)>,
    refused: Vec<Refused<'a>>,
    reservations: Vec<PortReservation>,
    /// Position of the last reservation that comes from a range at an address.
    last_parts: BTreeMap<(Option<IpAddr>, Span), usize>,
}

impl<'a> Builder<'a> {
    fn add(&mut self, piece: &Piece<'_, 'a>) {
        let Decision {
            served: wildcard,
            reservation,
        } = self.decide(piece, None, None);
        let new_holder = reservation
            .as_ref()
            .filter(|next| next.is_new)
            .map(|next| &next.holder);

        let mut row = Row::new();
        for addr in piece.addresses() {
            let Decision {
                served,
                reservation,
            } = self.decide(piece, Some(addr), new_holder);
            self.reserve(piece.ports.at(Some(addr)), reservation);
            if !is_same(served.as_ref(), wildcard.as_ref()) {
                row.push((Some(addr), served));
            }
        }
        self.reserve(piece.ports.at(None), reservation);
        if wildcard.is_some() {
            row.push((None, wildcard));
        }

        match self.rows.last_mut() {
            Some((ports, last)) if ports.precedes(&piece.ports) && is_same_row(last, &row) => {
                ports.last = piece.ports.last;
            }
            _ => self.rows.push((piece.ports, row)),
        }
    }

    /// Decides about one cell, and records its refusals.
    fn decide(
        &mut self,
        piece: &Piece<'_, 'a>,
        addr: Option<IpAddr>,
        next_wildcard: Option<&Application>,
    ) -> Decision<'a> {
        let claims = piece.claims.iter().map(|(_, claim)| *claim);
        let claims = claims.filter(|claim| claim.place.addr.is_none() || claim.place.addr == addr);
        let contest = Contest {
            host: piece.host,
            addr,
            claims: &claims.collect::<Vec<_>>(),
            reservation: piece.reservation(addr),
            next_wildcard,
        };
        let winner = contest.winner();
        let closed = winner.and_then(|winner| piece.obstacle(winner, addr));
        let place = piece.ports.at(addr);

        for &claim in contest.claims {
            let reason = match winner {
                Some(winner) if std::ptr::eq(winner, claim) => closed.clone().map(Refusal::Closed),
                Some(winner) => Some(Refusal::LostTo {
                    winner: winner.clone(),
                    closed: closed.clone(),
                    is_barred: contest.bar(claim).is_some(),
                }),
                None => barred(piece, &contest, claim).map(Refusal::Closed),
            };
            self.refused.extend(reason.map(|reason| Refused {
                place,
                claim: claim.clone(),
                reason,
            }));
        }

        let obstacle = closed.as_ref().map(|closed| &closed.obstacle);
        let new = winner.and_then(|winner| {
            Some(NextReservation {
                holder: contest.new_holder(winner, obstacle)?,
                origin: winner.place.span(),
                is_new: true,
            })
        });
        let reservation = new.or_else(|| {
            let kept = contest.reservation.filter(|r| r.addr == addr)?;
            Some(NextReservation {
                holder: kept.holder.clone(),
                origin: kept.ports,
                is_new: false,
            })
        });

        let served = if closed.is_some() {
            None
        } else {
            winner.cloned()
        };
        Decision {
            served,
            reservation,
        }
    }

    fn reserve(&mut self, place: Published, next: Option<NextReservation>) {
        let Some(NextReservation { holder, origin, .. }) = next else {
            return;
        };

        // Only a range has several cells.
        if origin.count() > 1 {
            let key = (place.addr, origin);
            let last = self
                .last_parts
                .get(&key)
                .map(|nth| &mut self.reservations[*nth]);
            if let Some(last) = last
                && last.ports.precedes(&place.span())
                && last.holder == holder
            {
                last.ports.last = place.span().last;
                return;
            }
            self.last_parts.insert(key, self.reservations.len());
        }
        self.reservations.push(PortReservation::new(&place, holder));
    }

    fn finish(self) -> PortTable<'a> {
        let routes = self.rows.into_iter().flat_map(|(ports, row)| {
            let cells = row.into_iter();
            cells.map(move |(addr, claim)| (ports.at(addr), claim))
        });
        let mut reservations = self.reservations;
        reservations.sort_by_key(|r| (r.ports, r.addr));

        PortTable {
            routes: routes.collect(),
            refused: self.refused,
            reservations,
        }
    }
}

/// Returns why a cell without a winner is closed for this claim.
fn barred<'a>(
    piece: &Piece<'_, 'a>,
    contest: &Contest<'_, 'a>,
    claim: &Claim<'a>,
) -> Option<ClosedPorts> {
    // Releasing the reservation would not help against a program or the configuration.
    let closed = piece.obstacle(claim, contest.addr);
    let closed =
        closed.filter(|closed| closed.obstacle.is_program() || closed.obstacle.is_intended());
    closed.or_else(|| {
        Some(ClosedPorts::new(
            piece.ports,
            contest.addr,
            contest.bar(claim)?,
        ))
    })
}

fn is_same<'a>(one: Option<&Claim<'a>>, other: Option<&Claim<'a>>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one.is(other),
        _ => one.is_none() && other.is_none(),
    }
}

fn is_same_row<'a>(one: &Row<'a>, other: &Row<'a>) -> bool {
    let mut pairs = one.iter().zip(other);
    one.len() == other.len()
        && pairs.all(|(a, b)| a.0 == b.0 && is_same(a.1.as_ref(), b.1.as_ref()))
}
