//! Blocks Docker's name server in a container whose lookups a policy restricts. That server sends
//! its own queries from the host, so names would leave through it: on its real port, or while no
//! daemon redirects the container's queries. The rules therefore outlive the daemon.

use std::net::Ipv4Addr;
use std::os::fd::BorrowedFd;

use super::dns_redirect::MARK;
use crate::error::{Doing, Result};
use crate::linux::netlink::nfnetlink;
use crate::linux::nftables::command;
use crate::linux::system::netns::inside;

/// Address of the engine's name server in its containers.
pub const ENGINE_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
const TABLE: &str = "weft_resolver";

/// Programs that may query the engine's name server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResolverAccess {
    All,
    /// weft needs it for the names in the container's other networks.
    Weft,
    /// A program with `CAP_NET_RAW` can set weft's mark, so even that is refused where weft does
    /// not need it.
    Nobody,
}

impl ResolverAccess {
    /// Name of the chain, by which the present state is recognized, and the condition of its rule.
    fn chain(self) -> Option<(&'static str, String)> {
        match self {
            Self::All => None,
            Self::Weft => Some(("weft_only", format!("meta mark != {MARK:#x} "))),
            Self::Nobody => Some(("nobody", String::new())),
        }
    }

    /// Changes the rules of a namespace if they differ.
    ///
    /// # Errors
    /// The namespace can't be entered, or the kernel refuses the rules.
    pub fn apply(self, netns: BorrowedFd<'_>) -> Result<()> {
        inside(netns, || self.apply_here()).doing(|| "enter the container's namespace".into())?
    }

    fn apply_here(self) -> Result<()> {
        let chains = nfnetlink::chains().doing(|| "read the container's nft chains".into())?;
        let present = chains.iter().find(|chain| chain.table == TABLE);
        let wanted = self.chain();
        if present.map(|chain| chain.name.as_str()) == wanted.as_ref().map(|(name, _)| *name) {
            return Ok(());
        }

        let mut text = format!("table inet {TABLE}\ndelete table inet {TABLE}\n");
        if let Some((name, condition)) = wanted {
            text += &format!(
                "table inet {TABLE} {{
  chain {name} {{
    type filter hook input priority filter; policy accept;
    ip daddr {ENGINE_RESOLVER} {condition}reject
  }}
}}
"
            );
        }
        Ok(command::feed(&text)?)
    }
}
