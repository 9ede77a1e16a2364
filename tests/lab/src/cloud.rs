//! A provider's private network with 1:1 NAT, as on AWS and Google Cloud: a machine sees only its
//! private address, and the provider does not route public addresses back into the network.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Mutex;

use crate::command::lock;
use crate::host::Host;
use crate::lab::{Lab, Subnet};

/// The NAT has no state, so it runs before connection tracking and after it.
const RULES: &str = r#"table ip cloud {
    map inward { type ipv4_addr : ipv4_addr; }
    map outward { type ipv4_addr : ipv4_addr; }
    chain arrive {
        type filter hook prerouting priority -300;
        iifname "up0" ip daddr set ip daddr map @inward
    }
    chain leave {
        type filter hook postrouting priority 300;
        oifname "up0" ip saddr set ip saddr map @outward
    }
    chain hairpin {
        type filter hook input priority 0;
        ip daddr @inward drop
    }
}
table inet group {
    chain forward { type filter hook forward priority 0; }
}
"#;
/// Number of the IPv6 network of the one cloud that has one.
const PREFIX6: u16 = 0xc0;

#[derive(Debug)]
pub struct Cloud {
    subnet: Subnet,
    outer: Subnet,
    /// Public addresses by private ones.
    public: Mutex<BTreeMap<Ipv4Addr, Ipv4Addr>>,
}

/// What a cloud does with UDP from outside.
#[derive(Clone, Copy, Debug)]
pub enum SecurityGroup {
    Open,
    /// It admits only replies.
    Closed,
    /// It admits none, like a firewall without state.
    Blocked,
}

impl Lab {
    /// Creates a cloud whose public addresses are on `outer`. `prefix` has the first three bytes of
    /// its private addresses, which are given out in the same order in each cloud.
    pub fn cloud(&self, name: &str, outer: &Subnet, prefix: [u8; 3]) -> Cloud {
        Cloud::new(self.behind_router(name, outer, prefix, None), outer)
    }

    /// The same with public IPv6 addresses, which need no NAT.
    pub fn cloud_with_ipv6(&self, name: &str, outer: &Subnet, prefix: [u8; 3]) -> Cloud {
        Cloud::new(
            self.behind_router(name, outer, prefix, Some(PREFIX6)),
            outer,
        )
    }
}

impl Cloud {
    fn new(subnet: Subnet, outer: &Subnet) -> Self {
        subnet.netns.nft(RULES);
        Self {
            subnet,
            outer: outer.clone(),
            public: Mutex::default(),
        }
    }

    /// Creates a machine with a public address.
    pub fn host(&self, lab: &Lab, name: &str) -> Host {
        let host = lab.host(name, &self.subnet);
        self.readdress(&host);
        host
    }

    pub fn public(&self, host: &Host) -> Ipv4Addr {
        lock(&self.public)[&host.v4()]
    }

    /// Gives a machine another public address. The previous one stops working.
    pub fn readdress(&self, host: &Host) -> Ipv4Addr {
        let (public, _) = self.outer.next();
        let router = &self.subnet.netns;
        router.ip_each(&[format!("addr add {public}/24 dev up0")]);

        let mut all = lock(&self.public);
        if let Some(previous) = all.insert(host.v4(), public) {
            router.ip_each(&[format!("addr del {previous}/24 dev up0")]);
        }
        let mut rules = "flush map ip cloud inward; flush map ip cloud outward\n".to_owned();
        for (private, public) in all.iter() {
            rules += &format!("add element ip cloud inward {{ {public} : {private} }}\n");
            rules += &format!("add element ip cloud outward {{ {private} : {public} }}\n");
        }
        router.nft(&rules);
        public
    }

    pub fn set_security_group(&self, group: SecurityGroup) {
        let incoming = "add rule inet group forward iifname up0 meta l4proto udp";
        let rule = match group {
            SecurityGroup::Open => String::new(),
            SecurityGroup::Closed => format!("{incoming} ct state new drop"),
            SecurityGroup::Blocked => format!("{incoming} drop"),
        };
        let rules = format!("flush chain inet group forward\n{rule}\n");
        self.subnet.netns.nft(&rules);
    }
}
