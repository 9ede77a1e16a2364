//! Finds tracked flows that no longer match the rules. Connection tracking recognises a flow after
//! its first packet, and a sender without pauses never has another first packet. When such a flow
//! is deleted, its next UDP packet is balanced again, and its next TCP packet reaches a host that
//! does not know the connection and resets it.
//!
//! | event | UDP | TCP |
//! |---|---|---|
//! | the backend is stopping, or a drain waits for it | stays | stays |
//! | it is drained, or not ready | moves to another backend | stays |
//! | it fails the check of a service that refuses unready backends, and another is ready | moves | is reset |
//! | it is silent, or has left the service | moves | stays; an unanswered SYN moves |
//! | its host is down, and no other backend is ready | stays if there is no other | stays |
//! | its host is down, and another backend is ready or a minute has passed | moves | is reset |
//! | the backend is gone, or its host was removed | moves to another backend | is reset |
//! | the service or port was added or changed after the flow began | moves there | stays |

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use weft_model::Proto;
use weft_model::host::{TcpPhase, Tracked};
use weft_model::objects::Published;

use crate::balance::Balance;
use crate::destinations::Destinations;
use crate::frontend::Frontend;
use crate::plan::LbPlan;

/// The current rules, for comparison with tracked flows.
pub struct CurrentRules<'a> {
    plan: &'a LbPlan,
    destinations: &'a Destinations,
}

/// Whether the change between two plans may have made flows stale. This avoids reading all flows
/// after other changes. Additional backends don't move existing flows.
pub fn may_move_flows(old: &LbPlan, new: &LbPlan) -> bool {
    let mut frontends = old.services.iter();
    frontends.any(|(at, before)| has_lost_backend(at.proto, before, new.services.get(at)))
        || udp(new).any(|(at, _)| !old.services.contains_key(at))
        || is_published_differently(old, new)
}

fn has_lost_backend(proto: Proto, before: &Arc<Balance>, now: Option<&Arc<Balance>>) -> bool {
    let Some(now) = now else {
        return proto == Proto::Udp;
    };
    if now == before {
        return false;
    }

    let usable = |balance: &Balance| -> BTreeSet<Ipv4Addr> {
        match proto {
            Proto::Tcp => balance.candidates().collect(),
            Proto::Udp => balance.chosen().chain(balance.finishing.clone()).collect(),
        }
    };
    now.target != before.target || !usable(before).is_subset(&usable(now))
}

fn is_published_differently(old: &LbPlan, new: &LbPlan) -> bool {
    if published_udp(old).ne(published_udp(new)) {
        return true;
    }

    let has_host_changed = old.exceptions != new.exceptions
        || old.publishing.at != new.publishing.at
        || old.host_addrs != new.host_addrs;
    has_host_changed && published_udp(new).next().is_some()
}

fn published_udp(plan: &LbPlan) -> impl Iterator<Item = (&Published, &Frontend)> {
    plan.published
        .iter()
        .filter(|(published, _)| published.proto == Proto::Udp)
}

fn udp(plan: &LbPlan) -> impl Iterator<Item = (&Frontend, &Arc<Balance>)> {
    let services = plan.services.iter();
    services.filter(|(at, _)| at.proto == Proto::Udp)
}

impl<'a> CurrentRules<'a> {
    pub fn new(plan: &'a LbPlan, destinations: &'a Destinations) -> Self {
        Self { plan, destinations }
    }

    /// Whether a flow in weft's namespace no longer matches the rules.
    pub fn is_stale(&self, flow: &Tracked) -> bool {
        let translated_to = self.plan.inside(flow.translated_to.ip());
        let is_balanced = flow.translated_to != flow.to
            && translated_to.is_some_and(|ip| !self.plan.is_virtual(ip));
        if flow.proto == Proto::Tcp {
            return is_balanced && translated_to.is_some_and(|ip| self.ends_connection(flow, ip));
        }

        match self.plan.frontend(flow.proto, flow.to) {
            None => is_balanced && self.is_ours(flow.to.ip()) && !self.awaits_backend(flow),
            Some((balance, target)) => {
                let is_backend = translated_to
                    .is_some_and(|ip| balance.is_chosen(ip) || balance.finishing.contains(&ip));
                !is_backend || target != flow.translated_to.port()
            }
        }
    }

    fn ends_connection(&self, flow: &Tracked, backend: Ipv4Addr) -> bool {
        let is_gone = !self.destinations.exists(backend) && !self.awaits_backend(flow);
        let is_demoted = self
            .plan
            .vip_and_port(flow.proto, flow.to)
            .is_some_and(|(vip, _)| self.destinations.is_demoted(vip, backend));
        is_gone || is_demoted || self.waits_in_vain(flow, backend)
    }

    /// Whether the client would repeat its SYN to a backend that the frontend no longer has.
    fn waits_in_vain(&self, flow: &Tracked, backend: Ipv4Addr) -> bool {
        flow.phase == Some(TcpPhase::Unanswered)
            && self
                .plan
                .frontend(flow.proto, flow.to)
                .is_some_and(|(balance, _)| balance.candidates().all(|ip| ip != backend))
    }

    /// Whether the plan can affect flows in the host's namespace. Reading them may be expensive,
    /// because the host may track many others.
    pub fn concern_host(&self) -> bool {
        published_udp(self.plan).next().is_some()
    }

    /// Whether connections that the host has translated directly may have to end.
    pub fn demote_local_backend(&self) -> bool {
        let mut demoted = self.destinations.demoted.iter();
        demoted.any(|(_, backend)| self.plan.local.contains(backend))
    }

    /// Whether a flow in the host's namespace no longer matches the rules. There, published ports
    /// are translated to VIPs or containers.
    pub fn is_stale_on_host(&self, flow: &Tracked) -> bool {
        let to_host = self.plan.host_addrs.contains(&flow.to.ip());
        // For the host's own programs, the process that listens on the port decides.
        let from_host =
            self.plan.host_addrs.contains(&flow.client.ip()) || flow.client.ip().is_loopback();
        if !to_host || from_host {
            return false;
        }

        let translated_to = self.plan.inside(flow.translated_to.ip());
        if flow.proto == Proto::Tcp {
            let container = translated_to.filter(|ip| !self.plan.is_virtual(*ip));
            return container.is_some_and(|ip| self.ends_connection(flow, ip));
        }

        match self.plan.published(flow.proto, flow.to) {
            Some((vip, port)) => translated_to != Some(vip) || flow.translated_to.port() != port,
            None => translated_to.is_some_and(|ip| self.plan.is_virtual(ip)),
        }
    }

    fn awaits_backend(&self, flow: &Tracked) -> bool {
        let vip = self
            .plan
            .vip_and_port(flow.proto, flow.to)
            .map(|(vip, _)| vip);
        // The ports that containers publish themselves share one VIP.
        let service = vip.filter(|vip| *vip != self.plan.plan.container_ports4());
        let backend = self.plan.inside(flow.translated_to.ip());
        backend.is_some_and(|ip| self.destinations.awaits(ip, service))
    }

    fn is_ours(&self, ip: IpAddr) -> bool {
        let is_virtual = self
            .plan
            .inside(ip)
            .is_some_and(|ip| self.plan.is_virtual(ip));
        is_virtual || self.plan.host_addrs.contains(&ip)
    }
}

#[cfg(test)]
mod tests {
    use weft_model::host::LocalFacts;
    use weft_model::objects::{
        Check, Endpoint, HEALTH_LABEL, HealthCheck, Liveness, Member, ServicePort, ServiceSpec,
        WhenUnready,
    };
    use weft_model::view::View;
    use weft_model::{AddressPlan, ClusterId, EndpointId, Label, NodeId};

    use super::*;
    use crate::plan::plan;

    const ME: NodeId = NodeId([1; 32]);

    /// Creates the service `log` with UDP and TCP port 53, published as 5353, and the backends
    /// 10.32.0.7 and 10.32.0.8 at port 1053.
    fn view() -> View {
        let cluster = ClusterId([1; 16]);
        let addresses = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let name = Label::parse("log").unwrap();
        let endpoint = |last: u8| Endpoint {
            names: vec![name.clone()],
            ..Endpoint::new(EndpointId([last; 8]), ME, [10, 32, 0, last].into())
        };
        let port = |proto| ServicePort::new(proto, 53).to(1053).published(None, 5353);
        let ports = vec![port(Proto::Udp), port(Proto::Tcp)];
        View {
            members: vec![Member::new(ME, name.clone())],
            endpoints: vec![endpoint(7), endpoint(8)],
            services: vec![
                ServiceSpec::new(name, ports)
                    .at([10, 47, 0, 2].into())
                    .into(),
            ],
            ..View::empty(ME, cluster, addresses)
        }
    }

    fn planned(view: &View) -> LbPlan {
        let facts = LocalFacts {
            host_addrs: vec!["192.0.2.1".parse().unwrap()],
            ..LocalFacts::from_view(view)
        };
        plan(view, &facts)
    }

    fn flow(proto: Proto, to: &str, translated_to: &str) -> Tracked {
        Tracked {
            proto,
            client: "198.51.100.9:40000".parse().unwrap(),
            to: to.parse().unwrap(),
            translated_to: translated_to.parse().unwrap(),
            translated_from: "198.51.100.9:40000".parse().unwrap(),
            phase: None,
            via: weft_model::owner::Via::Host,
        }
    }

    fn is_stale(view: &View, proto: Proto, to: &str, translated_to: &str) -> bool {
        let plan = planned(view);
        CurrentRules::new(&plan, &Destinations::of(view)).is_stale(&flow(proto, to, translated_to))
    }

    /// Returns the view after the host of 10.32.0.7 went down. 10.32.0.8 fails its health check.
    fn outage() -> View {
        let mut view = view();
        let mut host = Member::new(NodeId([2; 32]), Label::parse("far").unwrap());
        host.liveness = Liveness::Down;
        view.endpoints[0].node = host.id;
        view.members.push(host);
        view.awaited.push(view.endpoints.remove(0));
        Arc::make_mut(&mut view.services[0]).spec.health = Some(HealthCheck::new(Check::Tcp));
        set_health(&mut view, "log=failing@1");
        view
    }

    fn set_health(view: &mut View, health: &str) {
        view.endpoints[0]
            .labels
            .insert(HEALTH_LABEL.to_owned(), health.to_owned());
    }

    /// Asserts that the change ends connections to 10.32.0.7, by the VIP and the published port.
    #[track_caller]
    fn assert_ends(before: &View, after: &View, proto: Proto) {
        for to in ["10.47.0.2:53", "192.0.2.1:5353"] {
            assert!(!is_stale(before, proto, to, "10.32.0.7:1053"));
            assert!(is_stale(after, proto, to, "10.32.0.7:1053"));
        }
        assert!(Destinations::of(after).may_end_flows(&Destinations::of(before)));
        assert!(!Destinations::of(after).may_end_flows(&Destinations::of(after)));
    }

    #[test]
    fn connections_wait_until_a_replica_is_promoted_also_on_the_last_host() {
        let mut promoted = outage();
        set_health(&mut promoted, "log=ready@2");
        promoted.may_be_cut_off = true;
        assert_ends(&outage(), &promoted, Proto::Tcp);
    }

    #[test]
    fn flows_to_the_only_backend_stay_while_it_is_awaited() {
        let mut awaited = outage();
        awaited.endpoints.clear();
        let mut expired = awaited.clone();
        expired.awaited.clear();
        assert_ends(&awaited, &expired, Proto::Tcp);
        assert_ends(&awaited, &expired, Proto::Udp);
    }

    #[test]
    fn a_host_that_may_be_cut_off_does_not_count_on_other_hosts() {
        let mut connected = outage();
        let third = Member::new(NodeId([3; 32]), Label::parse("third").unwrap());
        connected.endpoints[0].node = third.id;
        connected.members.push(third);
        set_health(&mut connected, "log=ready@2");

        let mut cut_off = connected.clone();
        cut_off.may_be_cut_off = true;
        assert_ends(&cut_off, &connected, Proto::Tcp);
    }

    #[test]
    fn connections_leave_a_former_leader_only_if_the_service_refuses_unready_backends() {
        let mut view = view();
        Arc::make_mut(&mut view.services[0]).spec.health = Some(HealthCheck::new(Check::Tcp));
        set_health(&mut view, "log=failing@1");
        let leader = (HEALTH_LABEL.to_owned(), "log=ready@1".to_owned());
        let mut without_leader = view.clone();
        view.endpoints[1].labels.extend([leader]);

        let mut refusing = view.clone();
        for view in [&mut refusing, &mut without_leader] {
            Arc::make_mut(&mut view.services[0]).spec.when_unready = Some(WhenUnready::Refuse);
        }
        assert_ends(&view, &refusing, Proto::Tcp);
        assert_ends(&without_leader, &refusing, Proto::Tcp);
    }

    #[test]
    fn udp_flows_stay_until_the_wait_of_a_drain_ends() {
        let [mut waiting, mut drained] = [view(), view()];
        set_health(&mut waiting, "*=draining@1;*=draining@1:stopping");
        set_health(&mut drained, "*=draining@1");
        let moves = |view| is_stale(view, Proto::Udp, "10.47.0.2:53", "10.32.0.7:1053");
        assert_eq!([moves(&waiting), moves(&drained)], [false, true]);
        assert!(may_move_flows(&planned(&waiting), &planned(&drained)));
    }

    #[test]
    fn only_an_unanswered_syn_moves_when_its_backend_leaves_the_service() {
        let mut left = view();
        left.endpoints[0].names.clear();
        let plan = planned(&left);
        let destinations = Destinations::of(&left);
        let moves = [TcpPhase::Unanswered, TcpPhase::Established].map(|phase| {
            let mut flow = flow(Proto::Tcp, "10.47.0.2:53", "10.32.0.7:1053");
            flow.phase = Some(phase);
            CurrentRules::new(&plan, &destinations).is_stale(&flow)
        });
        assert_eq!(moves, [true, false]);
    }

    #[test]
    fn the_host_deletes_connections_to_containers_that_are_gone() {
        let mut view = view();
        let is_stale = |view: &View, translated_to: &str| {
            let plan = planned(view);
            let flow = flow(Proto::Tcp, "192.0.2.1:5353", translated_to);
            CurrentRules::new(&plan, &Destinations::of(view)).is_stale_on_host(&flow)
        };
        let led = ["10.32.0.7:1053", "10.47.0.2:53", "172.17.0.7:80"];
        assert_eq!(led.map(|to| is_stale(&view, to)), [false; 3]);
        view.endpoints.remove(0);
        assert_eq!(led.map(|to| is_stale(&view, to)), [true, false, false]);
    }

    #[test]
    fn udp_leaves_an_excluded_backend_and_tcp_only_one_that_is_gone() {
        let (all, mut one) = (view(), view());
        let (vip, seven) = ("10.47.0.2:53", "10.32.0.7:1053");
        for proto in [Proto::Udp, Proto::Tcp] {
            assert!(!is_stale(&all, proto, vip, seven));
        }
        one.endpoints[0]
            .labels
            .insert(HEALTH_LABEL.to_owned(), "*=draining@1".to_owned());
        assert!(is_stale(&one, Proto::Udp, vip, seven));
        assert!(!is_stale(&one, Proto::Tcp, vip, seven));
        one.endpoints.remove(0);
        assert!(is_stale(&one, Proto::Tcp, vip, seven));
        assert!(!is_stale(&one, Proto::Udp, vip, "10.32.0.8:1053"));
        let six = |ip: [u8; 4]| all.plan.v6(ip.into());
        let (vip6, seven6) = (six([10, 47, 0, 2]), six([10, 32, 0, 7]));
        let (vip6, seven6) = (format!("[{vip6}]:53"), format!("[{seven6}]:1053"));
        assert!(!is_stale(&all, Proto::Udp, &vip6, &seven6));
        assert!(is_stale(&one, Proto::Udp, &vip6, &seven6));
    }

    #[test]
    fn flows_older_than_the_service_are_moved_to_it() {
        let mut none = view();
        let host = "192.0.2.1:5353";
        assert!(is_stale(&none, Proto::Udp, host, host));
        none.services.clear();
        assert!(!is_stale(&none, Proto::Udp, host, host));
        // Flows to a deleted service end, too.
        assert!(is_stale(&none, Proto::Udp, host, "10.32.0.7:1053"));
        assert!(is_stale(
            &none,
            Proto::Udp,
            "10.47.0.2:53",
            "10.32.0.7:1053"
        ));
        // Untranslated flows and those to the name server are left alone.
        assert!(!is_stale(
            &none,
            Proto::Udp,
            "192.0.2.53:53",
            "10.47.0.1:53"
        ));
        assert!(!is_stale(&none, Proto::Udp, "10.32.0.7:9", "10.32.0.7:9"));
    }

    #[test]
    fn on_the_host_udp_flows_follow_the_published_ports() {
        let mut view = view();
        let stale = |view: &View, translated_to: &str| {
            let plan = planned(view);
            let flow = flow(Proto::Udp, "192.0.2.1:5353", translated_to);
            CurrentRules::new(&plan, &Destinations::of(view)).is_stale_on_host(&flow)
        };
        assert!(!stale(&view, "10.47.0.2:53"));
        assert!(stale(&view, "192.0.2.1:5353"));
        assert!(stale(&view, "10.47.0.9:53"));
        view.services.clear();
        assert!(stale(&view, "10.47.0.2:53"));
        assert!(!stale(&view, "192.0.2.1:5353"));
    }

    #[test]
    fn additional_backends_move_no_flow() {
        let (all, mut one) = (view(), view());
        one.endpoints.pop();
        assert!(!may_move_flows(&planned(&one), &planned(&all)));
        assert!(may_move_flows(&planned(&all), &planned(&one)));
        one.services.clear();
        assert!(may_move_flows(&planned(&one), &planned(&all)));
    }

    #[test]
    fn changes_of_tcp_ports_matter_only_if_a_backend_is_lost() {
        let mut all = view();
        Arc::make_mut(&mut all.services[0]).spec.ports.remove(0);
        let mut one = all.clone();
        one.endpoints.pop();
        assert!(may_move_flows(&planned(&all), &planned(&one)));
        assert!(!may_move_flows(&planned(&one), &planned(&all)));
        one.services.clear();
        assert!(!may_move_flows(&planned(&one), &planned(&all)));
    }
}
