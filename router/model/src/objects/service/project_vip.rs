//! The virtual IP of a Compose service with `endpoint_mode: vip`, in one of its networks. It is
//! stored as a service with all ports.
//!
//! INVARIANT: no endpoint has the labels of its selector. So versions before 0.7.0, which would
//! open the service to all networks, find no backend for it.

use super::{ServicePort, ServiceSpec};
use crate::objects::{Endpoint, Labels, PROJECT_LABEL, compose_network, query_name};
use crate::text::plain;
use crate::{NetworkName, Proto};

/// Key in the selector with the name of the Compose service, as by [`query_name`].
const NAME_KEY: &str = "weft.vip";
/// Key in the selector with the network of the backends and of the clients.
const NETWORK_KEY: &str = "weft.vip.network";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProjectVip<'a> {
    pub project: &'a str,
    /// As by [`query_name`].
    pub name: &'a str,
    pub network: &'a str,
}

impl ProjectVip<'_> {
    /// Returns the service for a Compose service in a network. It is equal on all hosts.
    pub fn spec(project: &str, service: &str, network: &NetworkName) -> ServiceSpec {
        let name = query_name(service);
        let selector = [
            (PROJECT_LABEL, project),
            (NAME_KEY, &name),
            (NETWORK_KEY, network.as_str()),
        ];
        let selector: Labels = selector
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();

        let ports =
            [Proto::Tcp, Proto::Udp].map(|proto| ServicePort::new(proto, 1).times(u16::MAX));
        let hashed = compose_network(&format!("{project}.{name}.{network}"));
        ServiceSpec {
            selector,
            ..ServiceSpec::new(hashed, ports.into())
        }
    }

    pub(super) fn selects(&self, endpoint: &Endpoint) -> bool {
        endpoint.network.as_str() == self.network
            && endpoint.project() == Some(self.project)
            && endpoint.has_name(self.name)
    }
}

impl ServiceSpec {
    /// Returns the name for messages. That of a Compose service's virtual IP is generated.
    pub fn shown_name(&self) -> String {
        match self.project_vip() {
            Some(vip) => plain(format!("{}/{}", vip.project, vip.name)),
            None => self.name.to_string(),
        }
    }

    /// Returns the Compose service whose virtual IP this is.
    pub fn project_vip(&self) -> Option<ProjectVip<'_>> {
        Some(ProjectVip {
            name: self.selector.get(NAME_KEY)?,
            network: self.selector.get(NETWORK_KEY)?,
            project: self.selector.get(PROJECT_LABEL)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EndpointId, Label, NodeId};

    #[test]
    fn only_the_project_s_containers_in_one_network_are_backends() {
        let network = compose_network("shop_default");
        let spec = ProjectVip::spec("shop", "Web_App", &network);
        assert_eq!(spec.check(), Ok(()));
        let service = spec.at([10, 47, 0, 2].into());

        let container = |project: &str, network: &NetworkName| Endpoint {
            names: vec![Label::parse("web-app").unwrap()],
            network: network.clone(),
            labels: Labels::from([(PROJECT_LABEL.to_owned(), project.to_owned())]).into(),
            ..Endpoint::new(EndpointId([1; 8]), NodeId([1; 32]), [10, 32, 0, 1].into())
        };
        assert!(service.selects(&container("shop", &network)));
        assert!(!service.selects(&container("blog", &network)));
        assert!(!service.selects(&container("shop", &compose_network("shop_back"))));
    }
}
