//! Ports and addresses of this host that the cluster may publish (`[publish]` in weft.toml).
//! Without limits, every user who can create services can publish any port of all hosts.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use nix::ifaddrs::getifaddrs;
use serde::{Deserialize, Serialize};
use weft_model::objects::{Span, parse_ports};

use super::typed::ValueError;
use crate::system::host_addresses::socket_address;

/// Without a list, everything is allowed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Allowed {
    pub ports: Option<Vec<Span>>,
    pub addresses: Option<Vec<At>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum At {
    Net(IpNet),
    /// All addresses of a network interface.
    Device(String),
}

/// Parses `443`, `53/udp` or `8000-8010`.
pub(crate) fn port(text: &str) -> Result<Span, ValueError> {
    if text.contains(':') {
        return Err(ValueError::NotPorts(text.to_owned()));
    }
    Ok(parse_ports(text)?.span())
}

/// Parses `192.0.2.1`, `10.0.0.0/8` or `eth1`.
pub(crate) fn address(text: &str) -> Result<At, ValueError> {
    if let Ok(ip) = text.parse::<IpAddr>() {
        return Ok(At::Net(ip.into()));
    }
    if text.contains(['/', ':']) {
        let net = text.parse::<IpNet>();
        return net
            .map(|net| At::Net(net.trunc()))
            .map_err(|_| ValueError::NotANetwork(text.to_owned()));
    }

    // Rule of the kernel for interface names.
    if (1..=15).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_graphic()) {
        Ok(At::Device(text.to_owned()))
    } else {
        Err(ValueError::NotAnInterface(text.to_owned()))
    }
}

impl Allowed {
    /// Whether all of these ports may be published here.
    pub(crate) fn has(&self, span: Span) -> bool {
        self.excluded(span).is_empty()
    }

    /// Returns the parts of these ports that may not be published here.
    pub(crate) fn excluded(&self, span: Span) -> Vec<Span> {
        self.ports
            .clone()
            .map_or_else(Vec::new, |allowed| span.without(allowed))
    }

    /// This host's addresses at which ports may be published. `None` for all. The host's own
    /// processes can always use loopback.
    pub(crate) fn here(&self) -> Option<BTreeSet<IpAddr>> {
        let own: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        let mut here = self.matched()?;
        here.extend(own);
        Some(here)
    }

    /// Whether the list of addresses matches none of this host's, which is most likely a mistake.
    pub(crate) fn has_no_allowed_address(&self) -> bool {
        let is_limited = self.addresses.as_ref().is_some_and(|all| !all.is_empty());
        is_limited && self.matched().is_some_and(|matched| matched.is_empty())
    }

    fn matched(&self) -> Option<BTreeSet<IpAddr>> {
        let allowed = self.addresses.as_ref()?;

        // If the interfaces can't be read, nothing is published.
        let all = getifaddrs().into_iter().flatten().filter_map(|interface| {
            let ip = socket_address(interface.address.as_ref()?)?.ip();
            // Link-local addresses are ambiguous without an interface, so nobody can listen on
            // them.
            let is_on_a_link = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
            (!is_on_a_link).then_some((interface.interface_name, ip))
        });

        let matching = all.filter(|(device, ip)| {
            allowed.iter().any(|at| match at {
                At::Net(net) => net.contains(ip),
                At::Device(name) => name == device,
            })
        });
        Some(matching.map(|(_, ip)| ip).collect())
    }
}

#[cfg(test)]
mod tests {
    use weft_model::Proto;

    use super::*;

    #[test]
    fn list_restricts_what_may_be_published() {
        let web = Span::new(Proto::Tcp, 443, 1);
        let rtp = Span::new(Proto::Udp, 10_000, 100);
        assert!(Allowed::default().has(web));
        let allowed = |texts: &[&str]| Allowed {
            ports: Some(texts.iter().map(|text| port(text).unwrap()).collect()),
            addresses: None,
        };
        assert!(allowed(&["443", "53/udp"]).has(web));
        assert!(!allowed(&["443/udp"]).has(web));
        assert!(!allowed(&[]).has(web));
        assert!(allowed(&["10000-20000/udp"]).has(rtp));
        assert!(!allowed(&["10000-10050/udp"]).has(rtp));
        assert!(port("80:80").is_err());
    }

    #[test]
    fn addresses_networks_and_interfaces_are_accepted() {
        let here = |text: &str| {
            let addresses = Some(vec![address(text).unwrap()]);
            let allowed = Allowed {
                ports: None,
                addresses,
            };
            allowed.here().unwrap()
        };
        let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
        for text in ["127.0.0.1", "127.0.0.0/8", "lo", "192.0.2.99"] {
            assert!(here(text).contains(&loopback), "{text}");
        }
        assert_eq!(here("192.0.2.99").len(), 2);
        let allowed = |text: &str| Allowed {
            ports: None,
            addresses: Some(vec![address(text).unwrap()]),
        };
        assert!(
            allowed("ehth0").has_no_allowed_address() && !allowed("lo").has_no_allowed_address()
        );
        assert!(!Allowed::default().has_no_allowed_address());
        for bad in ["", "10.0.0.0/33", "a device with blanks", "1:2"] {
            assert!(address(bad).is_err(), "{bad}");
        }
    }
}
