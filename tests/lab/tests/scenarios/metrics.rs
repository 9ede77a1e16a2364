//! Metrics as Prometheus reads them, its alerts, and the dashboard for Grafana.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::Value;
use weft_lab::{Host, Lab, Spawned};

const RULES: &str = "prometheus-alerts.yml";
const DASHBOARD: &str = "grafana-dashboard.json";

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn example(name: &str) -> String {
    std::fs::read_to_string(repository().join("examples").join(name)).unwrap()
}

/// Value of a metric with these labels.
fn figure(text: &str, name: &str) -> Option<f64> {
    let mut values = text.lines().filter_map(|line| line.strip_prefix(name));
    values.next()?.trim().parse().ok()
}

pub(crate) fn figures(host: &Host) -> String {
    let accept = "Accept: application/openmetrics-text";
    let url = "http://127.0.0.1:9783/metrics";
    host.run(&["curl", "-sS", "--max-time", "10", "-H", accept, url])
        .stdout
}

#[test]
fn metrics_are_served_at_the_configured_address() {
    let lab = Lab::new("metrics");
    let [h1, h2] = lab.two();
    h1.up(&["--metrics", "127.0.0.1:9783"]);
    h2.join(&h1);
    let db = h2.serve("db", &[]);
    h1.weft(&["service", "create", "db", "--port", "80"]).ok();
    h1.weft(&["service", "create", "lonely", "--port", "80"])
        .ok();
    let client = h1.serve("client", &[]);
    lab.wait("they are there", 10, || {
        let text = figures(&h1);
        let is = |name: &str, value: f64| figure(&text, name) == Some(value);
        is("weft_peer_up{peer=\"h2\"}", 1.0)
            && is("weft_containers", 1.0)
            && is("weft_service_backends{service=\"db\",state=\"ready\"}", 1.0)
            && is(
                "weft_service_backends{service=\"lonely\",state=\"ready\"}",
                0.0,
            )
    });
    let name = "weft_peer_sent_packets_total{peer=\"h2\"}";
    let before = figure(&figures(&h1), name).unwrap();
    assert!(client.pings(&db.ip().to_string()));
    let text = figures(&h1);
    assert!(figure(&text, name).unwrap() > before, "{text}");
    assert!(text.ends_with("# EOF\n"), "{text}");
    // Metrics are off on h2.
    assert_eq!(figures(&h2), "");
}

/// A real Prometheus, on a host outside the cluster.
struct Prometheus {
    host: Host,
    _server: Spawned,
}

impl Prometheus {
    /// It scrapes every second, and alerts fire without delay.
    fn watch(host: Host, targets: &[&Host]) -> Self {
        let rules = example(RULES).lines().fold(String::new(), |rules, line| {
            let waits = line.trim_start().starts_with("for: ");
            rules + if waits { "" } else { line } + "\n"
        });
        let file = |name: &str| host.dir().join(name).display().to_string();
        std::fs::write(file("rules.yml"), rules).unwrap();
        let targets = targets.iter().map(|host| format!("\"{}:9783\"", host.v4()));
        let configuration = format!(
            "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\n\
             rule_files: [rules.yml]\n\
             scrape_configs: [{{job_name: weft, static_configs: [{{targets: [{}]}}]}}]\n",
            Vec::from_iter(targets).join(", ")
        );
        std::fs::write(file("prometheus.yml"), configuration).unwrap();
        let arguments = [
            "prometheus",
            &format!("--config.file={}", file("prometheus.yml")),
            &format!("--storage.tsdb.path={}", file("data")),
            "--web.listen-address=127.0.0.1:9090",
        ];
        let _server = host.spawn("prometheus", &arguments);
        Self { host, _server }
    }

    fn api(&self, path: &str, query: &str) -> Value {
        let url = format!("http://127.0.0.1:9090/api/v1/{path}");
        let query = format!("query={query}");
        let ask = ["curl", "-sSG", "--max-time", "10", "--data-urlencode"];
        let output = self.host.run(&[&ask[..], &[&query, &url]].concat());
        serde_json::from_str(&output.stdout).unwrap_or_default()
    }

    fn ask(&self, query: &str) -> Vec<Value> {
        let found = self.api("query", query)["data"]["result"].take();
        found.as_array().cloned().unwrap_or_default()
    }

    fn alerts(&self) -> Vec<Value> {
        let found = self.api("alerts", "")["data"]["alerts"].take();
        found.as_array().cloned().unwrap_or_default()
    }
}

/// Panels, including those in rows.
fn panels(dashboard: &Value) -> &Vec<Value> {
    dashboard["panels"].as_array().unwrap()
}

/// Every query, as Grafana sends it when all hosts are selected.
fn queries(dashboard: &Value) -> Vec<String> {
    let targets = panels(dashboard)
        .iter()
        .flat_map(|panel| panel["targets"].as_array());
    let texts = targets
        .flatten()
        .map(|target| target["expr"].as_str().unwrap());
    let requests = |text: &str| {
        text.replace("$__rate_interval", "15s")
            .replace("$host", ".*")
    };
    texts.map(requests).collect()
}

#[test]
fn prometheus_has_data_for_every_query_of_the_dashboard_and_alerts() {
    let lab = Lab::new("prometheus");
    let [h1, h2] = lab.two();
    let at = |host: &Host| format!("{}:9783", host.v4());
    lab.cluster_with(
        &[h1.clone(), h2.clone()],
        [&["--metrics", &at(&h1)], &["--metrics", &at(&h2)]],
    );
    let prometheus = Prometheus::watch(lab.host("monitor", &lab.subnet("m")), &[&h1, &h2]);
    let _web = h2.serve("web", &[]);
    h1.publish_web();
    h1.weft(&["service", "create", "lonely", "--port", "80"])
        .ok();
    // Causes a warning.
    h1.weft(&["node", "drain"]).ok();
    let client = h1.serve("client", &[]);
    // Causes a dropped packet.
    let port = format!("{}:6783", h1.v4());
    prometheus.host.tool(&["garbage", &port, "20", "1"]).ok();

    let dashboard: Value = serde_json::from_str(&example(DASHBOARD)).unwrap();
    let mut silent = queries(&dashboard);
    assert!(silent.len() > 20, "{silent:?}");
    let answered = lab.becomes_true(60, || {
        client.ask("tcp", "web:80");
        silent.retain(|query| prometheus.ask(query).is_empty());
        silent.is_empty()
    });
    assert!(answered, "no data for {silent:#?}\n{}", figures_at(&h1));

    let is_reported = |alert: &Value, name: &str| {
        alert["labels"]["alertname"] == name && alert["state"] == "firing"
    };
    lab.wait("an alert for the service that nobody serves", 20, || {
        let alerts = prometheus.alerts();
        let mut alerts = alerts.iter();
        alerts.any(|alert| {
            is_reported(alert, "WeftServiceNotReady") && alert["labels"]["service"] == "lonely"
        })
    });
    let alerts = prometheus.alerts();
    assert!(
        !alerts
            .iter()
            .any(|alert| is_reported(alert, "WeftPeerDown")),
        "{alerts:?}"
    );
    h2.kill9();
    lab.wait("alerts for the host that is gone", 30, || {
        let alerts = prometheus.alerts();
        let reported = |name| alerts.iter().any(|alert| is_reported(alert, name));
        reported("WeftDaemonDown") && reported("WeftPeerDown")
    });
    let text = figures_at(&h1);
    let checked = h1.run_with(&["promtool", "check", "metrics"], text.as_bytes());
    assert_eq!(checked.clone().ok() + &checked.stderr, "", "{text}");
}

/// In Prometheus's own format.
fn figures_at(host: &Host) -> String {
    let url = format!("http://{}:9783/metrics", host.v4());
    host.run(&["curl", "-sS", "--max-time", "10", &url]).ok() + "\n"
}

#[test]
fn alerts_come_when_they_should() {
    let lab = Lab::new("alerts");
    let host = lab.host("h1", &lab.subnet("a"));
    let file = |path: &str| repository().join(path).display().to_string();
    let rules = file(&format!("examples/{RULES}"));
    host.run(&["promtool", "check", "rules", &rules]).ok();
    let tests = file("tests/lab/tests/scenarios/metrics/alerts.yml");
    host.run(&["promtool", "test", "rules", &tests]).ok();
    // Each alert needs a test.
    let (rules, tests) = (example(RULES), std::fs::read_to_string(tests).unwrap());
    for name in rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
    {
        let expected = format!("alertname: {name}\n        exp_alerts:");
        assert!(tests.contains(&expected), "{name}");
    }
}

#[test]
fn the_dashboard_imports_as_it_is() {
    let dashboard: Value = serde_json::from_str(&example(DASHBOARD)).unwrap();
    let variables = dashboard["templating"]["list"].as_array().unwrap();
    assert_eq!(variables[0]["type"], "datasource");
    assert_eq!(variables[0]["name"], "datasource");
    // A fixed id could collide with a dashboard of the user.
    assert!(dashboard.get("id").is_none() && dashboard.get("__inputs").is_none());
    let number = |value: &Value| value.as_u64().unwrap();
    let (mut ids, mut taken) = (BTreeSet::new(), BTreeSet::new());
    for panel in panels(&dashboard) {
        assert!(ids.insert(number(&panel["id"])), "{panel}");
        let place = &panel["gridPos"];
        let [x, y, w, h] = ["x", "y", "w", "h"].map(|side| number(&place[side]));
        assert!(x + w <= 24, "{panel}");
        for cell in (x..x + w).flat_map(|x| (y..y + h).map(move |y| (x, y))) {
            assert!(taken.insert(cell), "two panels are at {cell:?}: {panel}");
        }
        let mut sources = vec![&panel["datasource"]];
        let targets = panel["targets"].as_array().into_iter().flatten();
        sources.extend(targets.map(|target| &target["datasource"]));
        for source in sources.into_iter().filter(|_| panel["type"] != "row") {
            assert_eq!(source["uid"], "${datasource}", "{panel}");
        }
    }
}
