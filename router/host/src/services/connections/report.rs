//! The connections of each service's backends, for `weft service inspect`, the page and metrics.

use std::collections::{BTreeMap, BTreeSet};

use weft_model::diagnostics::Question;
use weft_model::objects::{
    BackendConnections, BackendPorts, ConnectionReport, Connections, Endpoint, Sent, Service, Span,
};
use weft_model::view::{View, node_name};
use weft_model::{EndpointId, ServiceName};

use crate::error::ApiError;
use crate::services::Services;

/// Limit for the rows of a report, and so for the series of each metric.
const MAX_BACKENDS: usize = 1000;

/// The rows of a report before they are counted.
#[derive(Default)]
struct Rows<'a> {
    backends: BTreeMap<(&'a ServiceName, EndpointId), (&'a Endpoint, BTreeSet<BackendPorts>)>,
    omitted: usize,
}

impl Services {
    /// Asks all hosts about the backends of one service, or of all.
    pub async fn cluster_connections(
        &self,
        name: Option<ServiceName>,
    ) -> Result<ConnectionReport, ApiError> {
        let view = self.core.current_view()?;
        let services = view.services.iter().map(|service| &**service);
        let rows = Rows::by_service(
            &view,
            services.filter(|s| name.as_ref().is_none_or(|name| s.spec.name == *name)),
        );
        let ports = rows.ports();
        if ports.is_empty() {
            return Ok(ConnectionReport::default());
        }

        let others = view.members.iter().filter(|member| member.id != view.me);
        let requests = others.map(|member| (member.id, ports.clone())).collect();
        let (open, own, others) = tokio::join!(
            self.open_anywhere(&view, &ports),
            self.sent_from_here(ports.clone()),
            self.gather(&view, requests, |backends| Question::Sent { backends }),
        );

        let mut sent: BTreeMap<BackendPorts, Sent> = ports.into_iter().zip(own?).collect();
        for (backend, more) in others.counts {
            sent.entry(backend).or_default().add(more);
        }
        let silent = others.failures.into_iter();
        Ok(ConnectionReport {
            silent: silent
                .map(|(node, why)| (node_name(&view, &node).to_string(), why))
                .collect(),
            ..rows.report(&open, &sent)
        })
    }

    /// Returns only this host's numbers, also for the ports that containers publish.
    pub async fn own_connections(&self) -> Result<ConnectionReport, ApiError> {
        let view = self.core.current_view()?;
        let rows = Rows::by_backend(&view);
        let ports = rows.ports();

        let open = ports.iter().zip(self.open_here(ports.clone()).await?);
        let open = open
            .filter_map(|(backend, open)| Some((*backend, open?)))
            .collect();
        let sent = self.sent_from_here(ports.clone()).await?;
        Ok(rows.report(&open, &ports.into_iter().zip(sent).collect()))
    }
}

impl<'a> Rows<'a> {
    fn by_service(view: &'a View, services: impl Iterator<Item = &'a Service>) -> Self {
        let mut rows = Self::default();
        for service in services {
            for endpoint in view.selected(service) {
                rows.add(&service.spec.name, endpoint, service.targets().collect());
            }
        }
        rows
    }

    /// Gives each backend one row, under its first service, so that sums count nothing twice.
    fn by_backend(view: &'a View) -> Self {
        let mut all = BTreeMap::new();
        for service in view.balanced() {
            for endpoint in view.selected(service) {
                let row = (&service.spec.name, endpoint, BTreeSet::new());
                let (.., spans) = all.entry(endpoint.id).or_insert(row);
                spans.extend(service.targets());
            }
        }

        let mut rows = Self::default();
        for (service, endpoint, spans) in all.into_values() {
            rows.add(service, endpoint, spans);
        }
        rows
    }

    fn add(&mut self, service: &'a ServiceName, endpoint: &'a Endpoint, spans: BTreeSet<Span>) {
        if self.backends.len() == MAX_BACKENDS {
            self.omitted += 1;
            return;
        }

        // The numbers of a range include those of the ports within it.
        let ranges: Vec<&Span> = spans.iter().filter(|span| span.count() > 1).collect();
        let is_within = |one: &Span, range: &Span| {
            one != range && range.has(one.proto, one.first) && one.last <= range.last
        };
        let outer = spans
            .iter()
            .filter(|one| !ranges.iter().any(|range| is_within(one, range)));
        let ip = endpoint.ip;
        let ports = outer.map(|&ports| BackendPorts { ip, ports }).collect();
        self.backends
            .insert((service, endpoint.id), (endpoint, ports));
    }

    fn ports(&self) -> Vec<BackendPorts> {
        let all = self.backends.values().flat_map(|(_, ports)| ports);
        all.copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn report(
        self,
        open: &BTreeMap<BackendPorts, u32>,
        sent: &BTreeMap<BackendPorts, Sent>,
    ) -> ConnectionReport {
        let backends = self
            .backends
            .into_iter()
            .map(|((service, id), (endpoint, ports))| {
                let mut connections = Connections {
                    open: ports
                        .iter()
                        .map(|one| open.get(one).copied().map(u64::from))
                        .sum(),
                    sent: Sent::default(),
                };
                for more in ports.iter().filter_map(|one| sent.get(one)) {
                    connections.sent.add(*more);
                }
                BackendConnections {
                    service: service.clone(),
                    id,
                    name: endpoint.called(),
                    ip: endpoint.ip,
                    connections,
                }
            });
        ConnectionReport {
            backends: backends.collect(),
            omitted: self.omitted,
            silent: BTreeMap::new(),
        }
    }
}
