//! The invitations with which `weft up --on` joins hosts.

use anyhow::Context;
use weft_core::token::{self, TokenBody};
use weft_host::config::Token;

use super::host::{Host, Status};

/// Source of one invitation for each new host.
pub(super) struct Invitations<'a> {
    /// The invitation of `--join`, which sets the cluster and limits the rights of new hosts.
    given: Option<(&'a Token, TokenBody)>,
}

impl<'a> Invitations<'a> {
    pub(super) fn new(given: Option<&'a Token>) -> anyhow::Result<Self> {
        let Some(given) = given else {
            return Ok(Self { given: None });
        };
        let body = token::Token::parse(given.expose())?.body().clone();
        Ok(Self {
            given: Some((given, body)),
        })
    }

    /// Whether the user has asked for another cluster than that of this daemon.
    pub(super) fn is_for_another_cluster(&self, daemon: &Status) -> bool {
        let given = self.given.as_ref();
        given.is_some_and(|(_, body)| body.cluster.to_string() != daemon.cluster)
    }

    /// Returns an invitation for one host, or `None` if there is no cluster yet. The members come
    /// first, because the given invitation can be used up.
    pub(super) fn next<'m>(
        &self,
        members: impl Iterator<Item = &'m Host<'m>>,
    ) -> anyhow::Result<Option<String>> {
        let mut failure = None;
        for member in members {
            let token = member.weft(&self.token_command(), &[]);
            match token.with_context(|| format!("can't create an invitation on {}", member.name)) {
                Ok(token) => return Ok(Some(token)),
                // Workers can't invite.
                Err(error) => failure = Some(error),
            }
        }

        match &self.given {
            Some((token, _)) => Ok(Some(token.expose().to_owned())),
            None => failure.map_or(Ok(None), Err),
        }
    }

    fn token_command(&self) -> String {
        let mut words = vec!["token --ttl 10m"];
        if let Some((_, body)) = &self.given {
            words.extend((!body.may_invite()).then_some("--no-invite"));
            words.extend((!body.may_publish()).then_some("--no-publish"));
            words.extend(body.is_ephemeral().then_some("--ephemeral"));
        }
        words.join(" ")
    }
}
