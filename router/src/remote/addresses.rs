//! Addresses at which the hosts of `weft up --on` may reach each other. A machine in a cloud does
//! not know its public address, but the user's `ssh` does. These are only candidates: an address
//! counts once a handshake has succeeded there.

use std::net::{IpAddr, SocketAddr};

use weft_host::config::typed::can_be_reached;
use weft_host::config::{DEFAULT_PORT, via};
use weft_model::control::{MAX_CALLED, Via};
use weft_model::public::is_public;
use weft_model::underlay::of_each_scope;

use super::host::Host;
use super::shell::Shell;

/// Carries the values of `weft up --via`.
pub(crate) const VIA_VARIABLE: &str = "WEFT_VIA";
/// Carries the values of `weft token --for`.
pub(crate) const FOR_VARIABLE: &str = "WEFT_TOKEN_FOR";

/// Returns the addresses of a host's SSH connection: where `ssh` goes, and where it arrives.
pub(super) fn of_login(host: &Host<'_>) -> Vec<IpAddr> {
    let name = match &host.shell {
        Shell::Remote(connection) => connection.host_name(),
        Shell::Local(_) => None,
    };
    // Only a jump host may be able to resolve the name.
    let found = name.and_then(|name| via::addresses(&name, DEFAULT_PORT).ok());
    let dialled = found.into_iter().flatten().map(|addr| addr.ip());
    let arrived = host.login_address.filter(|ip| can_be_reached(*ip));
    unique(dialled.chain(arrived))
}

/// Returns where to call a new host. `own` has the addresses that the host knows, and `port` is the
/// one that the user has given.
pub(super) fn to_call(
    login: &[IpAddr],
    own: &[SocketAddr],
    port: Option<u16>,
    advertised: &[SocketAddr],
    via: &[String],
) -> Vec<SocketAddr> {
    let configured = own.last().map_or(DEFAULT_PORT, SocketAddr::port);
    let port = port.unwrap_or(configured);
    let own = own.iter().map(|addr| match addr.port() == configured {
        true => SocketAddr::new(addr.ip(), port),
        false => *addr,
    });
    let given = given(via, port).into_iter().map(|via| via.at);
    let given = advertised.iter().copied().chain(given);
    let login = login.iter().map(|ip| SocketAddr::new(*ip, port));
    of_each_scope(&unique(given.chain(login).chain(own)), MAX_CALLED)
}

/// Reads the values of `--via`, which were checked before, with a default port.
pub(super) fn given(via: &[String], port: u16) -> Vec<Via> {
    via::of_members(via, port).unwrap_or_default()
}

pub(super) fn has_public_ipv4(addresses: impl IntoIterator<Item = IpAddr>) -> bool {
    addresses
        .into_iter()
        .any(|ip| ip.is_ipv4() && is_public(ip))
}

pub(super) fn via_variable(via: &[Via]) -> String {
    let values = via.iter().map(|Via { member, at }| match member {
        Some(id) => format!("{id}={at}"),
        None => at.to_string(),
    });
    format!("{VIA_VARIABLE}={}", values.collect::<Vec<_>>().join(","))
}

pub(super) fn for_variable(called: &[SocketAddr]) -> String {
    let values: Vec<String> = called.iter().map(ToString::to_string).collect();
    format!("{FOR_VARIABLE}={}", values.join(","))
}

fn unique<T: PartialEq>(all: impl Iterator<Item = T>) -> Vec<T> {
    let mut unique = Vec::new();
    for one in all {
        if !unique.contains(&one) {
            unique.push(one);
        }
    }
    unique
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_host_is_called_at_its_own_port() {
        let login = ["192.0.2.7", "172.20.0.5"].map(|ip| ip.parse().unwrap());
        let own = ["198.51.100.1:40000", "172.20.0.5:7000"].map(|at| at.parse().unwrap());
        let called = |port| for_variable(&to_call(&login, &own, port, &[], &[]));
        assert_eq!(
            called(None),
            "WEFT_TOKEN_FOR=192.0.2.7:7000,172.20.0.5:7000,198.51.100.1:40000"
        );
        assert_eq!(
            called(Some(9)),
            "WEFT_TOKEN_FOR=192.0.2.7:9,172.20.0.5:9,198.51.100.1:40000"
        );
    }
}
