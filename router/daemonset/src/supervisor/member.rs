//! Keeps a running member in the cluster of the Secret.

use std::time::SystemTime;

use anyhow::{Context, Result, anyhow, bail};
use weft_client::routes;
use weft_core::token::Token;
use weft_daemon::SavedNode;
use weft_model::control::TokenReply;

use super::{Next, Supervisor, listed};
use crate::daemon::{self, Start};
use crate::election::{self, Conflict, Own, Standing, Step, Stored};
use crate::nodes::{self, Node};
use crate::secret::{Changes, Content, Entry};
use crate::{calls, departures, plugin, readiness};

impl Supervisor<'_> {
    /// Compares the running daemon's cluster with the Secret.
    pub(super) async fn reconcile(&mut self, own: &Own) -> Result<Next> {
        let (node, content) = match self.register(own).await {
            Ok(registered) => registered,
            Err(error) => {
                // A node that worked keeps working without the API server.
                if plugin::is_installed(self.args) && !readiness::refuses_pods() {
                    self.set_ready(own)?;
                }
                return Err(error);
            }
        };

        match election::standing(own, &content.entries) {
            Standing::Member => {}
            Standing::InDoubt => {
                readiness::refuse_pods("the Secret says that this node was removed")?;
                return Ok(Next::Soon);
            }
            Standing::Removed => {
                self.is_removed = true;
                self.stop_daemon().await?;
                return Ok(Next::Soon);
            }
        }

        let stored = Stored {
            invitation: content.invitation.as_ref().map(Token::body),
            elected: content.elected.as_deref(),
            entries: &content.entries,
        };
        let now = seconds(SystemTime::now());
        match election::next_step(own, &stored, now) {
            Step::Stay => {
                self.settle(own, node.as_ref(), &content).await?;
                check_invitation(&stored, now)?;
                if let Some(invitation) = &content.invitation {
                    calls::request(&self.api, own, invitation, now).await?;
                }
                departures::check_equal_rights(own, &content.entries)?;
                Ok(Next::Settled)
            }
            Step::Renew => {
                let renewed = self.invite(own, &content, Changes::default()).await;
                self.settle(own, node.as_ref(), &content).await?;
                // The calls need the new invitation.
                renewed.map(|()| Next::Waiting)
            }
            Step::Found => self.found(own, &content).await,
            Step::Claim => self.claim(own, &content, Changes::default()).await,
            Step::Join => self.change_cluster(content).await,
            Step::Conflict(conflict) => report_conflict(own, &conflict),
        }
    }

    /// Keeps this member's entry in the Secret. Returns this node's Node, and the Secret.
    async fn register(&self, own: &Own) -> Result<(Option<Node>, Content)> {
        let node = self.own_node().await?;
        let content = self.secret.read().await?;
        let known = content.entries.get(&own.me.node);

        // The entry outlives the Node, so that this member is removed when it is down.
        let id = node.as_ref().map(|node| node.id.clone());
        let since = daemon::member_since();
        let entry = Entry {
            cluster: own.cluster.clone(),
            since: since.map_or(u64::MAX, seconds),
            node: id.or_else(|| known?.node.clone()),
            removed: None,
        };
        let is_member = election::standing(own, &content.entries) == Standing::Member;
        if known == Some(&entry) || !is_member {
            return Ok((node, content));
        }

        let mut changes = Changes::default();
        for (member, other) in &content.entries {
            if other.node.is_some() && other.node == entry.node && other.cluster != own.cluster {
                changes.remove_entry(member);
            }
        }
        changes.set_entry(&own.me.node, &entry);
        self.secret.write(changes).await?;
        Ok((node, self.secret.read().await?))
    }

    /// Does the work of a node that is in the right cluster.
    async fn settle(&mut self, own: &Own, node: Option<&Node>, content: &Content) -> Result<()> {
        self.empty_since = None;
        let found = self.find_stranded(own).await;
        self.set_ready(own)?;
        found?;

        if let Some(node) = node {
            nodes::annotate(&self.api, node, Some(&own.me.node)).await?;
            nodes::set_network_available(&self.api, node).await?;
        }
        let now = seconds(SystemTime::now());
        departures::remove(&self.api, &self.secret, own, &content.entries, now).await
    }

    /// No further pod is stranded while this node runs, so the list is not read again once it is
    /// empty.
    async fn find_stranded(&mut self, own: &Own) -> Result<()> {
        if let Some(node) = &self.args.node
            && self.stranded.as_ref().is_none_or(|pods| !pods.is_empty())
        {
            self.stranded = Some(own.stranded(nodes::pods(&self.api, node).await?));
        }
        Ok(())
    }

    fn set_ready(&mut self, own: &Own) -> Result<()> {
        readiness::accept_pods()?;
        let is_damaged = self.has_installed && !plugin::is_complete(self.args);
        if is_damaged {
            eprintln!("weft: a file of the CNI plugin was deleted; installing it again");
        }
        if is_damaged || !self.has_installed {
            plugin::install(self.args).context("can't install the CNI plugin")?;
            self.has_installed = true;
        }

        match (&own.lost_address, self.stranded.as_deref()) {
            (Some(warning), _) => readiness::set_unready(warning)?,
            (None, None | Some([])) => readiness::set_ready()?,
            (None, Some(pods)) => readiness::set_unready(&format!(
                "some pods have no network, and others may get their addresses; unless the node \
                 has just started, delete them: {}",
                listed(pods)
            ))?,
        }
        self.failures = 0;
        Ok(())
    }

    async fn found(&mut self, own: &Own, content: &Content) -> Result<Next> {
        let nodes = nodes::list(&self.api).await?;
        if !self.may_found(nodes)? {
            return Ok(Next::Waiting);
        }

        // Entries of an earlier cluster must not count in a conflict. Live members write theirs
        // again.
        let mut changes = Changes::default();
        for member in content.entries.keys().filter(|id| **id != own.me.node) {
            changes.remove_entry(member);
        }
        self.claim(own, content, changes).await
    }

    async fn claim(&self, own: &Own, content: &Content, mut changes: Changes) -> Result<Next> {
        changes.set_elected(&own.cluster);
        self.invite(own, content, changes).await?;
        Ok(Next::Soon)
    }

    async fn invite(&self, own: &Own, content: &Content, mut changes: Changes) -> Result<()> {
        let previous = content.invitation.as_ref().map(Token::body);
        let request = election::invitation_request(own, previous);
        let reply: TokenReply = daemon::call(move |client| client.post(&routes::TOKEN, &request))
            .await
            .map_err(|error| anyhow!("can't create an invitation: {error}"))?;

        changes.set_invitation(&reply.token);
        self.secret.write_if_unchanged(content, changes).await
    }

    async fn change_cluster(&mut self, content: Content) -> Result<Next> {
        // The next pass sees the pods that have started until now.
        if !readiness::refuses_pods() {
            readiness::refuse_pods("this node moves to the cluster of the Secret's invitation")?;
            return Ok(Next::Soon);
        }

        self.stop_daemon().await?;
        self.has_data = daemon::saved_node() != SavedNode::Member { is_movable: true };
        match content.invitation.filter(|_| !self.has_data) {
            Some(invitation) => self.start_daemon(Start::Join(invitation.into())).await,
            None => Ok(Next::Soon),
        }
    }
}

/// Fails if new nodes can't join, because this node may not renew the invitation.
fn check_invitation(stored: &Stored<'_>, now: u64) -> Result<()> {
    if stored.invitation.is_none_or(|body| body.expires_at <= now) {
        bail!(
            "new nodes can't join: the Secret has no valid invitation, and this node may not \
             invite; store a new one there, from: weft token --reusable"
        );
    }
    Ok(())
}

fn report_conflict(own: &Own, conflict: &Conflict) -> Result<Next> {
    let cluster = &own.cluster;
    let cause = format!("this node is in cluster {cluster}, but the Secret invites to another one");
    let pods = listed(&own.pods);

    match conflict {
        Conflict::HasPods => readiness::refuse_pods(&format!(
            "{cause}; it moves there when its pods are gone; delete them: {pods}"
        ))?,
        Conflict::Outnumbered => readiness::refuse_pods(&format!(
            "{cause}; to give up this cluster with its services and rules, delete this node's \
             pods ({pods}), then run in this pod: weft reset"
        ))?,
        Conflict::WrongSecret => {
            readiness::accept_pods()?;
            readiness::set_unready(&format!(
                "{cause}; remove the key invitation from the Secret, and the members store theirs. \
                 To give up this cluster instead, run in this pod: weft reset"
            ))?;
        }
    }
    Ok(Next::Waiting)
}

fn seconds(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap_or_default().as_secs()
}
