//! Reads and writes the invitation in one Secret, with the pod's service account.

use anyhow::{Context, Result};
use data_encoding::BASE64;
use hyper::StatusCode;
use serde_json::{Value, json};
use weft_core::token::Token;
use weft_kubernetes::client::ApiClient;

const KEY: &str = "invitation";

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

    /// Returns the Secret's version, and its invitation if it has one.
    pub(super) async fn read(&self) -> Result<(Value, Option<Token>)> {
        let secret: Value = self.api.get(&self.path().await?).await?;

        let text = String::from_utf8(
            BASE64.decode(secret["data"][KEY].as_str().unwrap_or_default().as_bytes())?,
        )?;
        let invitation = if text.trim().is_empty() {
            None
        } else {
            Some(Token::parse(&text).context("the Secret's invitation")?)
        };
        Ok((secret["metadata"]["resourceVersion"].clone(), invitation))
    }

    /// Returns false if the Secret has changed since this version.
    pub(super) async fn replace(&self, version: &Value, invitation: &str) -> Result<bool> {
        let patch = json!({
            "metadata": {"resourceVersion": version},
            "data": {KEY: BASE64.encode(invitation.as_bytes())},
        });
        match self.api.patch(&self.path().await?, &patch).await {
            Ok(_) => Ok(true),
            Err(error) if error.is(StatusCode::CONFLICT) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    async fn path(&self) -> Result<String> {
        let namespace = self.api.own_namespace().await?;
        let name = &self.name;
        Ok(format!("/api/v1/namespaces/{namespace}/secrets/{name}"))
    }
}
