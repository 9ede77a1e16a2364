use std::io::Write;
use std::time::Instant;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::json;
use tokio::join;

use super::*;
use crate::mock::{LONG, Mock, SHORT};

const THROTTLED: &str = "429 Too Many Requests\r\nretry-after: 0";

fn with_silence(silence: Duration) -> Timing {
    Timing {
        silence,
        ..Timing::DEFAULT
    }
}

fn compressed(plain: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test]
async fn a_slow_answer_may_take_longer_than_the_limit_for_silence() {
    let mock = Mock::start().await;
    let api = mock.client(with_silence(SHORT * 10));
    let (answer, ()) = join!(api.get::<Value>("/a"), async {
        let mut exchange = mock.expect("GET /a").await.begin("200 OK").await;
        let mut pace = tokio::time::interval(SHORT);
        for byte in b"\"a slow answer\"" {
            pace.tick().await;
            exchange.send(&[*byte]).await;
        }
        exchange.end().await;
    });
    assert_eq!(answer.unwrap(), "a slow answer");
}

#[tokio::test]
async fn silence_before_and_inside_an_answer_is_a_timeout_that_spares_kube_proxy() {
    let mock = Mock::start().await;
    let api = mock.client(with_silence(SHORT * 5));
    let (before, _open) = join!(api.get::<Value>("/a"), mock.expect("GET /a"));
    let (inside, _open) = join!(api.get::<Value>("/b"), async {
        let mut exchange = mock.expect("GET /b").await.begin("200 OK").await;
        exchange.send(b"[1,").await;
        exchange
    });

    for error in [before.unwrap_err(), inside.unwrap_err()] {
        assert!(matches!(error, RequestError::Silent(_)), "{error}");
        assert!(!error.to_string().contains("kube-proxy"));
    }
}

#[tokio::test]
async fn a_throttled_request_is_repeated_after_the_demanded_pause() {
    let mock = Mock::start().await;
    let api = mock.client(with_silence(LONG));
    let patch = json!({"a": 1});
    let (answer, ()) = join!(api.patch("/a", &patch), async {
        mock.expect("PATCH /a").await.answer(THROTTLED, b"x").await;
        let second = mock.expect("PATCH /a").await;
        let refused = Instant::now();
        second.answer("503 Busy\r\nretry-after: 1", b"x").await;

        let third = mock.expect("application/merge-patch+json").await;
        assert!(refused.elapsed() >= Duration::from_secs(1));
        assert_eq!(third.body, br#"{"a":1}"#);
        third.answer("200 OK", b"7").await;
    });
    assert_eq!(answer.unwrap(), 7);
}

#[tokio::test]
async fn refusals_are_repeated_only_on_demand_and_within_limits() {
    let mock = Mock::start().await;
    let api = mock.client(Timing::DEFAULT);
    for (status, attempts) in [
        (THROTTLED, 11),
        ("429 Too Many Requests\r\nretry-after: 3600", 1),
        ("429 Too Many Requests\r\nretry-after: soon", 1),
        ("500 Internal Server Error", 1),
        ("403 Forbidden\r\nretry-after: 0", 1),
    ] {
        let (answer, ()) = join!(api.get::<Value>("/a"), async {
            for _ in 0..attempts {
                let exchange = mock.expect("GET /a").await;
                exchange.answer(status, b"try later\nmore").await;
            }
        });
        let error = answer.unwrap_err().to_string();
        assert!(error.contains(&status[..3]), "{error}");
        assert!(error.ends_with(": try later"), "{error}");
    }
}

#[tokio::test]
async fn only_a_read_is_repeated_after_a_lost_connection() {
    let mock = Mock::start().await;
    let api = mock.client(Timing::DEFAULT);
    let (answer, ()) = join!(api.get::<Value>("/a"), async {
        drop(mock.expect("GET /a").await);
        let mut cut = mock.expect("GET /a").await.begin("200 OK").await;
        cut.send(b"1").await;
        drop(cut);
        mock.expect("GET /a").await.answer("200 OK", b"12").await;
    });
    assert_eq!(answer.unwrap(), 12);

    let (answer, ()) = join!(api.get::<Value>("/b"), async {
        for _ in 0..3 {
            drop(mock.expect("GET /b").await);
        }
    });
    assert!(matches!(answer, Err(RequestError::Lost { .. })));

    let (answer, ()) = join!(api.patch("/c", &Value::Null), async {
        drop(mock.expect("PATCH /c").await);
    });
    assert!(matches!(answer, Err(RequestError::Lost { .. })));
}

#[tokio::test]
async fn compressed_answers_are_requested_checked_and_bounded() {
    const GZIP: &str = "200 OK\r\ncontent-encoding: gzip";
    let mock = Mock::start().await;
    let api = mock.client(Timing::DEFAULT);
    let whole = compressed(b"[1,2]");
    let (answer, ()) = join!(api.get::<Value>("/a"), async {
        let exchange = mock.expect("accept-encoding: gzip").await;
        exchange.answer(GZIP, &whole).await;
    });
    assert_eq!(answer.unwrap(), json!([1, 2]));

    let server = api.server().await.unwrap();
    for (status, body, expected) in [
        (GZIP, &whole[..whole.len() - 4], "can't decompress"),
        (GZIP, &compressed(&[b' '; 1001]), "more than 1000 bytes"),
        ("200 OK", &[b' '; 1001], "more than 1000 bytes"),
    ] {
        let (response, ()) = join!(api.send(&server, Request::get("/b"), Bytes::new()), async {
            mock.expect("GET /b").await.answer(status, body).await;
        });
        let error = read_body(&server, response.unwrap(), 1000).await;
        let error = error.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_list_whose_pages_expire_is_read_in_one_piece() {
    let mock = Mock::start().await;
    let api = mock.client(Timing::DEFAULT);
    let (list, ()) = join!(api.list::<Value>("/a?b=c"), async {
        let first = mock.expect("/a?b=c&limit=200&continue= ").await;
        first.page(&["deleted"], "5", "next").await;
        let second = mock.expect("continue=next ").await;
        second.answer("410 Gone", b"{}").await;
        let whole = mock.expect("GET /a?b=c ").await;
        whole.page(&["x", "y"], "9", "").await;
    });

    let list = list.unwrap();
    let names = list.items.iter().map(|item| &item["metadata"]["name"]);
    assert_eq!(names.collect::<Vec<_>>(), ["x", "y"]);
    assert_eq!(list.version, "9");
}

#[test]
fn a_watch_that_hangs_causes_a_warning_and_is_replaced_within_50_seconds() {
    let timing = Timing::DEFAULT;
    let replaced = timing.watch.mul_f64(1.25) + timing.silence + timing.retries.first;
    assert!(replaced + timing.trial_watch < Duration::from_secs(50));
    assert!(timing.overdue < timing.silence && timing.min_watch < timing.trial_watch);
}
