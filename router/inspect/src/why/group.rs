//! Explains which containers get packets to a multicast group or the broadcast address. No I/O.

use std::net::IpAddr;

use weft_model::diagnostics::{Why, WhyRequest};
use weft_model::multicast::{Destination, containers, receivers};
use weft_model::objects::{Endpoint, is_group};
use weft_model::reach::Traffic;
use weft_model::view::{View, node_name};
use weft_model::{Proto, command};

use super::fault::Fault;
use super::parties::{self, Sender};
use super::stage::Stage;
use super::trace::{self, CLUSTER};
use super::verdict::{Question, verdict};

/// Answers a question about a group. Returns `None` if it is about something else.
pub(super) fn explain(view: &View, request: &WhyRequest) -> Option<Why> {
    let group: IpAddr = request.to.parse().ok()?;
    let proto = request.proto.unwrap_or(Proto::Udp);
    let traffic = match request.port {
        Some(port) => Traffic::Port(proto, port),
        None => Traffic::Echo,
    };
    let question = Question {
        from: request.from.clone(),
        to: trace::with_port(&request.to, traffic),
    };

    let sender = match parties::sender(view, &request.from) {
        Ok(Sender::Endpoint(from)) if from.is_workload() => from,
        Ok(_) => return None,
        Err(fault) => {
            let step = fault.at(Stage::Name, CLUSTER);
            return Some(verdict(&question, vec![step], None, None));
        }
    };
    if !is_group(group) {
        return None;
    }

    Some(match reached(view, sender, group, traffic) {
        Ok(members) => {
            let Question { from, to } = &question;
            let text = format!("packets from {from} to {to} reach {members}");
            Why {
                works: true,
                fault: None,
                place: None,
                since: None,
                repair: None,
                repair_by: None,
                rtt_ms: None,
                steps: vec![Stage::Reach.fine(CLUSTER, format!("members: {members}"))],
                text,
            }
        }
        Err(fault) => verdict(&question, vec![fault.at(Stage::Reach, CLUSTER)], None, None),
    })
}

/// Returns the receivers in words.
fn reached(view: &View, from: &Endpoint, group: IpAddr, traffic: Traffic) -> Result<String, Fault> {
    let network = from.network.clone();
    let has_multicast = view.network(network.as_str()).is_some_and(|n| n.multicast);
    if !has_multicast {
        return Err(Fault::MulticastOff { network });
    }

    let to = Destination::Group(group);
    let reached = receivers(view, from, to, Some(traffic)).reached;
    if !reached.is_empty() {
        let names: Vec<String> = reached
            .iter()
            .map(|to| format!("{} on {}", to.called(), node_name(view, &to.node)))
            .collect();
        return Ok(names.join(", "));
    }

    let mut members = containers(view, &from.network)
        .filter(|to| to.id != from.id && to.groups().has(group))
        .peekable();
    let Some(first) = members.peek().copied() else {
        return Err(Fault::NoMember { group, network });
    };

    let to = trace::with_port(first.called().as_str(), traffic);
    let repair = Some(command!("weft policy allow {} {}", from.called(), to).to_string());
    Err(Fault::Policy { network, repair })
}
