//! Commands that invite and remove hosts, and replace the cluster's secret.

use std::net::SocketAddr;

use anyhow::Context;
use weft_client::{Client, Empty, routes};
use weft_host::config::via;
use weft_model::command;
use weft_model::control::{CallRequest, TokenReply, TokenRequest};
use weft_model::objects::{
    AfterTheft, LevelRequest, Liveness, NodeRow, Rekeying, RemoveRequest, Removed, UPGRADE_STOPPED,
};
use weft_model::refers_to_node;

use super::{NodeLeaveBehindArgs, NodeRekeyArgs, NodeRmArgs, TokenArgs};
use crate::consent::confirm;
use crate::show;

const NEW_BACKUPS: &str =
    "earlier backups can't return to the cluster; replace them: weft backup FILE";

pub(super) fn invite(args: &TokenArgs, client: &Client) -> anyhow::Result<()> {
    let request = TokenRequest {
        ttl_secs: args.ttl.as_secs(),
        uses: args.uses,
        reusable: args.reusable,
        no_publish: args.no_publish || args.worker,
        no_invite: args.no_invite || args.worker,
        ephemeral: args.ephemeral,
        force: args.force,
    };
    let called = called_addresses(&args.called, client)?;
    let reply: TokenReply = client.post(&routes::TOKEN, &request)?;
    if !called.is_empty() {
        let call = CallRequest {
            token: reply.token.clone(),
            at: called,
            secs: request.ttl_secs,
        };
        client
            .post(&routes::CALL, &call)
            .map_err(|error| client.with_remedy(error))?;
    } else if let Some(note) = &reply.note {
        eprintln!("note: {note}");
    }
    show::data(args.json.json, &reply, |reply| reply.token.clone());

    if request.reusable && !request.no_invite {
        eprintln!(
            "note: until it expires, anyone with this invitation can add administrators, which can \
             invite and remove all hosts; for hosts that only run containers add: --worker"
        );
    }
    Ok(())
}

/// Reads the values of `--for`. Their default port is that of this host.
fn called_addresses(texts: &[String], client: &Client) -> anyhow::Result<Vec<SocketAddr>> {
    if texts.is_empty() {
        return Ok(Vec::new());
    }

    let port = client.get(&routes::STATUS)?.port;
    let mut all = Vec::new();
    for text in texts {
        all.extend(via::addresses(text, port).context("--for")?);
    }
    Ok(all)
}

pub(super) fn remove_node(args: &NodeRmArgs, client: &Client) -> anyhow::Result<()> {
    if !args.cancel {
        confirm_removal(args, client)?;
    }

    let request = RemoveRequest {
        node: args.node.clone(),
        force: args.force,
        cancel: args.cancel,
        stolen: args.stolen,
    };
    let removed: Removed = client.post(&routes::REMOVE_NODE, &request)?;

    show::data(args.json.json, &removed, |removed| {
        if let Some(left) = &removed.stolen {
            return theft_report(removed, left);
        }
        if args.cancel {
            return format!("{} ({}) stays a member", removed.name, removed.node);
        }
        format!(
            "removed {} ({}) and reclaimed its addresses",
            removed.name, removed.node
        )
    });
    for warning in &removed.warnings {
        eprintln!("warning: {warning}");
    }
    if !args.cancel && !args.stolen {
        eprintln!(
            "note: this does not replace the cluster's secret; if {} is in the wrong hands, run \
             once: {}",
            removed.name,
            command!("weft node rm {} --stolen", removed.node)
        );
    }
    Ok(())
}

fn confirm_removal(args: &NodeRmArgs, client: &Client) -> anyhow::Result<()> {
    let mut others: Vec<NodeRow> = client.get(&routes::NODES)?;
    others.retain(|row| !row.me);
    let is_meant = |row: &&NodeRow| {
        refers_to_node(&args.node, &row.name, &row.node)
            || row.key.starts_with(&args.node.to_lowercase()) && args.node.len() >= row.node.len()
    };
    let mut meant = others.iter().filter(is_meant);

    // Of two hosts, one always misses the other's last changes. A third one could know them.
    let is_cut_off = others.len() > 1 && others.iter().all(|row| row.liveness != Liveness::Alive);
    if is_cut_off && let Some(NodeRow { name, .. }) = meant.clone().next() {
        eprintln!(
            "warning: no other host answers, so this one may be cut off; if so, the removal voids \
             the services, names, networks and rules that {name} has changed since"
        );
        return confirm(&format!("Remove {name}?"), args.yes);
    }

    let may_run = |row: &&NodeRow| row.liveness != Liveness::Down || row.too_old;
    let Some(NodeRow { name, too_old, .. }) = meant.find(may_run) else {
        return Ok(());
    };
    let state = match too_old {
        true => "may be running, with a weft that is too old",
        false => "is running",
    };
    let question = format!(
        "{name} {state}. Its containers lose their network, and it can return only as a new \
         node. Remove it?"
    );
    confirm(&question, args.yes)
}

pub(super) fn rekey(args: &NodeRekeyArgs, client: &Client) -> anyhow::Result<()> {
    let rekeying: Rekeying = match args.status {
        true => client.get(&routes::REKEYING)?,
        false => client.post(&routes::REKEY, &Empty {})?,
    };

    show::data(args.json.json, &rekeying, |rekeying| {
        match rekeying.waiting_for.join(", ") {
            names if names.is_empty() => "all nodes have the cluster's present secret".to_owned(),
            names => format!(
                "waiting for {names}: until all nodes have the new secret, members can connect \
                 with the old one as well"
            ),
        }
    });
    if args.status {
        return Ok(());
    }

    eprintln!("note: {NEW_BACKUPS}");
    if !rekeying.waiting_for.is_empty() {
        eprintln!(
            "note: the secret is replaced, and earlier invitations are invalid; to watch the rest: \
             weft node rekey --cluster --status"
        );
    }
    Ok(())
}

pub(super) fn leave_behind(args: &NodeLeaveBehindArgs, client: &Client) -> anyhow::Result<()> {
    let question = "No host can go back to the previous version afterwards. Continue?";
    confirm(question, args.yes)?;

    let request = LevelRequest {
        without: args.nodes.clone(),
    };
    let answer = client.post(&routes::START_LEVEL, &request);
    answer.map_err(|error| client.with_remedy(error))?;

    show::data(args.json.json, &request, |request| {
        format!(
            "the features of this version are on, and no host can go back; when {} returns, {UPGRADE_STOPPED}",
            request.without.join(" or ")
        )
    });
    Ok(())
}

fn theft_report(removed: &Removed, left: &AfterTheft) -> String {
    let Removed { node, name, .. } = removed;
    let mut steps = Vec::new();

    if !left.invited.is_empty() {
        steps.push(format!(
            "{name} invited these hosts, which get the new secret: {}\n\
             for each one that you don't know, run: weft node rm NAME --stolen",
            left.invited.join(", ")
        ));
    }
    if !left.waiting_for.is_empty() {
        steps.push(format!(
            "these hosts have not confirmed, and may still obey the thief: {}\n\
             remove them, or start them out of the thief's reach and check: weft node rekey \
             --cluster --status",
            left.waiting_for.join(", ")
        ));
    }
    if !left.sealed {
        steps.push(format!(
            "this host could not seal the removal, so a member could pass on the thief's \
             records\nunless {name} has thousands of objects, run again, here or on another host: \
             {}",
            command!("weft node rm {} --stolen", node)
        ));
    }
    if left.kubernetes {
        steps.push(format!(
            "Kubernetes has an invalid invitation; if {name} was a node, it can read the next one\n\
             kubectl label node NODE node-restriction.kubernetes.io/weft-banned=true\n\
             kubectl delete pods -A --force --field-selector spec.nodeName=NODE\n\
             weft node rekey --cluster\n\
             kubectl -n kube-system patch secret weft --type merge -p '{{\"data\": null}}'"
        ));
    }
    steps.extend(left.addresses_blocked.clone());
    steps.push(
        "look for hosts and changes that the thief added before the removal\n\
         weft node ls; weft service ls; weft dns ls; weft policy ls"
            .to_owned(),
    );

    let mut text = format!(
        "removed {name} ({node}) and replaced the cluster's secret; earlier invitations are \
         invalid\n{NEW_BACKUPS}\n\nleft to do:"
    );
    for step in steps {
        text += &format!("\n* {}", step.replace('\n', "\n    "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_of_a_theft_has_one_step_for_each_risk() {
        let removed = Removed {
            node: "abcd2345".into(),
            name: "h3".into(),
            warnings: Vec::new(),
            stolen: None,
        };
        let safe = AfterTheft {
            sealed: true,
            ..AfterTheft::default()
        };
        let hosts = || vec!["h4".to_owned(), "h5".to_owned()];
        let risks = [
            (
                AfterTheft {
                    invited: hosts(),
                    ..safe.clone()
                },
                "new secret: h4, h5",
            ),
            (
                AfterTheft {
                    waiting_for: hosts(),
                    ..safe.clone()
                },
                "obey the thief: h4, h5",
            ),
            (
                AfterTheft::default(),
                "another host: weft node rm abcd2345 --stolen",
            ),
            (
                AfterTheft {
                    kubernetes: true,
                    ..safe.clone()
                },
                "weft-banned=true",
            ),
        ];

        assert_eq!(theft_report(&removed, &safe).matches("\n* ").count(), 1);
        for (left, expected) in risks {
            let text = theft_report(&removed, &left);
            assert!(text.contains(expected), "{text}");
            assert_eq!(text.matches("\n* ").count(), 2, "{text}");
        }
    }
}
