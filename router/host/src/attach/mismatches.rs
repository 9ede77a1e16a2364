//! Finds endpoints, attachments and interfaces that don't match.

use std::collections::BTreeSet;

use weft_life::{Attachment, Attachments};
use weft_model::EndpointId;
use weft_model::objects::{Endpoint, Role};
use weft_model::view::View;

/// Endpoints of this host without an attachment, including those that are being attached.
#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn orphans(view: &View, attachments: &Attachments) -> Vec<EndpointId> {
    let stored: BTreeSet<EndpointId> = attachments.ids().collect();
    let attached = view.own_endpoints().filter(|e| match e.role() {
        Role::Container => true,
        // The record is their only state.
        Role::Host | Role::Outside(_) | Role::Lan(_) | Role::Device(_) => false,
    });
    attached
        .map(|e| e.id)
        .filter(|id| !stored.contains(id))
        .collect()
}

/// Attachments whose interfaces are missing.
pub(super) fn vanished(attachments: &Attachments, veths: &BTreeSet<String>) -> Vec<EndpointId> {
    attachments
        .ids()
        .filter(|id| !veths.contains(&weft_kernel::veth_name(id)))
        .collect()
}

/// Attachments whose endpoints have a new address.
pub(super) fn moved(view: &View, attachments: &Attachments) -> Vec<(Attachment, Endpoint)> {
    attachments
        .all()
        .filter_map(|attachment| {
            let id = attachment.attached.id;
            let endpoint = view.endpoints.iter().find(|endpoint| endpoint.id == id)?;
            (endpoint.ip != attachment.attached.ip).then(|| (attachment.clone(), endpoint.clone()))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use weft_model::{AddressPlan, ClusterId, Label, NodeId};

    use super::*;
    use weft_model::objects::EndpointKind;

    const ME: NodeId = NodeId([0; 32]);

    fn attachment() -> Attachment {
        let row = include_str!("../../../../tests/vectors/0.1.0/attachment.json");
        serde_json::from_str(row).unwrap()
    }

    fn attachments() -> Attachments {
        let mut attachments = Attachments::default();
        attachments.insert(attachment());
        attachments
    }

    fn endpoint(id: EndpointId, node: NodeId, ip: Ipv4Addr) -> Endpoint {
        Endpoint {
            id,
            node,
            kind: EndpointKind::Container,
            names: Vec::new(),
            network: Label::parse("default").unwrap(),
            ip,
            labels: Default::default(),
            is_spare: false,
        }
    }

    fn view(endpoints: Vec<Endpoint>) -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new("10.32.0.0/12".parse().unwrap(), &cluster).unwrap();
        View {
            endpoints,
            ..View::empty(ME, cluster, plan)
        }
    }

    #[test]
    fn orphan_is_a_local_container_without_attachment() {
        let known = attachment().attached;
        let ip = [10, 32, 0, 9].into();
        let (here, there) = (EndpointId([1; 8]), EndpointId([2; 8]));
        let host = Endpoint {
            kind: EndpointKind::Host,
            ..endpoint(EndpointId([3; 8]), ME, ip)
        };
        let view = view(vec![
            endpoint(known.id, ME, known.ip),
            endpoint(here, ME, ip),
            endpoint(there, NodeId([9; 32]), ip),
            host,
        ]);
        assert_eq!(orphans(&view, &attachments()), [here]);
    }

    #[test]
    fn attachment_without_interface_has_vanished() {
        let id = attachment().attached.id;
        let veths = BTreeSet::from([weft_kernel::veth_name(&id)]);
        assert_eq!(vanished(&attachments(), &veths), []);
        assert_eq!(vanished(&attachments(), &BTreeSet::new()), [id]);
    }

    #[test]
    fn attachment_follows_its_endpoints_address() {
        let known = attachment().attached;
        let same = view(vec![endpoint(known.id, ME, known.ip)]);
        assert_eq!(moved(&same, &attachments()), []);
        let other = endpoint(known.id, ME, [10, 32, 0, 99].into());
        let found = moved(&view(vec![other.clone()]), &attachments());
        assert_eq!(found, [(attachment(), other)]);
    }
}
