//! A NetworkPolicy after its defaults are applied. A part that can't be understood allows nothing.

use ipnet::IpNet;
use serde::Serialize;
use weft_model::isolation::{Block, Direction, GroupId, PortRange, Transport};

use crate::objects::{BlockSpec, NumberOrName, PeerSpec, PolicyObject, PortSpec, RuleSpec};
use crate::selector::LabelSelector;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Policy {
    pub(crate) uid: String,
    pub(crate) generation: u64,
    /// Selects the pods that it isolates.
    pub(crate) pods: LabelSelector,
    ingress: Option<Vec<Rule>>,
    egress: Option<Vec<Rule>>,
    /// The first part that can't be understood.
    pub(crate) problem: Option<Problem>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Problem {
    #[error("\"{0:.60}\" is no valid CIDR")]
    Cidr(String),
    #[error("weft does not know a port's protocol")]
    Protocol,
    #[error("weft does not know a selector's operator")]
    Operator,
    #[error("a peer has neither a selector nor an ipBlock")]
    Peer,
}

/// Allows each of its peers at each of its ports.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    pub(crate) peers: Vec<PeerRule>,
    pub(crate) ports: Vec<PortRule>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PeerRule {
    Any,
    Pods(GroupId, PodQuery),
    Block(Block),
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct PodQuery {
    pub(crate) namespaces: Namespaces,
    pub(crate) pods: LabelSelector,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Namespaces {
    Named(String),
    Selected(LabelSelector),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PortRule {
    /// Also protocols without ports.
    Any,
    Range(PortRange),
    /// The server's port of this name.
    Named(Transport, String),
}

impl Policy {
    pub(crate) fn new(object: PolicyObject) -> Self {
        let PolicyObject { metadata, spec, .. } = object;
        let types = &spec.policy_types;
        let has_type = |name: &str| types.iter().any(|listed| listed == name);
        let has_ingress = types.is_empty() || has_type("Ingress");
        let has_egress = has_type("Egress") || (types.is_empty() && !spec.egress.is_empty());

        let mut reader = Reader {
            namespace: metadata.namespace,
            problem: None,
        };
        if spec.pod_selector.has_unknown_operator() {
            reader.problem = Some(Problem::Operator);
        }

        Self {
            uid: metadata.uid,
            generation: metadata.generation,
            pods: spec.pod_selector,
            ingress: has_ingress.then(|| reader.rules(spec.ingress)),
            egress: has_egress.then(|| reader.rules(spec.egress)),
            problem: reader.problem,
        }
    }

    /// Returns `None` if it does not isolate its pods in this direction.
    pub(crate) fn rules(&self, direction: Direction) -> Option<&[Rule]> {
        match direction {
            Direction::Ingress => self.ingress.as_deref(),
            Direction::Egress => self.egress.as_deref(),
        }
    }
}

struct Reader {
    namespace: String,
    problem: Option<Problem>,
}

impl Reader {
    fn rules(&mut self, specs: Vec<RuleSpec>) -> Vec<Rule> {
        specs.into_iter().map(|spec| self.rule(spec)).collect()
    }

    /// An empty list of peers or ports stands for all.
    fn rule(&mut self, spec: RuleSpec) -> Rule {
        let mut peers = Vec::new();
        if spec.peers.is_empty() {
            peers.push(PeerRule::Any);
        }
        for spec in spec.peers {
            let peer = peer(spec, &self.namespace);
            peers.extend(self.keep_valid(peer));
        }

        let mut ports = Vec::new();
        if spec.ports.is_empty() {
            ports.push(PortRule::Any);
        }
        for spec in spec.ports {
            ports.extend(self.keep_valid(port(spec)));
        }
        Rule { peers, ports }
    }

    fn keep_valid<T>(&mut self, part: Result<T, Problem>) -> Option<T> {
        match part {
            Ok(part) => Some(part),
            Err(problem) => {
                self.problem.get_or_insert(problem);
                None
            }
        }
    }
}

fn peer(spec: PeerSpec, namespace: &str) -> Result<PeerRule, Problem> {
    if let Some(spec) = spec.ip_block {
        return block(&spec).map(PeerRule::Block);
    }

    let selectors = [&spec.pod_selector, &spec.namespace_selector];
    if selectors.iter().all(|selector| selector.is_none()) {
        return Err(Problem::Peer);
    }
    if selectors
        .into_iter()
        .flatten()
        .any(LabelSelector::has_unknown_operator)
    {
        return Err(Problem::Operator);
    }

    let query = PodQuery {
        namespaces: match spec.namespace_selector {
            Some(selector) => Namespaces::Selected(selector),
            None => Namespaces::Named(namespace.to_owned()),
        },
        pods: spec.pod_selector.unwrap_or_default(),
    };
    let definition = serde_json::to_string(&query).expect("plain structs with string keys");
    Ok(PeerRule::Pods(GroupId::new(&definition), query))
}

fn block(spec: &BlockSpec) -> Result<Block, Problem> {
    let except: Result<_, _> = spec.except.iter().map(|text| cidr(text)).collect();
    Ok(Block {
        cidr: cidr(&spec.cidr)?,
        except: except?,
    })
}

fn cidr(text: &str) -> Result<IpNet, Problem> {
    let net: IpNet = text.parse().map_err(|_| Problem::Cidr(text.to_owned()))?;
    Ok(net.trunc())
}

fn port(spec: PortSpec) -> Result<PortRule, Problem> {
    let transport = spec.protocol.transport().ok_or(Problem::Protocol)?;
    let (first, last) = match spec.port {
        Some(NumberOrName::Name(name)) => return Ok(PortRule::Named(transport, name)),
        Some(NumberOrName::Number(first)) => (first, spec.end_port.unwrap_or(first).max(first)),
        None => (0, u16::MAX),
    };
    Ok(PortRule::Range(PortRange {
        transport,
        first,
        last,
    }))
}
