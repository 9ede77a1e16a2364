//! Errors of this crate.

use std::io;

use weft_model::{EndpointId, command};

/// An operation that failed. Unless a variant says otherwise, nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum KernelError {
    /// The kernel refused a step. Earlier steps remain applied; the next reconciliation continues
    /// from there.
    #[error("can't {doing}: {source}")]
    System {
        /// The attempted step, worded to follow "can't".
        doing: String,
        #[source]
        source: io::Error,
    },
    /// Not a name of weft's network namespaces, which are called `weft-` and letters or digits.
    #[error("\"{0}\" is not the name of a weft network namespace (weft-...)")]
    NetnsName(String),
    /// The file of weft's network namespace refers to the host's own namespace.
    #[error("{0} refers to the host's own network namespace instead of weft's; delete that file")]
    NetnsIsHost(String),
    /// Another program owns an interface named `weft0`.
    #[error(
        "an interface named {0} exists, but it belongs to another program or another weft \
         instance on this host; to free the name, run `weft down` for that instance, or: {advice}",
        advice = command!("ip link del {}", .0)
    )]
    HostVethTaken(&'static str),
    /// Another device or program uses the network identifier or port of the `vxlan` carrier.
    #[error(
        "VXLAN network 6783 or UDP port 6784 is in use on this host by another program or a \
         leftover of another weft instance; to find it: \
         ip -all netns exec ip -d link show type vxlan"
    )]
    VxlanTaken,
    /// The network namespace can't be attached.
    #[error("{target} can't be attached: {why}")]
    Target {
        /// Path or process ID, as given by the caller.
        target: String,
        #[source]
        why: Refusal,
    },
    #[error("the container already has an interface named {0}; choose another name with --ifname")]
    InterfaceExists(String),
    #[error("\"{0}\" is not a valid interface name (1 to 15 letters, digits, '.', '_' or '-')")]
    InterfaceName(String),
    #[error("endpoint {0} is already attached")]
    Attached(EndpointId),
    /// A part of an existing attachment is missing.
    #[error("the network interface of endpoint {id} is broken: {missing}")]
    Broken {
        id: EndpointId,
        missing: &'static str,
    },
    /// Devices were not gone when the timeout ended.
    #[error("interfaces still exist {0} s after they were deleted: {1}")]
    StillThere(u64, String),
    #[error(
        "the kernel has no module {0}, which bandwidth limits need; install the module, or remove \
         the container's limits"
    )]
    NoModule(&'static str),
    #[error(transparent)]
    Nft(#[from] NftError),
    /// The state that must survive a crash could not be saved, so the step that depends on it was
    /// not done.
    #[error("can't save the host's previous sysctl settings: {0}")]
    Save(#[source] io::Error),
}

impl KernelError {
    /// Stable error code for programs.
    pub fn code(&self) -> &'static str {
        match self {
            KernelError::System { .. } => "system",
            KernelError::NetnsName(_) => "domain-name",
            KernelError::NetnsIsHost(_) => "domain-is-host",
            KernelError::HostVethTaken(_) => "host-leg-taken",
            KernelError::VxlanTaken => "vxlan-taken",
            KernelError::Target { .. } => "target",
            KernelError::InterfaceExists(_) => "interface-exists",
            KernelError::InterfaceName(_) => "interface-name",
            KernelError::Attached(_) => "attached",
            KernelError::Broken { .. } => "broken",
            KernelError::StillThere(..) => "still-there",
            KernelError::NoModule(_) => "no-module",
            KernelError::Nft(NftError::Missing) => "nft-missing",
            KernelError::Nft(NftError::Run { .. }) => "nft-run",
            KernelError::Nft(NftError::Refused(_)) => "nft-refused",
            KernelError::Save(_) => "save",
        }
    }
}

/// Reason why a network namespace can't be attached.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the path must be absolute and without \"..\"")]
    Path,
    /// A symbolic link outside `/proc` could later point to another namespace.
    #[error("it is a symbolic link")]
    Link,
    /// The file does not exist.
    #[error("{0}")]
    Open(String),
    /// It may exist, but can't be opened now, for example for lack of file descriptors.
    #[error("{0}")]
    Failed(String),
    /// The file is not on the kernel's namespace filesystem (nsfs).
    #[error("it is not a network namespace")]
    NotNetns,
    #[error("it is the host's own network namespace")]
    Host,
    #[error("it is a network namespace of weft itself")]
    WeftNetns,
    #[error("there is no such process")]
    NoProcess,
}

/// An error of nft(8).
#[derive(Debug, thiserror::Error)]
pub enum NftError {
    #[error("nft is not installed; install the package nftables")]
    Missing,
    #[error("can't run {path}: {source}")]
    Run {
        path: &'static str,
        #[source]
        source: io::Error,
    },
    /// nft refused the text. The kernel's tables are unchanged.
    #[error("nft refused the rules: {0}")]
    Refused(String),
}

impl NftError {
    /// Whether the netlink message exceeded the socket's send buffer (`EMSGSIZE`).
    pub(crate) fn is_too_long(&self) -> bool {
        matches!(self, Self::Refused(why) if why.contains("Message too long"))
    }
}

pub(crate) type Result<T, E = KernelError> = std::result::Result<T, E>;

/// Adds the attempted step to an error.
pub(crate) trait Doing<T> {
    fn doing(self, doing: impl FnOnce() -> String) -> Result<T>;
}

impl<T, E: Into<io::Error>> Doing<T> for std::result::Result<T, E> {
    fn doing(self, doing: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|e| KernelError::System {
            doing: doing(),
            source: e.into(),
        })
    }
}
