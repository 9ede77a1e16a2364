//! Builds the result of ADD in the configuration's CNI version.

use serde_json::{Map, Value, json};
use weft_model::objects::Attached;

use crate::version::Version;

/// Adds the attachment to the result of the previous plugins.
pub(crate) fn render(
    attached: &Attached,
    netns: &str,
    version: Version,
    previous: Option<&Value>,
) -> Value {
    if version < Version::V030 {
        return render_legacy(attached, version);
    }

    let mut result = match previous {
        Some(Value::Object(before)) => before.clone(),
        _ => Map::new(),
    };
    result.insert("cniVersion".to_owned(), json!(version.name()));

    let index = append(
        &mut result,
        "interfaces",
        vec![interface(attached, netns, version)],
    );
    append(&mut result, "ips", ips(attached, version, index));
    append(&mut result, "routes", routes(attached).into());
    result.insert("dns".to_owned(), dns(attached, previous));
    Value::Object(result)
}

/// Builds a result for versions before 0.3.0, which have one address per IP version and no plugin
/// chains.
fn render_legacy(attached: &Attached, version: Version) -> Value {
    let [address4, address6] = addresses(attached);
    let [route4, route6] = routes(attached);
    json!({
        "cniVersion": version.name(),
        "ip4": { "ip": address4, "gateway": attached.gateway, "routes": [route4] },
        "ip6": { "ip": address6, "gateway": attached.gateway6, "routes": [route6] },
        "dns": dns(attached, None),
    })
}

/// Appends to a list and returns its previous length. A value that is not a list is replaced.
fn append(result: &mut Map<String, Value>, key: &str, new: Vec<Value>) -> usize {
    let list = result.entry(key).or_insert_with(|| json!([]));
    if !list.is_array() {
        *list = json!([]);
    }
    let Value::Array(list) = list else {
        return 0;
    };

    let before = list.len();
    list.extend(new);
    before
}

fn interface(attached: &Attached, netns: &str, version: Version) -> Value {
    let mut interface = json!({ "name": attached.ifname, "mac": attached.mac, "sandbox": netns });
    if version >= Version::V110 {
        interface["mtu"] = json!(attached.mtu);
    }
    interface
}

/// Returns the IPv4 and the IPv6 address with their prefix lengths.
fn addresses(attached: &Attached) -> [String; 2] {
    [
        format!("{}/32", attached.ip),
        format!("{}/128", attached.ip6),
    ]
}

fn ips(attached: &Attached, version: Version, interface: usize) -> Vec<Value> {
    let [address4, address6] = addresses(attached);
    let mut ips = vec![
        json!({ "address": address4, "gateway": attached.gateway, "interface": interface }),
        json!({ "address": address6, "gateway": attached.gateway6, "interface": interface }),
    ];

    // Until 0.4.0, each address states its IP version.
    if version < Version::V100 {
        ips[0]["version"] = json!("4");
        ips[1]["version"] = json!("6");
    }
    ips
}

fn routes(attached: &Attached) -> [Value; 2] {
    [
        json!({ "dst": "0.0.0.0/0", "gw": attached.gateway }),
        json!({ "dst": "::/0", "gw": attached.gateway6 }),
    ]
}

/// Returns only weft's name server. It forwards all other names, and with several servers musl
/// would accept the first NXDOMAIN.
fn dns(attached: &Attached, previous: Option<&Value>) -> Value {
    let mut search = vec![json!(attached.domain)];
    let before = previous
        .and_then(|p| p.pointer("/dns/search"))
        .and_then(Value::as_array);
    search.extend(before.into_iter().flatten().cloned());
    search.dedup();
    json!({ "nameservers": [attached.dns], "domain": attached.domain, "search": search })
}

/// Whether ADD's result still contains the attachment's addresses. Used by CHECK.
pub(crate) fn names_addresses(previous: &Value, attached: &Attached) -> bool {
    let Some(ips) = previous.get("ips").and_then(Value::as_array) else {
        return false;
    };

    addresses(attached).iter().all(|wanted| {
        ips.iter()
            .any(|ip| ip.get("address").and_then(Value::as_str) == Some(wanted.as_str()))
    })
}
