//! Nebula between hosts that know each other's addresses.

use weft_lab::Host;

use crate::pair::{Pair, Testbed};

pub(crate) fn make() -> Pair {
    start(Testbed::new("nebula"), None)
}

/// With a third host as a relay. Nebula learns of relays from a lighthouse, so it is one too.
pub(crate) fn make_with_relay() -> Pair {
    let testbed = Testbed::new("nebula");
    let relay = testbed.lab.host("h3", &testbed.lab.subnet("b"));
    start(testbed, Some(&relay))
}

fn start(testbed: Testbed, relay: Option<&Host>) -> Pair {
    let hosts = Vec::from_iter(testbed.hosts.iter().chain(relay));
    let routed = testbed.sides().map(|(_, _, towards)| towards);
    let ca = testbed.lab.dir().join("ca").display().to_string();
    let create = format!("nebula-cert ca -name bench -out-crt {ca}.crt -out-key {ca}.key");
    hosts[0].paste(&create).ok();

    let mut daemons = Vec::new();
    for (place, host) in hosts.iter().enumerate() {
        let own = host.dir().join("own").display().to_string();
        let subnets = routed
            .iter()
            .rev()
            .nth(place)
            .map(|net| format!(" -subnets {net}"));
        host.paste(&format!(
            "nebula-cert sign -ca-crt {ca}.crt -ca-key {ca}.key -name {} -ip {}/24 \
             -out-crt {own}.crt -out-key {own}.key{}",
            host.name(),
            address(place),
            subnets.unwrap_or_default()
        ))
        .ok();

        let file = format!("{own}.yml");
        let keys = format!("pki: {{ ca: {ca}.crt, cert: {own}.crt, key: {own}.key }}\n");
        let text = keys + &config(&hosts, place, routed.get(place));
        std::fs::write(&file, text).expect("writing a configuration");
        daemons.push(Box::new(host.spawn("nebula", &["nebula", "-config", &file])) as _);
    }
    testbed.finish(daemons)
}

fn address(place: usize) -> String {
    format!("10.98.0.{}", place + 1)
}

/// `towards` is the network behind the other end; the relay has none.
fn config(hosts: &[&Host], place: usize, towards: Option<&String>) -> String {
    let others = hosts
        .iter()
        .enumerate()
        .filter(|(other, _)| *other != place);
    let known = others.map(|(other, host)| format!("'{}': ['{}:4242']", address(other), host.v4()));
    let known = Vec::from_iter(known).join(", ");

    let name = hosts[place].name();
    let is_relay = towards.is_none();
    let relay = if hosts.len() > 2 && !is_relay {
        address(2)
    } else {
        String::new()
    };
    let route = towards.map(|net| format!("{{ route: {net}, via: {} }}", address(1 - place)));
    let route = route.unwrap_or_default();
    format!(
        "static_host_map: {{ {known} }}
lighthouse: {{ am_lighthouse: {is_relay}, hosts: [{relay}] }}
relay: {{ am_relay: {is_relay}, relays: [{relay}] }}
listen: {{ host: 0.0.0.0, port: 4242 }}
punchy: {{ punch: true }}
tun:
  dev: nb-{name}
  mtu: 1420
  unsafe_routes: [{route}]
logging: {{ level: warning, format: text }}
firewall:
  # Also for the containers behind the hosts.
  default_local_cidr_any: true
  outbound: [{{ port: any, proto: any, host: any }}]
  inbound: [{{ port: any, proto: any, host: any }}]
"
    )
}
