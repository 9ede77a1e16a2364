//! Questions before a step that is hard to undo.

use std::io::IsTerminal;

use anyhow::bail;
use weft_compose::plan::Refusal;

/// Fails unless a user at a terminal accepts all refusals. `--yes` does not, because it is typed
/// out of habit.
pub(crate) fn accept(refusals: &[Refusal], command: &str, is_dry_run: bool) -> anyhow::Result<()> {
    let mut codes = Vec::new();
    for refusal in refusals {
        eprintln!("weft: {}", refusal.text);
        let code = refusal.risk.to_string();
        if !codes.contains(&code) {
            codes.push(code);
        }
    }

    let has_terminal = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
    if !has_terminal || is_dry_run {
        bail!(
            "nothing was changed; to do it anyway: {command} --accept {} ...",
            codes.join(",")
        );
    }
    confirm("Do it anyway?", false)
}

/// Asks a user at a terminal, unless `--yes` was given. Programs are not asked.
pub(crate) fn confirm(question: &str, yes: bool) -> anyhow::Result<()> {
    if yes || !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Ok(());
    }

    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => bail!("nothing was changed"),
    }
}
