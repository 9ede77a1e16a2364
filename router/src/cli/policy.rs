//! `weft policy`: rules for traffic between containers.

pub(super) mod file;
mod output;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use weft_client::{Client, routes};
use weft_model::objects::{
    Explanation, ModeSpec, PolicyChange, PolicyChanges, PolicyMode, PolicyView, Rule, RuleRow,
    Selector, ServersByPort, Suggestions,
};
use weft_model::{NetworkName, command};

use self::file::PolicyFile;
use self::output::{allowed, changed, explained, exported, list, mode_text, suggested};
use super::JsonFlag;
use super::cluster_args::parse_network;
use super::environment::read_input;
use crate::show;

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Allow connections from some containers to others
    Allow(RuleArgs),
    /// Remove a rule: what only it allowed ends at once
    #[command(aliases = ["remove", "delete"])]
    Rm {
        /// Clients of the rule, as `weft policy ls` shows them
        from: Selector,
        /// Servers and ports of the rule
        to: ServersByPort,
    },
    /// List the rules, and the networks that enforce them
    #[command(alias = "list")]
    Ls(JsonFlag),
    /// Say whether containers may connect, and why
    Explain(RuleArgs),
    /// Record what an enforced policy would refuse, but refuse nothing
    Watch(NetworkArgs),
    /// Print the rules that a watched or enforced network's traffic needs
    Suggest(NetworkArgs),
    /// Refuse all traffic of a network's containers that no rule allows
    Enforce(NetworkArgs),
    /// Let the containers of a network reach each other again
    Off(NetworkArgs),
    /// Print all rules as a file for `weft policy apply`
    Export,
    /// Make the policy equal to a file
    Apply(ApplyArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "\
The file has a rule or a network in each line, as `weft policy export` prints it:
  allow web db:5432          # a comment
  enforce default

Rules that the file lacks are removed, and networks that it does not name are no longer enforced.")]
pub(crate) struct ApplyArgs {
    /// The file, or - for standard input
    pub(super) file: PathBuf,
    /// Only print the changes
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    json: JsonFlag,
}

#[derive(Debug, Args)]
#[command(after_help = "\
FROM and TO select containers by name (of a container or a service), by label (tier=web), or by \
network (network=blue). Commas
join conditions that must all hold. A bare name means the one project or network that has it, or
else the first that gets it; shop/web and web@blue name one, and */web means all.
TO may also be:
  api.example.com    a name outside of the cluster
  *.example.com      all names below one, at any depth
  203.0.113.0/24     addresses outside of the cluster
  @internet          public addresses: no LAN, host of the cluster or metadata service
  @host/h2           the programs of a host, on the ports that it opens (weft up --allow-host)
TO may end in the ports on which the servers listen: db:5432, web:80,443, dns:53/udp, \
sip:10000-10100/udp. Without a port, all
traffic is meant.

FROM may also be @host/h2 or @host/*: the programs of hosts, which need a rule for other hosts'
containers in internal networks.

Rules apply between all networks. A network needs them if it is internal (weft network create
--internal), or if it enforces its policy (weft policy enforce).

Examples:
  weft policy allow web db:5432
  weft policy allow shop/web shop/db:5432       only in the Compose project shop
  weft policy allow tier=web tier=cache:6379
  weft policy allow prometheus network=default:9100
  weft policy allow web,network=blue tier=db,env=prod:5432
  weft policy allow ci '*.github.com:443'
  weft policy allow crawler @internet:80,443
  weft policy explain web db:5432")]
pub(crate) struct RuleArgs {
    /// Containers that connect
    from: Selector,
    /// Containers that they may reach, and the port
    to: ServersByPort,
    #[command(flatten)]
    json: JsonFlag,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Under an enforced policy, a network's containers still reach the name server and their host's
allowed ports, hosts still reach them, and published ports still accept clients from outside the
cluster. All other traffic needs a rule: weft policy allow.")]
pub(crate) struct NetworkArgs {
    /// Name of the network
    #[arg(value_parser = parse_network)]
    network: NetworkName,
    #[command(flatten)]
    json: JsonFlag,
}

pub(super) fn run(command: PolicyCommand, client: &Client) -> anyhow::Result<()> {
    match command {
        PolicyCommand::Allow(RuleArgs { from, to, json }) => {
            let rows = each_rule(client, &from, to, PolicyChange::Allow)?;
            show_each(json.json, &rows, allowed);
            note_unenforced(&rows);
        }
        PolicyCommand::Rm { from, to } => {
            each_rule(client, &from, to, PolicyChange::Remove)?;
        }
        PolicyCommand::Ls(json) => {
            let policy: PolicyView = client.get(&routes::POLICY)?;
            show::data(json.json, &policy, list);
        }
        PolicyCommand::Explain(RuleArgs { from, to, json }) => {
            let all: Vec<Explanation> = to
                .rules(&from)
                .iter()
                .map(|rule| client.post(&routes::EXPLAIN, rule))
                .collect::<Result<_, _>>()?;
            show_each(json.json, &all, explained);
            if !all.iter().all(|explanation| explanation.allowed) {
                std::process::exit(1);
            }
        }
        PolicyCommand::Suggest(args) => suggest(args, client)?,
        PolicyCommand::Export => show::line(&exported(&client.get(&routes::POLICY)?)),
        PolicyCommand::Apply(args) => apply(&args, client)?,
        PolicyCommand::Watch(args) => set_mode(args, PolicyMode::Watch, client)?,
        PolicyCommand::Enforce(args) => set_mode(args, PolicyMode::Enforce, client)?,
        PolicyCommand::Off(args) => set_mode(args, PolicyMode::Off, client)?,
    }
    Ok(())
}

fn set_mode(args: NetworkArgs, mode: PolicyMode, client: &Client) -> anyhow::Result<()> {
    let network = args.network;
    let applied: ModeSpec = client.post(&routes::SET_POLICY_MODE, &ModeSpec { network, mode })?;
    show::data(args.json.json, &applied, mode_text);
    if mode == PolicyMode::Enforce {
        // The mode is set, so the command has not failed.
        match client.get(&routes::POLICY) {
            Ok(policy) => note_unenforced(&policy.rules),
            Err(error) => eprintln!(
                "weft: note: unknown whether the rules name containers of other networks: {error}"
            ),
        }
    }
    Ok(())
}

/// Names each network in which the rules protect nothing, with one of these rules.
fn note_unenforced(rows: &[RuleRow]) {
    let pairs = rows
        .iter()
        .flat_map(|row| row.unenforced.iter().map(move |name| (name, row)));
    for (network, row) in pairs.collect::<BTreeMap<_, _>>() {
        eprintln!(
            "weft: note: {} is in the network {network}, which refuses no client without a rule; \
             to protect it: {}",
            row.rule.to.at,
            command!("weft policy enforce {}", network)
        );
    }
}

/// Adds or removes the rules for all ports, or none.
fn each_rule(
    client: &Client,
    from: &Selector,
    to: ServersByPort,
    change: fn(Rule) -> PolicyChange,
) -> anyhow::Result<Vec<RuleRow>> {
    let rules: BTreeSet<_> = to.rules(from).into_iter().collect();
    let request = PolicyChanges {
        changes: rules.into_iter().map(change).collect(),
        ..PolicyChanges::default()
    };
    Ok(client.post(&routes::CHANGE_POLICY, &request)?)
}

/// Shows the result for each port. In JSON, only several ports make a list.
fn show_each<T: serde::Serialize>(json: bool, all: &Vec<T>, words: fn(&T) -> String) {
    match &all[..] {
        [one] => show::data(json, one, words),
        _ => show::data(json, all, |all| {
            all.iter().map(words).collect::<Vec<_>>().join("\n")
        }),
    }
}

fn suggest(args: NetworkArgs, client: &Client) -> anyhow::Result<()> {
    let policy: PolicyView = client.get(&routes::POLICY)?;
    let mode = mode_of(&policy, &args.network)?;
    let mut found: Suggestions = client.get(&routes::SUGGESTIONS)?;
    found
        .rules
        .retain(|row| row.networks.contains(&args.network));
    if found.rules.is_empty() && mode == PolicyMode::Off {
        bail!(
            "nothing was recorded in network {}; first run for a while: {}",
            args.network,
            command!("weft policy watch {}", args.network)
        );
    }

    for (host, why) in &found.silent {
        eprintln!("weft: note: {host} did not answer, so its containers' rules are missing: {why}");
    }
    show::data(args.json.json, &found, |found| {
        suggested(&PolicyFile::of(policy.clone()), found, &args.network)
    });
    Ok(())
}

fn mode_of(policy: &PolicyView, network: &NetworkName) -> anyhow::Result<PolicyMode> {
    let known = policy.networks.iter().find(|set| set.network == *network);
    known
        .map(|spec| spec.mode)
        .with_context(|| format!("there is no network \"{network}\"; see: weft network ls"))
}

/// Rules come first and are removed last, so that no wanted traffic is ever refused.
pub(super) fn changes(now: PolicyFile, wanted: PolicyFile) -> Vec<PolicyChange> {
    let mut changes = Vec::new();
    for rule in wanted.rules.difference(&now.rules) {
        changes.push(PolicyChange::Allow(rule.clone()));
    }

    for spec in &wanted.modes {
        if !now.modes.contains(spec) {
            changes.push(PolicyChange::Mode(spec.clone()));
        }
    }
    for ModeSpec { network, .. } in now.modes {
        if !wanted.modes.iter().any(|spec| spec.network == network) {
            let mode = PolicyMode::Off;
            changes.push(PolicyChange::Mode(ModeSpec { network, mode }));
        }
    }

    for rule in now.rules.difference(&wanted.rules) {
        changes.push(PolicyChange::Remove(rule.clone()));
    }
    changes
}

fn apply(args: &ApplyArgs, client: &Client) -> anyhow::Result<()> {
    let text = read_input(&args.file)?;
    let wanted = PolicyFile::parse(&text);
    let mut wanted = wanted.with_context(|| args.file.display().to_string())?;

    let policy: PolicyView = client.get(&routes::POLICY)?;
    for ModeSpec { network, .. } in &wanted.modes {
        mode_of(&policy, network)
            .with_context(|| format!("{}: nothing was changed", args.file.display()))?;
    }
    for note in &wanted.notes {
        eprintln!("weft: note: {note}");
    }

    let now = PolicyFile::of(policy.clone());
    wanted.rules = now.with_bindings(&wanted.rules)?;
    let changes = changes(now, wanted);
    note_weakening(&policy, &changes);
    warn_of(submit(&changes, args.dry_run, client)?);

    show::data(args.json.json, &changes, |changes| changed(changes));
    Ok(())
}

pub(super) fn note_weakening(policy: &PolicyView, changes: &[PolicyChange]) {
    for change in changes {
        if let PolicyChange::Mode(ModeSpec { network, mode }) = change
            && let Ok(present) = mode_of(policy, network)
            && *mode < present
        {
            eprintln!("weft: note: the file weakens network {network} from {present} to {mode}");
        }
    }
}

/// Makes all changes of a file or none, and returns the new rules.
pub(super) fn submit(
    changes: &[PolicyChange],
    dry_run: bool,
    client: &Client,
) -> anyhow::Result<Vec<RuleRow>> {
    let request = PolicyChanges {
        changes: changes.to_vec(),
        dry_run,
        lenient: true,
    };
    Ok(client.post(&routes::CHANGE_POLICY, &request)?)
}

pub(super) fn warn_of(rows: Vec<RuleRow>) {
    note_unenforced(&rows);
    for RuleRow {
        rule,
        warning,
        notes,
        ..
    } in rows
    {
        if let Some(why) = warning {
            eprintln!("weft: warning: the rule \"{rule}\" never matches: {why}");
            continue;
        }
        for note in notes {
            eprintln!("weft: warning: the rule \"{rule}\": {note}");
        }
    }
}
