//! Containers that disable IPv6 by a sysctl. The engine enables it on each interface for which a
//! driver returns an IPv6 address, and fails if it can't add the driver's IPv6 routes.
//!
//! | sysctl | known at | effect |
//! |---|---|---|
//! | of the interface | `CreateEndpoint` | no address and no routes |
//! | of the container | `Join` | no routes, and weft disables IPv6 again before the first process runs |

use std::net::Ipv4Addr;

use serde_json::Value;
use tracing::warn;
use weft_model::EndpointId;
use weft_model::objects::Target;

use super::Driver;
use super::messages::{EndpointRequest, Options};

/// Option with the sysctls of an interface, such as `net.ipv6.conf.IFNAME.disable_ipv6=1`.
const SYSCTLS: &str = "com.docker.network.endpoint.sysctls";
/// Earlier engines disable IPv6 themselves in each container that has no IPv6 address.
const FIRST_WITH_IPV6_LOOPBACK: u32 = 26;

/// Whether the options of `CreateEndpoint` disable IPv6 on the interface.
fn is_disabled_by(options: &Options) -> bool {
    let sysctls = options.get(SYSCTLS).and_then(Value::as_str);
    let mut settings = sysctls
        .unwrap_or_default()
        .rsplit(',')
        .filter_map(|one| one.split_once('='));
    let last = settings.find(|(key, _)| key.ends_with(".disable_ipv6"));
    last.is_some_and(|(_, value)| value.trim() != "0")
}

impl Driver {
    /// Decides whether a new endpoint gets an IPv6 address.
    pub(super) fn gets_ipv6_address(&self, request: &EndpointRequest) -> bool {
        self.has_ipv6(request, is_disabled_by(&request.options))
    }

    /// Decides whether a joining endpoint gets IPv6 routes. Before Docker 28, a starting container
    /// has no namespace yet, and its sysctls are applied after the engine's settings.
    pub(super) async fn gets_ipv6_routes(&self, request: &EndpointRequest) -> bool {
        let major = self
            .state
            .read(|state| state.info.as_ref()?.major_version());
        if major.is_some_and(|major| major < FIRST_WITH_IPV6_LOOPBACK) {
            return self.has_ipv6(request, false);
        }

        let target = Target::Netns(request.sandbox_key.clone());
        let is_disabled = tokio::task::spawn_blocking(move || {
            let netns = weft_kernel::open_netns(&target).ok()?;
            weft_kernel::has_ipv6_disabled(&netns).ok()
        });
        let is_disabled = matches!(is_disabled.await, Ok(Some(true)));
        self.has_ipv6(request, is_disabled)
    }

    /// Notes an endpoint whose IPv6 `is_disabled`, for the engine's later requests.
    fn has_ipv6(&self, request: &EndpointRequest, is_disabled: bool) -> bool {
        weft_kernel::ipv6_available()
            && self.state.change(|state| {
                if is_disabled {
                    state.without_ipv6.insert(request.endpoint.clone());
                }
                !state.without_ipv6.contains(&request.endpoint)
            })
    }

    /// Restores the container's sysctl on an interface that the engine has configured.
    pub(super) async fn restore_ipv6_sysctl(
        &self,
        request: &EndpointRequest,
        id: EndpointId,
        ip: Ipv4Addr,
    ) {
        if self
            .state
            .read(|state| state.without_ipv6.contains(&request.endpoint))
            && let Some(netns) = self.containers.namespace_of(id)
        {
            let disable = move || weft_kernel::disable_ipv6(&netns, ip);
            if let Ok(Err(error)) = tokio::task::spawn_blocking(disable).await {
                warn!(endpoint = %id, %error, "the container has IPv6 despite its sysctl");
            }
        }
    }
}
