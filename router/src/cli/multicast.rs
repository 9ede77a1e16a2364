//! `weft multicast`: the groups that containers have joined.

use clap::Subcommand;
use weft_client::{Client, routes};
use weft_model::multicast::{GroupMember, GroupRow, MulticastView};

use super::JsonFlag;
use crate::show::{self, table};

/// Most members of a group that are listed.
const MAX: usize = 6;

#[derive(Debug, Subcommand)]
pub(crate) enum MulticastCommand {
    /// List the groups that containers have joined, on all hosts
    #[command(after_help = "\
Containers of a network get each other's multicast and broadcast packets, on all hosts. PACKETS
counts those that this host's containers sent or got.

Related commands:
  weft network set default --multicast off      disable it in a network
  weft why web 239.1.2.3                         which containers get the packets of web to this \
                                                 group
  weft tap web                                   show packets, also those to groups")]
    #[command(alias = "list")]
    Ls(JsonFlag),
}

pub(super) fn run(command: MulticastCommand, client: &Client) -> anyhow::Result<()> {
    match command {
        MulticastCommand::Ls(json) => {
            let view: MulticastView = client.get(&routes::MULTICAST)?;
            show::data(json.json, &view, text);
        }
    }
    Ok(())
}

fn text(view: &MulticastView) -> String {
    let head = ["NETWORK", "GROUP", "PACKETS", "MEMBERS"];
    let cells = view.groups.iter().map(|row: &GroupRow| {
        let group = match row.group.as_str() {
            "*" => "all groups".to_owned(),
            group => group.to_owned(),
        };
        let packets = row.packets.to_string();
        vec![
            row.network.to_string(),
            group,
            packets,
            members(&row.members),
        ]
    });
    let groups =
        table(&head, cells).unwrap_or_else(|| "no container has joined a group".to_owned());

    let excess = view.excess.iter().map(|excess| {
        format!(
            "\n{} sent too much: {} packets were dropped",
            excess.name, excess.dropped
        )
    });
    groups + &excess.collect::<String>()
}

fn members(members: &[GroupMember]) -> String {
    if members.is_empty() {
        return "none".to_owned();
    }

    let named = members.iter().take(MAX);
    let mut named: Vec<String> = named
        .map(|member| format!("{} on {}", member.name, member.node))
        .collect();
    if members.len() > MAX {
        named.push(format!("{} more", members.len() - MAX));
    }
    named.join(", ")
}
