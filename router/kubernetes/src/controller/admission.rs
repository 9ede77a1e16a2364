//! Holds back a new pod until its rules are known, so that it is isolated before its first packet.

use std::time::Duration;

use tokio::task::block_in_place;
use tokio::time::{Instant, timeout, timeout_at};
use weft_host::error::ApiError;
use weft_model::PodId;
use weft_model::objects::{AttachRequest, POD_LABEL, POD_NAMESPACE_LABEL, POD_UID_LABEL};
use weft_model::{ErrorKind, Label};

use super::{Controller, prefixed_labels};
use crate::client::{RequestError, escaped};
use crate::cluster::{Cluster, Policy};
use crate::objects::{Metadata, Object, Unread};

/// How long a pod waits for the watches. kubelet tries again afterwards.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the requests about a pod. With [`TIMEOUT`], it is below the 60 seconds for which the
/// CNI plugin waits, so that kubelet learns the cause of a failure.
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Debug, thiserror::Error)]
enum NotReady {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("the API server has not completed its answer within {} s", REQUESTS_TIMEOUT.as_secs())]
    SlowAnswer,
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

        let deadline = Instant::now() + REQUESTS_TIMEOUT;
        let uid = match request.labels.get(POD_UID_LABEL) {
            Some(uid) => uid.clone(),
            None => {
                self.uid_by_name(&namespace, &request.names, deadline)
                    .await?
            }
        };
        let id = PodId::new(&namespace, &uid);
        request.labels.insert(POD_UID_LABEL.to_owned(), uid);

        let isolation = self.attacher.kernel.isolation();
        if !isolation.is_some_and(|isolation| isolation.pods.contains_key(&id)) {
            self.wait_for(id, &namespace, deadline).await?;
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
    async fn uid_by_name(
        &self,
        namespace: &str,
        names: &[Label],
        deadline: Instant,
    ) -> Result<String, NotReady> {
        let path = format!("/api/v1/namespaces/{}/pods", escaped(namespace));
        let mut pods = self.list(&path, deadline).await?;
        pods.retain(|pod| Label::near(&pod.metadata.name).is_ok_and(|name| names.contains(&name)));

        match &pods[..] {
            [pod] => Ok(pod.metadata.kubelet_uid().to_owned()),
            _ => Err(NotReady::NoUid),
        }
    }

    /// Waits until the copy of the cluster has the pod, and the policies that its namespace has
    /// now. The watch of policies may be behind that of pods.
    async fn wait_for(
        &self,
        id: PodId,
        namespace: &str,
        deadline: Instant,
    ) -> Result<(), NotReady> {
        let path = format!(
            "/apis/networking.k8s.io/v1/namespaces/{}/networkpolicies",
            escaped(namespace)
        );
        let policies = self.list(&path, deadline).await?;

        let mut changes = self.watcher.changes();
        let has_policies = |cluster: &Cluster| {
            let mut policies = policies.iter();
            policies.all(|one| has_policy(cluster, &one.metadata))
        };
        let is_complete =
            |cluster: &Cluster| cluster.pods.contains_key(&id) && has_policies(cluster);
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

        if timeout(TIMEOUT, complete).await.is_ok() {
            return Ok(());
        }

        // A missing pod proves nothing: it may be deleted, or a static pod without a mirror.
        let state = self.watcher.state().await;
        if state.cluster().map(has_policies) == Some(false) {
            self.watcher.on_missed_change::<Policy>();
        }
        let staleness = self.watcher.staleness();
        Err(staleness.map_or(NotReady::Timeout, NotReady::WatchBroken))
    }

    async fn list(&self, path: &str, deadline: Instant) -> Result<Vec<Object<Unread>>, NotReady> {
        let list = timeout_at(deadline, self.api().list(path)).await;
        Ok(list.map_err(|_| NotReady::SlowAnswer)??.items)
    }
}

/// Whether the cluster has this version of a policy, or a later one.
fn has_policy(cluster: &Cluster, wanted: &Metadata) -> bool {
    let key = (wanted.namespace.clone(), wanted.name.clone());
    let known = cluster.policies.get(&key);
    known.is_some_and(|known| known.uid == wanted.uid && known.generation >= wanted.generation)
}
