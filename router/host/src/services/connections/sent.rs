//! Sums up the kernel's counters by backend. The kernel knows only addresses and single ports, and
//! its counters begin again with each new table.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use weft_kernel::nft::Where;
use weft_kernel::{BackendSets, PortCounters};
use weft_lb::{COUNTED_CONNECTIONS, COUNTED_REFUSALS, MAX_COUNTED};
use weft_model::EndpointId;
use weft_model::objects::{BackendPorts, Sent, Service, Span};
use weft_model::view::View;

use crate::services::Services;

#[derive(Default)]
pub(super) struct Reader {
    /// Empty until the first reading.
    namespaces: Vec<Namespace>,
    totals: Totals,
}

struct Namespace {
    sets: BackendSets,
    /// The last reading of each set.
    last: BTreeMap<&'static str, PortCounters>,
}

impl Reader {
    /// Reads the kernel's counters, and returns the sums for these backends. Blocks.
    pub(super) fn count(
        &mut self,
        services: &Services,
        backends: &[BackendPorts],
    ) -> Result<Vec<Sent>> {
        if self.namespaces.is_empty() {
            let places = [
                Where::Netns(&services.weft_netns),
                Where::Host(&services.host),
            ];
            self.namespaces = places
                .into_iter()
                .map(Namespace::open)
                .collect::<Result<_>>()?;
        }

        let view = services.core.current_view().map_err(|error| error.0)?;
        self.totals.on_view(&view);
        for namespace in &mut self.namespaces {
            for set in COUNTED_CONNECTIONS {
                self.totals
                    .add(&view, namespace.increase(set)?, |sent| &mut sent.total);
            }
            for set in COUNTED_REFUSALS {
                self.totals
                    .add(&view, namespace.increase(set)?, |sent| &mut sent.refused);
            }
        }

        let sum = |backend: &BackendPorts| {
            let spans = self.totals.sums.get(&view.endpoint_at(backend.ip)?.id)?;
            spans.get(&backend.ports).copied()
        };
        Ok(backends
            .iter()
            .map(|backend| sum(backend).unwrap_or_default())
            .collect())
    }
}

impl Namespace {
    fn open(place: Where<'_>) -> Result<Self> {
        Ok(Self {
            sets: BackendSets::open(place)?,
            last: BTreeMap::new(),
        })
    }

    /// Returns the packets since the last call.
    fn increase(&mut self, set: &'static str) -> Result<PortCounters> {
        let mut now = self.sets.counters(set)?;
        let last = self.last.entry(set).or_default();
        let increase = now.iter().filter_map(|(key, count)| {
            // A lower count belongs to a new table.
            let before = last.get(key).filter(|before| *before <= count);
            Some((*key, count - before.unwrap_or(&0))).filter(|(_, more)| *more > 0)
        });
        let increase = increase.collect();

        // Nothing else removes the elements of former backends.
        if now.len() > MAX_COUNTED as usize / 2 {
            self.sets.clear(set)?;
            now.clear();
        }
        *last = now;
        Ok(increase)
    }
}

#[derive(Default)]
struct Totals {
    sums: BTreeMap<EndpointId, BTreeMap<Span, Sent>>,
    /// The endpoints whose spans in `sums` are those of the view with `revision`.
    current: BTreeSet<EndpointId>,
    revision: u64,
}

impl Totals {
    /// Forgets the backends that have ended. The backends of a host that is down can return.
    fn on_view(&mut self, view: &View) {
        if std::mem::replace(&mut self.revision, view.revision) != view.revision {
            let away = view.away.iter().map(|away| &away.endpoint);
            let existing: BTreeSet<_> = view.endpoints.iter().chain(away).map(|e| e.id).collect();
            self.sums.retain(|id, _| existing.contains(id));
            self.current.clear();
        }
    }

    fn add(&mut self, view: &View, increase: PortCounters, field: fn(&mut Sent) -> &mut u64) {
        for ((proto, server), count) in increase {
            let Some(endpoint) = view
                .overlay_ip(server.ip())
                .and_then(|ip| view.endpoint_at(ip))
            else {
                continue;
            };

            let sums = self.sums.entry(endpoint.id).or_default();
            let is_outdated = self.current.insert(endpoint.id);
            if is_outdated {
                let services = view.balanced().filter(|service| service.selects(endpoint));
                let spans = services.flat_map(Service::targets);
                *sums = spans
                    .map(|span| (span, sums.get(&span).copied().unwrap_or_default()))
                    .collect();
            }
            for (_, sum) in sums
                .iter_mut()
                .filter(|(span, _)| span.has(proto, server.port()))
            {
                *field(sum) += count;
            }
        }
    }
}
