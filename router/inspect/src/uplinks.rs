//! Detects a failed uplink on a host that has several: its link is up, but its provider forwards
//! nothing.

use std::net::IpAddr;

use weft_host::warning::DaemonWarning;
use weft_model::path::{Path, PathInfo, PathState};
use weft_model::view::PeerView;

/// Reports that no host answers on the main uplink any more.
pub fn failed(peers: &[PeerView]) -> Option<DaemonWarning> {
    let with_session = peers.iter().filter(|peer| peer.carrier.is_some());
    let mut spares = with_session.map(|peer| replaced_by(&peer.paths));
    let spare = spares.next()??;
    spares
        .all(|other| other.is_some())
        .then_some(DaemonWarning::UplinkFailed { spare })
}

/// Source address of the path in use, if paths from the address that the kernel would choose
/// answered before and don't now.
fn replaced_by(paths: &[PathInfo]) -> Option<IpAddr> {
    let spare = paths.iter().find(|known| known.in_use)?.path.source()?;

    let mut main = paths
        .iter()
        .filter(|known| is_proven_main_path(known))
        .peekable();
    main.peek()?;
    main.all(|known| known.state == PathState::Silent)
        .then_some(spare)
}

fn is_proven_main_path(known: &PathInfo) -> bool {
    matches!(known.path, Path::Direct(_)) && known.path.source().is_none() && known.answered
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_model::underlay::UnderlayAddr;

    fn path(source: Option<&str>, state: PathState) -> PathInfo {
        let to = "203.0.113.7:6783".parse().unwrap();
        let addr = match source {
            Some(source) => UnderlayAddr::UdpFrom(source.parse().unwrap(), to),
            None => UnderlayAddr::Udp(to),
        };
        PathInfo {
            path: Path::Direct(addr),
            in_use: state == PathState::Taken,
            rtt_micros: None,
            unanswered: 0,
            answered: true,
            loss_percent: None,
            mtu: None,
            state,
        }
    }

    #[test]
    fn an_uplink_has_failed_once_all_hosts_are_reached_by_another_one_only() {
        let spare = || path(Some("192.0.2.9"), PathState::Taken);
        let moved = [path(None, PathState::Silent), spare()];
        assert_eq!(replaced_by(&moved), Some("192.0.2.9".parse().unwrap()));
        assert_eq!(
            replaced_by(&[path(None, PathState::NotFaster), spare()]),
            None
        );
        assert_eq!(replaced_by(&[path(None, PathState::Taken)]), None);
        assert_eq!(replaced_by(&[spare()]), None, "a floating address");
    }
}
