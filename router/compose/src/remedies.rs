//! Commands that messages advise.

use weft_model::command;
use weft_model::shell::ShellCommand;

/// Returns the command that starts a service on this host.
pub fn starting(service: &str) -> ShellCommand {
    command!("weft compose up -d").operand(service)
}

/// Returns the command that removes this host's containers of a service.
pub fn removing(service: &str) -> ShellCommand {
    command!("weft compose rm --stop").operand(service)
}
