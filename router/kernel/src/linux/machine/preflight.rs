//! Checks that this machine has everything weft needs, before anything is changed.

use std::fs;
use std::io;

use nix::sched::{CloneFlags, unshare};
use weft_model::layout::{DEVICE_MTU, GATEWAY_MAC, HOST_VETH_MAC};

use crate::bpf::{Assembler, Reg};
use crate::linux::namespace::apply::Namespace;
use crate::linux::netlink::rtnl::VethEnd;
use crate::linux::nftables::command;
use crate::linux::system::bpf::Classifier;
use crate::linux::system::sysctl;
use crate::state::{Kernel, NextHop, Route, RouteKey, Via};

/// A missing requirement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    pub what: &'static str,
    pub found: String,
    pub remedy: &'static str,
}

const MIN_VERSION: (u32, u32) = (5, 10);
const CAP_NET_ADMIN: u32 = 12;
const CAP_SYS_ADMIN: u32 = 21;

/// Rules with every type of expression that weft uses.
const PROBE: &str = r#"
table inet weft {
  set legs { type ifname . ipv4_addr . ether_addr; elements = { "wv0" . 10.32.0.1 . 02:78:00:00:00:01 }; }
  set ports { type ipv4_addr . inet_proto . inet_service; }
  chain probe_raw { type filter hook prerouting priority raw; policy accept;
    iifname "wv*" iifname . ip saddr . ether saddr @legs ct original zone set 7
  }
  chain probe_mark { type filter hook prerouting priority mangle; policy accept;
    ct direction reply meta mark set ct mark and 0xfff
    ip daddr . meta l4proto . th dport @ports accept
  }
  chain probe_dnat { type nat hook prerouting priority dstnat; policy accept;
    fib daddr type local tcp dport 1 dnat ip to 10.32.0.1:1
    tcp dport 2 meta mark set jhash ip saddr . tcp sport mod 31
    tcp dport 3 meta mark set numgen inc mod 3
  }
  chain probe_mss { type filter hook forward priority mangle; policy accept;
    tcp flags syn tcp option maxseg size set rt mtu
    ct status dnat ct state established,related counter accept
  }
  chain probe_refuse { type filter hook input priority filter; policy accept;
    limit rate over 20/second accept
    tcp dport 1 log group 1
    meta l4proto tcp reject with tcp reset
  }
  chain probe_snat { type nat hook postrouting priority srcnat; policy accept;
    oifname "x" masquerade
    ip saddr 10.32.0.1 snat ip to 10.47.0.1
  }
}
"#;

/// Tests all required kernel features in a temporary namespace. Returns the missing ones.
pub fn preflight() -> Vec<Missing> {
    let mut missing = Vec::new();
    kernel_version(&mut missing);
    rights(&mut missing);
    tun(&mut missing);

    let found_nft = command::binary().is_some();
    if !found_nft {
        missing.push(Missing {
            what: "the nft binary",
            found: "not in /usr/sbin, /sbin, /usr/bin, /usr/local/sbin or NixOS's profile".into(),
            remedy: "install the package nftables",
        });
    }

    let tried = std::thread::scope(|scope| {
        let worker = scope.spawn(|| in_scratch_namespace(found_nft));
        worker.join().unwrap_or_default()
    });
    missing.extend(tried);
    missing
}

/// Returns the kernel's error if this process can't load BPF programs.
pub fn bpf_error() -> Option<io::Error> {
    let mut program = Assembler::default();
    program.set(Reg::R0, 0);
    program.exit();
    Classifier::load("weft_probe", &program.finish()).err()
}

fn kernel_version(missing: &mut Vec<Missing>) {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let mut numbers = release
        .split(|c: char| !c.is_ascii_digit())
        .map_while(|n| n.parse::<u32>().ok());
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));

    if version < MIN_VERSION {
        missing.push(Missing {
            what: "Linux 5.10 or later",
            found: format!("this is {}", release.trim_end()),
            remedy: "boot a newer kernel",
        });
    }
}

fn rights(missing: &mut Vec<Missing>) {
    let status = fs::read_to_string("/proc/thread-self/status").unwrap_or_default();
    let effective = status
        .lines()
        .find_map(|line| line.strip_prefix("CapEff:"))
        .and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok())
        .unwrap_or(0);

    for (bit, what) in [
        (CAP_NET_ADMIN, "the capability CAP_NET_ADMIN"),
        (CAP_SYS_ADMIN, "the capability CAP_SYS_ADMIN"),
    ] {
        if effective & (1 << bit) == 0 {
            missing.push(Missing {
                what,
                found: "this process does not have it".into(),
                remedy: "run weft as root (in a container: with --privileged)",
            });
        }
    }
}

fn tun(missing: &mut Vec<Missing>) {
    let opened = fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open("/dev/net/tun");
    if let Err(error) = opened {
        missing.push(Missing {
            what: "/dev/net/tun",
            found: error.to_string(),
            remedy: "modprobe tun (in a container: --device /dev/net/tun)",
        });
    }
}

fn in_scratch_namespace(found_nft: bool) -> Vec<Missing> {
    let mut missing = Vec::new();
    if let Err(error) = unshare(CloneFlags::CLONE_NEWNET) {
        missing.push(Missing {
            what: "network namespaces",
            found: error.to_string(),
            remedy: "use a kernel with CONFIG_NET_NS, and allow weft to create namespaces",
        });
        return missing;
    }

    match Namespace::open() {
        Ok(namespace) => devices(&namespace, &mut missing),
        Err(error) => missing.push(Missing {
            what: "netlink",
            found: error.to_string(),
            remedy: "use a kernel with CONFIG_NETLINK, and allow AF_NETLINK sockets",
        }),
    }

    if found_nft && let Err(error) = command::feed(PROBE) {
        missing.push(Missing {
            what: "nf_tables with NAT, connection tracking, fib, hash, log and reject",
            found: error.to_string(),
            remedy: "use a kernel with CONFIG_NF_TABLES_INET and the nft_* modules (modprobe \
                nf_tables nft_ct nft_nat nft_masq nft_fib_inet nft_hash nft_numgen nft_limit \
                nft_log nfnetlink_log nft_reject_inet)",
        });
    }
    missing
}

fn devices(namespace: &Namespace, missing: &mut Vec<Missing>) {
    if let Err(error) = veth(namespace) {
        missing.push(Missing {
            what: "veth devices",
            found: error.to_string(),
            remedy: "modprobe veth",
        });
        return;
    }

    if let Err(error) = namespace.put(&next_hop()) {
        missing.push(Missing {
            what: "next-hop objects",
            found: error.to_string(),
            remedy: "use Linux 5.10 or later",
        });
    }
}

fn veth(namespace: &Namespace) -> io::Result<()> {
    let near = VethEnd {
        name: "probe0",
        mac: HOST_VETH_MAC,
        namespace: None,
    };
    let far = VethEnd {
        name: "probe1",
        mac: GATEWAY_MAC,
        namespace: None,
    };
    let rtnl = &namespace.rtnl;
    rtnl.add_veth(&near, &far, DEVICE_MTU)?;

    for link in rtnl.links()? {
        rtnl.set_up(link.index)?;
    }
    Ok(())
}

/// Plans an IPv4 route by a next-hop object. Its gateway is an IPv6 address if the kernel has IPv6.
fn next_hop() -> Kernel {
    let gateway = if sysctl::ipv6_available() {
        "fe80::2"
    } else {
        "169.254.1.2"
    };
    let mut kernel = Kernel::default();
    let (Ok(gateway), Ok(to)) = (gateway.parse(), "10.32.0.0/12".parse()) else {
        return kernel;
    };

    let device = "probe0".to_owned();
    kernel.next_hops.insert(1, NextHop { device, gateway });
    let key = RouteKey {
        table: crate::state::MAIN_TABLE,
        to,
        metric: 1024,
    };
    let route = Route {
        via: Via::NextHop(1),
        mtu: Some(1400),
        source: None,
    };
    kernel.routes.insert(key, route);
    kernel
}
