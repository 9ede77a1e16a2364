//! Installs weft on the new hosts of `weft up --on`, and brings each into the cluster.
//!
//! A host joins if it reaches a member in its invitation, or if a call of one reaches it. A host
//! without an answer tries again while there are members that none of its invitations had. So the
//! order of the hosts does not matter.

use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, anyhow, bail, ensure};
use weft_core::token::Token;
use weft_daemon::unanswered;
use weft_host::config::DEFAULT_PORT;
use weft_model::shell::quoted;

use super::addresses::{self, via_variable};
use super::contact::{self, Member};
use super::host::{Host, Status};
use super::invitation::Invitations;
use super::program::Program;
use super::report;
use super::up::{Row, UpRequest, member_status, reported_failure, row};

/// A host that is not in the cluster yet.
pub(super) struct Newcomer<'a> {
    host: Host<'a>,
    /// The addresses of its SSH connection.
    login: Vec<IpAddr>,
    /// It has been in a cluster.
    has_state: bool,
    /// Where the members call it.
    called: Vec<SocketAddr>,
    /// Ids of the members that were in its invitations.
    offered: BTreeSet<String>,
    /// Ids of the members that were asked for an invitation. Workers can't create one.
    asked: BTreeSet<String>,
    /// Its own error, once a join got no answer.
    unanswered: Option<String>,
}

impl<'a> Newcomer<'a> {
    pub(super) fn new(host: Host<'a>, login: Vec<IpAddr>) -> Self {
        Self {
            has_state: host.has_state(),
            host,
            login,
            called: Vec::new(),
            offered: BTreeSet::new(),
            asked: BTreeSet::new(),
            unanswered: None,
        }
    }

    fn is_untried(&self, member: &Member<'_>) -> bool {
        !self.offered.contains(&member.status.node) && !self.asked.contains(&member.status.node)
    }

    fn failure(&self, members: &[Member<'_>]) -> String {
        let own = self.unanswered.as_deref().unwrap_or_default();
        let offered = members
            .iter()
            .filter(|member| self.offered.contains(&member.status.node));
        contact::join_failure(own, &self.host, &self.called, &offered.collect::<Vec<_>>())
    }
}

/// How a host gets its running daemon in the cluster.
enum Entry {
    /// With this invitation.
    Join(String),
    /// The host has lost only its program, and there is no other member.
    Resume,
    Found,
}

impl Entry {
    /// Returns the text for [`Row::done`].
    fn done(&self) -> &'static str {
        match self {
            Self::Join(_) => "joined",
            Self::Resume => "was up",
            Self::Found => "founded the cluster",
        }
    }
}

pub(super) struct Entrance<'a> {
    pub(super) request: &'a UpRequest,
    pub(super) program: &'a Program,
    pub(super) invitations: &'a Invitations<'a>,
}

impl Entrance<'_> {
    /// Returns a row for each newcomer. Fails if there is no cluster that the others could join.
    pub(super) fn admit_all<'h>(
        &self,
        mut newcomers: Vec<Newcomer<'h>>,
        members: &mut Vec<Member<'h>>,
    ) -> anyhow::Result<Vec<Row>> {
        // A host that has lost only its program brings its cluster along, and the others join that.
        newcomers.sort_by_key(|new| !new.has_state);
        // Hosts with public addresses go first, because the others may need them.
        let founders = usize::from(self.lacks_cluster(members)).min(newcomers.len());
        newcomers[founders..]
            .sort_by_key(|new| !addresses::has_public_ipv4(new.login.iter().copied()));

        let mut rows = Vec::new();
        let mut queue = VecDeque::from(newcomers);
        let mut waiting = Vec::new();
        while let Some(mut new) = queue.pop_front() {
            match self.admit(&mut new, members) {
                Ok(Some((status, done))) => {
                    rows.push(row(&new.host, &status, done));
                    let Newcomer { host, login, .. } = new;
                    members.push(Member {
                        host,
                        status,
                        login,
                    });
                }
                Ok(None) => waiting.push(new),
                Err(error) if self.lacks_cluster(members) => {
                    return Err(error.context(new.host.name));
                }
                Err(error) => rows.push(reported_failure(&new.host.name, &error)),
            }
            if queue.is_empty() {
                queue.extend(waiting.extract_if(.., |new| {
                    members.iter().any(|member| new.is_untried(member))
                }));
            }
        }

        let failures = waiting
            .iter()
            .map(|new| reported_failure(&new.host.name, &anyhow!(new.failure(members))));
        rows.extend(failures);
        Ok(rows)
    }

    fn lacks_cluster(&self, members: &[Member<'_>]) -> bool {
        members.is_empty() && self.request.token.is_none()
    }

    /// Makes one attempt. Returns `None` if no member answers.
    fn admit(
        &self,
        new: &mut Newcomer<'_>,
        members: &[Member<'_>],
    ) -> anyhow::Result<Option<(Status, &'static str)>> {
        if new.unanswered.is_none() {
            self.prepare(new)?;
        }
        let entry = match self.invite(new, members) {
            Ok(Some(invitation)) => Entry::Join(invitation),
            Ok(None) | Err(_) if new.unanswered.is_some() => return Ok(None),
            Ok(None) if new.has_state => Entry::Resume,
            Ok(None) => Entry::Found,
            Err(error) => return Err(error),
        };

        if let Err(error) = self.start(&new.host, &entry, members) {
            let message = error.to_string();
            if unanswered::attempts(&message).is_none() {
                return Err(error);
            }
            new.unanswered = Some(message);
            return Ok(None);
        }

        let status = member_status(&new.host)?.context("weft is no longer running")?;
        ensure!(
            !self.invitations.is_for_another_cluster(&status),
            "is in another cluster; first run there: weft reset"
        );
        if let Some(same) = members
            .iter()
            .find(|member| member.status.node == status.node)
        {
            bail!(
                "is the same machine as {}, or a copy of its disk; list each machine once",
                same.host.name
            );
        }
        Ok(Some((status, entry.done())))
    }

    fn prepare(&self, new: &mut Newcomer<'_>) -> anyhow::Result<()> {
        let host = &mut new.host;
        if host.weft.is_none() {
            report(&host.name, "installing weft");
            host.install(self.program)?;
        } else {
            // An earlier attempt can have failed after it wrote the program.
            host.complete_installation();
        }

        let diagnosis = host.diagnosis();
        for text in diagnosis.findings.values() {
            report(&host.name, text);
        }

        let UpRequest {
            via,
            advertised,
            flags,
            ..
        } = self.request;
        new.called = addresses::to_call(
            &new.login,
            &diagnosis.addresses,
            flags.port,
            advertised,
            via,
        );
        Ok(())
    }

    /// Returns an invitation, or `None` if there is no cluster yet. The members come first, because
    /// the given invitation can be used up.
    fn invite(
        &self,
        new: &mut Newcomer<'_>,
        members: &[Member<'_>],
    ) -> anyhow::Result<Option<String>> {
        let mut failure = None;
        for member in members {
            if !new.is_untried(member) {
                continue;
            }
            new.asked.insert(member.status.node.clone());
            match self.invitations.create(&member.host, &new.called) {
                Ok(text) => {
                    let token = Token::parse(&text)?;
                    new.offered
                        .extend(token.body().contacts().map(|contact| contact.id.short()));
                    return Ok(Some(text));
                }
                Err(error) => failure = Some(error),
            }
        }

        match self
            .invitations
            .given()
            .filter(|_| new.unanswered.is_none())
        {
            Some(given) => Ok(Some(given)),
            None => failure.map_or(Ok(None), Err),
        }
    }

    fn start(&self, host: &Host<'_>, entry: &Entry, members: &[Member<'_>]) -> anyhow::Result<()> {
        let flags = &self.request.flags;
        let mut args = vec!["up".to_owned()];
        args.extend(flags.flags());
        args.extend(flags.name.as_ref().map(|name| format!("--name {name}")));

        let mut input = "";
        let mut via = Vec::new();
        match entry {
            Entry::Join(invitation) => {
                report(&host.name, "joining the cluster");
                args.push("--join -".to_owned());
                input = invitation;
                let port = Token::parse(invitation)?
                    .body()
                    .port()
                    .unwrap_or(DEFAULT_PORT);
                via = contact::candidates(&self.request.via, port, members);
            }
            Entry::Resume => report(&host.name, "starting weft"),
            Entry::Found => {
                report(&host.name, "creating a cluster");
                args.extend(flags.range.map(|range| quoted(&format!("--range={range}"))));
            }
        }
        host.weft_with(&via_variable(&via), &args.join(" "), input.as_bytes())
            .map(drop)
    }
}
