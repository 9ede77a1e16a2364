//! Checks of a host on which weft does not run. They change nothing.

use std::net::SocketAddr;

use weft_host::config::UpConfig;
use weft_host::publish::port_holder;
use weft_host::warning::to_warning;
use weft_kernel::Host;
use weft_model::Proto;
use weft_model::control::Warning;
use weft_model::objects::Published;

use super::warning::DoctorWarning;

/// The advertised addresses, and then those of the interfaces.
pub(super) fn addresses(config: &UpConfig) -> Vec<SocketAddr> {
    let own = Host::current()
        .and_then(|host| host.addresses())
        .unwrap_or_default();
    let own = own.into_iter().map(|ip| SocketAddr::new(ip, config.port));
    config.advertise.iter().copied().chain(own).collect()
}

/// Missing kernel features and programs.
pub(super) fn missing_features() -> Vec<Warning> {
    weft_kernel::preflight()
        .into_iter()
        .map(|missing| DoctorWarning::HostLacks {
            what: missing.what.to_owned(),
            found: missing.found,
            remedy: missing.remedy,
        })
        .map(|finding| finding.to_warning())
        .collect()
}

/// Missing features that only affect performance.
pub(super) fn missing_fast_path() -> Option<Warning> {
    let why = weft_kernel::bpf_error()?.to_string();
    Some(DoctorWarning::NoFastPath { why }.to_warning())
}

/// Reasons why `weft up` would fail, or other hosts couldn't reach this one.
pub(super) fn obstacles(config: &UpConfig) -> Vec<Warning> {
    let mut found = taken_ports(config.ports());
    found.extend(refusal(config).map(|finding| finding.to_warning()));
    let closed = Host::current().and_then(|host| host.blocked_ports(&config.ports()));
    found.extend(closed.unwrap_or_default().iter().map(to_warning));
    found
}

/// Why a start would be refused because of the state directory or the address range.
fn refusal(config: &UpConfig) -> Option<DoctorWarning> {
    let why = |error| weft_host::error::one_line(&error);
    match weft_daemon::examine_state(&config.state_dir) {
        // A host with a cluster already has a range.
        Ok(true) => None,
        Ok(false) => {
            let refused = weft_daemon::examine_range(config).err()?;
            Some(DoctorWarning::RangeInUse { why: why(refused) })
        }
        Err(refused) => Some(DoctorWarning::StateUnusable { why: why(refused) }),
    }
}

pub(crate) fn taken_ports(ports: impl IntoIterator<Item = (Proto, u16)>) -> Vec<Warning> {
    ports
        .into_iter()
        .filter_map(|(proto, port)| {
            let owner = port_holder(Published::one(proto, None, port))?.owner();
            Some(DoctorWarning::PortTaken { port, proto, owner }.to_warning())
        })
        .collect()
}
