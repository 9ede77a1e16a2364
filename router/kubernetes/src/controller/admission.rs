//! Holds back a new pod until its rules are known, so that it is isolated before its first packet.

use std::time::Duration;

use tokio::task::block_in_place;
use weft_host::error::ApiError;
use weft_model::PodId;
use weft_model::objects::{AttachRequest, POD_LABEL, POD_NAMESPACE_LABEL, POD_UID_LABEL};
use weft_model::{ErrorKind, Label};

use super::{Controller, prefixed_labels};
use crate::client::{RequestError, escaped};
use crate::cluster::Cluster;
use crate::objects::{Metadata, Object, Unread};

/// How long a pod waits for the watches. kubelet tries again afterwards.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum NotReady {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("{0}")]
    WatchBroken(String),
    #[error("the API server has not reported this pod or its policies within {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error(
        "the runtime passes no K8S_POD_UID, and the name does not identify one pod; use a name of \
         at most 63 characters that differs from others in more than dots and hyphens"
    )]
    NoUid,
}

impl From<NotReady> for ApiError {
    fn from(why: NotReady) -> Self {
        let text = format!("the pod can't start before its policies are known: {why}");
        Self::new(ErrorKind::Unavailable, text)
    }
}

impl Controller {
    /// Returns when the next pass of the kernel's thread has the pod's rules. Adds the pod's labels
    /// to the request. Other containers pass at once.
    pub async fn admit(&self, request: &mut AttachRequest) -> Result<(), ApiError> {
        if !request.labels.contains_key(POD_LABEL) {
            return Ok(());
        }
        let Some(namespace) = request.labels.get(POD_NAMESPACE_LABEL).cloned() else {
            let text = "can't find the pod's NetworkPolicy objects without K8S_POD_NAMESPACE in \
                        CNI_ARGS";
            return Err(ApiError::new(ErrorKind::Invalid, text));
        };

        let uid = match request.labels.get(POD_UID_LABEL) {
            Some(uid) => uid.clone(),
            None => self.uid_by_name(&namespace, &request.names).await?,
        };
        let id = PodId::new(&namespace, &uid);
        request.labels.insert(POD_UID_LABEL.to_owned(), uid);

        let isolation = self.attacher.kernel.isolation();
        if !isolation.is_some_and(|isolation| isolation.pods.contains_key(&id)) {
            self.wait_for(id, &namespace).await?;
            self.reconcile(Some(id)).await;
            // Otherwise the next daemon would cut the pod off until it has listed all objects.
            block_in_place(|| self.saved.flush());
        }

        let state = self.watcher.state().await;
        if let Some(pod) = state.cluster().and_then(|cluster| cluster.pods.get(&id)) {
            request.labels.extend(prefixed_labels(pod));
        }
        Ok(())
    }

    /// Finds a pod's UID for runtimes that don't pass it, such as cri-dockerd. The copy of the
    /// cluster may still have an earlier pod of this name.
    async fn uid_by_name(&self, namespace: &str, names: &[Label]) -> Result<String, NotReady> {
        let path = format!("/api/v1/namespaces/{}/pods", escaped(namespace));
        let mut pods = self.api().list::<Object<Unread>>(&path).await?.items;
        pods.retain(|pod| Label::near(&pod.metadata.name).is_ok_and(|name| names.contains(&name)));

        match &pods[..] {
            [pod] => Ok(pod.metadata.kubelet_uid().to_owned()),
            _ => Err(NotReady::NoUid),
        }
    }

    /// Waits until the copy of the cluster has the pod, and the policies that its namespace has
    /// now. The watch of policies may be behind that of pods.
    async fn wait_for(&self, id: PodId, namespace: &str) -> Result<(), NotReady> {
        let path = format!(
            "/apis/networking.k8s.io/v1/namespaces/{}/networkpolicies",
            escaped(namespace)
        );
        let policies = self.api().list::<Object<Unread>>(&path).await?.items;

        let mut changes = self.watcher.changes();
        let is_complete = |cluster: &Cluster| {
            cluster.pods.contains_key(&id)
                && policies
                    .iter()
                    .all(|one| has_policy(cluster, &one.metadata))
        };
        let complete = async {
            while !self
                .watcher
                .state()
                .await
                .cluster()
                .is_some_and(is_complete)
            {
                // `self` has the sender.
                let _ = changes.changed().await;
            }
        };

        let outcome = tokio::time::timeout(TIMEOUT, complete).await;
        outcome.map_err(|_| {
            let failure = self.watcher.failure();
            failure.map_or(NotReady::Timeout, NotReady::WatchBroken)
        })
    }
}

/// Whether the cluster has this version of a policy, or a later one.
fn has_policy(cluster: &Cluster, wanted: &Metadata) -> bool {
    let key = (wanted.namespace.clone(), wanted.name.clone());
    let known = cluster.policies.get(&key);
    known.is_some_and(|known| known.uid == wanted.uid && known.generation >= wanted.generation)
}
