//! Large clusters of whole nodes: their sessions, traffic, and how fast all nodes learn of changes
//! and failures.

use std::ops::Range;
use std::time::Duration;

use weft_core::node::Command;
use weft_model::Proto;
use weft_model::objects::{ServicePort, ServiceSpec};

use super::Scope;
use super::cluster::{Cluster, DISKS, label};
use super::store::{per_node_at_rest, spread};
use super::table::Table;
use crate::faults::Action;

/// Time limit of each step.
const GIVE_UP: Duration = Duration::from_secs(120);
/// Time after which all unused sessions that carried no packets have ended.
const IDLE: Duration = Duration::from_secs(60);

impl Cluster {
    /// A cluster with a named endpoint on each host, and a service for every tenth.
    pub fn in_use(seed: u64, hosts: usize) -> Option<Self> {
        let mut cluster = Self::settled(seed, hosts)?;
        cluster.fill(hosts)?;
        for host in (0..hosts).step_by(10) {
            let port = ServicePort::new(Proto::Tcp, 80);
            let spec = ServiceSpec::new(label(&format!("app-{host}")), vec![port]);
            cluster.ask(host, Command::CreateService(spec))?.ok()?;
        }
        cluster.until(GIVE_UP, |cluster| cluster.agrees() && cluster.is_whole())?;
        Some(cluster)
    }

    /// Whether each running node counts as many live members as there are.
    pub fn is_whole(&self) -> bool {
        let running = self.world.running().count();
        let mut nodes = self.world.running();
        nodes.all(|(_, shell)| shell.node().live_members() == running)
    }

    /// Number of sessions of each running node, in ascending order.
    pub fn sessions(&self) -> Vec<usize> {
        let nodes = self.world.running().map(|(_, shell)| {
            let peers = shell.node().peers(self.world.now);
            peers.iter().filter(|peer| peer.carrier.is_some()).count()
        });
        let mut counts: Vec<usize> = nodes.collect();
        counts.sort_unstable();
        counts
    }

    /// Waits until all unused sessions have ended.
    pub fn rest(&mut self) {
        self.world.run_for(IDLE);
    }

    /// Lets these hosts crash or boot at once. Returns the time until all nodes know.
    pub fn switch(&mut self, hosts: Range<usize>, action: fn(usize) -> Action) -> Option<Duration> {
        hosts.for_each(|host| self.world.act(action(host)));
        self.until(GIVE_UP, Self::is_whole)
    }

    /// Publishes a port, which all members must agree to. Returns the time until the command
    /// succeeds.
    pub fn publish(&mut self, host: usize, port: u16) -> Option<Duration> {
        let ports = vec![ServicePort::new(Proto::Tcp, 80).published(None, port)];
        let spec = ServiceSpec::new(label(&format!("port-{port}")), ports);
        let start = self.world.now;
        self.ask(host, Command::CreateService(spec))?.ok()?;
        Some(self.world.now.since(start))
    }

    /// Separates these hosts from the others for half a minute. Returns the time from then until
    /// all nodes see each other.
    pub fn split(&mut self, hosts: Range<usize>) -> Option<Duration> {
        let others = (0..self.world.hosts.len()).filter(|host| !hosts.contains(host));
        let pairs = others.flat_map(|a| hosts.clone().flat_map(move |b| [(a, b), (b, a)]));
        let pairs: Vec<(usize, usize)> = pairs.collect();
        pairs.iter().for_each(|(a, b)| self.world.net.block(*a, *b));
        self.world.run_for(Duration::from_secs(30));
        for (a, b) in pairs {
            self.world.net.unblock(a, b);
        }
        self.until(GIVE_UP, Self::is_whole)
    }
}

pub(super) fn table(scope: &Scope) -> Table {
    let usual = if scope.quick { DISKS } else { 1_000 };
    let hosts = scope.nodes.unwrap_or(usual).max(DISKS);
    let mut table = Table::new(
        "A large cluster",
        format!(
            "{hosts} complete nodes with a named endpoint each, and a service for every tenth. The latency is 0.3 ms in each \
             direction. The steps follow each other in one cluster."
        ),
        ["step", "result"],
    );
    if !scope.wants("large", "") {
        return table;
    }
    let Some(mut cluster) = Cluster::in_use(0, hosts) else {
        table.row(["the cluster never settled", ""]);
        return table;
    };
    let seconds = |time: Option<Duration>| {
        time.map_or("never".to_owned(), |t| format!("{:.2} s", t.as_secs_f64()))
    };
    let sessions = |cluster: &Cluster| {
        let counts = cluster.sessions();
        let (median, max) = (counts[counts.len() / 2], counts[counts.len() - 1]);
        format!("{median} / {max}")
    };
    let mut row = |step: &str, result: String| table.row([step.to_owned(), result]);
    let title = "sessions of a node after all have joined, median / maximum";
    row(title, sessions(&cluster));
    let changes = spread(&mut cluster, 20, Duration::from_millis(500), 0).times;
    let (median, max) = (changes.within(0.5), changes.within(1.0));
    row(
        "a change is known by all, median / maximum of 20",
        format!("{median:.2} s / {max:.2} s"),
    );
    let published = cluster.publish(1, 8080);
    row("all members have agreed to a port", seconds(published));
    let tenth = DISKS - hosts / 10..DISKS;
    for (name, hosts) in [("one host", 7..8), ("a tenth of the hosts", tenth.clone())] {
        let failed = cluster.switch(hosts.clone(), Action::Crash);
        row(&format!("all know that {name} failed"), seconds(failed));
        let back = cluster.switch(hosts, Action::Boot);
        row(&format!("all know that {name} is back"), seconds(back));
    }
    let reunited = cluster.split(tenth);
    row(
        "reunited after a tenth was cut off for 30 s",
        seconds(reunited),
    );
    cluster.rest();
    let title = "sessions of a node a minute later, median / maximum";
    row(title, sessions(&cluster));
    let bytes = per_node_at_rest(&mut cluster, Duration::from_secs(10));
    row("idle traffic of a node", format!("{bytes:.0} bytes/s"));
    table
}
