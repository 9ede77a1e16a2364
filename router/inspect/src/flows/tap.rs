//! Finds the interface for `weft tap`, and records its use as an event.

use weft_host::error::ApiError;
use weft_kernel::veth_name;
use weft_model::layout::{container_mac, peer_mac, vxlan_mac};
use weft_model::objects::Endpoint;
use weft_model::tap::{Tap, TapRequest};
use weft_model::view::{View, node_name};
use weft_model::{ErrorKind, command, refers_to_node};

use crate::events::{EventKind, EventLog};

/// `netns`: name of weft's network namespace.
pub fn tap(
    view: &View,
    event_log: &EventLog,
    netns: String,
    request: &TapRequest,
) -> Result<Tap, ApiError> {
    let Found { of, macs, device } = found(view, &request.of)?;
    event_log.report(&EventKind::Tapped { of: of.clone() });
    Ok(Tap {
        of,
        netns,
        macs,
        device,
    })
}

/// Frames to capture.
struct Found {
    /// Description of the container or host.
    of: String,
    macs: Vec<[u8; 6]>,
    device: Option<String>,
}

fn found(view: &View, given: &str) -> Result<Found, ApiError> {
    let containers: Vec<&Endpoint> = view
        .endpoints
        .iter()
        .filter(|e| {
            let is_named = e.is_called(given);
            e.is_workload() && (is_named || e.ip.to_string() == given || e.id.to_string() == given)
        })
        .collect();

    if let Some(own) = containers.iter().find(|e| e.node == view.me) {
        if !own.has_own_interface() {
            let text = format!(
                "the {} {given} has no interface of its own; to see its packets: tcpdump -i weft0",
                own.noun()
            );
            return Err(ApiError::new(ErrorKind::Invalid, text));
        }
        return Ok(Found {
            of: format!("{} {} at {}", own.noun(), own.called(), own.ip),
            macs: vec![container_mac(own.ip)],
            device: Some(veth_name(&own.id)),
        });
    }

    if let Some(other) = containers.first() {
        let host = node_name(view, &other.node);
        let text = format!(
            "{given} is on {host}: run weft tap there, or {} here",
            command!("weft tap {}", host)
        );
        return Err(ApiError::new(ErrorKind::Conflict, text));
    }

    let mut members = view.members.iter();
    match members.find(|m| refers_to_node(given, &m.name, &m.id.short())) {
        Some(host) if host.id != view.me => Ok(Found {
            of: format!("host {}", host.name),
            macs: vec![peer_mac(host.number), vxlan_mac(&host.id)],
            device: None,
        }),
        Some(_) => Err(ApiError::new(
            ErrorKind::Invalid,
            format!("{given} is this host: give a container or another host instead"),
        )),
        None => Err(ApiError::new(
            ErrorKind::NotFound,
            format!("there is no container or host named {given}; see: weft ps, weft peers"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use weft_model::Label;
    use weft_model::objects::Member;
    use weft_model::{AddressPlan, ClusterId, EndpointId, NodeId};

    use super::*;

    #[test]
    fn own_containers_and_other_hosts_can_be_captured() {
        let label = |text: &str| Label::parse(text).unwrap();
        let (me, other) = (NodeId([1; 32]), NodeId([2; 32]));
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new("10.32.0.0/12".parse().unwrap(), &cluster).unwrap();
        let mut view = View::empty(me, cluster, plan);
        view.members = vec![
            Member::new(me, label("h1")),
            Member::new(other, label("h2")),
        ];
        for (name, node, last) in [("web", me, 5), ("db", other, 6)] {
            let mut endpoint = Endpoint::new(EndpointId([last; 8]), node, [10, 32, 0, last].into());
            endpoint.names = vec![label(name)];
            view.endpoints.push(endpoint);
        }
        let macs = |given: &str| found(&view, given).map(|found| found.macs).ok();
        let web = Some(vec![container_mac([10, 32, 0, 5].into())]);
        assert_eq!((macs("web"), macs("10.32.0.5")), (web.clone(), web));
        assert_eq!(macs("h2").unwrap().len(), 2);
        let error = |given: &str| found(&view, given).err().unwrap().0.text;
        assert!(error("db").contains("on h2"));
        assert!(error("h1").contains("this host"));
        assert!(error("nas").contains("no container or host named"));
    }
}
