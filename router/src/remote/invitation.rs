//! The invitations with which `weft up --on` joins hosts.

use std::net::SocketAddr;

use anyhow::Context;
use weft_core::token::{self, TokenBody};
use weft_host::config::Token;

use super::addresses::for_variable;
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

    /// Returns the invitation of `--join`.
    pub(super) fn given(&self) -> Option<String> {
        self.given
            .as_ref()
            .map(|(token, _)| token.expose().to_owned())
    }

    /// Creates an invitation for one host, which the members call at these addresses.
    pub(super) fn create(
        &self,
        member: &Host<'_>,
        called: &[SocketAddr],
    ) -> anyhow::Result<String> {
        let token = member.weft_with(&for_variable(called), &self.token_command(), &[]);
        token.with_context(|| format!("can't create an invitation on {}", member.name))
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
