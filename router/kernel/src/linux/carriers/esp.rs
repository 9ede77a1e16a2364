//! ESP for VXLAN packets: checks the kernel's support, and reconciles policies and keys with the
//! plan.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use nix::sched::{CloneFlags, unshare};
use weft_model::carrier::EspState;
use weft_model::{PeerNumber, Secret};

use crate::error::{Doing, Result};
use crate::esp::{EspPlan, InstalledEspKeys, Policy, Sa, SaKey};
use crate::linux::machine::host::Host;
use crate::linux::netlink::xfrm::Xfrm;
use crate::linux::system::netns::alone;
use crate::linux::tables::nft;

/// Checks in a temporary namespace whether the kernel supports ESP as weft uses it. Loads kernel
/// modules if necessary.
pub fn esp_available() -> io::Result<()> {
    nft::vxlan_available()?;

    alone(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        let xfrm = Xfrm::open()?;

        let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
        let peer = PeerNumber(0);
        let key = SaKey {
            peer,
            from: loopback,
            to: loopback,
            spi: 0x7765,
        };
        let sa = Sa {
            outbound: true,
            udp: None,
            key: Secret::new([0; 36]),
            last_packet: 1,
        };
        let policy = Policy {
            peer,
            from: loopback,
            to: loopback,
            outbound: true,
        };

        xfrm.add_key(&key, &sa)?;
        xfrm.put_policy(&policy)
    })
}

impl Host {
    /// Installs missing policies and then missing keys. Returns the resulting state. Call it before
    /// packets are routed to these peers by VXLAN.
    pub fn put_esp(&self, plan: &EspPlan, memory: &mut InstalledEspKeys) -> Result<EspState> {
        self.run(|| put(plan, memory))?
            .doing(|| "install ESP policies and keys".into())
    }

    /// Removes policies and keys that are no longer wanted. Call it when no packets are routed to
    /// those peers by VXLAN any more.
    pub fn remove_stray_esp(&self, plan: &EspPlan) -> Result<()> {
        self.run(|| remove_strays(plan))?
            .doing(|| "remove ESP policies and keys".into())
    }
}

fn put(plan: &EspPlan, memory: &mut InstalledEspKeys) -> io::Result<EspState> {
    let xfrm = Xfrm::open()?;
    memory.forget_unwanted(plan);
    let observed = xfrm.observe()?;
    let (policies, keys) = plan.missing(&observed, memory);

    let mut problem = Vec::new();
    for policy in &policies {
        if let Err(error) = xfrm.put_policy(policy) {
            problem.push((policy.peer, error.to_string()));
        }
    }
    for (key, sa) in &keys {
        memory.on_install(*key);
        if let Err(error) = xfrm.add_key(key, sa) {
            memory.on_refused(key);
            problem.push((key.peer, error.to_string()));
        }
    }
    for (key, sa) in &plan.with_new_port(&observed, memory) {
        if let Err(error) = xfrm.redirect_key(key, sa) {
            problem.push((key.peer, error.to_string()));
        }
    }

    let mut state = plan.state(&xfrm.observe()?, memory);
    state.problem = problem;
    Ok(state)
}

fn remove_strays(plan: &EspPlan) -> io::Result<()> {
    let xfrm = match Xfrm::open() {
        // A kernel without IPsec support has no policies or keys.
        Err(error) if error.raw_os_error() == Some(libc::EPROTONOSUPPORT) => return Ok(()),
        other => other?,
    };

    let (keys, policies) = plan.strays(&xfrm.observe()?);
    for key in &keys {
        xfrm.delete_key(key)?;
    }
    for policy in &policies {
        xfrm.delete_policy(policy)?;
    }
    Ok(())
}
