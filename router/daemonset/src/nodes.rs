//! Kubernetes' Node objects, and the pods on this node.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::time::SystemTime;

use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use weft_kubernetes::client::{ApiClient, RequestError, escaped};

/// Annotation of a Node with the short id of its member.
pub(super) const MEMBER_ANNOTATION: &str = "weft.internal/member";
const NETWORK_UNAVAILABLE: &str = "NetworkUnavailable";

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
    /// It has the condition `NetworkUnavailable`, so no pod is scheduled on it.
    pub(super) lacks_network: bool,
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
        let has = |condition: &str| {
            let mut conditions = raw.status.conditions.iter();
            conditions.any(|c| c["type"] == condition && c["status"] == "True")
        };
        let addresses = raw.status.addresses.iter();
        Self {
            id: raw.metadata.id,
            member: raw.metadata.annotations.remove(MEMBER_ANNOTATION),
            is_ready: has("Ready"),
            lacks_network: has(NETWORK_UNAVAILABLE),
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
        let patch = json!({"metadata": {"annotations": {MEMBER_ANNOTATION: member}}});
        api.patch(&status_path(node), &patch).await?;
    }
    Ok(())
}

/// Clears the condition `NetworkUnavailable`. Calico sets it when it stops, and kubelet leaves it to
/// the pod network.
pub(super) async fn set_network_available(
    api: &ApiClient,
    node: &Node,
) -> Result<(), RequestError> {
    if node.lacks_network {
        let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let condition = json!({
            "type": NETWORK_UNAVAILABLE,
            "status": "False",
            "reason": "WeftIsUp",
            "message": "weft is running on this node",
            "lastHeartbeatTime": now,
            "lastTransitionTime": now,
        });
        let patch = json!({"status": {"conditions": [condition]}});
        api.patch_lists(&status_path(node), &patch).await?;
    }
    Ok(())
}

fn status_path(node: &Node) -> String {
    format!("/api/v1/nodes/{}/status", escaped(&node.id.name))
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

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    fn node(status: &str) -> Node {
        let conditions = json!([{"type": "NetworkUnavailable", "status": status}]);
        let metadata = json!({"name": "n0", "uid": "first"});
        let node = json!({"metadata": metadata, "status": {"conditions": conditions}});
        serde_json::from_value(node).unwrap()
    }

    #[tokio::test]
    async fn network_unavailable_is_cleared_without_replacing_other_conditions() {
        let account = tempfile::tempdir().unwrap();
        let api = ApiClient::new(account.path());
        // A request would fail, because the server's address is missing.
        set_network_available(&api, &node("False")).await.unwrap();

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::fs::write(account.path().join("server"), url).unwrap();
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"]}}") {
                request.push(stream.read_u8().await.unwrap());
            }
            let answer = b"HTTP/1.1 200 OK\r\n\r\n{}";
            stream.write_all(answer).await.unwrap();
            String::from_utf8(request).unwrap()
        });

        let marked = node("True");
        assert!(marked.lacks_network);
        set_network_available(&api, &marked).await.unwrap();
        let request = server.await.unwrap();
        let (head, body) = request.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("PATCH /api/v1/nodes/n0/status "), "{head}");
        assert!(head.contains("strategic-merge-patch+json"), "{head}");
        let patch: Value = serde_json::from_str(body).unwrap();
        let condition = &patch["status"]["conditions"][0];
        assert_eq!(condition["type"], "NetworkUnavailable");
        assert_eq!(condition["status"], "False");
    }
}
