//! The Secret with the invitation, and with a list of the members that are Kubernetes nodes.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use data_encoding::BASE64;
use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use weft_core::token::Token;
use weft_kubernetes::client::ApiClient;

use super::nodes::NodeRef;

const INVITATION: &str = "invitation";
const ELECTED: &str = "elected";
/// Prefix of a member's short id in the key of its [`Entry`].
const MEMBER: &str = "member.";

/// A member that is a Kubernetes node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) cluster: String,
    /// When it created or joined the cluster, in seconds since 1970.
    pub(super) since: u64,
    /// Absent with the manifest of 0.4.0.
    pub(super) node: Option<NodeRef>,
    /// When it was found removed, in seconds since 1970. A host that was off may find no member to
    /// tell it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) removed: Option<u64>,
}

/// Entries by the members' short ids.
pub(super) type Entries = BTreeMap<String, Entry>;

pub(super) struct Content {
    version: Value,
    pub(super) invitation: Option<Token>,
    /// The cluster that the nodes chose by themselves. An administrator's invitation is for another
    /// one.
    pub(super) elected: Option<String>,
    pub(super) entries: Entries,
}

impl Content {
    fn parse(secret: &Value) -> Result<Self> {
        let mut content = Self {
            version: secret["metadata"]["resourceVersion"].clone(),
            invitation: None,
            elected: None,
            entries: Entries::new(),
        };

        for (key, value) in secret["data"].as_object().into_iter().flatten() {
            let bytes = BASE64.decode(value.as_str().unwrap_or_default().as_bytes())?;
            let text = String::from_utf8_lossy(&bytes);
            if key == INVITATION && !text.trim().is_empty() {
                content.invitation = Some(Token::parse(&text).context("the Secret's invitation")?);
            } else if key == ELECTED {
                content.elected = Some(text.into_owned());
            } else if let Some(member) = key.strip_prefix(MEMBER)
                // A live member replaces its damaged entry.
                && let Ok(entry) = serde_json::from_str(&text)
            {
                content.entries.insert(member.to_owned(), entry);
            }
        }
        Ok(content)
    }
}

/// Keys to set or to remove.
#[derive(Default)]
pub(super) struct Changes(Map<String, Value>);

impl Changes {
    pub(super) fn set_invitation(&mut self, invitation: &str) {
        self.set(INVITATION.to_owned(), invitation);
    }

    pub(super) fn set_elected(&mut self, cluster: &str) {
        self.set(ELECTED.to_owned(), cluster);
    }

    pub(super) fn set_entry(&mut self, member: &str, entry: &Entry) {
        self.set(format!("{MEMBER}{member}"), &json!(entry).to_string());
    }

    pub(super) fn remove_entry(&mut self, member: &str) {
        self.0.insert(format!("{MEMBER}{member}"), Value::Null);
    }

    fn set(&mut self, key: String, text: &str) {
        self.0.insert(key, BASE64.encode(text.as_bytes()).into());
    }
}

pub(super) struct SecretClient {
    api: ApiClient,
    name: String,
}

impl SecretClient {
    pub(super) fn new(api: ApiClient, name: &str) -> Self {
        Self {
            api,
            name: name.to_owned(),
        }
    }

    pub(super) async fn read(&self) -> Result<Content> {
        Content::parse(&self.api.get(&self.path().await?).await?)
    }

    /// Applies the changes, whatever other nodes have written.
    pub(super) async fn write(&self, changes: Changes) -> Result<()> {
        if !changes.0.is_empty() {
            let patch = json!({"data": changes.0});
            self.api.patch(&self.path().await?, &patch).await?;
        }
        Ok(())
    }

    /// Applies the changes, unless the Secret has changed since it was read.
    pub(super) async fn write_if_unchanged(&self, read: &Content, changes: Changes) -> Result<()> {
        let patch = json!({"metadata": {"resourceVersion": read.version}, "data": changes.0});
        match self.api.patch(&self.path().await?, &patch).await {
            Err(error) if !error.is(StatusCode::CONFLICT) => Err(error.into()),
            _ => Ok(()),
        }
    }

    async fn path(&self) -> Result<String> {
        let namespace = self.api.own_namespace().await?;
        let name = &self.name;
        Ok(format!("/api/v1/namespaces/{namespace}/secrets/{name}"))
    }
}
