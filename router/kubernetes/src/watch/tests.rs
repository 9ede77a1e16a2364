use std::time::Duration;

use serde_json::json;
use weft_model::Backoff;

use super::*;
use crate::client::Timing;
use crate::mock::{Exchange, LONG, Mock, SHORT, TEST_TIMEOUT, object};

const LIST: &str = "/api/v1/namespaces?limit=";
/// Reaches no limit, and retries at once.
const PATIENT: Timing = Timing {
    connect: LONG,
    silence: LONG,
    watch: Duration::from_secs(20),
    trial_watch: Duration::from_secs(2),
    min_watch: Duration::ZERO,
    overdue: LONG,
    retries: Backoff::new(Duration::ZERO, Duration::ZERO),
};

struct Test {
    mock: Mock,
    watcher: Watcher,
}

impl Test {
    /// Follows the namespaces while the script plays the server.
    async fn run(timing: Timing, script: impl AsyncFnOnce(&Self)) {
        let mock = Mock::start().await;
        let watcher = Watcher::new(mock.client(timing));
        let test = Self { mock, watcher };
        tokio::select! {
            () = test.watcher.follow::<Namespace>() => unreachable!(),
            () = script(&test) => {}
        }
    }

    async fn list(&self, names: &[&str], version: &str) {
        self.mock.expect(LIST).await.page(names, version, "").await;
    }

    async fn request_at(&self, version: &str) -> Exchange {
        let query = format!("&resourceVersion={version} ");
        self.mock.expect(&query).await
    }

    async fn watch_at(&self, version: &str) -> Exchange {
        self.request_at(version).await.begin("200 OK").await
    }

    async fn names(&self) -> Vec<String> {
        let state = self.watcher.state().await;
        state.cluster.namespaces.keys().cloned().collect()
    }

    /// Waits for a warning with this text.
    async fn warns(&self, text: &str) {
        let start = Instant::now();
        let mut checks = tokio::time::interval(SHORT / 10);
        while !self
            .watcher
            .staleness()
            .is_some_and(|why| why.contains(text))
        {
            assert!(start.elapsed() < TEST_TIMEOUT, "no warning: {text}");
            checks.tick().await;
        }
    }

    /// Checks that a warning lasts until a watch at this version is complete.
    async fn recovers_at(&self, version: &str) {
        let trial = self.watch_at(version).await;
        assert!(trial.head.contains("timeoutSeconds=2&"), "{}", trial.head);
        assert!(self.watcher.staleness().is_some());
        trial.end().await;

        let _next = self.watch_at(version).await;
        assert_eq!(self.watcher.staleness(), None);
    }
}

#[tokio::test]
async fn a_watch_continues_after_the_last_event_or_bookmark_without_a_warning() {
    Test::run(PATIENT, async |test: &Test| {
        test.list(&["a"], "5").await;
        let mut watch = test.watch_at("5").await;
        assert!(watch.head.contains("allowWatchBookmarks=true"));
        assert!((20..=25).any(|n| watch.head.contains(&format!("timeoutSeconds={n}&"))));
        watch.event("ADDED", object("b", "6")).await;
        watch.event("BOOKMARK", object("", "8")).await;
        watch.end().await;

        let mut watch = test.watch_at("8").await;
        let mut changes = test.watcher.changes();
        watch.event("DELETED", object("a", "9")).await;
        changes.changed().await.unwrap();
        watch.send(br#"{"type":"ADDED","obj"#).await;
        drop(watch);

        let _watch = test.watch_at("9").await;
        assert_eq!(test.names().await, ["b"]);
        assert_eq!(test.watcher.staleness(), None);
    })
    .await;
}

#[tokio::test]
async fn a_watch_that_hangs_is_replaced_and_continues() {
    let timing = Timing {
        watch: SHORT,
        silence: SHORT * 10,
        ..PATIENT
    };
    Test::run(timing, async |test: &Test| {
        test.list(&["a"], "5").await;
        let _hanging = test.watch_at("5").await;
        test.warns("is silent").await;
        test.recovers_at("5").await;
    })
    .await;
}

#[tokio::test]
async fn an_overdue_list_or_watch_causes_a_warning_before_it_fails() {
    let timing = Timing {
        watch: SHORT,
        overdue: SHORT,
        ..PATIENT
    };
    Test::run(timing, async |test: &Test| {
        let slow = test.mock.expect(LIST).await;
        test.warns("namespaces is overdue").await;
        slow.page(&["a"], "5", "").await;

        let mut watch = test.watch_at("5").await;
        let mut changes = test.watcher.changes();
        watch.event("ADDED", object("b", "6")).await;
        changes.changed().await.unwrap();
        test.warns("namespaces is overdue").await;
    })
    .await;
}

#[tokio::test]
async fn a_quiet_watch_is_neither_silent_nor_overdue_before_its_end() {
    let timing = Timing {
        silence: SHORT * 10,
        overdue: SHORT,
        ..PATIENT
    };
    Test::run(timing, async |test: &Test| {
        test.list(&["a"], "5").await;
        let _quiet = test.watch_at("5").await;
        let another = tokio::time::timeout(SHORT * 15, test.mock.listener.accept()).await;
        assert!(another.is_err());
        assert_eq!(test.watcher.staleness(), None);
    })
    .await;
}

#[tokio::test]
async fn an_expired_version_leads_to_a_list_without_a_warning() {
    Test::run(PATIENT, async |test: &Test| {
        test.list(&["a"], "5").await;
        let mut watch = test.watch_at("5").await;
        watch.event("ERROR", json!({"code": 410})).await;
        test.list(&["b"], "7").await;
        test.request_at("7").await.answer("410 Gone", b"{}").await;
        test.list(&["c"], "9").await;

        let _watch = test.watch_at("9").await;
        assert_eq!(test.names().await, ["c"]);
        assert_eq!(test.watcher.staleness(), None);
    })
    .await;
}

#[tokio::test]
async fn a_throttled_watch_waits_and_does_not_list() {
    Test::run(PATIENT, async |test: &Test| {
        test.list(&["a"], "5").await;
        let request = test.request_at("5").await;
        request.answer("429 Too Many Requests", b"later").await;

        let mut watch = test.watch_at("5").await;
        let refused = Instant::now();
        let status = json!({"code": 429, "details": {"retryAfterSeconds": 1}});
        watch.event("ERROR", status).await;
        test.recovers_at("5").await;
        assert!(refused.elapsed() >= Duration::from_secs(1));
    })
    .await;
}

#[tokio::test]
async fn other_failures_keep_the_copy_warn_and_lead_to_a_list() {
    Test::run(PATIENT, async |test: &Test| {
        test.list(&["a"], "5").await;
        drop(test.request_at("5").await);
        test.warns("lost the connection").await;

        test.list(&["a"], "6").await;
        test.watch_at("6").await.send(b"<html>\n").await;
        test.warns("can't decode").await;

        test.list(&["a"], "7").await;
        let status = json!({"code": 504, "message": "Too large resource version"});
        test.watch_at("7").await.event("ERROR", status).await;
        test.warns("Too large").await;

        test.mock.expect(LIST).await.page(&["b"], "8", "x").await;
        let second_page = test.mock.expect(LIST).await;
        second_page.answer("401 Unauthorized", b"{}").await;
        test.warns("401").await;
        assert_eq!(test.names().await, ["a"]);

        test.list(&["b"], "2").await;
        test.recovers_at("2").await;
    })
    .await;
}

#[tokio::test]
async fn watches_that_end_at_once_cause_a_warning_and_growing_pauses() {
    let timing = Timing {
        min_watch: LONG,
        retries: Backoff::new(SHORT, LONG),
        ..PATIENT
    };
    Test::run(timing, async |test: &Test| {
        let start = Instant::now();
        for _ in 0..4 {
            test.list(&["a"], "5").await;
            test.watch_at("5").await.end().await;
            test.warns("ends watches early").await;
        }
        assert!(start.elapsed() >= SHORT * (1 + 2 + 4) / 2);
    })
    .await;
}

#[tokio::test]
async fn watches_that_are_all_cut_cause_a_warning() {
    Test::run(PATIENT, async |test: &Test| {
        test.list(&["a"], "5").await;
        for _ in 0..2 {
            drop(test.watch_at("5").await);
        }
        test.warns("ends watches early").await;
        test.recovers_at("5").await;
    })
    .await;
}

#[tokio::test]
async fn a_missed_change_causes_a_warning_until_the_collection_is_listed() {
    Test::run(PATIENT, async |test: &Test| {
        test.list(&["a"], "5").await;
        let watch = test.watch_at("5").await;
        test.watcher.on_missed_change::<Namespace>();
        watch.end().await;

        let list = test.mock.expect(LIST).await;
        test.warns("has missed a change").await;
        list.page(&["b"], "7", "").await;
        test.recovers_at("7").await;
    })
    .await;
}
