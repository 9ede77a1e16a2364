//! Binds DNS names to addresses.

use std::net::IpAddr;

use crate::catalog::Written;
use crate::node::io::CommandError;
use crate::node::replica::Replica;
use weft_model::objects::{BoundName, Kind, MAX_ADDRESSES, NameSpec, label_key};
use weft_model::{ErrorKind, WallMicros};

pub(in crate::node) fn add_name(
    spec: &NameSpec,
    time: WallMicros,
    replica: &mut Replica,
) -> Result<Written, CommandError> {
    if let Some(holder) = holder_of(&spec.name, replica) {
        let text = format!(
            "the name \"{}\" already belongs to {holder}; choose another name, or remove the \
             holder first",
            spec.name
        );
        return Err(CommandError::conflict(text));
    }

    let mut ips = replica.catalog.addresses_of(&spec.name);
    if !ips.contains(&spec.ip) {
        ips.push(spec.ip);
    }
    if ips.len() > MAX_ADDRESSES {
        let text = format!(
            "{} already has {MAX_ADDRESSES} addresses, the most that a name can have",
            spec.name
        );
        return Err(CommandError::new(ErrorKind::Invalid, text));
    }

    Ok(replica.catalog.bind(&spec.name, &ips, &replica.me, time)?)
}

/// Unbinds a name from `ip`, or without one from all addresses.
pub(in crate::node) fn remove_name(
    name: &BoundName,
    ip: Option<IpAddr>,
    time: WallMicros,
    replica: &mut Replica,
) -> Result<Written, CommandError> {
    let mut ips = replica.catalog.addresses_of(name);
    if ips.is_empty() {
        return Err(CommandError::no_such("name", name));
    }

    match ip {
        None => ips.clear(),
        Some(ip) if ips.contains(&ip) => ips.retain(|bound| *bound != ip),
        Some(ip) => {
            let text = format!("{name} is not bound to {ip}; see: weft dns ls");
            return Err(CommandError::new(ErrorKind::NotFound, text));
        }
    }
    Ok(replica.catalog.bind(name, &ips, &replica.me, time)?)
}

/// Kind of object that already has this name, if any.
fn holder_of(name: &BoundName, replica: &Replica) -> Option<&'static str> {
    let label = name.label()?;
    let service = replica
        .catalog
        .shared_object(Kind::SERVICE, &label_key(&label));
    if service.is_some() {
        return Some("a service");
    }

    let is_taken = replica.catalog.is_endpoint_name(&label);
    is_taken.then_some("an endpoint")
}
