//! The values of the table, its exceptions, and the choice of cells.

use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Run,
    Docker,
    Host,
    /// A machine that is not attached.
    Outsider,
    TargetByAddress,
    TargetByName,
    Lan,
    Device,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Feature {
    Name,
    Service,
    HealthCheck,
    Drain,
    Published4,
    Published6,
    RuleByName,
    RuleByLabel,
    RuleByNetwork,
    /// A wildcard or a range, for the servers that have one.
    RuleByPattern,
    /// `@internet`, for a machine that is not attached.
    RuleForInternet,
    /// `--allow-from`.
    RuleOfServer,
    RuleByService,
    Watch,
    Why,
    Flows,
    Limit,
    NarrowPath,
}

/// An event at the site in Berlin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    Restart,
    Kill,
    Reboot,
    PolicyChange,
    Death,
    Removal,
    /// The target with a DNS name stops answering this gateway on its port.
    PartialOutage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Site {
    Berlin,
    Paris,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Party {
    pub(super) kind: Kind,
    pub(super) site: Site,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Cell {
    /// Makes the names and ports of its services unique.
    pub(super) number: u16,
    pub(super) client: Party,
    pub(super) server: Party,
    pub(super) feature: Feature,
    pub(super) event: Event,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exception {
    TargetAsClient,
    LanAsServer,
    OutsiderAsClient,
    BeyondCluster,
    LanToHost,
    NoBackend,
    HostNeedsNoRule,
    NoLimit,
    OtherIpVersion,
}

impl Kind {
    pub(super) const ALL: [Self; 8] = [
        Self::Run,
        Self::Docker,
        Self::Host,
        Self::Outsider,
        Self::TargetByAddress,
        Self::TargetByName,
        Self::Lan,
        Self::Device,
    ];

    pub(super) fn is_target(self) -> bool {
        matches!(self, Self::TargetByAddress | Self::TargetByName)
    }

    /// Whether it can have names and labels.
    pub(super) fn is_workload(self) -> bool {
        !matches!(self, Self::Host | Self::Outsider)
    }
}

impl Feature {
    pub(super) const ALL: [Self; 18] = [
        Self::Name,
        Self::Service,
        Self::HealthCheck,
        Self::Drain,
        Self::Published4,
        Self::Published6,
        Self::RuleByName,
        Self::RuleByLabel,
        Self::RuleByNetwork,
        Self::RuleByPattern,
        Self::RuleForInternet,
        Self::RuleOfServer,
        Self::RuleByService,
        Self::Watch,
        Self::Why,
        Self::Flows,
        Self::Limit,
        Self::NarrowPath,
    ];

    pub(super) fn is_rule(self) -> bool {
        (Self::RuleByName..=Self::RuleByService).contains(&self)
    }

    pub(super) fn is_published(self) -> bool {
        matches!(self, Self::Published4 | Self::Published6)
    }

    pub(super) fn needs_backend(self) -> bool {
        (Self::Service..=Self::Published6).contains(&self) || self == Self::RuleByService
    }
}

impl Event {
    const ALL: [Self; 7] = [
        Self::Restart,
        Self::Kill,
        Self::Reboot,
        Self::PolicyChange,
        Self::Death,
        Self::Removal,
        Self::PartialOutage,
    ];

    pub(super) fn ends_site(self) -> bool {
        matches!(self, Self::Death | Self::Removal)
    }
}

impl Exception {
    /// In the order of the manual.
    pub(super) const ALL: [Self; 9] = [
        Self::TargetAsClient,
        Self::LanAsServer,
        Self::OutsiderAsClient,
        Self::BeyondCluster,
        Self::LanToHost,
        Self::NoBackend,
        Self::HostNeedsNoRule,
        Self::NoLimit,
        Self::OtherIpVersion,
    ];

    pub(super) fn in_manual(self) -> &'static str {
        match self {
            Self::TargetAsClient => "only answers",
            Self::LanAsServer => "only replies",
            Self::OutsiderAsClient => "only published ports",
            Self::BeyondCluster => "only the cluster's addresses",
            Self::LanToHost => "only at their own addresses",
            Self::NoBackend => "no backend",
            Self::HostNeedsNoRule => "needs no rule",
            Self::NoLimit => "bandwidth limit",
            Self::OtherIpVersion => "IP version",
        }
    }
}

impl Cell {
    pub(super) fn has(&self, kind: Kind) -> bool {
        self.client.kind == kind || self.server.kind == kind
    }

    pub(super) fn exception(&self) -> Option<Exception> {
        let client = self.client.kind;
        let server = self.server.kind;
        let feature = self.feature;
        let is_inside = !feature.is_published();
        let enters = matches!(client, Kind::Lan | Kind::Device);
        let has_limits = matches!(server, Kind::Run | Kind::Docker | Kind::Device);

        Exception::ALL
            .into_iter()
            .find(|exception| match exception {
                Exception::TargetAsClient => client.is_target() && is_inside,
                Exception::LanAsServer => server == Kind::Lan,
                Exception::OutsiderAsClient => client == Kind::Outsider && is_inside,
                Exception::BeyondCluster => enters && server == Kind::Outsider && is_inside,
                Exception::LanToHost => client == Kind::Lan && server == Kind::Host && is_inside,
                Exception::NoBackend => feature.needs_backend() && !server.is_workload(),
                Exception::HostNeedsNoRule => {
                    let is_unseen = feature == Feature::Flows && server == Kind::Outsider;
                    client == Kind::Host
                        && (feature.is_rule() || feature == Feature::Watch || is_unseen)
                }
                Exception::NoLimit => feature == Feature::Limit && !has_limits,
                Exception::OtherIpVersion => {
                    feature == Feature::Published6 && server == Kind::TargetByAddress
                }
            })
    }

    /// Each pair of its values, as two columns with their values.
    fn pairs(&self) -> Vec<[(usize, u8); 2]> {
        let values = [
            self.client.kind as u8,
            self.server.kind as u8,
            self.feature as u8,
            self.event as u8,
        ];
        let mut pairs = Vec::new();
        for first in 0..values.len() {
            for second in first + 1..values.len() {
                pairs.push([(first, values[first]), (second, values[second])]);
            }
        }
        pairs
    }
}

/// Returns cells that contain every pair of values. An exception hides the other values of its
/// cell, so such cells are used only for pairs that no other cell has.
pub(super) fn covering() -> Vec<Cell> {
    let (mut regular, mut exceptional): (Vec<_>, Vec<_>) = all_cells()
        .into_iter()
        .partition(|cell| cell.exception().is_none());

    let mut covered = BTreeSet::new();
    let mut chosen = Vec::new();
    for candidates in [&mut regular, &mut exceptional] {
        // A fixed shuffle spreads the values evenly.
        candidates.sort_by_key(|cell| u32::from(cell.number).wrapping_mul(0x9e37_79b9));
        for wanted in (1..=6).rev() {
            for cell in candidates.iter() {
                let pairs = cell.pairs();
                if pairs.iter().filter(|pair| !covered.contains(*pair)).count() >= wanted {
                    covered.extend(pairs);
                    chosen.push(*cell);
                }
            }
        }
    }

    for exception in Exception::ALL {
        let mut examples = exceptional.iter();
        chosen.extend(examples.find(|cell| cell.exception() == Some(exception)));
    }
    for (cell, number) in chosen.iter_mut().zip(0..) {
        cell.number = number;
        place(cell);
    }
    chosen
}

fn all_cells() -> Vec<Cell> {
    let site = Site::Paris;
    let parties = Kind::ALL.map(|kind| Party { kind, site });

    let mut cells = Vec::new();
    for (client, server) in parties.iter().flat_map(|c| parties.map(|s| (*c, s))) {
        for (feature, event) in Feature::ALL
            .iter()
            .flat_map(|f| Event::ALL.map(|e| (*f, e)))
        {
            cells.push(Cell {
                number: cells.len() as u16,
                client,
                server,
                feature,
                event,
            });
        }
    }
    cells
}

/// Puts the client, the server or both at the site of the event, unless the event ends that site.
fn place(cell: &mut Cell) {
    let sites = match cell.number % 3 {
        _ if cell.event.ends_site() => [Site::Paris, Site::Paris],
        0 => [Site::Paris, Site::Berlin],
        1 => [Site::Berlin, Site::Paris],
        _ => [Site::Berlin, Site::Berlin],
    };
    [cell.client.site, cell.server.site] = sites;
}
