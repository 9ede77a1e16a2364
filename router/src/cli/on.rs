//! `--on`: decides where a command runs, and which words and input the other hosts get.

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;

use super::environment::read_input;
use super::policy::PolicyCommand;
use super::{Cli, Command, commands};
use crate::remote;

/// `words` is the command line that `cli` was read from.
pub(crate) fn execute(cli: Cli, mut words: Vec<OsString>) -> anyhow::Result<ExitCode> {
    let has_own_meaning = matches!(
        cli.command,
        Command::Up(_) | Command::Upgrade(_) | Command::Ui(_)
    );
    if cli.on.is_empty() || has_own_meaning {
        return commands::execute(cli);
    }

    let hosts = take_hosts(&mut words)?;
    words.remove(0);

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
    remote::run(&remote::RunRequest {
        hosts,
        words,
        input,
        json,
    })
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
