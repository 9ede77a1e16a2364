//! Derives a container's names, labels and service from the engine's details of it. No requests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::UNIX_EPOCH;

use serde::Deserialize;
use tracing::debug;
use weft_core::node::CommandError;
use weft_host::containers::private_names::{Container, netns_at};
use weft_host::engine::Config;
use weft_host::engine::mounts::Mount;
use weft_host::engine::summary::{SHORT_ID, is_unmanaged};
use weft_model::labels::ALIAS_LABEL;
use weft_model::objects::{
    CHECK_LABEL, COMPOSE_SERVICE_LABEL, Condition, ContainerPorts, Details, ENGINE_HEALTH_LABEL,
    FULL_NAMES_LABEL, LIMIT_LABELS, Labels, MAX_LABEL_PART, MAX_NAMES, PORTS_LABEL, PROJECT_LABEL,
    PUBLISH_LABEL, SERVICE_LABEL, SERVICE_TAG_LABEL, read_declared_ports, service_tag,
};
use weft_model::{EndpointName, Label, NameError};

use super::networks::PREDEFINED;

/// Label of a hook's container. Compose 5.3 does not set it yet.
const HOOK_LABEL: &str = "com.docker.compose.hook";
/// Most bytes of a container's names with dots, which must be in its record.
const MAX_FULL_NAMES: usize = 300;
/// Start of the error for a start during which one of Docker's lists failed.
pub(super) const UNLISTED: &str = "Docker does not say which container is starting";
/// Parts of Docker's errors for containers that failed to start because weft was not ready. The
/// last three are from earlier versions of weft, whose errors Docker may still have.
const NOT_READY: [&str; 12] = [
    "weft is not running on this host",
    "weft is still starting",
    "weft did not answer in time",
    CommandError::SILENT_OWNER,
    UNLISTED,
    "weft: the daemon is stopping",
    "weft: can't read Docker's request: EOF",
    "plugin \"weft\" not found",
    "plugins/weft.sock",
    "weft does not run on this host",
    "weft is starting",
    "weft had no answer in time",
];

/// Whether DNS queries can contain the name, although it is no [`Label`]: because it has dots, or
/// because weft reserves it, as `gateway`.
fn is_full_name(name: &str) -> bool {
    if matches!(Label::parse(name), Err(NameError::Reserved(_))) {
        return true;
    }

    let fits = |c: char| c.is_ascii_alphanumeric() || ['-', '_'].contains(&c);
    let mut labels = name.split('.');
    name.contains('.') && labels.all(|l| (1..=63).contains(&l.len()) && l.chars().all(fits))
}

/// The engine's details of a container.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Inspected {
    pub(super) id: String,
    pub(super) name: String,
    /// RFC 3339.
    created: String,
    /// Id of the image.
    image: String,
    pub(super) mounts: Option<Vec<Mount>>,
    pub(super) config: Config,
    pub(super) host_config: HostConfig,
    pub(super) state: State,
    pub(super) restart_count: u32,
    pub(super) network_settings: NetworkSettings,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Health {
    pub(super) status: String,
}

/// Addresses and ports of the host by a port of the container, such as `80/tcp`.
pub(super) type PortMap = BTreeMap<String, Option<Vec<HostPort>>>;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct HostPort {
    pub(super) host_ip: String,
    /// Empty for any. May be a range.
    pub(super) host_port: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct HostConfig {
    pub(super) auto_remove: bool,
    pub(super) network_mode: String,
    pub(super) port_bindings: Option<PortMap>,
    pub(super) publish_all_ports: bool,
    pub(super) restart_policy: RestartPolicy,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct RestartPolicy {
    pub(super) name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct State {
    pub(super) running: bool,
    pub(super) pid: u32,
    pub(super) error: String,
    pub(super) health: Option<Health>,
    /// Such as `created` or `exited`.
    pub(super) status: String,
    pub(super) paused: bool,
    pub(super) exit_code: i32,
    pub(super) started_at: String,
    pub(super) finished_at: String,
    #[serde(rename = "OOMKilled")]
    pub(super) oom_killed: bool,
}

impl State {
    /// Between two restarts, a container counts as running, but has no process.
    pub(super) fn process(&self) -> Option<u32> {
        (self.running && self.pid != 0).then_some(self.pid)
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct NetworkSettings {
    pub(super) sandbox_key: String,
    pub(super) ports: Option<PortMap>,
    pub(super) networks: Option<BTreeMap<String, Joined>>,
}

impl NetworkSettings {
    pub(super) fn joined(&self) -> impl Iterator<Item = &Joined> {
        self.networks.iter().flat_map(BTreeMap::values)
    }
}

/// Settings of a container in one of its networks.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Joined {
    #[serde(rename = "NetworkID")]
    pub(super) network: String,
    #[serde(rename = "EndpointID")]
    pub(super) endpoint: String,
    #[serde(rename = "IPAddress")]
    pub(super) ip: String,
    #[serde(rename = "IPPrefixLen")]
    pub(super) prefix_len: u8,
    #[serde(rename = "GlobalIPv6Address")]
    pub(super) ip6: String,
    pub(super) aliases: Option<Vec<String>>,
    #[serde(rename = "IPAMConfig")]
    pub(super) requested: Option<Requested>,
    /// All names of the container in this network, from Docker 25 on.
    #[serde(rename = "DNSNames")]
    pub(super) names: Option<Vec<String>>,
    /// Options of the container for the network's driver.
    pub(super) driver_opts: Option<BTreeMap<String, String>>,
    /// The network with the highest one provides the default route, from Docker 28 on.
    pub(super) gw_priority: i64,
    /// Empty if the network offers no default route.
    pub(super) gateway: String,
    /// Such as `shop_db_1:db`. Only this container can use the name `db`.
    pub(super) links: Option<Vec<String>>,
}

/// Options of `docker run` for a network.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Requested {
    #[serde(rename = "IPv4Address")]
    pub(super) ip: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Listed {
    pub(super) id: String,
    pub(super) network_settings: NetworkSettings,
}

impl Inspected {
    /// Returns the container's own name, then its aliases in one network, then those of its label.
    pub(super) fn aliases<'a>(&'a self, joined: &'a Joined) -> impl Iterator<Item = &'a str> {
        let own = self.name.trim_start_matches('/');
        let aliases = joined.aliases.iter().flatten().map(String::as_str);
        // Compose gives the container of a hook the names of its service, with the number 0.
        let is_hook = self.config.labels.as_ref().is_some_and(|labels| {
            is_unmanaged(labels)
                && (labels.contains_key(HOOK_LABEL)
                    || aliases.clone().any(|one| one.ends_with("-0")))
        });
        let aliases = aliases.filter(move |_| !is_hook);
        // Up to Docker 24, the hostname and the shortened id are aliases.
        let hostname = Some(self.config.hostname.as_str()).filter(|name| !name.is_empty());
        let aliases = aliases.chain(hostname);
        let is_id = |alias: &str| alias.len() == SHORT_ID && self.id.starts_with(alias);
        let aliases = aliases.filter(move |alias| !is_id(alias));

        let labels = self.config.labels.iter();
        let more = labels.flat_map(|labels| labels.get(ALIAS_LABEL));
        let more = more.flat_map(|text| text.split(',')).map(str::trim);
        std::iter::once(own).chain(aliases).chain(more)
    }

    /// Returns the container's names in one network as DNS labels.
    pub(super) fn names(&self, joined: &Joined) -> Vec<EndpointName> {
        let own = &self.name;
        let mut names: Vec<EndpointName> = Vec::new();
        for alias in self.aliases(joined) {
            match Label::near(alias) {
                Ok(name) if !names.contains(&name) => names.push(name),
                Ok(_) => {}
                Err(error) => debug!(container = own, %error, "ignored a name"),
            }
        }
        names
    }

    /// Returns the container with its names in the networks that are not the cluster's, and its
    /// links in all networks. `is_ours` gets a network's name and id. The id is empty until the
    /// container's first start.
    pub(super) fn private(&self, is_ours: impl Fn(&str, &str) -> bool) -> Container {
        let own = self.name.trim_start_matches('/');
        let settings = &self.network_settings;
        let requested_ips = settings
            .joined()
            .filter_map(|joined| joined.requested.as_ref()?.ip.parse().ok());
        let mut container = Container {
            requested_ips: requested_ips.collect(),
            name: own.to_owned(),
            names: settings
                .joined()
                .flat_map(|joined| self.names(joined).into_iter().take(MAX_NAMES))
                .collect(),
            persists: !self.host_config.auto_remove,
            ..Container::default()
        };

        for (network, joined) in settings.networks.iter().flatten() {
            if PREDEFINED.contains(&network.as_str()) {
                continue;
            }

            let links = joined.links.iter().flatten();
            let links: Vec<_> = links
                .filter_map(|link| link.split_once(':'))
                .map(|(target, alias)| ((network.clone(), alias.to_lowercase()), target.to_owned()))
                .collect();
            let names = match is_ours(network, &joined.network) {
                true if links.is_empty() => continue,
                true => BTreeSet::new(),
                false => {
                    let all = [&joined.aliases, &joined.names].into_iter().flatten();
                    all.flatten().cloned().chain([own.to_owned()]).collect()
                }
            };
            container.networks.insert(network.clone(), names);
            container.links.extend(links);
        }

        if self.state.running {
            container.netns = netns_at(&self.network_settings.sandbox_key);
        }
        container
    }

    fn full_names(&self, joined: &Joined) -> String {
        let full = self.aliases(joined).filter(|name| is_full_name(name));
        let full: BTreeSet<String> = full.map(str::to_lowercase).collect();
        let mut text = full.into_iter().collect::<Vec<_>>().join(",");

        // The id is the default hostname, which brokers and databases announce to their clients.
        let mut labels = self.config.labels.iter();
        if labels.any(|labels| labels.contains_key(PROJECT_LABEL))
            && text.len() + SHORT_ID < MAX_FULL_NAMES
            && let Some(id) = self.id.get(..SHORT_ID)
        {
            text.extend((!text.is_empty()).then_some(','));
            text.push_str(id);
        }
        text
    }

    /// Returns the labels of the record that the driver derives. [`Details::apply_to`] adds the
    /// others.
    pub(super) fn labels(&self, joined: &Joined) -> BTreeMap<String, String> {
        let label = |key: &str| self.config.labels.as_ref()?.get(key).cloned();
        let health = match self
            .state
            .health
            .as_ref()
            .map(|health| health.status.as_str())
        {
            _ if self.state.paused => Some(Condition::Failing),
            Some("starting") => Some(Condition::Starting),
            Some("unhealthy") => Some(Condition::Failing),
            _ => None,
        };

        let service = label(PROJECT_LABEL).zip(label(COMPOSE_SERVICE_LABEL));
        let derived = [
            (
                FULL_NAMES_LABEL,
                Some(self.full_names(joined))
                    .filter(|full| (1..=MAX_FULL_NAMES).contains(&full.len())),
            ),
            (PROJECT_LABEL, label(PROJECT_LABEL)),
            (
                SERVICE_TAG_LABEL,
                service.map(|(project, name)| service_tag(&project, &name)),
            ),
            (PORTS_LABEL, label(CHECK_LABEL).and(label(PORTS_LABEL))),
            (ENGINE_HEALTH_LABEL, health.map(|health| health.to_string())),
        ];
        let derived = derived
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?)));
        derived.chain(self.limits(joined)).collect()
    }

    /// Returns the details that don't depend on a network.
    pub(super) fn common_details(&self) -> Details {
        let mut details = self.config.details(&self.id, &self.name);
        details.image_id.clone_from(&self.image);
        details.is_paused = self.state.paused;
        let created = humantime::parse_rfc3339(&self.created).ok();
        details.created = created
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok())
            .unwrap_or_default()
            .as_secs();
        details
    }

    pub(super) fn details(&self, joined: &Joined) -> Details {
        let mut details = self.common_details();
        if self.full_names(joined).len() > MAX_FULL_NAMES {
            let why = format!(
                "names with dots can have {MAX_FULL_NAMES} bytes together; add the others with: \
                 weft dns add"
            );
            details.ignored.insert("--network-alias".to_owned(), why);
        }

        let in_use = self
            .network_settings
            .joined()
            .filter(|other| !other.gateway.is_empty())
            .map(|other| other.gw_priority)
            .max();
        if in_use.is_some_and(|priority| priority < joined.gw_priority) {
            let why =
                "Docker passes it to weft only when the container starts; restart the container"
                    .to_owned();
            details.ignored.insert("gw-priority".to_owned(), why);
        }
        details
    }

    /// Returns the labels with the container's bandwidth limits. Options for the network's driver
    /// have priority.
    pub(super) fn limits(&self, joined: &Joined) -> Vec<(String, String)> {
        let sources = [&joined.driver_opts, &self.config.labels];
        LIMIT_LABELS
            .into_iter()
            .filter_map(|label| {
                let text = sources
                    .into_iter()
                    .flatten()
                    .find_map(|source| source.get(label))?;
                // Invalid text is kept, so that `weft status` shows it.
                let text = text.chars().take(MAX_LABEL_PART).collect();
                Some((label.to_owned(), text))
            })
            .collect()
    }

    /// Returns the labels of the service that the container declares. Its ports are those of a
    /// label, or else the exposed ones. The published ports in the container's `record` become the
    /// service's too, except for further ones at a loopback address, which its virtual IP would
    /// open to the cluster.
    pub(super) fn declared_service(&self, record: &Labels) -> Option<Labels> {
        let labels = self.config.labels.as_ref()?;
        let name = Label::near(labels.get(SERVICE_LABEL)?).ok()?;

        let exposed = self.config.exposed_ports.iter().flat_map(BTreeMap::keys);
        let listed = match labels.get(PORTS_LABEL) {
            Some(ports) => ports.clone(),
            None => exposed.cloned().collect::<Vec<_>>().join(","),
        };
        let of_service = read_declared_ports(&listed).unwrap_or_default();
        let is_private = |text: &&str| {
            text.parse::<ContainerPorts>().is_ok_and(|ports| {
                let is_listed = |port| {
                    of_service
                        .iter()
                        .any(|own| own.span().has(ports.proto, port))
                };
                ports.addr.is_some_and(|ip| ip.is_loopback())
                    && !(ports.target..=ports.target + (ports.count - 1)).all(is_listed)
            })
        };

        let mut published = items(record.get(PUBLISH_LABEL));
        // After the first call, the service's ports are in its own label.
        if published.iter().all(is_private) {
            published.extend(items(record.get(PORTS_LABEL)));
        }
        published.extend(items(labels.get(PUBLISH_LABEL)));
        let (private, mut ports): (BTreeSet<&str>, BTreeSet<&str>) =
            published.into_iter().partition(is_private);
        let listed = items(Some(&listed));
        ports.extend(&listed);

        let private: Vec<&str> = private.difference(&listed).copied().collect();
        let mut service = Labels::from([
            (SERVICE_LABEL.to_owned(), name.to_string()),
            (
                PORTS_LABEL.to_owned(),
                ports.into_iter().collect::<Vec<_>>().join(","),
            ),
        ]);
        if !private.is_empty() {
            service.insert(PUBLISH_LABEL.to_owned(), private.join(","));
        }
        Some(service)
    }

    /// Whether the container failed to start because weft was not ready, and should start as soon
    /// as possible.
    pub(super) fn waits_for_weft(&self) -> bool {
        let restarting = ["always", "unless-stopped", "on-failure"];
        let error = &self.state.error;
        !self.state.running
            && NOT_READY.iter().any(|part| error.contains(part))
            && restarting.contains(&self.host_config.restart_policy.name.as_str())
    }
}

/// Returns the items of a label that lists ports.
fn items(list: Option<&String>) -> BTreeSet<&str> {
    let items = list.into_iter().flat_map(|list| list.split(','));
    items
        .map(str::trim)
        .filter(|item| !item.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use weft_model::objects::{DETAILS_LABEL, Endpoint};
    use weft_model::{EndpointId, NodeId};

    use super::*;
    use crate::{AWAY, NO_ANSWER, NOT_YET};

    fn inspected(text: &str) -> Inspected {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn container_between_two_restarts_has_no_process() {
        let state = |pid| serde_json::from_value::<State>(json!({"Running": true, "Pid": pid}));
        assert_eq!(state(0).unwrap().process(), None);
        assert_eq!(state(42).unwrap().process(), Some(42));
    }

    fn record_labels(container: &Inspected, joined: &Joined) -> BTreeMap<String, String> {
        let mut endpoint =
            Endpoint::new(EndpointId([1; 8]), NodeId([1; 32]), [10, 32, 0, 2].into());
        endpoint.labels = container.labels(joined).into();
        container
            .details(joined)
            .apply_to(&mut endpoint, &BTreeSet::new());
        let mut labels = endpoint.labels.to_map();
        labels.remove(DETAILS_LABEL);
        labels
    }

    #[test]
    fn container_has_its_names_aliases_and_labels() {
        let web = inspected(
            r#"{"Id":"dd00fc98b90c1122","Name":"/shop_web_1","Config":{"Labels":{"weft.alias":"www, Shop.Front",
            "com.docker.compose.project":"shop","com.docker.compose.service":"web","tier":"front",
            "weft.check":"http:/","weft.weight":"3","weft.health":"x"}},"NetworkSettings":{"Networks":{"weft":{"EndpointID":"e1",
            "Aliases":["web","dd00fc98b90c","dd","shop_web_1","Api.example.com"]}}}}"#,
        );
        let networks = web.network_settings.networks.as_ref().unwrap();
        let names = web.names(&networks["weft"]);
        let names: Vec<&str> = names.iter().map(Label::as_str).collect();
        assert_eq!(
            names,
            [
                "shop-web-1",
                "web",
                "dd",
                "api-example-com",
                "www",
                "shop-front"
            ]
        );
        let labels: Vec<String> = record_labels(&web, &networks["weft"]).into_keys().collect();
        let wanted = "com.docker.compose.project weft.check weft.compose weft.names weft.weight";
        assert_eq!(labels.join(" "), wanted);
    }

    #[test]
    fn bandwidth_limits_of_the_driver_s_options_have_priority() {
        let web = inspected(
            r#"{"Config":{"Labels":{"weft.limit-egress":"10mbit","weft.limit-ingress":"20mbit","weft.allow-from":"a,a,a"}},
            "NetworkSettings":{"Networks":{"weft":{"DriverOpts":{"weft.limit-egress":"5mbit","x":"y"}}}}}"#,
        );
        let networks = web.network_settings.networks.as_ref().unwrap();
        let labels = record_labels(&web, &networks["weft"]);
        assert_eq!(labels["weft.limit-egress"], "5mbit");
        assert_eq!(labels["weft.limit-ingress"], "20mbit");
        assert_eq!(labels.len(), 3);
    }

    #[test]
    fn label_declares_a_service_with_the_exposed_ports() {
        let web = inspected(
            r#"{"Config":{"Labels":{"weft.service":"Web"},"ExposedPorts":{"80/tcp":{},"53/udp":{}}}}"#,
        );
        let service = web.declared_service(&publishing("8080:80")).unwrap();
        assert_eq!(service[SERVICE_LABEL], "web");
        assert_eq!(service[PORTS_LABEL], "53/udp,80/tcp,8080:80");
        assert_eq!(read_declared_ports(&service[PORTS_LABEL]).unwrap().len(), 2);
        assert!(inspected("{}").declared_service(&Labels::new()).is_none());
    }

    fn publishing(ports: &str) -> Labels {
        [(PUBLISH_LABEL.to_owned(), ports.to_owned())].into()
    }

    #[test]
    fn a_port_on_loopback_is_not_added_to_a_service() {
        let web = inspected(r#"{"Config":{"Labels":{"weft.service":"web","weft.ports":"80"}}}"#);
        let all = "8080:80,127.0.0.1:8081:80,127.0.0.1:9000:9000";
        let service = web.declared_service(&publishing(all)).unwrap();
        assert_eq!(service[PORTS_LABEL], "127.0.0.1:8081:80,80,8080:80");
        assert_eq!(service[PUBLISH_LABEL], "127.0.0.1:9000:9000");

        let of_0_7 = [(PORTS_LABEL.to_owned(), format!("80,{all}"))].into();
        for record in [&service, &of_0_7] {
            assert_eq!(web.declared_service(record).as_ref(), Some(&service));
        }
    }

    #[test]
    fn only_containers_that_waited_for_weft_are_started() {
        let failed = |policy: &str, error: &str| {
            let text = json!({"HostConfig": {"RestartPolicy": {"Name": policy}}, "State": {"Error": error}});
            inspected(&text.to_string()).waits_for_weft()
        };
        let early = format!("remote: weft: {NOT_YET}");
        assert!(failed("unless-stopped", &early) && failed("on-failure", &early));
        for error in [AWAY, NO_ANSWER, NOT_YET] {
            assert!(failed("always", error), "{error}");
        }
        let no_grant = "weft: can't get 10.32.0.9: its owner did not answer in time";
        assert!(failed("always", no_grant));
        let no_body = serde_json::from_slice::<()>(b"").unwrap_err();
        let repeated = format!("remote: weft: can't read Docker's request: {no_body}");
        assert!(failed("always", &repeated));
        let by_older_weft = "remote: weft: weft had no answer in time; where its restart policy";
        assert!(failed("always", by_older_weft));
        assert!(
            !failed("no", &early) && !failed("always", "") && !failed("always", "out of memory")
        );
    }
}
