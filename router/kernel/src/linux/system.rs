//! System calls, sysctls, and descriptors of network namespaces.

pub(crate) mod bpf;
pub(crate) mod netns;
mod netns_names;
pub(crate) mod sys;
pub(crate) mod sysctl;
pub(crate) mod unused;
pub(crate) mod worker;
