//! Groups of netlink notifications, as bit masks (linux/rtnetlink.h, linux/netfilter/nfnetlink.h).

const fn group(number: u32) -> u32 {
    1 << (number - 1)
}
const LINK: u32 = group(1);
const NEIGHBOUR: u32 = group(3);
const ADDRESS4: u32 = group(5);
const ROUTE4: u32 = group(7);
const RULE4: u32 = group(8);
const ADDRESS6: u32 = group(9);
const ROUTE6: u32 = group(11);
const RULE6: u32 = group(19);
/// Changes of sysctls, per device and global ones, such as `ip_forward`.
const SYSCTLS: u32 = group(24) | group(25);
const NEXT_HOP: u32 = group(32);
pub(crate) const NFTABLES: u32 = group(7);
/// Everything that weft manages by rtnetlink in its own namespace.
pub(crate) const OF_NETNS: u32 =
    LINK | NEIGHBOUR | ADDRESS4 | ROUTE4 | RULE4 | ADDRESS6 | ROUTE6 | RULE6 | NEXT_HOP;
/// Everything of the host that weft's plan for it depends on.
pub(crate) const OF_HOST: u32 =
    LINK | ADDRESS4 | ROUTE4 | RULE4 | ADDRESS6 | ROUTE6 | RULE6 | SYSCTLS;
