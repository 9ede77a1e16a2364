//! The rule for records of services: no other service or container has one of the record's ports.
//!
//! It ignores addresses and ranks, so it is stricter than the table.

use std::net::Ipv4Addr;
use std::sync::Arc;

use crate::Proto;
use crate::objects::{ContainerPorts, Endpoint, Service, ServiceError, ServiceSpec, Span};

impl ServiceSpec {
    /// Checks a new or changed record. `services` includes its present state, if it has one.
    pub fn check_record<'a>(
        &self,
        services: &[Arc<Service>],
        containers: impl Iterator<Item = &'a Endpoint>,
    ) -> Result<(), ServiceError> {
        self.check_published(services)?;

        let old = services.iter().find(|old| old.spec.name == self.name);
        self.check_containers(old.map(|old| &old.spec), containers)
    }

    /// Checks the record against the other services.
    pub fn check_published(&self, services: &[Arc<Service>]) -> Result<(), ServiceError> {
        let wanted = self.published_spans();
        if wanted.is_empty() {
            return Ok(());
        }

        for other in services {
            if let Some((proto, port)) = first_shared(&wanted, other.spec.each_published_span())
                && other.spec.name != self.name
            {
                let service = other.spec.name.clone();
                return Err(ServiceError::PortTaken {
                    proto,
                    port,
                    service,
                });
            }
        }
        Ok(())
    }

    /// Checks the ports that `old` lacks against the containers that are no backends.
    pub fn check_containers<'a>(
        &self,
        old: Option<&ServiceSpec>,
        containers: impl Iterator<Item = &'a Endpoint>,
    ) -> Result<(), ServiceError> {
        let before = old.map(ServiceSpec::published_spans).unwrap_or_default();
        let mut wanted = self.published_spans();
        wanted.retain(|span| !before.contains(span));
        if wanted.is_empty() {
            return Ok(());
        }

        let service = self.clone().at(Ipv4Addr::UNSPECIFIED);
        for container in containers.filter(|e| !service.selects(e)) {
            let published = container.published_ports().iter().map(ContainerPorts::span);
            if let Some((proto, port)) = first_shared(&wanted, published) {
                let container = container.called();
                return Err(ServiceError::PortOfContainer {
                    proto,
                    port,
                    container,
                });
            }
        }
        Ok(())
    }
}

fn first_shared(wanted: &[Span], others: impl IntoIterator<Item = Span>) -> Option<(Proto, u16)> {
    others.into_iter().find_map(|other| {
        let port = wanted.iter().find_map(|wanted| wanted.meets(&other))?;
        Some((other.proto, port))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Proto::Tcp;
    use crate::objects::ServicePort;
    use crate::{EndpointId, Label, NodeId};

    fn spec(name: &str, ports: &[ServicePort]) -> ServiceSpec {
        ServiceSpec::new(Label::parse(name).unwrap(), ports.to_vec())
    }

    #[test]
    fn a_port_that_a_container_publishes_is_refused() {
        let mut container =
            Endpoint::new(EndpointId([1; 8]), NodeId([1; 32]), [10, 32, 0, 1].into());
        container.names = vec![Label::parse("shop").unwrap()];
        let label = (
            crate::objects::PUBLISH_LABEL.to_owned(),
            "8080:80".to_owned(),
        );
        container.labels.extend([label]);
        let check =
            |spec: &ServiceSpec, old| spec.check_containers(old, std::iter::once(&container));
        let port = ServicePort::new(Tcp, 80).published(None, 8080);
        let web = spec("web", std::slice::from_ref(&port));
        let taken = ServiceError::PortOfContainer {
            proto: Tcp,
            port: 8080,
            container: container.called(),
        };
        assert_eq!(check(&web, None), Err(taken));
        assert_eq!(check(&web, Some(&web)), Ok(()), "published before");
        assert_eq!(check(&spec("shop", &[port]), None), Ok(()), "its own");
    }
}
