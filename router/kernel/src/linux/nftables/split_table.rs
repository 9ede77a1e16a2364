//! Applies tables that are too large for one netlink message. Unprivileged containers are limited
//! to the machine's default send buffer, usually 208 KiB, and nft then reports "Message too long".
//! weft builds such a table in several transactions and blocks forwarding until the last one is
//! done.

use weft_model::layout::{HOST_VETH, NFT_TABLE, VXLAN_PORT};
use weft_model::nftables::Table;

use crate::error::NftError;
use crate::linux::nftables::command::{feed, removing};
use crate::table;

/// Table that drops packets while weft's table is incomplete.
const CLOSED: &str = "inet weft_closed";
/// Maximum bytes of text in one transaction. The kernel's representation takes about ten times as
/// much.
const PART: usize = 10 << 10;

/// Returns the commands that end the blocking. They are also needed after a crash or failure in the
/// middle of the process.
pub(crate) fn reopening() -> String {
    removing(CLOSED)
}

/// Deletes `inet weft` in the calling thread's namespace, and ends the blocking.
pub(crate) fn remove() -> Result<(), NftError> {
    feed(&(reopening() + &removing(&format!("inet {NFT_TABLE}"))))
}

/// Replaces `inet weft` in the calling thread's namespace. The chains `closed` block packets until
/// it is complete.
pub(crate) fn put(closed: &str, wanted: &Table) -> Result<(), NftError> {
    let commands = table::commands(&Table::default(), wanted).unwrap_or_default();
    let old = removing(&format!("inet {NFT_TABLE}"));
    feed(&format!(
        "{}table {CLOSED} {{\n{closed}\n}}\n{old}add table inet {NFT_TABLE}\n",
        reopening()
    ))?;

    for part in parts(&commands) {
        feed(part)?;
    }
    feed(&reopening())
}

pub(crate) fn closed_netns() -> String {
    chain("prerouting", "policy drop;")
}

pub(crate) fn closed_host() -> String {
    let vxlan = format!("udp dport {VXLAN_PORT} drop;");
    let input = chain("input", &format!("iifname \"{HOST_VETH}\" drop; {vxlan}"));
    [
        chain("forward", "policy drop;"),
        input,
        chain("output", &vxlan),
    ]
    .join("\n")
}

fn chain(hook: &str, rules: &str) -> String {
    format!("chain {hook} {{ type filter hook {hook} priority -400; {rules} }}")
}

/// Splits the commands between lines.
pub(crate) fn parts(mut commands: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let lines = commands.split_inclusive('\n');
        let ends = lines.scan(0, |end, line| {
            *end += line.len();
            Some(*end)
        });
        let fits = ends
            .enumerate()
            .take_while(|(n, end)| *n == 0 || *end <= PART);
        let (_, end) = fits.last()?;

        let (part, rest) = commands.split_at(end);
        commands = rest;
        Some(part)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_cut_between_lines() {
        assert_eq!(parts("").count(), 0);
        let long = "x".repeat(PART + 1);
        let text = format!("one\ntwo\n{long}\nthree\n");
        let cut: Vec<&str> = parts(&text).collect();
        assert_eq!(cut, ["one\ntwo\n", &format!("{long}\n"), "three\n"]);
    }
}
