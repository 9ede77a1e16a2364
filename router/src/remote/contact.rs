//! Brings the hosts of `weft up --on` into contact, and says what to open if that fails.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::anyhow;
use serde::Deserialize;
use weft_daemon::unanswered;
use weft_model::command;
use weft_model::control::Via;
use weft_model::objects::UPGRADE_STOPPED;

use super::addresses::{self, via_variable};
use super::host::{Host, Status};
use super::report;

/// How long members get to find each other by themselves, and then with further addresses.
const ALONE_TIMEOUT: Duration = Duration::from_secs(3);
const HELPED_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Most hosts that advice names.
const MAX_NAMED: usize = 5;

/// A host of `--on` that is in the cluster.
pub(super) struct Member<'a> {
    pub(super) host: Host<'a>,
    pub(super) status: Status,
    /// The addresses of its SSH connection.
    pub(super) login: Vec<IpAddr>,
}

/// Returns the addresses of `--via`, by default with this port, and those of the members' SSH
/// connections.
pub(super) fn candidates(via: &[String], port: u16, members: &[Member<'_>]) -> Vec<Via> {
    let of_members = members.iter().flat_map(|member| {
        member.login.iter().map(|ip| Via {
            member: Some(member.status.node.clone()),
            at: SocketAddr::new(*ip, member.status.port),
        })
    });
    addresses::given(via, port)
        .into_iter()
        .chain(of_members)
        .collect()
}

/// Says why a host could not join. `own` is that host's error. `members` were in its invitations,
/// and have called it at `called`.
pub(super) fn join_failure(
    own: &str,
    new: &Host<'_>,
    called: &[SocketAddr],
    members: &[&Member<'_>],
) -> String {
    let Some(attempts) = unanswered::attempts(own).filter(|_| !members.is_empty()) else {
        return own.to_owned();
    };

    let hosts = members.iter().map(|member| &member.host).chain([new]);
    let older: Vec<&str> = hosts
        .filter(|host| !host.has_this_version())
        .map(|host| host.name.as_str())
        .collect();
    if !older.is_empty() {
        return format!(
            "{attempts}. If the port is open, the cause may be another version of weft, which \
             ignores the addresses of SSH. Run this first, and then the same command again: {}",
            command!("weft upgrade --on {}", older.join(","))
        );
    }

    let listed: Vec<String> = called.iter().map(ToString::to_string).collect();
    let mut text = format!(
        "{attempts}, although the cluster also called this host at {}. ",
        listed.join(", ")
    );
    text += &format!("Open {}", ports_of(members));
    if let Some(addr) = called.last() {
        text += &format!(", or UDP port {} on {}", addr.port(), new.name);
    }
    text += ", in the firewall and in the provider's security group. ";

    if !addresses::has_public_ipv4(
        members
            .iter()
            .flat_map(|member| member.login.iter().copied()),
    ) {
        text += "If the hosts are in different networks, add the public address of a member: --via ADDRESS. ";
    }
    text + unanswered::WITHOUT_UDP
}

fn ports_of(members: &[&Member<'_>]) -> String {
    let each = members.iter().take(MAX_NAMED);
    let each =
        each.map(|member| format!("UDP port {} on {}", member.status.port, member.host.name));
    each.collect::<Vec<_>>().join(", or ")
}

/// A member that does not see all others.
struct Gap<'a> {
    member: &'a Member<'a>,
    /// The others, or why they are unknown.
    missing: anyhow::Result<Vec<&'a Member<'a>>>,
}

/// Waits until all members see each other. Members that have lost each other, as after a change of
/// all public addresses, get the candidates. Returns each host that is cut off, with the error.
pub(super) fn connect(members: &[Member<'_>], via: &[String]) -> Vec<(String, anyhow::Error)> {
    let gaps = wait_for_contact(members.iter().collect(), members, ALONE_TIMEOUT);
    if gaps.is_empty() {
        return Vec::new();
    }

    // A search needs only a genuine token. This one goes to workers, so it must be of no other use.
    let mut tokens = members
        .iter()
        .map(|member| member.host.weft("token --worker --ttl 1s", &[]));
    if let Some(token) = tokens.find_map(Result::ok) {
        for Gap { member, .. } in &gaps {
            report(&member.host.name, "looking for the other hosts");
            let via = via_variable(&candidates(via, member.status.port, members));
            if let Err(error) = member.host.weft_with(&via, "up --join -", token.as_bytes()) {
                report(&member.host.name, &format!("{error:#}"));
            }
        }
    }

    let waiting = gaps.into_iter().map(|gap| gap.member).collect();
    let gaps = wait_for_contact(waiting, members, HELPED_TIMEOUT);
    let counts = gaps
        .iter()
        .filter_map(|gap| Some(gap.missing.as_ref().ok()?.len()));
    let excused = excused_count(&counts.collect::<Vec<_>>(), members.len());
    let errors = gaps.into_iter().filter_map(|Gap { member, missing }| {
        let error = match missing {
            _ if is_too_old(member, members) => {
                anyhow!("its weft is too old for the cluster; {UPGRADE_STOPPED}")
            }
            Ok(missing) if missing.len() <= excused => return None,
            Ok(missing) if missing.iter().all(|other| is_too_old(other, members)) => return None,
            Ok(missing) => anyhow!(
                "is a member, but lacks contact with other hosts; open {}, or UDP port {} on this \
                 host. To see what it has tried, run there: weft peers",
                ports_of(&missing),
                member.status.port
            ),
            Err(error) => error.context("can't list its peers"),
        };
        Some((member.host.name.clone(), error))
    });
    errors.collect()
}

fn is_too_old(member: &Member<'_>, members: &[Member<'_>]) -> bool {
    let mut too_old = members.iter().flat_map(|other| &other.status.too_old);
    too_old.any(|name| *name == member.status.name)
}

/// Returns how many others a member may miss without being at fault: as many as the larger side of
/// a split misses. `counts` has that number for each of `all` members that misses any.
fn excused_count(counts: &[usize], all: usize) -> usize {
    match (counts.iter().min(), counts.iter().max()) {
        (Some(min), Some(max)) if min < max && counts.len() == all => *min,
        _ => 0,
    }
}

/// Returns the members of `waiting` that don't see all others in time.
fn wait_for_contact<'a>(
    mut waiting: Vec<&'a Member<'a>>,
    all: &'a [Member<'a>],
    timeout: Duration,
) -> Vec<Gap<'a>> {
    let deadline = Instant::now() + timeout;
    loop {
        let each = waiting.into_iter().map(|member| Gap {
            member,
            missing: missed_by(member, all),
        });
        let gaps: Vec<Gap<'a>> = each
            .filter(|gap| !gap.missing.as_ref().is_ok_and(Vec::is_empty))
            .collect();
        if gaps.is_empty() || Instant::now() >= deadline {
            return gaps;
        }

        waiting = gaps.into_iter().map(|gap| gap.member).collect();
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn missed_by<'a>(
    member: &Member<'_>,
    all: &'a [Member<'a>],
) -> anyhow::Result<Vec<&'a Member<'a>>> {
    #[derive(Deserialize)]
    struct Row {
        node: String,
        liveness: String,
    }

    let rows: Vec<Row> = serde_json::from_str(&member.host.weft("node ls --json", &[])?)?;
    let alive = rows
        .iter()
        .filter(|row| row.liveness == "alive")
        .map(|row| &row.node);
    let seen: BTreeSet<&String> = alive.chain([&member.status.node]).collect();
    Ok(all
        .iter()
        .filter(|other| !seen.contains(&other.status.node))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_larger_side_of_a_split_is_excused() {
        assert_eq!(excused_count(&[1, 1, 1, 3], 4), 1);
        assert_eq!(excused_count(&[2, 2, 2, 2], 4), 0);
        assert_eq!(excused_count(&[1, 2], 4), 0);
    }
}
