//! Converts the balancer's plan for the table of services, and to rules for tests that evaluate
//! only rules.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use weft_lb::LbPlan;
use weft_model::Proto;
use weft_model::objects::ServiceKey;
use weft_model::service_map::ServiceMap;

pub(crate) fn service_map(plan: &LbPlan) -> Arc<ServiceMap> {
    Arc::new(weft_lb::service_map(plan))
}

/// Returns a chain for each service, at the position where the kernel looks it up.
pub(crate) fn as_rules(plan: &LbPlan) -> String {
    let service_map = service_map(plan);
    let (mut chains, mut rules) = (String::new(), BTreeMap::new());
    for (n, (front, (port, slots))) in service_map.fronts.iter().enumerate() {
        let backend = slots[0];
        let ServiceKey {
            vip,
            proto,
            port: requested,
        } = *front;
        let _ = write!(
            chains,
            "chain to_{n} {{\n meta l4proto {proto} dnat ip to {backend}:{port}\n meta l4proto {proto} dnat ip6 to [{}]:{port}\n}}\n",
            service_map.plan.v6(backend)
        );
        let mut lead = |ip: std::net::IpAddr, proto: Proto, port: u16| {
            let family = if ip.is_ipv4() { "ip" } else { "ip6" };
            let rule = format!("{family} daddr {ip} {proto} dport {port} goto to_{n}\n");
            rules.insert((ip, proto, port), rule);
        };
        lead(vip.into(), proto, requested);
        lead(service_map.plan.v6(vip).into(), proto, requested);
        let published = service_map.published.iter().filter(|(_, to)| *to == front);
        published.for_each(|(at, _)| lead(at.ip, at.proto, at.port));
    }
    let rules = rules.into_values().collect::<String>();
    format!(
        "{chains}chain looked_up {{ type nat hook prerouting priority -90; policy accept;
iifname \"wv*\" jump looked_up_of\niifname \"wh0\" jump looked_up_of\n}}\nchain looked_up_of {{\n{rules}}}\n"
    )
}
