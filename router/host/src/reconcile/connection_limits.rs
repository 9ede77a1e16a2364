//! Use of the containers' limit of open connections
//! ([`weft_kernel::filter::connection_limit_filter`]), and the number of rejected ones.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use tracing::debug;
use weft_kernel::{KernelWarning, WeftNetns, nft};
use weft_model::Label;
use weft_model::view::View;
use weft_model::waits::{Limit, Usage};

/// Pause after counting, as a multiple of its duration, to limit CPU usage to 1 %.
const PAUSE_FACTOR: u32 = 100;
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// Open connections of this host's containers. They are counted only while the host tracks a tenth
/// of one container's limit.
#[derive(Default)]
pub(super) struct OpenConnections {
    usage: Vec<(Label, Usage)>,
    next: Option<Instant>,
}

impl OpenConnections {
    pub(super) fn usage(
        &mut self,
        weft_netns: &WeftNetns,
        view: &View,
        max: u32,
    ) -> Vec<(Label, Usage)> {
        let begun = Instant::now();
        let max = max as usize;
        if self.next.is_none_or(|next| begun >= next) {
            let counts = weft_netns.open_by_client(max / 10);
            self.next = Some(Instant::now() + MAX_PAUSE.min(begun.elapsed() * PAUSE_FACTOR));
            match counts {
                Ok(counts) => self.usage = usage(view, &counts, max),
                Err(error) => debug!(%error, "can't count the containers' connections"),
            }
        }
        self.usage.clone()
    }
}

/// The limit applies to each IP version.
fn usage(view: &View, counts: &BTreeMap<IpAddr, usize>, max: usize) -> Vec<(Label, Usage)> {
    let own = view.own_endpoints().filter(|e| e.is_workload());
    own.map(|container| {
        let addresses = [container.ip.into(), view.plan.v6(container.ip).into()];
        let open = addresses.iter().filter_map(|ip| counts.get(ip)).max();
        let usage = Usage::new(Limit::ContainerConnections, *open.unwrap_or(&0), max);
        (container.called(), usage)
    })
    .collect()
}

/// Rejected connections for each container at its limit.
#[derive(Default)]
pub(super) struct ConnectionLimits(BTreeMap<IpAddr, Refused>);

#[derive(Clone, Copy, Default)]
struct Refused {
    total: u64,
    /// Last value of the kernel's counter, which restarts every few seconds.
    counted: u64,
}

impl ConnectionLimits {
    /// Returns warnings for the containers that are at their limit now.
    pub(super) fn check(
        &mut self,
        weft_netns: &WeftNetns,
        view: &View,
        max: u32,
    ) -> Vec<KernelWarning> {
        match nft::over_connection_limit(weft_netns) {
            Ok(found) => self.update(found),
            Err(error) => debug!(%error, "can't read which containers have too many connections"),
        }

        let mut refused: BTreeMap<Ipv4Addr, u64> = BTreeMap::new();
        for (ip, Refused { total, .. }) in &self.0 {
            let ip = match ip {
                IpAddr::V4(ip) => Some(*ip),
                IpAddr::V6(ip) => view.plan.v4_of(*ip),
            };
            if let Some(ip) = ip {
                *refused.entry(ip).or_default() += total;
            }
        }

        let warnings = refused.into_iter().map(|(ip, refused)| {
            let endpoint = view.endpoints.iter().find(|endpoint| endpoint.ip == ip);
            let name = endpoint.and_then(|endpoint| endpoint.names.first());
            let container = name.map_or_else(|| ip.to_string(), ToString::to_string);
            KernelWarning::TooManyConnections {
                container,
                ip,
                max,
                refused,
            }
        });
        warnings.collect()
    }

    fn update(&mut self, found: Vec<(IpAddr, u64)>) {
        let before = std::mem::take(&mut self.0);
        for (ip, counted) in found {
            let Refused {
                total,
                counted: last,
            } = before.get(&ip).copied().unwrap_or_default();
            let new = counted.checked_sub(last).unwrap_or(counted);
            let total = total + new;
            self.0.insert(ip, Refused { total, counted });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_add_up_although_the_counter_restarts() {
        let ip: IpAddr = [10, 32, 0, 7].into();
        let mut connection_limits = ConnectionLimits::default();
        let totals = [5, 9, 2, 2].map(|counted| {
            connection_limits.update(vec![(ip, counted)]);
            connection_limits.0[&ip].total
        });
        assert_eq!(totals, [5, 9, 11, 11]);
        connection_limits.update(Vec::new());
        assert!(connection_limits.0.is_empty());
    }
}
