//! Checks a request to attach an external endpoint. No I/O.

use ipnet::IpNet;
use weft_core::crypto::is_sound_noise_key;
use weft_model::labels::{Labelled, Selected};
use weft_model::objects::{
    Details, Endpoint, External, ExternalRequest, LIMIT_LABELS, LimitError, MAX_NAMES,
    OutsideTarget, PublicKey, Role, TargetState, WEFT_PREFIX, default_network,
};
use weft_model::view::View;
use weft_model::{EndpointId, Label, claims, command};

/// Most external endpoints of one host.
pub(super) const MAX_EXTERNAL: usize = 256;
const MAX_SUBNETS: usize = 8;

pub(super) enum Decision {
    /// The endpoint has no id and no address yet.
    Attach(Endpoint),
    /// The endpoint is attached already, but may have other labels.
    Relabel(Endpoint),
}

/// Reason why an external endpoint can't be attached.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "this host may not publish, so it can't attach other machines; use a host that joined \
         with all rights"
    )]
    NoRight,
    #[error("the names and labels are too long; together they can have about 400 bytes")]
    TooLong,
    #[error(
        "the {noun} {name} on this host has the same name, target, subnet or key, and only labels \
         and ports can be changed; to replace it, first run: {advice}",
        advice = command!("weft detach {}", .id)
    )]
    Collision {
        noun: &'static str,
        name: Label,
        id: EndpointId,
    },
    #[error(
        "the WireGuard device {name} exists; to change only its labels and ports, add: \
         --public-key {key}; to give it a new key, first run: {advice}",
        advice = command!("weft detach {}", .name)
    )]
    OtherKey { name: Label, key: PublicKey },
    #[error("a host can attach {MAX_EXTERNAL} targets, LANs and devices; use another host")]
    HostFull,
    #[error("the key {0} is revoked; create a new one on the device")]
    RevokedKey(PublicKey),
    #[error("only a WireGuard device can do without IPv6")]
    NoDevice,
    #[error("it needs a name; add: --name NAME")]
    NoName,
    #[error("an endpoint can have at most {MAX_NAMES} names")]
    TooManyNames,
    #[error(transparent)]
    Limit(LimitError),
    #[error("{key} would have no effect: {why}")]
    UselessLabel { key: String, why: String },
    #[error("{0} is no usable public key")]
    WeakKey(PublicKey),
    #[error("a LAN has 1 to {MAX_SUBNETS} subnets")]
    SubnetCount,
    #[error(
        "{subnet} overlaps {range}, which the cluster uses; name only the subnets of the machines"
    )]
    OverlapsCluster { subnet: IpNet, range: IpNet },
    #[error(
        "{subnet} overlaps {special}, which is never routed; name only the subnets of the machines"
    )]
    NeverRouted {
        subnet: IpNet,
        special: &'static str,
    },
}

#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn decide(view: &View, request: &ExternalRequest) -> Result<Decision, Refusal> {
    if !view.may_publish(&view.me) {
        return Err(Refusal::NoRight);
    }

    let mut endpoint = Endpoint {
        names: names(request)?,
        network: request.network.clone().unwrap_or_else(default_network),
        labels: request.labels.clone().into(),
        ..Endpoint::new(EndpointId([0; 8]), view.me, view.plan.dns4())
    };
    check_target(view, &request.target)?;
    check_labels(view, &endpoint, &request.target)?;
    endpoint.set_external(Some(&request.target));
    endpoint.hide_subnets_in(view.plan.range.into());
    if request.ipv4_only && !endpoint.is_device() {
        return Err(Refusal::NoDevice);
    }

    let report_size = match endpoint.role() {
        Role::Outside(_) => TargetState::MAX_SIZE,
        Role::Host | Role::Container | Role::Lan(_) | Role::Device(_) => 0,
    };
    if !endpoint.has_room(report_size) {
        return Err(Refusal::TooLong);
    }

    if let Some(known) = view
        .own_externals()
        .find(|known| collides(known, &endpoint))
    {
        let is_same = known.names == endpoint.names
            && known.network == endpoint.network
            && request.ip.is_none_or(|ip| ip == known.ip)
            && known.outside_target() == endpoint.outside_target()
            && known.subnets() == endpoint.subnets()
            && known.device_key() == endpoint.device_key();
        if is_same {
            endpoint.id = known.id;
            endpoint.ip = known.ip;
            return Ok(Decision::Relabel(endpoint));
        }
        if endpoint.is_device()
            && known.names == endpoint.names
            && let Some(key) = known.device_key()
            && endpoint.device_key() != Some(key)
        {
            let name = known.called();
            return Err(Refusal::OtherKey { name, key });
        }
        return Err(Refusal::Collision {
            noun: known.noun(),
            name: known.called(),
            id: known.id,
        });
    }

    if view.own_externals().count() >= MAX_EXTERNAL {
        return Err(Refusal::HostFull);
    }
    Ok(Decision::Attach(endpoint))
}

/// Whether another server keeps the DNS name of a new target, because it was attached first.
pub(super) fn is_later(view: &View, target: &Endpoint) -> bool {
    let mut same = view.outside_targets().filter(|other| {
        other.shares_outside_name(target) && other.names.first() == target.names.first()
    });
    match same.next() {
        Some(same) => same.target_state().is_later,
        None => view
            .outside_targets()
            .any(|other| other.is_namesake(target)),
    }
}

fn names(request: &ExternalRequest) -> Result<Vec<Label>, Refusal> {
    match (&request.target, request.names.len()) {
        (External::Outside(OutsideTarget::Name(name)), 0) => Ok(vec![
            Label::near(name.as_str()).map_err(|_| Refusal::NoName)?,
        ]),
        (_, 0) => Err(Refusal::NoName),
        (_, 1..=MAX_NAMES) => {
            let first = request
                .names
                .iter()
                .enumerate()
                .filter(|(at, name)| !request.names[..*at].contains(name));
            Ok(first.map(|(_, name)| name.clone()).collect())
        }
        _ => Err(Refusal::TooManyNames),
    }
}

fn collides(known: &Endpoint, new: &Endpoint) -> bool {
    let overlaps = |subnet: &IpNet| known.subnets().iter().any(|other| overlap(subnet, other));
    (known.network == new.network && known.names.first() == new.names.first())
        || known.shares_outside_name(new)
        || new.subnets().iter().any(overlaps)
        || new
            .device_key()
            .is_some_and(|key| known.device_key() == Some(key))
}

fn overlap(one: &IpNet, other: &IpNet) -> bool {
    one.contains(other) || other.contains(one)
}

fn check_labels(view: &View, endpoint: &Endpoint, target: &External) -> Result<(), Refusal> {
    if let Some(error) = endpoint.limit_error() {
        return Err(Refusal::Limit(error.clone()));
    }

    let details = Details {
        labels: endpoint.labels.to_map(),
        ..Details::default()
    };
    let mut ignored = Labelled {
        view,
        endpoint,
        details: &details,
        is_of_docker: false,
    }
    .ignored(&Selected::default());

    for key in endpoint
        .labels
        .keys()
        .filter(|key| key.starts_with(WEFT_PREFIX))
    {
        let is_limit = LIMIT_LABELS.contains(&key.as_str());
        let why = match target {
            External::Wireguard(_) if key.ends_with("multicast") => {
                "a WireGuard device has no multicast"
            }
            External::Lan(_) | External::Outside(_) if is_limit => {
                "only containers and WireGuard devices have limits"
            }
            External::Lan(_) => "a LAN accepts no connections",
            External::Outside(_) | External::Wireguard(_) => continue,
        };
        ignored.insert(key.clone(), why.to_owned());
    }

    match ignored.pop_first() {
        Some((key, why)) => Err(Refusal::UselessLabel { key, why }),
        None => Ok(()),
    }
}

fn check_target(view: &View, target: &External) -> Result<(), Refusal> {
    match target {
        External::Wireguard(key) if !is_sound_noise_key(&key.0) => Err(Refusal::WeakKey(*key)),
        External::Wireguard(key) if view.revoked_keys.contains(key) => {
            Err(Refusal::RevokedKey(*key))
        }
        External::Lan(subnets) if !(1..=MAX_SUBNETS).contains(&subnets.len()) => {
            Err(Refusal::SubnetCount)
        }
        External::Lan(subnets) => subnets
            .iter()
            .try_for_each(|subnet| check_subnet(view, subnet)),
        External::Outside(_) | External::Wireguard(_) => Ok(()),
    }
}

pub(super) fn check_subnet(view: &View, subnet: &IpNet) -> Result<(), Refusal> {
    let claimed = claims::claimed(view).into_iter().map(IpNet::from);
    for range in claimed.chain([view.plan.range6().into()]) {
        if overlap(subnet, &range) {
            return Err(Refusal::OverlapsCluster {
                subnet: *subnet,
                range,
            });
        }
    }

    let special = [
        "0.0.0.0/8",
        "127.0.0.0/8",
        "169.254.0.0/16",
        "224.0.0.0/3",
        "::/8",
        "fe80::/10",
        "ff00::/8",
    ];
    match special.into_iter().find(|special| {
        special
            .parse()
            .is_ok_and(|special| overlap(subnet, &special))
    }) {
        Some(special) => Err(Refusal::NeverRouted {
            subnet: *subnet,
            special,
        }),
        None => Ok(()),
    }
}
