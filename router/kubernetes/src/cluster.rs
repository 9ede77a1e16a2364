//! This host's copy of the pods, namespaces and policies of the Kubernetes cluster. No I/O.

mod policy;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use serde::de::DeserializeOwned;
use weft_model::PodId;
use weft_model::isolation::Port;
use weft_model::objects::Labels;

pub(crate) use self::policy::{Namespaces, PeerRule, PodQuery, Policy, PortRule};
use crate::objects::{Metadata, NamespaceObject, PodObject, PolicyObject};

#[derive(Debug, Default)]
pub(crate) struct Cluster {
    /// Without those that have ended or use their node's network: no policy selects them.
    pub(crate) pods: BTreeMap<PodId, Pod>,
    pub(crate) namespaces: BTreeMap<String, Namespace>,
    /// By namespace and name.
    pub(crate) policies: BTreeMap<(String, String), Policy>,
}

impl Cluster {
    /// Returns the policies of a namespace with their names.
    pub(crate) fn policies_in(&self, namespace: &str) -> impl Iterator<Item = (&str, &Policy)> {
        self.policies
            .range((namespace.to_owned(), String::new())..)
            .take_while(move |((own, _), _)| own == namespace)
            .map(|((_, name), policy)| (name.as_str(), policy))
    }
}

/// A kind of object in the [`Cluster`].
pub(crate) trait Resource: PartialEq + Send + Sized + 'static {
    /// Path of the collection in the API.
    const PATH: &str;
    type Object: DeserializeOwned + Send;
    type Key: Ord + Send;

    fn metadata(object: &Self::Object) -> &Metadata;
    fn key(metadata: &Metadata) -> Self::Key;
    /// Returns `None` for an object that the cluster leaves out.
    fn read(object: Self::Object) -> Option<Self>;
    fn all(cluster: &mut Cluster) -> &mut BTreeMap<Self::Key, Self>;
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Pod {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) labels: Labels,
    pub(crate) named_ports: Vec<(String, Port)>,
    /// Appears only after the pod has started.
    pub(crate) address: Option<Ipv4Addr>,
}

impl Resource for Pod {
    const PATH: &str = "/api/v1/pods";
    type Object = PodObject;
    type Key = PodId;

    fn metadata(object: &PodObject) -> &Metadata {
        &object.metadata
    }

    fn key(metadata: &Metadata) -> PodId {
        PodId::new(&metadata.namespace, metadata.kubelet_uid())
    }

    fn read(object: PodObject) -> Option<Self> {
        let PodObject {
            metadata,
            spec,
            status,
        } = object;
        if spec.host_network || matches!(status.phase.as_str(), "Succeeded" | "Failed") {
            return None;
        }

        let sidecars = spec.init_containers.into_iter();
        let sidecars = sidecars.filter(|container| container.restart_policy == "Always");
        let mut named_ports = Vec::new();
        for container in spec.containers.into_iter().chain(sidecars) {
            for port in container.ports {
                if let Some(transport) = port.protocol.transport()
                    && !port.name.is_empty()
                {
                    let number = port.container_port;
                    named_ports.push((port.name, Port { transport, number }));
                }
            }
        }

        let address = status.pod_ips.iter().find_map(|one| match one.ip()? {
            IpAddr::V4(ip) => Some(ip),
            IpAddr::V6(_) => None,
        });
        Some(Self {
            namespace: metadata.namespace,
            name: metadata.name,
            labels: metadata.labels,
            named_ports,
            address,
        })
    }

    fn all(cluster: &mut Cluster) -> &mut BTreeMap<PodId, Self> {
        &mut cluster.pods
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Namespace {
    pub(crate) labels: Labels,
}

impl Resource for Namespace {
    const PATH: &str = "/api/v1/namespaces";
    type Object = NamespaceObject;
    type Key = String;

    fn metadata(object: &NamespaceObject) -> &Metadata {
        &object.metadata
    }

    fn key(metadata: &Metadata) -> String {
        metadata.name.clone()
    }

    fn read(object: NamespaceObject) -> Option<Self> {
        let labels = object.metadata.labels;
        Some(Self { labels })
    }

    fn all(cluster: &mut Cluster) -> &mut BTreeMap<String, Self> {
        &mut cluster.namespaces
    }
}

impl Resource for Policy {
    const PATH: &str = "/apis/networking.k8s.io/v1/networkpolicies";
    type Object = PolicyObject;
    type Key = (String, String);

    fn metadata(object: &PolicyObject) -> &Metadata {
        &object.metadata
    }

    fn key(metadata: &Metadata) -> (String, String) {
        (metadata.namespace.clone(), metadata.name.clone())
    }

    fn read(object: PolicyObject) -> Option<Self> {
        Some(Self::new(object))
    }

    fn all(cluster: &mut Cluster) -> &mut BTreeMap<(String, String), Self> {
        &mut cluster.policies
    }
}
