//! Advice for a name that stands for several servers, as those of managed databases do.

use std::collections::BTreeSet;

use tokio::task::spawn_blocking;
use weft_model::objects::{
    Domain, EXTERNAL_LABELS, Endpoint, FULL_NAMES_LABEL, OutsideTarget, default_network,
};
use weft_model::view::View;
use weft_model::{Label, command};

use crate::name_server;
use crate::system::lookup;

/// MongoDB's drivers put this before the name in a `mongodb+srv://` URL.
const MONGODB_PREFIX: &str = "_mongodb._tcp";

/// Returns the commands that attach the hosts of a name's SRV records, if it has any. Each is a
/// line after the first.
pub(super) async fn advice(view: &View, wanted: &Endpoint) -> Option<String> {
    let name = wanted.outside_name()?;
    let srv_name = if name.as_str().starts_with('_') {
        name.to_string()
    } else {
        format!("{MONGODB_PREFIX}.{name}")
    };

    let plan = view.plan;
    let hosts = spawn_blocking(move || {
        let conf = name_server::resolvers(&plan);
        let mut servers = conf.servers.iter();
        servers.find_map(|at| lookup::service_hosts(*at, conf.timeout, &srv_name).ok())
    });
    commands(name, &hosts.await.ok()??, wanted)
}

fn commands(name: &Domain, hosts: &[String], wanted: &Endpoint) -> Option<String> {
    let network =
        (wanted.network != default_network()).then(|| ["--network", wanted.network.as_str()]);

    // Users paste these lines, so only valid names may get into them.
    let targets = hosts.iter().filter_map(|host| host.parse().ok());
    let lines: BTreeSet<String> = targets
        .map(|target: OutsideTarget| {
            let name = name_flag(&target.to_string()).unwrap_or_default();
            let attach = command!("weft attach --outside {}", target)
                .args(name.split_whitespace())
                .args(network.into_iter().flatten());
            format!("\n{attach}")
        })
        .collect();

    let mut own_labels = wanted.labels.keys();
    let has_flags = own_labels.any(|key| !is_derived(key)) || wanted.has_chosen_name();
    let note = if has_flags {
        ", and add your other flags"
    } else {
        ""
    };

    let lines: String = lines.into_iter().collect();
    (!lines.is_empty())
        .then(|| format!("{name} has no address, but lists servers; attach each of them with these commands{note}{lines}"))
}

fn is_derived(label: &str) -> bool {
    EXTERNAL_LABELS.contains(&label) || label == FULL_NAMES_LABEL
}

/// Returns `--name` for a host whose whole name is too long for an endpoint.
fn name_flag(host: &str) -> Option<String> {
    Label::near(host).err()?;
    let first = Label::near(host.split('.').next()?).ok()?;
    Some(format!(" --name {first}"))
}

#[cfg(test)]
mod tests {
    use weft_model::{EndpointId, NodeId};

    use super::*;

    #[test]
    fn only_valid_hosts_become_commands() {
        let wanted = Endpoint::new(EndpointId([1; 8]), NodeId([1; 32]), [10, 32, 0, 1].into());
        let name = "_db._tcp.example.com".parse().unwrap();
        let hosts = [
            "b.example.com",
            "a;reboot.example.com",
            "",
            "a.example.com",
            "b.example.com",
        ];

        let text = commands(&name, &hosts.map(str::to_owned), &wanted).unwrap();
        let lines: Vec<&str> = text.lines().skip(1).map(str::trim).collect();
        assert_eq!(
            lines,
            [
                "weft attach --outside a.example.com",
                "weft attach --outside b.example.com"
            ]
        );
        assert_eq!(commands(&name, &[String::new()], &wanted), None);
    }
}
