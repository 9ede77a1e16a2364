//! An API server on the loopback address, for which a test writes each answer.

use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::client::{ApiClient, Timing};

/// For limits that a test waits for.
pub(crate) const SHORT: Duration = Duration::from_millis(100);
/// For limits that a test must not reach.
pub(crate) const LONG: Duration = Duration::from_secs(600);
/// Time after which a test fails.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Mock {
    pub(crate) listener: TcpListener,
    account: TempDir,
}

impl Mock {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let account = tempfile::tempdir().unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::fs::write(account.path().join("server"), url).unwrap();
        Self { listener, account }
    }

    pub(crate) fn client(&self, timing: Timing) -> ApiClient {
        let mut client = ApiClient::new(self.account.path());
        client.timing = timing;
        client
    }

    /// Waits for the next request, whose head must contain `expected`.
    pub(crate) async fn expect(&self, expected: &str) -> Exchange {
        let accepted = tokio::time::timeout(TEST_TIMEOUT, self.listener.accept()).await;
        let mut stream = BufReader::new(accepted.expect(expected).unwrap().0);
        let mut head = String::new();
        while stream.read_line(&mut head).await.unwrap() > "\r\n".len() {}
        assert!(head.contains(expected), "{expected} is not in: {head}");

        let mut lines = head.lines();
        let length = lines.find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        stream.read_exact(&mut body).await.unwrap();
        let stream = stream.into_inner();
        stream.set_nodelay(true).unwrap();
        Exchange { head, body, stream }
    }
}

/// A request and its connection. Dropping it closes the connection without a proper end.
pub(crate) struct Exchange {
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
    stream: TcpStream,
}

impl Exchange {
    /// Sends the head of the answer. Further headers may follow the status.
    pub(crate) async fn begin(mut self, status: &str) -> Self {
        let head = format!("HTTP/1.1 {status}\r\ntransfer-encoding: chunked\r\n\r\n");
        self.stream.write_all(head.as_bytes()).await.unwrap();
        self
    }

    /// Sends a part of the body. An empty part ends it.
    pub(crate) async fn send(&mut self, data: &[u8]) {
        let chunk = [format!("{:x}\r\n", data.len()).as_bytes(), data, b"\r\n"].concat();
        // The client may have refused the answer.
        let _ = self.stream.write_all(&chunk).await;
    }

    pub(crate) async fn event(&mut self, kind: &str, object: Value) {
        let line = format!("{}\n", json!({"type": kind, "object": object}));
        self.send(line.as_bytes()).await;
    }

    pub(crate) async fn end(mut self) {
        self.send(b"").await;
    }

    pub(crate) async fn answer(self, status: &str, body: &[u8]) {
        let mut exchange = self.begin(status).await;
        exchange.send(body).await;
        exchange.end().await;
    }

    /// Answers with a page of a list.
    pub(crate) async fn page(self, names: &[&str], version: &str, next: &str) {
        let items: Vec<Value> = names.iter().map(|name| object(name, "1")).collect();
        let metadata = json!({"resourceVersion": version, "continue": next});
        let page = json!({"items": items, "metadata": metadata});
        self.answer("200 OK", page.to_string().as_bytes()).await;
    }
}

pub(crate) fn object(name: &str, version: &str) -> Value {
    json!({"metadata": {"name": name, "resourceVersion": version}})
}
