//! The two ends of a rule, and their text.
//!
//! INVARIANT: a text that 0.3.0 accepts keeps its meaning. New forms use only texts that it
//! refuses.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::domain::{Domain, DomainError};
use crate::objects::{
    BoundName, PROJECT_LABEL, QualifiedName, QualifiedNameError, Span, parse_ports,
};
use crate::{NetworkName, NodeName, Proto};

/// Key in a [`Selector`] that stands for the container's network instead of a label.
const NETWORK: &str = "network";
const INTERNET: &str = "@internet";
const HOST: &str = "@host/";
/// Precedes the name of [`Selector::FromHost`] in records. 0.7.0 reads a label that no container
/// has, so users can add such a rule before the upgrade.
const FROM_HOST: &str = "weft.host=";
const ANY_HOST: &str = "*";
const EVERYWHERE: &str = "*/";
/// Follows the name of [`Selector::Unbound`] in records. 0.7.0 reads a label that no container has.
const UNBOUND: &str = ",weft.unbound=true";

/// Selects containers, such as `web`, `tier=web` or `network=blue`, or other destinations.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Selector {
    /// Containers of this name, and those of the service of this name. As a destination also an
    /// added or an outside name.
    Name(BoundName),
    Label(String, String),
    Network(NetworkName),
    /// Addresses outside of the cluster, such as `203.0.113.0/24`. Only a destination.
    Outside(IpNet),
    /// Containers that meet all of these conditions, such as `web,network=blue` or `shop/web`.
    All(BTreeSet<Selector>),
    /// A name that [`Self::Name`] can't hold: a wildcard, or one with an underscore. Only a
    /// destination.
    Domain(Domain),
    /// Public addresses. Only a destination.
    Internet,
    /// The programs of a host, as a destination.
    Host(NodeName),
    /// The programs of a host, or of all hosts, as clients. Only internal networks need this.
    FromHost(Option<NodeName>),
    /// Containers of networks that are neither internal nor enforced. weft adds this condition
    /// itself; it is never parsed.
    Unrestricted,
    /// `*/web`, which a command does not [bind](crate::binding). It is stored as [`Self::Name`].
    Everywhere(BoundName),
    /// A name that no container has had since the rule was added. It selects nothing.
    Unbound(BoundName),
    /// `web@prod`: like [`Self::Name`], among the containers of a network that are in no project.
    InNetwork(BoundName, NetworkName),
    /// The backends of the service with this name, or the addresses of this added name. A container
    /// that only has the name is not meant. Only a binding gives this form; it is never parsed.
    Defined(BoundName),
}

/// Destinations and their ports, such as `db:5432`, `dns:53/udp`, `203.0.113.0/24:443`, or `db` for
/// all traffic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Servers {
    pub at: Selector,
    /// Ports on which the containers listen, not those of a virtual IP. `None` for all traffic.
    pub ports: Option<Span>,
}

/// Destinations with a list of ports, such as `@internet:80,443`. Each port becomes a rule of its
/// own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServersByPort(pub Vec<Servers>);

/// Why a text selects nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    #[error(transparent)]
    Name(#[from] crate::NameError),
    #[error(transparent)]
    Domain(#[from] DomainError),
    #[error(transparent)]
    QualifiedName(#[from] QualifiedNameError),
    #[error("{0}: a client is a container, selected by its name or a label, or @host/NAME")]
    Client(Selector),
    #[error("{0:?}: a label is KEY=VALUE, both without spaces or commas")]
    Label(String),
    #[error("{0:?} is no port; use 5432, 53/udp or 8000-8010")]
    Port(String),
    #[error("{0:?} is a URL; use its name and port, such as api.example.com:443")]
    Url(String),
    #[error("{0:?} is no address range; the prefix length is at most 32, or 128 for IPv6")]
    Prefix(String),
    #[error("{0:?}: use @internet, or @host/NAME for the programs of a host")]
    Keyword(String),
    #[error(
        "{0:?}: wildcards are for names outside of the cluster; for its containers, use \
         network=NAME"
    )]
    Wildcard(String),
    #[error("{0:?}: NAME@NETWORK takes no further condition; write NAME,network=NETWORK instead")]
    FurtherCondition(String),
    #[error(
        "{0:?}: a comma means that all conditions must hold, and these exclude each other; write a \
         rule for each"
    )]
    Contradiction(String),
}

impl Selector {
    /// Returns the selector as 0.3.0 reads its text. `None` if that release refuses it.
    pub(super) fn released_form(&self) -> Option<Self> {
        match self {
            Self::Name(_)
            | Self::Label(..)
            | Self::Network(_)
            | Self::Outside(_)
            | Self::FromHost(_) => Some(self.clone()),
            Self::Domain(name) => name.in_cluster().map(Self::Name),
            Self::Defined(name) => Some(Self::Name(name.clone())),
            Self::All(_)
            | Self::InNetwork(..)
            | Self::Internet
            | Self::Host(_)
            | Self::Unrestricted
            | Self::Everywhere(_)
            | Self::Unbound(_) => None,
        }
    }

    /// Returns the selector in the text of a record. 0.7.0 enforces this wider form.
    pub fn widened(&self) -> Self {
        match self {
            Self::InNetwork(name, network) => {
                Self::All([Self::Name(name.clone()), Self::Network(network.clone())].into())
            }
            Self::Defined(name) => Self::Name(name.clone()),
            other => other.clone(),
        }
    }

    /// Reverses [`Self::widened`].
    pub(crate) fn narrowed(&self) -> Option<Self> {
        match self.conditions()[..] {
            [name] => Some(Self::Defined(name.bare_name()?.clone())),
            [name, Self::Network(network)] => {
                Some(Self::InNetwork(name.bare_name()?.clone(), network.clone()))
            }
            _ => None,
        }
    }

    /// Returns the name if it is the only condition, and has no dot.
    pub fn bare_name(&self) -> Option<&BoundName> {
        match self {
            Self::Name(name) if !name.as_str().contains('.') => Some(name),
            _ => None,
        }
    }

    /// Returns the end of a stored rule as a user would type it.
    pub(super) fn shown(&self) -> Self {
        match (self, self.bare_name()) {
            (Self::Unbound(name) | Self::Defined(name), _) => Self::Name(name.clone()),
            (_, Some(name)) => Self::Everywhere(name.clone()),
            _ => self.clone(),
        }
    }

    /// Turns `*/web` into the name that selects the same containers.
    pub fn without_star(self) -> Self {
        match self {
            Self::Everywhere(name) => Self::Name(name),
            other => other,
        }
    }

    /// Returns the name or the wildcard, if it may be one outside of the cluster.
    pub fn domain(&self) -> Option<Domain> {
        match self {
            Self::Name(name) => name.as_str().parse().ok(),
            Self::Domain(name) => Some(name.clone()),
            _ => None,
        }
    }

    /// Returns the conditions that must all hold.
    pub fn conditions(&self) -> Vec<&Self> {
        match self {
            Self::All(all) => all.iter().collect(),
            one => vec![one],
        }
    }

    /// Returns the Compose project to which a condition restricts it.
    pub fn project(&self) -> Option<&str> {
        match self {
            Self::Label(key, project) if key == PROJECT_LABEL => Some(project),
            Self::All(all) => all.iter().find_map(Self::project),
            _ => None,
        }
    }

    /// Whether `narrower` has all of its conditions.
    pub fn includes(&self, narrower: &Self) -> bool {
        let others = narrower.conditions();
        self.conditions().iter().all(|own| others.contains(own))
    }

    /// Returns its text in records and in JSON, which spells out a [`QualifiedName`].
    pub fn stored(&self) -> String {
        let texts = self
            .conditions()
            .into_iter()
            .map(|condition| match condition {
                Self::Unbound(name) => format!("{name}{UNBOUND}"),
                Self::FromHost(host) => format!("{FROM_HOST}{}", host_text(host.as_ref())),
                other => other.to_string(),
            });
        let texts: Vec<String> = texts.collect();
        texts.join(",")
    }

    fn into_client(self) -> Result<Self, RuleError> {
        match self {
            Self::Domain(ref name) => match name.in_cluster() {
                Some(name) => Ok(Self::Name(name)),
                None => Err(RuleError::Client(self)),
            },
            Self::Host(name) => Ok(Self::FromHost(Some(name))),
            Self::Outside(_) | Self::Internet => Err(RuleError::Client(self)),
            containers => Ok(containers),
        }
    }

    /// Whether no container can meet both conditions, or two names were probably meant as
    /// alternatives.
    fn excludes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Name(_), Self::Name(_)) | (Self::Network(_), Self::Network(_)) => true,
            (Self::Label(key, _), Self::Label(other, _)) => key == other,
            _ => false,
        }
    }
}

impl From<Domain> for Selector {
    fn from(name: Domain) -> Self {
        match name.in_cluster() {
            Some(own) if own.as_str() == name.as_str() => Self::Name(own),
            _ => Self::Domain(name),
        }
    }
}

/// Parses a client.
impl FromStr for Selector {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        from_host(text).map_or_else(|| destination(text)?.into_client(), Ok)
    }
}

fn from_host(text: &str) -> Option<Selector> {
    match text.strip_prefix(HOST).or(text.strip_prefix(FROM_HOST))? {
        ANY_HOST => Some(Selector::FromHost(None)),
        name => Some(Selector::FromHost(Some(name.parse().ok()?))),
    }
}

fn host_text(host: Option<&NodeName>) -> &str {
    host.map_or(ANY_HOST, NodeName::as_str)
}

fn destination(text: &str) -> Result<Selector, RuleError> {
    if let Some(net) = outside(text) {
        return Ok(Selector::Outside(net));
    }
    if let Some(name) = text.strip_suffix(UNBOUND).and_then(bare_name) {
        return Ok(Selector::Unbound(name));
    }
    if text.contains(',') {
        return conditions(text);
    }
    if let Some((name, network)) = text.split_once('@')
        && let Some(name) = bare_name(name)
    {
        return Ok(Selector::InNetwork(name, network.parse()?));
    }
    if let Some(name) = text.strip_prefix(EVERYWHERE).and_then(bare_name) {
        return Ok(Selector::Everywhere(name));
    }
    if let Some((key, value)) = text.split_once('=') {
        return label(key, value);
    }
    if let Some(host) = text.strip_prefix(HOST) {
        return Ok(Selector::Host(host.parse()?));
    }

    let has_prefix_length = text
        .split_once('/')
        .is_some_and(|(ip, _)| outside(ip.trim_start_matches('[')).is_some());
    match text {
        INTERNET => Ok(Selector::Internet),
        _ if text.starts_with('@') || text == "*" => Err(RuleError::Keyword(text.to_owned())),
        _ if has_prefix_length => Err(RuleError::Prefix(text.to_owned())),
        _ if text.contains('/') => Ok(Selector::All(text.parse::<QualifiedName>()?.conditions())),
        _ => name(text),
    }
}

fn bare_name(text: &str) -> Option<BoundName> {
    name(text).ok()?.bare_name().cloned()
}

fn name(text: &str) -> Result<Selector, RuleError> {
    let lower = text.to_ascii_lowercase();
    let lower = lower.strip_suffix('.').unwrap_or(&lower);
    let is_of_cluster = !lower.contains('.') || lower.ends_with(".weft.internal");

    match (is_of_cluster, lower.contains('*')) {
        (true, true) => Err(RuleError::Wildcard(text.to_owned())),
        (false, true) => Ok(Selector::Domain(text.parse()?)),
        (false, false) if lower.contains('_') => Ok(Selector::Domain(text.parse()?)),
        _ => Ok(Selector::Name(text.parse()?)),
    }
}

fn label(key: &str, value: &str) -> Result<Selector, RuleError> {
    if key == NETWORK {
        return Ok(Selector::Network(value.parse()?));
    }
    if !is_word(key) || !is_word(value) {
        return Err(RuleError::Label(format!("{key}={value}")));
    }
    Ok(Selector::Label(key.to_owned(), value.to_owned()))
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(|c: char| c.is_whitespace() || c.is_control())
}

fn conditions(text: &str) -> Result<Selector, RuleError> {
    let mut all = BTreeSet::new();
    for part in text.split(',') {
        for condition in destination(part)?
            .into_client()?
            .without_star()
            .conditions()
        {
            if matches!(condition, Selector::InNetwork(..)) {
                return Err(RuleError::FurtherCondition(text.to_owned()));
            }
            let is_host = matches!(condition, Selector::FromHost(_));
            if is_host || all.iter().any(|other| condition.excludes(other)) {
                return Err(RuleError::Contradiction(text.to_owned()));
            }
            all.insert(condition.clone());
        }
    }
    Ok(Selector::All(all))
}

/// Parses an address or a prefix, also in brackets.
fn outside(text: &str) -> Option<IpNet> {
    let inner = text
        .strip_prefix('[')
        .and_then(|text| text.strip_suffix(']'));
    let text = inner.unwrap_or(text);

    match text.parse::<IpNet>() {
        Ok(net) => Some(net.trunc()),
        Err(_) => text.parse::<IpAddr>().ok().map(IpNet::from),
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) | Self::Unbound(name) | Self::Defined(name) => name.fmt(f),
            Self::InNetwork(name, network) => write!(f, "{name}@{network}"),
            Self::Everywhere(name) => write!(f, "{EVERYWHERE}{name}"),
            Self::Label(key, value) => write!(f, "{key}={value}"),
            Self::Network(network) => write!(f, "{NETWORK}={network}"),
            Self::Outside(net) if net.prefix_len() == net.max_prefix_len() => net.addr().fmt(f),
            Self::Outside(net) => net.fmt(f),
            Self::All(all) => {
                let Some(name) = QualifiedName::in_selector(self) else {
                    return f.write_str(&self.stored());
                };
                name.fmt(f)?;
                all.difference(&name.conditions())
                    .try_for_each(|condition| write!(f, ",{condition}"))
            }
            Self::Domain(name) => name.fmt(f),
            Self::Internet => f.write_str(INTERNET),
            Self::Host(name) => write!(f, "{HOST}{name}"),
            Self::FromHost(host) => write!(f, "{HOST}{}", host_text(host.as_ref())),
            Self::Unrestricted => f.write_str("@unrestricted"),
        }
    }
}

/// Splits a destination from the text of its ports.
fn split_ports(text: &str) -> Result<(Selector, Option<&str>), RuleError> {
    if text.contains("://") && !text.contains('=') {
        return Err(RuleError::Url(text.to_owned()));
    }

    let split = text.rsplit_once(':').filter(|(at, port)| {
        // The value of a label may contain a colon, as an IPv6 address does.
        let is_value = at.contains('=') && !port.starts_with(|c: char| c.is_ascii_digit());
        !is_value && outside(text).is_none()
    });
    match split {
        Some((at, ports)) => Ok((destination(at)?, Some(ports))),
        None => Ok((destination(text)?, None)),
    }
}

fn with_ports(at: Selector, ports: Option<&str>) -> Result<Servers, RuleError> {
    let Some(text) = ports else {
        return Ok(Servers { at, ports: None });
    };
    let port = parse_ports(text).map_err(|_| RuleError::Port(text.to_owned()))?;
    Ok(Servers {
        at,
        ports: Some(port.span()),
    })
}

impl FromStr for Servers {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        let (at, ports) = split_ports(text)?;
        with_ports(at, ports)
    }
}

impl FromStr for ServersByPort {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        let (at, ports) = split_ports(text)?;
        let Some(ports) = ports else {
            return Ok(Self(vec![Servers { at, ports: None }]));
        };

        let ports = ports.split(',');
        let all = ports.map(|port| with_ports(at.clone(), Some(port)));
        all.collect::<Result<_, _>>().map(Self)
    }
}

impl Servers {
    /// Returns its text in records and in JSON.
    pub(super) fn stored(&self) -> String {
        self.append_ports(self.at.stored())
    }

    fn append_ports(&self, at: String) -> String {
        let ports = match &self.ports {
            Some(span) if span.proto == Proto::Tcp => span.numbers(),
            Some(span) => span.to_string(),
            None => return at,
        };
        match self.at {
            Selector::Outside(IpNet::V6(_)) => format!("[{at}]:{ports}"),
            _ => format!("{at}:{ports}"),
        }
    }
}

impl fmt::Display for Servers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.append_ports(self.at.to_string()))
    }
}

/// Reads a container's [`ALLOW_FROM_LABEL`](super::ALLOW_FROM_LABEL): the clients, each with the
/// container's ports that it may use. Here a comma separates clients.
pub fn read_allow_from(text: &str) -> Result<Vec<(Selector, Option<Span>)>, RuleError> {
    let parts = text.split(',').map(str::trim);
    let read = parts.filter(|part| !part.is_empty()).map(|part| {
        let (client, ports) = part
            .split_once(':')
            .map_or((part, None), |(a, b)| (a, Some(b)));
        let Servers { at, ports } = match from_host(client) {
            Some(host) => with_ports(host, ports)?,
            None => part.parse()?,
        };
        Ok((at.into_client()?, ports))
    });
    read.collect()
}

impl TryFrom<String> for Selector {
    type Error = RuleError;

    fn try_from(text: String) -> Result<Self, RuleError> {
        text.parse()
    }
}

impl From<Selector> for String {
    fn from(selector: Selector) -> Self {
        selector.stored()
    }
}

impl TryFrom<String> for Servers {
    type Error = RuleError;

    fn try_from(text: String) -> Result<Self, RuleError> {
        text.parse()
    }
}

impl From<Servers> for String {
    fn from(target: Servers) -> Self {
        target.stored()
    }
}
