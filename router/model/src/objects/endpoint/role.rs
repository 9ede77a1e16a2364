//! The role of an endpoint: the kind of machine behind its address.
//!
//! A feature that applies to several roles matches on [`Role`] without a wildcard arm, or uses a
//! method of this module that does. So a new role does not compile until each has decided about it.

#![deny(clippy::wildcard_enum_match_arm)]

use std::net::IpAddr;

use ipnet::IpNet;

use super::codec::ExternalRole;
use super::{Endpoint, EndpointKind};
use crate::Label;
use crate::objects::{Domain, OutsideTarget, PublicKey, TargetState};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role<'a> {
    /// A host's own processes.
    Host,
    /// A container, or a process in a network namespace of its own.
    Container,
    /// A server behind the gateway, which translates the endpoint's address to the server's.
    Outside(&'a OutsideServer),
    /// Clients that enter through the gateway with their own addresses. The subnets don't overlap.
    Lan(&'a [IpNet]),
    /// A WireGuard device. Its key is `None` if this version can't read it.
    Device(Option<PublicKey>),
}

/// An outside target with its gateway's report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutsideServer {
    /// `None` if this version can't read it. The endpoint is an outside target nevertheless.
    pub target: Option<OutsideTarget>,
    pub state: TargetState,
}

impl Endpoint {
    pub fn role(&self) -> Role<'_> {
        match self.kind {
            EndpointKind::Host => Role::Host,
            EndpointKind::Container => match &self.labels.fields().external {
                None => Role::Container,
                Some(ExternalRole::Outside(server)) => Role::Outside(server),
                Some(ExternalRole::Lan(subnets)) => Role::Lan(subnets),
                Some(ExternalRole::Device(key)) => Role::Device(*key),
            },
        }
    }

    pub fn is_host(&self) -> bool {
        matches!(self.role(), Role::Host)
    }

    pub fn is_container(&self) -> bool {
        matches!(self.role(), Role::Container)
    }

    pub fn is_outside(&self) -> bool {
        matches!(self.role(), Role::Outside(_))
    }

    pub fn is_lan(&self) -> bool {
        matches!(self.role(), Role::Lan(_))
    }

    pub fn is_device(&self) -> bool {
        matches!(self.role(), Role::Device(_))
    }

    /// Whether a user has attached it to a network: it can have names, and rules select it.
    pub fn is_workload(&self) -> bool {
        match self.role() {
            Role::Container | Role::Outside(_) | Role::Lan(_) | Role::Device(_) => true,
            Role::Host => false,
        }
    }

    /// Whether it stands for machines that run no weft, and join through a gateway.
    pub fn is_external(&self) -> bool {
        match self.role() {
            Role::Outside(_) | Role::Lan(_) | Role::Device(_) => true,
            Role::Host | Role::Container => false,
        }
    }

    /// Whether it has an interface of its own in weft's network namespace. The other endpoints
    /// share the host's.
    pub fn has_own_interface(&self) -> bool {
        match self.role() {
            Role::Container | Role::Device(_) => true,
            Role::Host | Role::Outside(_) | Role::Lan(_) => false,
        }
    }

    /// Its role in messages. Callers describe hosts by themselves.
    pub fn noun(&self) -> &'static str {
        match self.role() {
            Role::Host | Role::Container => "container",
            Role::Outside(_) => "outside target",
            Role::Lan(_) => "LAN",
            Role::Device(_) => "WireGuard device",
        }
    }

    fn outside_server(&self) -> Option<&OutsideServer> {
        match self.role() {
            Role::Outside(server) => Some(server),
            Role::Host | Role::Container | Role::Lan(_) | Role::Device(_) => None,
        }
    }

    pub fn outside_target(&self) -> Option<&OutsideTarget> {
        self.outside_server()?.target.as_ref()
    }

    /// The DNS name of an outside target.
    pub fn outside_name(&self) -> Option<&Domain> {
        match self.outside_target()? {
            OutsideTarget::Name(name) => Some(name),
            OutsideTarget::Address(_) => None,
        }
    }

    /// The gateway's report on an outside target. Empty for other endpoints.
    pub fn target_state(&self) -> &TargetState {
        static EMPTY: TargetState = TargetState {
            addresses: Vec::new(),
            probe: None,
            failure: None,
            is_cut_off: false,
            is_later: false,
        };
        self.outside_server().map_or(&EMPTY, |server| &server.state)
    }

    /// Subnets of a LAN, without overlaps. Empty for other endpoints.
    pub fn subnets(&self) -> &[IpNet] {
        match self.role() {
            Role::Lan(subnets) => subnets,
            Role::Host | Role::Container | Role::Outside(_) | Role::Device(_) => &[],
        }
    }

    pub fn device_key(&self) -> Option<PublicKey> {
        match self.role() {
            Role::Device(key) => key,
            Role::Host | Role::Container | Role::Outside(_) | Role::Lan(_) => None,
        }
    }

    /// Whether clients can reach it only by IPv6: it is an outside target without an IPv4 address.
    pub fn is_ipv6_only(&self) -> bool {
        self.lacks_version_of(self.ip.into())
    }

    /// Whether it is an outside target or a device without an address of the IP version of `ip`.
    pub fn lacks_version_of(&self, ip: IpAddr) -> bool {
        match self.role() {
            Role::Outside(server) => {
                let addresses = &server.state.addresses;
                !addresses.is_empty() && addresses.iter().all(|own| own.is_ipv4() != ip.is_ipv4())
            }
            Role::Device(_) => ip.is_ipv6() && self.health().ipv4_only,
            Role::Host | Role::Container | Role::Lan(_) => false,
        }
    }

    /// Whether both are the same outside target. An address does not show that, because two sites
    /// may use the same subnet.
    pub fn is_same_target(&self, other: &Self) -> bool {
        if !self.is_outside() || !other.is_outside() || self.network != other.network {
            return false;
        }
        self.names.first() == other.names.first()
            || (self.shares_outside_name(other) && !self.is_namesake(other))
    }

    /// Whether both are outside targets with the same DNS name in one network.
    pub fn shares_outside_name(&self, other: &Self) -> bool {
        self.outside_name().is_some()
            && self.outside_name() == other.outside_name()
            && self.network == other.network
    }

    /// Whether both have the same DNS name, but the user has named them differently. Two sites may
    /// each have a `nas.lan`.
    pub fn is_namesake(&self, other: &Self) -> bool {
        self.shares_outside_name(other)
            && self.names.first() != other.names.first()
            && self.has_chosen_name()
            && other.has_chosen_name()
    }

    /// Whether its first name is not derived from the DNS name of an outside target.
    pub fn has_chosen_name(&self) -> bool {
        let derived = self.outside_name().map(|name| Label::near(name.as_str()));
        derived.and_then(Result::ok).as_ref() != self.names.first()
    }
}
