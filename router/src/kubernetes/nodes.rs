//! Kubernetes' Node objects, and the pods on this node.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use weft_kubernetes::client::{ApiClient, RequestError, escaped};

/// Annotation of a Node with the short id of its member.
pub(super) const MEMBER_ANNOTATION: &str = "weft.internal/member";

/// Identifies a Node object. A new Node of the same name has another uid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeRef {
    pub(super) name: String,
    pub(super) uid: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(from = "RawNode")]
pub(super) struct Node {
    pub(super) id: NodeRef,
    /// Short id of its member.
    pub(super) member: Option<String>,
    pub(super) is_ready: bool,
    pub(super) addresses: Vec<IpAddr>,
}

#[derive(Deserialize)]
struct RawNode {
    metadata: RawMetadata,
    #[serde(default)]
    status: RawStatus,
}

#[derive(Deserialize)]
struct RawMetadata {
    #[serde(flatten)]
    id: NodeRef,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RawStatus {
    conditions: Vec<Value>,
    addresses: Vec<Value>,
}

impl From<RawNode> for Node {
    fn from(mut raw: RawNode) -> Self {
        let mut conditions = raw.status.conditions.iter();
        let addresses = raw.status.addresses.iter();
        Self {
            id: raw.metadata.id,
            member: raw.metadata.annotations.remove(MEMBER_ANNOTATION),
            is_ready: conditions.any(|c| c["type"] == "Ready" && c["status"] == "True"),
            addresses: addresses
                .filter_map(|entry| entry["address"].as_str()?.parse().ok())
                .collect(),
        }
    }
}

/// Returns `None` if the Node does not exist.
pub(super) async fn get(api: &ApiClient, name: &str) -> Result<Option<Node>, RequestError> {
    match api.get(&format!("/api/v1/nodes/{}", escaped(name))).await {
        Err(error) if error.is(StatusCode::NOT_FOUND) => Ok(None),
        found => found.map(Some),
    }
}

/// Returns `None` without the permission, which the manifest of 0.4.0 does not give.
pub(super) async fn list(api: &ApiClient) -> Result<Option<Vec<Node>>, RequestError> {
    match api.list("/api/v1/nodes").await {
        Err(error) if error.is(StatusCode::FORBIDDEN) => Ok(None),
        found => Ok(Some(found?.items)),
    }
}

/// Sets or removes the annotation. The subresource `status` can't change a Node's spec.
pub(super) async fn annotate(
    api: &ApiClient,
    node: &Node,
    member: Option<&str>,
) -> Result<(), RequestError> {
    if node.member.as_deref() != member {
        let path = format!("/api/v1/nodes/{}/status", escaped(&node.id.name));
        let patch = json!({"metadata": {"annotations": {MEMBER_ANNOTATION: member}}});
        api.patch(&path, &patch).await?;
    }
    Ok(())
}

/// A pod with an address of the pod network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pod {
    /// `None` for a container that Kubernetes did not start.
    pub(super) namespace: Option<String>,
    pub(super) name: String,
    pub(super) ip: IpAddr,
}

impl fmt::Display for Pod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "{namespace}/{}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

pub(super) async fn pods(api: &ApiClient, node: &str) -> Result<Vec<Pod>, RequestError> {
    let selector = format!("spec.nodeName={node},status.phase!=Succeeded,status.phase!=Failed");
    let path = format!("/api/v1/pods?fieldSelector={}", escaped(&selector));
    let pods: Vec<Value> = api.list(&path).await?.items;

    let pods = pods
        .iter()
        .filter(|pod| pod["spec"]["hostNetwork"] != true)
        .filter_map(|pod| {
            Some(Pod {
                namespace: Some(pod["metadata"]["namespace"].as_str()?.to_owned()),
                name: pod["metadata"]["name"].as_str()?.to_owned(),
                ip: pod["status"]["podIP"].as_str()?.parse().ok()?,
            })
        });
    Ok(pods.collect())
}
