//! Builds the map from the reports of all hosts. No I/O.
//!
//! Both ends report a connection. The client's end counts, because only it knows the service or
//! published port that was used. The server's end counts only if no client's row covers it: the
//! client is outside of the cluster, or its host is missing or has cut its report.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use weft_host::address_owner::host_endpoint;
use weft_model::objects::Endpoint;
use weft_model::view::{View, node_name};
use weft_model::{EndpointId, NodeId, Proto};

use super::access::{Access, Connection};
use super::boxes::{BoxId, Boxes, backends};
use super::data::{Arrow, ArrowState, BoxKind, Map, MapBox, Replica, UNSEEN};
use super::destination::{Destination, Destinations};
use super::report::{End, Figures, Pair, Report, Row};
use crate::own_names::with_own_names;

/// Limit for the lists of examples in an arrow. Its commands must be complete.
const MAX_TEXTS: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ArrowId {
    from: BoxId,
    to: BoxId,
    proto: Proto,
    port: u16,
    is_refused: bool,
}

/// The client as the server's host sees it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Address(IpAddr),
    /// Clients of a published port have an address of their host.
    Host(NodeId),
}

/// An arrow while its rows are added.
struct Sum {
    arrow: Arrow,
    figures: Figures,
    has_rates: bool,
    /// False if the hosts of all its servers are down.
    has_live_server: bool,
    /// Whether the latest attempt at one of its servers has succeeded.
    has_success: bool,
}

struct Builder<'a> {
    view: &'a View,
    boxes: Boxes<'a>,
    destinations: Destinations<'a>,
    sums: BTreeMap<ArrowId, Sum>,
    /// Arrows of the clients' rows, by what their servers see.
    covered: BTreeMap<(Source, BoxId, Proto, u16), BTreeSet<ArrowId>>,
}

/// `silent` has the hosts without a complete answer, with the reasons.
pub(super) fn build(
    view: &View,
    reports: &BTreeMap<NodeId, Report>,
    silent: BTreeMap<String, String>,
) -> Map {
    let mut builder = Builder {
        view,
        boxes: Boxes::new(view),
        destinations: Destinations::new(view),
        sums: BTreeMap::new(),
        covered: BTreeMap::new(),
    };
    for of_clients in [true, false] {
        for (host, report) in reports {
            let rows = report.rows.iter();
            for row in rows.filter(|row| (row.pair.end == End::Client) == of_clients) {
                builder.add(*host, row, report.summary.has_rates);
            }
        }
    }

    let sums = builder.sums.into_iter();
    let mut arrows: Vec<Arrow> = sums
        .map(|(id, sum)| sum.finish(builder.boxes.get(id.to)))
        .collect();
    arrows
        .sort_by(|a, b| (&a.from, &a.to, a.port, a.proto).cmp(&(&b.from, &b.to, b.port, b.proto)));
    let mut missing = incomplete(view, reports);
    missing.extend(silent);
    Map {
        boxes: builder.boxes.into_sorted(),
        arrows,
        missing,
        measuring: reports.values().any(|report| !report.summary.has_rates),
        unseen: UNSEEN.to_owned(),
    }
}

fn incomplete(view: &View, reports: &BTreeMap<NodeId, Report>) -> BTreeMap<String, String> {
    let reasons = reports.iter().filter_map(|(host, report)| {
        let summary = report.summary;
        let count = summary.unreadable;
        let unreadable = format!("it can't read the connections of {count} of its containers");
        let cut =
            "it has too many connections, so its report is cut; for all, run there: weft flows";
        let faults = [
            (count > 0).then_some(unreadable.as_str()),
            summary.lacks_udp.then_some("it can't read its UDP flows"),
            summary
                .lacks_refusals
                .then_some("it can't read its refused connections"),
            summary.is_cut.then_some(cut),
        ];
        let faults: Vec<&str> = faults.into_iter().flatten().collect();
        (!faults.is_empty()).then(|| (node_name(view, host).to_string(), faults.join("; ")))
    });
    reasons.collect()
}

impl<'a> Builder<'a> {
    fn add(&mut self, reporter: NodeId, row: &'a Row, has_rates: bool) {
        if !self.may_report(reporter, &row.pair) {
            return;
        }

        let view = self.view;
        let connection = self.connection(reporter, row);

        let covering = self.covering(&connection).cloned();
        let (ids, mut figures) = match covering {
            // Each end knows only its own retransmissions.
            Some(ids) => {
                let retransmissions = Figures {
                    retransmits: row.figures.retransmits,
                    ..Figures::default()
                };
                (ids, retransmissions)
            }
            None => {
                let id = self.arrow(&connection, has_rates);
                self.cover(reporter, &connection, id);
                ([id].into(), row.figures)
            }
        };

        let server_host = match connection.destination {
            Destination::Endpoint(server) => Some(server.node),
            Destination::Host(host) => Some(host.id),
            _ => None,
        };
        let name = server_host.map(|host| node_name(view, &host).to_string());
        for id in ids {
            if let Some(sum) = self.sums.get_mut(&id) {
                sum.has_success |= figures.rtt_micros > 0 && !figures.has_failures();
                // Clients that share their host's address can't be told apart. The first one gets
                // the figures.
                sum.figures.add(&std::mem::take(&mut figures));
                sum.arrow.to_hosts.extend(name.clone());
            }
        }
    }

    /// A host reports only its own ends of connections. The host of an ended container is unknown.
    fn may_report(&self, reporter: NodeId, pair: &Pair) -> bool {
        let is_client = pair.end == End::Client;
        let own = if is_client { pair.from } else { pair.to };
        match self.endpoint_at(own) {
            Some(endpoint) => endpoint.node == reporter,
            None if is_client => {
                let host = self.destinations.host_at(reporter, own);
                host.is_none_or(|host| host.id == reporter)
            }
            None => self.view.overlay_ip(own).is_some(),
        }
    }

    fn connection(&mut self, reporter: NodeId, row: &'a Row) -> Connection<'a> {
        let pair = &row.pair;
        let host = || host_endpoint(self.view, self.destinations.host_at(reporter, pair.from)?);
        let client = match pair.end {
            End::Client | End::Server => self.endpoint_at(pair.from).or_else(host),
            End::ServerOfOutside => None,
        };

        let destination = self
            .destinations
            .of(reporter, pair, self.endpoint_at(pair.to));
        let boxes = &mut self.boxes;
        let (to, port) = match destination {
            Destination::Service(service, port) | Destination::Published(service, port) => {
                (boxes.of_service(service), port)
            }
            Destination::Endpoint(server) => (boxes.of(server), pair.port),
            Destination::Host(host) => (boxes.named(BoxKind::Host, host.name.as_str()), pair.port),
            Destination::Outside => (boxes.named(BoxKind::Servers, "outside servers"), pair.port),
            Destination::Unused => (boxes.of_ended(pair.to), pair.port),
        };
        Connection {
            row,
            client,
            destination,
            to,
            port,
        }
    }

    fn endpoint_at(&self, ip: IpAddr) -> Option<&'a Endpoint> {
        self.boxes.endpoint_at(self.view.overlay_ip(ip)?)
    }

    /// Notes the rows of servers that would repeat a client's row.
    fn cover(&mut self, reporter: NodeId, connection: &Connection<'a>, id: ArrowId) {
        // The gateway of a LAN or a device has no sockets, and reports only refusals and UDP.
        let pair = &connection.row.pair;
        let is_external = connection.client.is_some_and(Endpoint::is_external);
        if pair.end != End::Client || (is_external && pair.proto == Proto::Tcp) {
            return;
        }

        let mut servers = BTreeSet::from([id.to]);
        let mut sources = vec![Source::Address(pair.from)];
        if let Destination::Service(service, _) | Destination::Published(service, _) =
            connection.destination
        {
            let backends = backends(self.view, service).into_iter();
            servers.extend(backends.map(|backend| self.boxes.of(backend)));
        }
        if matches!(connection.destination, Destination::Published(..)) {
            sources.push(Source::Host(reporter));
        }

        for server in servers {
            for source in &sources {
                let seen = (*source, server, id.proto, id.port);
                self.covered.entry(seen).or_default().insert(id);
            }
        }
    }

    /// Returns the arrows that already have the connections of a server's row.
    fn covering(&self, connection: &Connection<'a>) -> Option<&BTreeSet<ArrowId>> {
        let pair = &connection.row.pair;
        if pair.end != End::Server {
            return None;
        }

        let host = connection.client.filter(|client| client.is_host());
        let sources = [Source::Address(pair.from)].into_iter();
        let mut sources = sources.chain(host.map(|host| Source::Host(host.node)));
        sources.find_map(|source| {
            let seen = (source, connection.to, pair.proto, pair.port);
            self.covered.get(&seen)
        })
    }

    /// Finds or creates the arrow of a row that counts, and adds all but its figures.
    fn arrow(&mut self, connection: &Connection<'a>, has_rates: bool) -> ArrowId {
        let view = self.view;
        let row = connection.row;
        let from = match (connection.client, row.pair.end) {
            (Some(client), _) => self.boxes.of(client),
            (None, End::ServerOfOutside) => self.boxes.named(BoxKind::Clients, "outside clients"),
            (None, _) => self.boxes.of_ended(row.pair.from),
        };
        let access = connection.access(view);
        let is_refused = match access {
            Access::NeedsRule(_) | Access::Closed(_) => row.figures.has_failures(),
            // The rules can't be checked without both ends, so the kernel's count decides.
            Access::Unavailable(_) => row.figures.refused > 0 && row.figures.open == 0,
            Access::Rule(_) | Access::Open(_) | Access::Watched(_) => false,
        };
        let id = ArrowId {
            from,
            to: connection.to,
            proto: row.pair.proto,
            port: connection.port,
            is_refused,
        };

        let boxes = &self.boxes;
        let sum = self.sums.entry(id).or_insert_with(|| Sum::new(id, boxes));
        sum.has_rates |= has_rates;
        sum.has_live_server = sum.has_live_server || !is_lost(view, connection.destination);
        let arrow = &mut sum.arrow;
        arrow.server = arrow
            .server
            .or_else(|| server_of(view, connection.destination));
        let host = connection
            .client
            .map(|client| node_name(view, &client.node));
        arrow.from_hosts.extend(host.map(|host| host.to_string()));
        insert_bounded(&mut arrow.through, connection.through(view));
        for server in &row.other_servers {
            let address = SocketAddr::new(*server, row.pair.port);
            insert_bounded(&mut arrow.through, Some(address.to_string()));
        }
        if matches!(access, Access::Watched(_) | Access::NeedsRule(_)) {
            arrow.allow.extend(connection.allow_command(view, boxes));
        }

        let (state, reason) = match access {
            Access::Rule(rule) => {
                insert_bounded(&mut arrow.rules, Some(rule));
                (ArrowState::Allowed, "a rule allows it".to_owned())
            }
            Access::NeedsRule(why) | Access::Closed(why) | Access::Unavailable(why)
                if is_refused =>
            {
                (ArrowState::Refused, why)
            }
            Access::NeedsRule(why) | Access::Watched(why) => (ArrowState::NoRule, why),
            Access::Open(why) | Access::Closed(why) | Access::Unavailable(why) => {
                (ArrowState::Allowed, why)
            }
        };
        // The worst row explains the arrow.
        if arrow.why.is_none() || state < arrow.state {
            arrow.state = state;
            arrow.reason = with_own_names(view, &reason);
            arrow.why = connection.why_command(view, boxes);
        }
        id
    }
}

fn server_of(view: &View, destination: Destination<'_>) -> Option<EndpointId> {
    match destination {
        Destination::Endpoint(server) => Some(server.id).filter(|_| server.is_workload()),
        Destination::Service(service, _) | Destination::Published(service, _) => {
            view.backends(service).first().map(|backend| backend.id)
        }
        Destination::Host(_) | Destination::Outside | Destination::Unused => None,
    }
}

/// Returns why a box can't serve, unless one of its containers does or is about to.
fn cause_in(server: &MapBox) -> Option<String> {
    let is_out = |one: &Replica| ["failing", "lost", "stopped"].contains(&one.state.as_str());
    let first = server.containers.first()?;
    let cause = format!("{} on {}: {}", first.name, first.host, first.cause);
    server.containers.iter().all(is_out).then_some(cause)
}

fn is_lost(view: &View, destination: Destination<'_>) -> bool {
    match destination {
        Destination::Endpoint(server) => view.endpoint_at(server.ip).is_none(),
        Destination::Service(service, _) | Destination::Published(service, _) => {
            view.selected(service).is_empty() && !backends(view, service).is_empty()
        }
        Destination::Host(_) | Destination::Outside | Destination::Unused => false,
    }
}

fn insert_bounded(texts: &mut BTreeSet<String>, text: Option<String>) {
    if texts.len() < MAX_TEXTS {
        texts.extend(text);
    }
}

impl Sum {
    fn new(id: ArrowId, boxes: &Boxes<'_>) -> Self {
        let arrow = Arrow {
            from: boxes.get(id.from).id.clone(),
            to: boxes.get(id.to).id.clone(),
            proto: id.proto,
            port: id.port,
            state: ArrowState::Allowed,
            open: 0,
            new_per_sec: None,
            sent_per_sec: None,
            received_per_sec: None,
            rtt_ms: None,
            retransmits: 0,
            attempts: 0,
            from_hosts: BTreeSet::new(),
            to_hosts: BTreeSet::new(),
            through: BTreeSet::new(),
            reason: String::new(),
            cause: None,
            server: None,
            rules: BTreeSet::new(),
            allow: BTreeSet::new(),
            why: None,
        };
        Self {
            arrow,
            figures: Figures::default(),
            has_rates: false,
            has_live_server: false,
            has_success: false,
        }
    }

    fn is_failing(&self) -> bool {
        let figures = &self.figures;
        // Only acknowledged bytes count as sent.
        if [
            figures.new_per_minute,
            figures.sent_per_sec,
            figures.received_per_sec,
        ] != [0; 3]
        {
            return false;
        }

        // Sockets that a policy had refused before it got a rule are no fault.
        let has_failed = figures.failed > 0 && figures.refused == 0;
        let cannot_connect = has_failed && figures.open == 0 && !self.has_success;
        cannot_connect || figures.stuck > 0 || !self.has_live_server
    }

    fn finish(self, server: &MapBox) -> Arrow {
        let is_failing = self.is_failing();
        let Self {
            mut arrow, figures, ..
        } = self;
        if arrow.state != ArrowState::Refused {
            arrow.cause = cause_in(server);
            if is_failing || arrow.cause.is_some() {
                arrow.state = ArrowState::Failing;
            } else if server.kind == BoxKind::Unknown {
                arrow.state = ArrowState::Ended;
            }
        }

        let has_rates = self.has_rates && arrow.proto == Proto::Tcp;
        let new_per_sec = (figures.new_per_minute as f64 / 0.6).round() / 100.0;
        Arrow {
            open: figures.open,
            new_per_sec: has_rates.then_some(new_per_sec),
            sent_per_sec: has_rates.then_some(figures.sent_per_sec),
            received_per_sec: has_rates.then_some(figures.received_per_sec),
            rtt_ms: (figures.rtt_micros > 0).then_some(figures.rtt_micros as f64 / 1000.0),
            retransmits: figures.retransmits,
            attempts: figures.refused.max(figures.failed),
            ..arrow
        }
    }
}
