//! `--on`: decides where a command runs, and which words and input the other hosts get.

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::Parser;

use super::environment::read_input;
use super::policy::PolicyCommand;
use super::{Cli, Command, NodeCommand, commands};
use crate::consent::confirm;
use crate::{deploy, remote};

/// `words` is the command line that `cli` was read from.
pub(crate) fn execute(cli: Cli, mut words: Vec<OsString>) -> anyhow::Result<ExitCode> {
    let has_own_meaning = matches!(
        cli.command,
        Command::Up(_) | Command::Upgrade(_) | Command::Ui(_) | Command::Deploy(_)
    );
    if cli.on.is_empty() || has_own_meaning {
        return commands::execute(cli);
    }

    let hosts = take_hosts(&mut words)?;
    words.remove(0);
    if hosts.len() > 1 && has_binary_output(&cli.command) {
        bail!("the binary outputs of several hosts can't be joined; give --on one host");
    }

    if let Command::Compose(args) = &cli.command {
        let at = words.len() - args.words.len();
        words.splice(at..at, deploy::project_flag(args));
        if hosts.len() > 1 && args.only_prints() {
            return deploy::merged(&hosts, &words);
        }
    }

    // A file to apply is on this machine.
    let file = match &cli.command {
        Command::Apply(args) => Some(&args.file),
        Command::Policy(PolicyCommand::Apply(args)) => Some(&args.file),
        _ => None,
    };
    let input = file.map(|file| read_input(file)).transpose()?;
    if let Some(file) = file
        && let Some(word) = words.iter_mut().rfind(|word| *word == file.as_os_str())
    {
        *word = "-".into();
    }

    // The arguments of another program may have a --json too.
    let runs_program = matches!(cli.command, Command::Run(_) | Command::Exec(_));
    let json = !runs_program && words.iter().any(|word| word == "--json");
    let request = remote::RunRequest {
        hosts,
        words,
        input,
        json,
        can_defer: matches!(&cli.command, Command::Compose(args) if args.can_defer()),
        restarts_replicas: matches!(&cli.command, Command::Compose(args) if args.restarts_replicas()),
    };

    // Without a terminal, the host takes the user for a program and does not ask.
    if !request.has_terminal()
        && let Some(question) = question(&cli.command, &request.hosts.join(", "))
    {
        confirm(&question, false)?;
    }
    remote::run(&request)
}

fn has_binary_output(command: &Command) -> bool {
    let file = match command {
        Command::Backup(args) => Some(&args.file),
        Command::Tap(args) => args.pcap.as_ref(),
        _ => None,
    };
    file.is_some_and(|file| file.as_os_str() == "-")
}

/// Returns the question for a command that needs a confirmation.
fn question(command: &Command, hosts: &str) -> Option<String> {
    let effect = match command {
        Command::Down(args) | Command::Reset(args) if args.yes => return None,
        Command::Down(_) => format!("The containers on {hosts} lose their network"),
        Command::Reset(_) => format!("This removes {hosts} from the cluster permanently"),
        Command::Node(NodeCommand::Rm(args)) if !args.yes && !args.cancel => {
            format!("This removes {} from the cluster permanently", args.node)
        }
        _ => return None,
    };
    Some(format!("{effect}. Continue?"))
}

/// Removes weft's own `--on` flags. They precede any that belong to a program that weft runs.
fn take_hosts(words: &mut Vec<OsString>) -> anyhow::Result<Vec<String>> {
    let mut hosts = Vec::new();
    while !Cli::try_parse_from(&*words)?.on.is_empty() {
        let at = words
            .iter()
            .position(|word| word == "--on" || word.as_encoded_bytes().starts_with(b"--on="));
        let at = at.context("can't find --on in the command line")?;

        let flag = words.remove(at);
        let list = match flag.to_string_lossy().strip_prefix("--on=") {
            Some(list) => list.to_owned(),
            None => words.remove(at).to_string_lossy().into_owned(),
        };
        hosts.extend(list.split(',').map(|host| host.trim().to_owned()));
    }
    Ok(hosts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(Into::into).collect()
    }

    #[test]
    fn only_wefts_own_flags_name_hosts() {
        for (line, rest) in [
            ("weft --on a,b status", "weft status"),
            ("weft --on=a node ls --on b", "weft node ls"),
            ("weft --on a,b exec -- x --on c", "weft exec -- x --on c"),
            (
                "weft --on a,b compose -p s exec db x --on c",
                "weft compose -p s exec db x --on c",
            ),
        ] {
            let mut given = words(line);
            assert_eq!(take_hosts(&mut given).unwrap(), ["a", "b"]);
            assert_eq!(given, words(rest));
        }
    }

    #[test]
    fn up_upgrade_and_ui_take_the_hosts_in_front_too() {
        for command in ["up", "up --program x", "upgrade", "ui"] {
            let read = |line: String| format!("{:?}", Cli::read(words(&line)).unwrap().command);
            assert_eq!(
                read(format!("weft --on a {command}")),
                read(format!("weft {command} --on a"))
            );
        }
    }
}
