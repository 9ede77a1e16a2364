//! Access control for the page: every user of the host and every page in the browser can connect to
//! a port on loopback.

use std::fmt;

use axum::http::HeaderMap;
use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use weft_model::same;

/// Host names that always mean this machine. The port may differ, because SSH may forward it.
const LOOPBACK: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

/// Secret that the page sends with each request. It is in the fragment (`#`) of the page's address,
/// which browsers don't send to servers, and which appears neither in logs nor in a command line
/// that other users can read.
pub(super) struct Key(String);

impl Key {
    pub(super) fn new() -> Self {
        let random: [u8; 20] = rand::random();
        Self(random.iter().map(|byte| format!("{byte:02x}")).collect())
    }

    pub(super) fn is_in(&self, headers: &HeaderMap) -> bool {
        let sent = headers.get(AUTHORIZATION).map(|value| value.as_bytes());
        let sent = sent.and_then(|value| value.strip_prefix(b"Bearer "));
        sent.is_some_and(|sent| same(sent, self.0.as_bytes()))
    }
}

/// Only for the printed address.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Whether the request is for this server, and comes from its own page. A page of another site
/// could have its own name resolve to this address (DNS rebinding), or send requests to it
/// directly.
pub(super) fn is_own(headers: &HeaderMap) -> bool {
    let mut hosts = headers.get_all(HOST).iter();
    let (Some(host), None) = (hosts.next(), hosts.next()) else {
        return false;
    };

    let host = host.to_str().unwrap_or_default();
    let is_own_page = |origin: &[u8]| origin.strip_prefix(b"http://") == Some(host.as_bytes());
    is_loopback(host)
        && headers
            .get_all(ORIGIN)
            .iter()
            .all(|origin| is_own_page(origin.as_bytes()))
}

fn is_loopback(host: &str) -> bool {
    let is_port = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    LOOPBACK.iter().any(|name| match host.strip_prefix(name) {
        Some("") => true,
        Some(rest) => rest.strip_prefix(':').is_some_and(is_port),
        None => false,
    })
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderName, HeaderValue};

    use super::*;

    fn headers(all: &[(HeaderName, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in all {
            headers.append(name, HeaderValue::from_str(value).unwrap());
        }
        headers
    }

    #[test]
    fn only_pages_on_loopback_are_answered() {
        for host in ["127.0.0.1:6784", "localhost:1", "[::1]:6784", "127.0.0.1"] {
            assert!(is_own(&headers(&[(HOST, host)])), "{host}");
            let origin = format!("http://{host}");
            assert!(is_own(&headers(&[(HOST, host), (ORIGIN, &origin)])));
        }
        for host in [
            "weft.example:6784",
            "127.0.0.1.weft.example:6784",
            "127.0.0.1:",
            "127.0.0.1:+1",
            "127.0.0.1:6784@weft.example",
            "localhost.weft.example",
            "",
        ] {
            assert!(!is_own(&headers(&[(HOST, host)])), "{host}");
        }
        assert!(!is_own(&HeaderMap::new()));
        let two = [(HOST, "localhost:1"), (HOST, "weft.example")];
        assert!(!is_own(&headers(&two)));
    }

    #[test]
    fn pages_of_another_origin_are_refused() {
        let host = "127.0.0.1:6784";
        for origin in [
            "http://weft.example",
            "http://127.0.0.1:8080",
            "https://127.0.0.1:6784",
            "http://localhost:6784",
            "null",
        ] {
            let all = [(HOST, host), (ORIGIN, origin)];
            assert!(!is_own(&headers(&all)), "{origin}");
        }
    }

    #[test]
    fn each_start_has_its_own_key() {
        let (key, other) = (Key::new(), Key::new());
        assert_ne!(key.0, other.0);
        assert_eq!(key.0.len(), 40);
        let with = |value: &str| headers(&[(AUTHORIZATION, value)]);
        assert!(key.is_in(&with(&format!("Bearer {key}"))));
        let half = &key.0[..20];
        for wrong in [
            format!("Bearer {other}"),
            format!("Bearer {half}"),
            format!("Bearer {key}0"),
            "Bearer ".to_owned(),
            key.0.clone(),
        ] {
            assert!(!key.is_in(&with(&wrong)), "{wrong}");
        }
        assert!(!key.is_in(&HeaderMap::new()));
    }
}
