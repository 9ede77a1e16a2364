//! Two private namespaces with a veth pair between them, which stand for two hosts. weft tests
//! there what this machine supports and how fast it is. Everything disappears with the descriptors.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use ipnet::{IpNet, Ipv4Net};
use nix::sched::{CloneFlags, unshare};
use weft_model::layout::{GATEWAY_MAC, HOST_VETH_MAC, VXLAN_CARRIER, VXLAN_PORT, VXLAN_VNI};
use weft_model::{PeerNumber, Secret};

use crate::error::{Doing, Result};
use crate::esp::{Policy, Sa, SaKey};
use crate::linux::netlink::rtnl::{Rtnl, VethEnd, Vxlan};
use crate::linux::netlink::xfrm::Xfrm;
use crate::linux::system::netns::{OWN, alone, inside};
use crate::state::Family;

const CABLE: &str = "cable";
/// MTU of the veth pair in bytes, as on Ethernet.
pub const CABLE_MTU: u32 = 1500;
/// Packet limit of the test keys, which no test reaches.
const LAST_PACKET: u64 = u32::MAX as u64;

/// One of the two namespaces.
#[derive(Debug)]
pub struct End {
    namespace: OwnedFd,
    /// Address of the veth interface (from RFC 5737's documentation range).
    pub underlay: Ipv4Addr,
    mac: [u8; 6],
}

/// The pair of namespaces.
#[derive(Debug)]
pub struct Testbed {
    /// The end that sends requests.
    pub near: End,
    /// The end that answers them.
    pub far: End,
}

impl Testbed {
    /// Creates the namespaces and the veth pair.
    ///
    /// # Errors
    /// The kernel refused a step.
    pub fn create() -> Result<Self> {
        connect_ends().doing(|| "connect two test namespaces".into())
    }

    /// Creates a VXLAN device at both ends, encrypted by ESP as between two hosts, with dummy keys.
    /// Each end gets the address of its network and reaches the whole network through the device.
    ///
    /// # Errors
    /// The kernel refused a step.
    pub fn add_encrypted_vxlan(&self, mtu: u32, [near, far]: [Ipv4Net; 2]) -> Result<()> {
        add_encrypted_vxlan(&self.near, &self.far, mtu, near, far)
            .and_then(|()| add_encrypted_vxlan(&self.far, &self.near, mtu, far, near))
            .doing(|| "set up encrypted VXLAN between two test namespaces".into())
    }
}

fn connect_ends() -> io::Result<Testbed> {
    let near = End::make(Ipv4Addr::new(192, 0, 2, 1), GATEWAY_MAC)?;
    let far = End::make(Ipv4Addr::new(192, 0, 2, 2), HOST_VETH_MAC)?;

    let near_end = VethEnd {
        name: CABLE,
        mac: near.mac,
        namespace: None,
    };
    let far_end = VethEnd {
        name: CABLE,
        mac: far.mac,
        namespace: Some(far.namespace()),
    };
    near.with(|rtnl| rtnl.add_veth(&near_end, &far_end, CABLE_MTU))?;

    for end in [&near, &far] {
        end.with(|rtnl| set_up(rtnl, CABLE, Ipv4Net::new_assert(end.underlay, 24)))?;
    }
    Ok(Testbed { near, far })
}

fn add_encrypted_vxlan(
    end: &End,
    other: &End,
    mtu: u32,
    own: Ipv4Net,
    theirs: Ipv4Net,
) -> io::Result<()> {
    end.inside(|| seal(end.underlay, other.underlay))??;

    let wanted = Vxlan {
        vni: VXLAN_VNI,
        port: VXLAN_PORT,
        learns: false,
        accepts_zero_checksum: false,
    };
    end.with(|rtnl| {
        rtnl.add_vxlan(
            VXLAN_CARRIER,
            end.mac,
            mtu,
            wanted,
            Family::V4,
            end.namespace(),
        )?;
        let device = set_up(rtnl, VXLAN_CARRIER, own)?;
        rtnl.set_neighbour(device, theirs.addr().into(), other.mac)?;
        rtnl.set_forwarding(device, other.mac, other.underlay.into())
    })
}

impl End {
    fn make(underlay: Ipv4Addr, mac: [u8; 6]) -> io::Result<Self> {
        let namespace = alone(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            Ok(OwnedFd::from(std::fs::File::open(OWN)?))
        })?;
        Ok(Self {
            namespace,
            underlay,
            mac,
        })
    }

    pub fn namespace(&self) -> BorrowedFd<'_> {
        self.namespace.as_fd()
    }

    /// Configures a device in this namespace: its address, whose whole network is reached through
    /// it, and its only neighbour.
    ///
    /// # Errors
    /// The kernel refused a step.
    pub fn configure(
        &self,
        device: &str,
        own: Ipv4Net,
        neighbour: Ipv4Addr,
        neighbour_mac: [u8; 6],
    ) -> Result<()> {
        self.with(|rtnl| {
            let index = set_up(rtnl, device, own)?;
            rtnl.set_neighbour(index, neighbour.into(), neighbour_mac)
        })
        .doing(|| format!("give {device} an address"))
    }

    fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        inside(self.namespace(), work)
    }

    fn with<T: Send>(&self, work: impl FnOnce(&Rtnl) -> io::Result<T> + Send) -> io::Result<T> {
        self.inside(|| work(&Rtnl::open()?))?
    }
}

/// Adds an address to a device and sets it up. Returns its index.
fn set_up(rtnl: &Rtnl, device: &str, net: Ipv4Net) -> io::Result<u32> {
    let link = rtnl.link(device)?.ok_or(io::ErrorKind::NotFound)?;
    rtnl.add_address(link.index, IpNet::V4(net))?;
    rtnl.set_up(link.index)?;
    Ok(link.index)
}

/// Installs ESP policies and keys for both directions in the calling thread's namespace.
fn seal(own: Ipv4Addr, other: Ipv4Addr) -> io::Result<()> {
    let xfrm = Xfrm::open()?;
    let peer = PeerNumber(1);
    for (from, to, outbound) in [(own, other, true), (other, own, false)] {
        // Both ends derive a direction's key and SPI from the sender's address.
        let [.., sender] = from.octets();
        let from = from.into();
        let to = to.into();
        let key = SaKey {
            peer,
            from,
            to,
            spi: 0x7765_0000 | u32::from(sender),
        };
        let sa = Sa {
            outbound,
            udp: None,
            key: Secret::new([sender; 36]),
            last_packet: LAST_PACKET,
        };
        let policy = Policy {
            peer,
            from,
            to,
            outbound,
        };

        xfrm.put_policy(&policy)?;
        xfrm.add_key(&key, &sa)?;
    }
    Ok(())
}
