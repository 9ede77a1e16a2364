//! Gives each part of the daemon the handles that it uses.

use std::sync::Arc;

use weft_docker::Driver;
use weft_host::attach::Attacher;
use weft_host::policy::commands::Policy;
use weft_host::publish::Publisher;
use weft_host::services::Services;
use weft_inspect::bench::Bencher;
use weft_inspect::flows::Flows;
use weft_inspect::peers::Peers;
use weft_inspect::why::Tracer;

use crate::Daemon;

impl Daemon {
    pub(crate) fn attacher(&self) -> Attacher {
        Attacher {
            owner: self.container_owner.clone(),
            core: self.core.clone(),
            kernel: self.kernel.clone(),
            weft_netns: self.weft_netns.clone(),
            host: self.host.clone(),
            disk: self.disk.clone(),
            containers: self.containers.clone(),
            names_inside: self.names_inside.clone(),
            publisher: self.publisher(),
        }
    }

    pub(crate) fn docker_driver(&self) -> Driver {
        Driver {
            core: self.core.clone(),
            disk: self.disk.clone(),
            state: self.docker.clone(),
            private: self.names_inside.private.clone(),
            containers: self.containers.clone(),
            attacher: self.attacher(),
            publisher: self.publisher(),
        }
    }

    pub(crate) fn publisher(&self) -> Publisher {
        Publisher {
            core: self.core.clone(),
            kernel: self.kernel.clone(),
            containers: self.containers.clone(),
            server: self.ports.clone(),
        }
    }

    pub(crate) async fn tracer(&self) -> Tracer {
        Tracer {
            core: self.core.clone(),
            kernel: self.kernel.clone(),
            weft_netns: self.weft_netns.clone(),
            host: self.host.clone(),
            packets: self.packets.clone(),
            containers: self.containers.clone(),
            names_inside: self.names_inside.clone(),
            event_log: self.event_log.clone(),
            externals: self.externals.clone(),
            publisher: self.publisher(),
            relays: self.publisher().relays().await,
            kubernetes: self.kubernetes.get().cloned(),
        }
    }

    pub(crate) fn bencher(&self) -> Bencher {
        Bencher {
            core: self.core.clone(),
            kernel: self.kernel.clone(),
            weft_netns: self.weft_netns.clone(),
            host: self.host.clone(),
            packets: self.packets.clone(),
        }
    }

    pub(crate) fn services(&self) -> Services {
        let docker_api = self.docker_api.clone();
        Services {
            own_readers: Arc::new(move || {
                let docker_api = docker_api.clone();
                Box::pin(async move { docker_api.readers().await.ok() })
            }),
            counters: self.counters.clone(),
            entered: self.entered.clone(),
            core: self.core.clone(),
            kernel: self.kernel.clone(),
            weft_netns: self.weft_netns.clone(),
            host: self.host.clone(),
            containers: self.containers.clone(),
            publisher: self.publisher(),
        }
    }

    pub(crate) fn policy(&self) -> Policy {
        Policy {
            core: self.core.clone(),
            kernel: self.kernel.clone(),
            containers: self.containers.clone(),
        }
    }

    pub(crate) fn peers(&self) -> Peers {
        Peers {
            core: self.core.clone(),
            packets: self.packets.clone(),
            weft_netns: self.weft_netns.clone(),
        }
    }

    pub(crate) fn flows(&self) -> Flows {
        Flows {
            core: self.core.clone(),
            weft_netns: self.weft_netns.clone(),
            host: self.host.clone(),
            containers: self.containers.clone(),
            kernel: self.kernel.clone(),
            ended: self.ended.clone(),
            watch: self.map_watch.clone(),
        }
    }
}
