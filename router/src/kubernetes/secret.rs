//! Reads and writes the invitation in one Secret, with the pod's service account.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use data_encoding::BASE64;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use weft_core::token::Token;
use weft_host::system::host_addresses::resolve_async;
use weft_host::system::http;

const KEY: &str = "invitation";
const TIMEOUT: Duration = Duration::from_secs(10);
/// A Secret has at most 1 MiB of data.
const MAX_ANSWER: usize = 2 << 20;

pub(super) struct SecretClient {
    /// Its files are read for each request, because kubelet replaces them.
    account: PathBuf,
    server: ServerName<'static>,
    /// Host and port.
    authority: String,
    path: String,
}

impl SecretClient {
    pub(super) fn new(account: &Path, name: &str) -> Result<Self> {
        let host = pod_variable("KUBERNETES_SERVICE_HOST")?;
        let port = pod_variable("KUBERNETES_SERVICE_PORT")?;

        Ok(Self {
            account: account.to_owned(),
            authority: if host.contains(':') {
                format!("[{host}]:{port}")
            } else {
                format!("{host}:{port}")
            },
            server: host.try_into()?,
            path: format!(
                "/api/v1/namespaces/{}/secrets/{name}",
                read(account, "namespace")?.trim()
            ),
        })
    }

    /// Returns the Secret's version, and its invitation if it has one.
    pub(super) async fn read(&self) -> Result<(Value, Option<Token>)> {
        let secret = self
            .call(Method::GET, String::new())
            .await?
            .context("the API server reports a conflict")?;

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
        Ok(self.call(Method::PATCH, patch.to_string()).await?.is_some())
    }

    /// Returns `None` for a conflict.
    async fn call(&self, method: Method, body: String) -> Result<Option<Value>> {
        let answer = tokio::time::timeout(TIMEOUT, self.exchange(method, body)).await;
        let answer =
            answer.unwrap_or_else(|_| bail!("no answer; check that kube-proxy runs on this node"));
        match answer.with_context(|| format!("can't use the API server at {}", self.authority))? {
            (StatusCode::OK, secret) => Ok(Some(secret)),
            (StatusCode::CONFLICT, _) => Ok(None),
            (status, refusal) => bail!(
                "can't use {}: {status}: {}",
                self.path,
                refusal["message"].as_str().unwrap_or_default()
            ),
        }
    }

    async fn exchange(&self, method: Method, body: String) -> Result<(StatusCode, Value)> {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(read(&self.account, "ca.crt")?.as_bytes())
        {
            roots.add(certificate?)?;
        }
        let config = ClientConfig::builder_with_provider(weft_host::system::tls::provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();

        let stream = TcpStream::connect(&resolve_async(self.authority.clone()).await?[..]).await?;
        let stream = TlsConnector::from(Arc::new(config))
            .connect(self.server.clone(), stream)
            .await?;

        let request = Request::builder()
            .method(method)
            .uri(&self.path)
            .header(HOST, &self.authority)
            .header(
                AUTHORIZATION,
                format!("Bearer {}", read(&self.account, "token")?.trim()),
            )
            .header(CONTENT_TYPE, "application/merge-patch+json");

        let mut response = http::send(stream, request.body(body.into())?).await?;
        let body = response.read_body(MAX_ANSWER).await?.to_bytes();
        Ok((response.status(), serde_json::from_slice(&body)?))
    }
}

fn pod_variable(name: &str) -> Result<String> {
    std::env::var(name).with_context(|| format!("this command must run in a pod: {name}"))
}

fn read(account: &Path, name: &str) -> Result<String> {
    let path = account.join(name);
    fs::read_to_string(&path).with_context(|| format!("can't read {}", path.display()))
}
