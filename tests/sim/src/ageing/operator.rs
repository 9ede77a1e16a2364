//! An operator who reads the warnings of `weft status` and pastes their commands, unless they name
//! a host that will return.

use std::time::Duration;

use weft_core::node::Command;

use super::Year;

const COMMAND: &str = "weft node rm ";

/// Returns the commands in a text, each with the name of the host on which to run it, if the text
/// has one.
fn commands(text: &str) -> Vec<(Option<&str>, &str, bool)> {
    let found = text.match_indices(COMMAND).filter_map(|(at, _)| {
        let words = text[at + COMMAND.len()..].split([';', '.']).next()?;
        let (node, flag) = words.split_once(' ').unwrap_or((words, ""));
        let before = text[..at]
            .strip_suffix(": ")
            .and_then(|before| before.rsplit_once("run on "));
        let host = before
            .map(|(_, host)| host)
            .filter(|host| !host.contains(' '));
        (flag != "--cancel").then_some((host, node, flag == "--force"))
    });
    found.collect()
}

impl Year {
    /// Warnings of a host about things that wait.
    pub(super) fn warnings(&mut self, host: usize) -> Vec<String> {
        let Some(view) = self.view(host) else {
            return Vec::new();
        };
        let blocked = view.blocked.iter();
        let blocked = blocked
            .map(|blocked| format!("addresses are blocked: {COMMAND}{} --force", blocked.name));
        view.waits
            .iter()
            .map(ToString::to_string)
            .chain(blocked)
            .collect()
    }

    fn host_called(&self, name: &str) -> Option<usize> {
        let is_meant = |host: &usize| {
            name == format!("host-{host}")
                || self
                    .cluster
                    .id_of(*host)
                    .is_some_and(|id| id.to_string() == name)
        };
        self.live().into_iter().find(is_meant)
    }

    /// Runs the printed commands until there are no new ones.
    pub(super) fn apply_advice(&mut self) {
        let spared = self.away.map(|host| format!("host-{host}"));
        let mut tried = Vec::new();
        for host in self.live() {
            loop {
                let warnings = self.warnings(host);
                let all = warnings.iter().flat_map(|text| commands(text));
                let mut all = all
                    .filter(|(_, node, _)| Some(*node) != spared.as_deref())
                    .map(|(on, node, force)| {
                        (
                            on.and_then(|on| self.host_called(on)).unwrap_or(host),
                            node.to_owned(),
                            force,
                        )
                    });
                let Some((on, node, force)) = all.find(|command| !tried.contains(command)) else {
                    break;
                };
                tried.push((on, node.clone(), force));
                self.cluster.ask(on, Command::RemoveNode { node, force });
                self.cluster.world.run_for(Duration::from_secs(3));
            }
        }
    }
}
