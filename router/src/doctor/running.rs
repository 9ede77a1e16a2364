//! Findings from a running daemon.

use std::net::IpAddr;

use weft_host::rows::describe_path;
use weft_host::system::lookup;
use weft_model::control::{PeerRow, Status, Warning};
use weft_model::objects::Liveness;
use weft_model::ports::firewall::Access;
use weft_model::ports::rows::PortList;

use super::warning::DoctorWarning;

pub(super) fn findings(status: &Status, peers: &[PeerRow]) -> Vec<Warning> {
    let mut all = status.warning_details.clone();
    if has_warning(status, "removed") {
        // All other findings are consequences of the removal.
        all.retain(|found| found.code == "removed");
        return all;
    }

    // If no node answers, the problem is most likely this host.
    let peers = if has_warning(status, "cut-off") || has_warning(status, "restore-unconfirmed") {
        &[]
    } else {
        peers
    };
    // Replaced below by findings that include the addresses that were tried.
    all.retain(|found| found.code != "host-down");
    all.extend(seen(status, peers).iter().map(DoctorWarning::to_warning));

    // The firewall would drop the test's query, but it does not see those of containers.
    if !has_warning(status, "output-dropped") {
        all.extend(names(status).map(|finding| finding.to_warning()));
    }
    all
}

/// Returns notes on the ports that the rules for incoming traffic restrict, or may restrict.
pub(super) fn restricted_ports(own: &PortList) -> Vec<Warning> {
    let mut notes = Vec::new();
    for row in &own.ports {
        for (_, verdict) in row.verdicts() {
            // The daemon reports the rules for forwarded traffic.
            if verdict.allow.is_some() || verdict.main() == Access::Unknown {
                let of = &row.publication;
                let note = DoctorWarning::PortRestricted {
                    ports: of.ports.at(of.address).to_string(),
                    verdict: verdict.clone(),
                };
                let remedy = verdict.allow.clone();
                notes.push(Warning {
                    remedy,
                    ..note.to_warning()
                });
            }
        }
    }
    notes
}

fn has_warning(status: &Status, code: &str) -> bool {
    status
        .warning_details
        .iter()
        .any(|warning| warning.code == code)
}

/// Findings from the status and the list of peers.
fn seen(status: &Status, peers: &[PeerRow]) -> Vec<DoctorWarning> {
    let mut found = Vec::new();
    if status.version != env!("CARGO_PKG_VERSION") {
        found.push(DoctorWarning::RestartPending {
            runs: status.version.clone(),
        });
    }

    let down = peers
        .iter()
        .filter(|peer| peer.liveness == Liveness::Down && !peer.too_old);
    found.extend(down.map(|peer| DoctorWarning::PeerDown {
        node: peer.name.clone(),
        tried: peer.paths.iter().map(describe_path).collect(),
    }));
    found
}

/// Tests the name server with this host's own name, which always exists.
fn names(status: &Status) -> Option<DoctorWarning> {
    let name = format!("{}.node.weft.internal", status.name);
    let why = match lookup::ask(IpAddr::V4(status.dns), &name) {
        Ok(Some(_)) => return None,
        Ok(None) => format!("the name server at {} has no entry for {name}", status.dns),
        Err(error) => weft_host::error::one_line(&error),
    };
    Some(DoctorWarning::NamesSilent { why })
}
