//! Containers that end while the disk is frozen or full. Their removal is published only once it is
//! stored, so other hosts keep sending connections until then.

use std::time::Duration;

use weft_model::EndpointId;

use super::Attacher;

/// Longest time from the end of an interface until its removal is overdue on the disk.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

impl Attacher {
    /// Makes the kernel refuse connections to ended containers while the disk lags.
    pub async fn refuse_ended(self) {
        let mut interface_gone = self.owner.interface_gone.subscribe();
        while interface_gone.changed().await.is_ok() {
            if tokio::time::timeout(REMOVAL_TIMEOUT, self.disk.lagging())
                .await
                .is_err()
            {
                continue;
            }

            self.set_refusing(true);
            while self.disk.lags() {
                self.disk.written().await;
            }
            self.set_refusing(false);
        }
    }

    fn set_refusing(&self, refuses: bool) {
        self.kernel.change(|inputs| inputs.refuses_ended = refuses);
        self.kernel.trigger();
    }

    /// Waits until an endpoint has left this host's view although the disk lags. A caller need not
    /// wait for more: after a crash, the next daemon releases endpoints without an interface.
    pub(super) async fn released_in_memory(&self, id: EndpointId) {
        self.disk.lagging().await;

        let mut views = self.core.watch();
        let _ = views
            .wait_for(|view| {
                view.iter()
                    .flat_map(|view| &view.endpoints)
                    .all(|e| e.id != id)
            })
            .await;
    }
}
