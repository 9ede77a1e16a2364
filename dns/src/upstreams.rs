//! The host's resolvers from its `resolv.conf`, and which of them did not answer last time.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use parking_lot::RwLock;

use crate::cluster_space::ClusterSpace;
use crate::resolv_conf::ResolvConf;

/// The host's resolvers, shared, and replaceable at any time.
#[derive(Clone, Debug)]
pub struct Upstreams(Arc<RwLock<Arc<Servers>>>);

/// Resolvers of one `resolv.conf`.
#[derive(Debug)]
pub(crate) struct Servers {
    pub(crate) conf: ResolvConf,
    list: Vec<Arc<Server>>,
    /// Index of the server that the next query starts with (`rotate`).
    first: AtomicUsize,
}

#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) addr: SocketAddr,
    /// It did not answer the last query.
    pub(crate) is_silent: AtomicBool,
    /// A task is listening for an answer from it.
    pub(crate) is_watched: AtomicBool,
}

impl Upstreams {
    pub fn new(conf: ResolvConf) -> Self {
        Self(Arc::new(RwLock::new(Arc::new(Servers::new(conf)))))
    }

    /// Replaces the resolvers after a change of `resolv.conf`. Returns whether anything changed.
    pub fn set(&self, conf: ResolvConf) -> bool {
        let mut servers = self.0.write();
        let is_new = servers.conf != conf;
        if is_new {
            *servers = Arc::new(Servers::new(conf));
        }
        is_new
    }

    pub fn addrs(&self) -> Vec<IpAddr> {
        let servers = self.servers();
        servers.conf.servers.iter().map(SocketAddr::ip).collect()
    }

    pub(crate) fn servers(&self) -> Arc<Servers> {
        self.0.read().clone()
    }
}

impl Servers {
    fn new(conf: ResolvConf) -> Self {
        let list = conf.servers.iter().map(|&addr| {
            Arc::new(Server {
                addr,
                is_silent: AtomicBool::new(false),
                is_watched: AtomicBool::new(false),
            })
        });
        Self {
            list: list.collect(),
            conf,
            first: AtomicUsize::new(0),
        }
    }

    /// Returns the resolvers in the order in which they are asked, without overlay addresses: a
    /// host may itself resolve through weft, and the query would loop.
    pub(crate) fn in_order(&self, inside: &ClusterSpace) -> Vec<Arc<Server>> {
        let mut order = self.list.clone();
        order.retain(|server| !inside.holds(server.addr.ip()));

        if self.conf.rotate && !order.is_empty() {
            let first = self.first.fetch_add(1, Relaxed) % order.len();
            order.rotate_left(first);
        }
        order
    }
}

#[cfg(test)]
mod tests {
    use weft_model::view::View;
    use weft_model::{AddressPlan, ClusterId, NodeId};

    use super::*;

    #[test]
    fn queries_never_loop_back_to_weft() {
        let cluster = ClusterId([0xab; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let inside = ClusterSpace::of(&View::empty(NodeId([1; 32]), cluster, plan));
        let order = |options: &str| {
            let text = format!(
                "nameserver 10.47.0.1\nnameserver 192.0.2.1\nnameserver 192.0.2.2\n{options}"
            );
            let upstreams = Upstreams::new(ResolvConf::parse(&text, |_| None));
            [(); 2].map(|()| {
                let order = upstreams.servers().in_order(&inside);
                let last = |server: &Arc<Server>| server.addr.to_string();
                order.iter().map(last).collect::<Vec<_>>().join(" ")
            })
        };
        assert_eq!(order(""), ["192.0.2.1:53 192.0.2.2:53"; 2]);
        let [one, other] = order("options rotate\n");
        assert_ne!(one, other);
    }
}
