//! Policy files: one line per rule or network, with the words of `weft policy`.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use anyhow::{Context, bail};
use weft_host::config::typed;
use weft_model::NetworkName;
use weft_model::binding::{Ambiguity, meant};
use weft_model::objects::{ModeSpec, PolicyMode, PolicyView, Rule, ServersByPort};

use crate::cli::cluster_args::parse_network;

/// Contents of a policy file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::cli) struct PolicyFile {
    pub(in crate::cli) rules: BTreeSet<Rule>,
    /// Networks with a mode other than `off`.
    pub(in crate::cli) modes: Vec<ModeSpec>,
    /// Contradictions in the file.
    pub(in crate::cli) notes: Vec<String>,
}

impl PolicyFile {
    pub(in crate::cli) fn of(policy: PolicyView) -> Self {
        let modes = policy.networks.into_iter();
        Self {
            rules: policy.rules.into_iter().map(|row| row.rule).collect(),
            modes: modes.filter(|set| set.mode != PolicyMode::Off).collect(),
            notes: Vec::new(),
        }
    }

    /// Returns the rules of a file. One with bare names is replaced by the rule of this policy that
    /// it has become, so that applying the file again changes no binding.
    pub(in crate::cli) fn with_bindings(
        &self,
        wanted: &BTreeSet<Rule>,
    ) -> Result<BTreeSet<Rule>, Ambiguity> {
        let unlisted = self.rules.difference(wanted).cloned().collect();
        let bound = wanted.iter().map(|rule| match self.rules.contains(rule) {
            true => Ok(rule.clone()),
            false => Ok(meant(rule, &unlisted)?.unwrap_or(rule).clone()),
        });
        bound.collect()
    }

    /// Parses a file's text. Errors name the line.
    pub(in crate::cli) fn parse(text: &str) -> anyhow::Result<Self> {
        let mut file = Self::default();
        for (number, line) in (1..).zip(text.lines()) {
            let comment = line.match_indices('#').find(|(at, _)| {
                let before = line[..*at].chars().next_back();
                before.is_none_or(char::is_whitespace)
            });
            let line = typed::bare(comment.map_or(line, |(at, _)| &line[..at]));
            if !line.is_empty() {
                let added = file.add(line);
                added.with_context(|| format!("line {number}"))?;
            }
        }

        if file == Self::default() {
            bail!(
                "it has no rules, so nothing was changed; to remove a rule, use: weft policy rm \
                 FROM TO"
            );
        }
        Ok(file)
    }

    pub(in crate::cli) fn add(&mut self, line: &str) -> anyhow::Result<()> {
        let words: Vec<&str> = line.split_whitespace().collect();
        // Lines may be copied from a shell.
        let words = words.strip_prefix(&["weft", "policy"]).unwrap_or(&words);
        match words {
            ["allow", from, to] => {
                let to: ServersByPort = unquoted(to).parse()?;
                self.rules.extend(to.rules(&unquoted(from).parse()?));
            }
            ["watch", network] => self.set(parse_network(network)?, PolicyMode::Watch),
            ["enforce", network] => self.set(parse_network(network)?, PolicyMode::Enforce),
            _ => bail!("{line:?}: use \"allow FROM TO\", \"watch NETWORK\" or \"enforce NETWORK\""),
        }
        Ok(())
    }

    fn set(&mut self, network: NetworkName, mode: PolicyMode) {
        let Some(earlier) = self.modes.iter_mut().find(|set| set.network == network) else {
            return self.modes.push(ModeSpec { network, mode });
        };

        let before = std::mem::replace(&mut earlier.mode, mode);
        if before != mode {
            self.notes.push(format!(
                "the file has both \"{before} {network}\" and \"{mode} {network}\"; the later \
                 line counts"
            ));
        }
    }

    /// The file's text.
    pub(in crate::cli) fn write(&self) -> String {
        let mut text = String::new();
        for rule in &self.rules {
            let _ = writeln!(text, "allow {rule}");
        }
        for ModeSpec { network, mode } in &self.modes {
            let _ = writeln!(text, "{mode} {network}");
        }
        text
    }
}

/// Removes the quotes that a shell needs around a wildcard or brackets.
fn unquoted(word: &str) -> String {
    // The last word of a line has lost its closing quote.
    let inside = |quote| {
        let rest = word.strip_prefix(quote)?;
        Some(rest.strip_suffix(quote).unwrap_or(rest))
    };
    match (inside('\''), inside('"')) {
        (Some(text), _) => text.replace(r"'\''", "'"),
        (_, text) => text.unwrap_or(word).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_as_people_save_it() {
        let clean = "allow web db:5432\nallow tier=web cache:6379\nenforce default\n";
        let saved = "# shop\r\n\r\nweft policy  allow\tweb db:5432 # orders\r\n  allow tier=web cache:6379\r\nenforce default";
        let file = PolicyFile::parse(saved).unwrap();
        assert_eq!(file, PolicyFile::parse(clean).unwrap());
        assert_eq!(file.write(), clean);
    }

    #[test]
    fn commands_for_a_shell_are_a_file() {
        let file =
            PolicyFile::parse("weft policy allow ci '*.example.com:80,443'\nallow a=it's \"db\"")
                .unwrap();
        assert_eq!(
            file.write(),
            "allow ci *.example.com:80\nallow ci *.example.com:443\nallow a=it's db\n"
        );
        let commands = Vec::from_iter(
            file.rules
                .iter()
                .map(|rule| rule.command("allow").to_string()),
        );
        assert_eq!(PolicyFile::parse(&commands.join("\n")).unwrap(), file);
    }

    #[test]
    fn the_later_of_two_modes_counts_and_is_reported() {
        let file = PolicyFile::parse("watch a\nwatch b\nenforce a\nwatch b").unwrap();
        assert_eq!(file.write(), "enforce a\nwatch b\n");
        assert_eq!(file.notes.len(), 1, "{:?}", file.notes);
    }

    #[test]
    fn a_bad_line_is_named() {
        for (text, why) in [
            ("allow web", "line 1: \"allow web\": use"),
            ("\nallow web db:http", "line 2: \"http\" is no port"),
            ("deny web db", "use \"allow FROM TO\""),
            ("# nothing\n", "it has no rules"),
        ] {
            let error = format!("{:#}", PolicyFile::parse(text).unwrap_err());
            assert!(error.contains(why), "{error}");
        }
    }
}
