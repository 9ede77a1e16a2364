//! Examines the path between a gateway and its external endpoint. Test packets for the rest of the
//! path begin at the gateway.

use std::net::IpAddr;

use weft_host::external::Externals;
use weft_host::system::probe::{self, Outcome};
use weft_model::diagnostics::Step;
use weft_model::objects::{Endpoint, Role};
use weft_model::reach::Traffic;
use weft_model::view::View;

use super::fault::Fault;
use super::parties::place;
use super::stage::Stage;
use super::trace::with_port;

/// Checks the session of a WireGuard device. Returns `None` for other endpoints.
pub(super) fn device(externals: &Externals, view: &View, endpoint: &Endpoint) -> Option<Step> {
    if !endpoint.is_device() {
        return None;
    }

    let state = externals.device(&endpoint.id);
    let why = match state.map(|state| state.path.zip(state.handshake_age)) {
        Ok(Some((path, age))) => {
            let text = format!(
                "WireGuard handshake with {} {} s ago; test packets begin at its gateway",
                path.to,
                age.as_secs()
            );
            return Some(Stage::Interface.fine(place(view, endpoint), text));
        }
        Ok(None) => format!(
            "the device is not connected: its tunnel is off, or its UDP packets don't reach {}",
            externals
                .address(view)
                .unwrap_or_else(|| "this host".to_owned())
        ),
        Err(error) => error.to_string(),
    };
    Some(Fault::DeviceOffline { why }.at(Stage::Interface, place(view, endpoint)))
}

/// Returns a fault if the endpoint has no address of the IP version of `to`.
pub(super) fn ip_version(view: &View, endpoint: &Endpoint, to: IpAddr) -> Option<Step> {
    if !endpoint.lacks_version_of(to) {
        return None;
    }

    let version = if to.is_ipv4() { 4 } else { 6 };
    let why = format!("it has no IPv{version} address, and weft doesn't translate IP versions");
    Some(Fault::ExternalLimit { why }.at(Stage::Listener, place(view, endpoint)))
}

/// Sends a test to the real address of an outside target. Returns `None` for other endpoints.
#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn target(view: &View, endpoint: &Endpoint, traffic: Traffic) -> Option<Step> {
    let state = match endpoint.role() {
        Role::Outside(server) => &server.state,
        Role::Host | Role::Container | Role::Lan(_) | Role::Device(_) => return None,
    };

    let fault = |why| Fault::TargetUnreachable { why }.at(Stage::Listener, place(view, endpoint));
    let Some(ip) = state.addresses.first() else {
        return state.failure.clone().map(fault);
    };

    let to = with_port(&ip.to_string(), traffic);
    Some(match probe::ask(*ip, traffic) {
        Outcome::Answered(_) | Outcome::Taken => {
            Stage::Listener.fine(place(view, endpoint), format!("forwarded to {to}"))
        }
        Outcome::Refused => fault(format!("{to} refuses the connection")),
        Outcome::Silent => fault(format!("no reply from {to}")),
        Outcome::Unreachable(why) => fault(format!("{to}: {why}")),
    })
}
