//! Carries out the state machine's actions.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use tokio::sync::Notify;
use tracing::{info, warn};
use weft_core::node::Command;
use weft_kernel::WeftNetns;
use weft_life::{Action, Namespace, Outcome, Place, State};
use weft_model::objects::{Attached, Endpoint, Labels};
use weft_model::{EndpointId, layout};

use super::{Attacher, blocking, veth_spec};
use crate::containers::namespaces;
use crate::error::ApiError;

pub(super) type Work = BoxFuture<'static, Result<Outcome, ApiError>>;

fn fallible(work: impl Future<Output = Result<(), ApiError>> + Send + 'static) -> Work {
    work.map_ok(|()| Outcome::Done).boxed()
}

fn infallible(work: impl Future<Output = ()> + Send + 'static) -> Work {
    fallible(work.map(Ok))
}

impl Attacher {
    /// Returns the work for an action. Changes of existing records enter the core's queue at once.
    pub(super) fn begin_action(
        self,
        action: Action,
        interrupt: impl FnOnce() -> Arc<Notify>,
    ) -> Work {
        match action {
            Action::Allocate(request) => {
                async move { self.allocate(&request).await.map(Outcome::Allocated) }.boxed()
            }
            Action::Reserve { network, ip } => async move {
                let endpoint = self.register(&[], network, ip, &Labels::new()).await?;
                Ok(Outcome::Allocated(endpoint))
            }
            .boxed(),
            Action::Describe(endpoint) => self.begin_description(endpoint),
            Action::Release(id) => self.begin_release(id),
            Action::EndDrain(id) => infallible(async move { self.end_drain(id) }),

            Action::AwaitRules => {
                fallible(async move { self.kernel.catch_up().await.map_err(ApiError::internal) })
            }
            Action::OpenPorts => fallible(async move { self.publisher.settle().await }),

            Action::CheckNamespace(place) => fallible(async move { open(&place).map(drop) }),
            Action::CheckInterface(id) => fallible(self.check_interface(id)),
            Action::CreateInside {
                endpoint,
                ifname,
                place,
            } => self.create_inside(endpoint, ifname, place).boxed(),
            Action::CreateOnHost(endpoint) => self.create_on_host(endpoint).boxed(),
            Action::AwaitMove(id) => self.await_move(id, interrupt()).boxed(),
            Action::RemoveInterface(id) => fallible(async move { self.remove_interface(id).await }),
            Action::RemoveOtherInterfaces(known) => fallible(self.remove_other_interfaces(known)),
            Action::EndConnections(id) => fallible(self.end_connections(id)),

            Action::BeginNames(id) => infallible(self.begin_names(id)),
            Action::EndNames(id) => infallible(async move { self.names_inside.end(&id).await }),
            Action::RouteOthers(id) => infallible(self.route_others(id)),
            Action::Adapt(id) => infallible(self.adapt_container(id).map(drop)),
        }
    }

    fn begin_description(self, endpoint: Endpoint) -> Work {
        let Endpoint {
            id, names, labels, ..
        } = endpoint;
        let stored = self.core.ask(Command::Describe {
            id,
            names,
            labels: labels.to_map(),
        });

        fallible(async move {
            tokio::select! {
            result = stored => drop(result?),
            () = self.disk.lagging() => return Err(ApiError::internal("the disk lags")),
            }
            self.kernel.trigger();
            Ok(())
        })
    }

    fn begin_release(self, id: EndpointId) -> Work {
        let stored = self.core.ask(Command::Release(id));
        fallible(async move {
            tokio::select! {
                result = stored => drop(result?),
                () = self.released_in_memory(id) => {}
            }
            Ok(())
        })
    }

    /// Ends the drain of a container that starts again. It does not wait, because this host may not
    /// be able to write yet.
    fn end_drain(&self, id: EndpointId) {
        self.containers.stops.end(|marked, _, _| marked == id);

        let core = self.core.clone();
        let is_drained = |e: &Endpoint| e.id == id && e.health().draining.is_some();
        if core
            .view()
            .is_some_and(|view| view.endpoints.iter().any(is_drained))
        {
            tokio::spawn(async move {
                if let Err(error) = core.command(Command::Drain { id, begins: false }).await {
                    warn!(
                        endpoint = %id,
                        %error,
                        "can't end the drain of a container that was started again"
                    );
                }
            });
        }
    }

    async fn veths(&self) -> Result<BTreeSet<String>, ApiError> {
        blocking(self.weft_netns.clone(), WeftNetns::veths)
            .await
            .map_err(ApiError::internal)
    }

    async fn check_interface(self, id: EndpointId) -> Result<(), ApiError> {
        if self.veths().await?.contains(&weft_kernel::veth_name(&id)) {
            Ok(())
        } else {
            Err(ApiError::conflict("its interface is gone"))
        }
    }

    async fn create_inside(
        self,
        endpoint: Endpoint,
        ifname: String,
        place: Place,
    ) -> Result<Outcome, ApiError> {
        let _slot = self.owner.interface_slots.acquire().await;
        let netns = open(&place)?;
        let attached = self.interface_of(&ifname, &endpoint)?;
        let view = self.core.current_view()?;

        let created = blocking(self.weft_netns.clone(), move |weft_netns| {
            weft_netns.attach(&veth_spec(&attached, &view, &netns))?;
            Ok(Outcome::Created(attached))
        });
        created.await.map_err(ApiError::internal)
    }

    async fn remove_interface(&self, id: EndpointId) -> Result<(), ApiError> {
        let _slot = self.owner.interface_slots.acquire().await;
        let removed = blocking(self.weft_netns.clone(), move |weft_netns| {
            weft_netns.detach(&id)
        });
        removed.await.map_err(ApiError::internal)
    }

    async fn remove_other_interfaces(self, known: Vec<EndpointId>) -> Result<(), ApiError> {
        let known = known.iter().map(weft_kernel::veth_name).collect();
        for veth in self.veths().await?.difference(&known) {
            // A name has only the first digits of an id, and the others don't matter here.
            let digits = veth.trim_start_matches(layout::VETH_PREFIX);
            if let Ok(id) = format!("{digits:0<16}").parse() {
                self.remove_interface(id).await?;
                info!(
                    veth,
                    "removed the interface of a container that was never stored"
                );
            }
        }
        Ok(())
    }

    async fn begin_names(self, id: EndpointId) {
        let Ok(attachment) = self.attachment(id) else {
            return;
        };

        if attachment.state == State::Starting {
            self.begin_names_early(&attachment).await;
        } else if let Ok(netns) = open(&Place::of(&attachment)) {
            if attachment.own_name_servers {
                self.names_inside.begin_or_warn(&id, &netns).await;
            }
            self.join_names(id, &netns).await;
        }
    }

    pub(super) fn interface_of(
        &self,
        ifname: &str,
        endpoint: &Endpoint,
    ) -> Result<Attached, ApiError> {
        let plan = self.core.current_view()?.plan;
        let network = plan.network_number(endpoint.ip);
        Ok(Attached {
            id: endpoint.id,
            ip: endpoint.ip,
            ip6: plan.v6(endpoint.ip),
            gateway: layout::gateway4(network),
            gateway6: layout::gateway6(network),
            ifname: ifname.to_owned(),
            mac: layout::mac_text(layout::container_mac(endpoint.ip)),
            veth: weft_kernel::veth_name(&endpoint.id),
            mtu: layout::DEVICE_MTU,
            dns: plan.dns4(),
            domain: "weft.internal".to_owned(),
            names: endpoint.names.clone(),
            network: endpoint.network.clone(),
        })
    }
}

/// Opens a namespace, unless its path or process leads to another one by now.
fn open(place: &Place) -> Result<OwnedFd, ApiError> {
    let checked = place.namespace.as_ref().map(Namespace::number);
    let netns = weft_kernel::reopen_netns(&place.target, checked).map_err(ApiError::conflict)?;
    if place.namespace.is_some() && namespaces::identify(&netns) != place.namespace {
        return Err(ApiError::conflict("its network namespace is gone"));
    }
    Ok(netns)
}
