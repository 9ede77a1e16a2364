//! The page in a real browser.

use std::path::Path;
use std::time::Duration;

use weft_lab::{Container, Host, Lab};

use super::browser::Browser;
use super::{Ui, large};
use crate::external::attach;
use crate::external::wireguard::Tunnel;

#[test]
fn the_page_shows_a_cluster_and_what_fails_in_it() {
    let lab = Lab::new("ui");
    let hosts = lab.trio();
    let [h1, h2, _] = &hosts;
    let sick = h2.dir().join("sick");
    let _web = web(h2, &sick);
    let described = ["--description", "<b>shop</b>", "--health", "http:/ready"];
    let create = ["service", "create", "web", "--port", "80"];
    let quickly = ["--health-interval", "200ms"];
    h1.weft(&[&create[..], &described, &quickly].concat()).ok();

    let ui = Ui::start(h1);
    let browser = Browser::open(h1, 1400);
    browser.go(&ui.address);
    let shows = |what: &str, words: &[&str]| {
        let comes = lab.becomes_true(30, || {
            let text = browser.text();
            words.iter().all(|word| text.contains(word))
        });
        assert!(comes, "{what}: {}", browser.text());
    };
    shows("hosts and services", &["h1", "h2", "h3", "1 of 1 ready"]);
    shows("others' text is text", &["<b>shop</b>"]);
    assert_eq!(
        browser.script("return location.hash"),
        "",
        "the key is gone"
    );

    std::fs::write(&sick, "").unwrap();
    shows("a backend fails", &["0 of 1 ready", "failing", "503"]);
    std::fs::remove_file(&sick).unwrap();
    shows("and is ready again", &["1 of 1 ready"]);

    let controls = browser.controls();
    let names: Vec<&str> = controls.iter().map(|(_, name)| name.as_str()).collect();
    assert!(
        names.contains(&"Filter") && names.contains(&"h3"),
        "{names:?}"
    );
    assert!(names.iter().all(|name| !name.is_empty()), "{controls:?}");

    // The next daemon has another socket, and the page continues.
    h1.weft(&["restart"]).ok();
    h1.weft(&["service", "create", "later", "--port", "81"])
        .ok();
    shows("the next daemon's word", &["live", "later"]);
    h1.weft(&["down", "--yes"]).ok();
    shows(
        "nobody answers, and what to do",
        &["start it with: weft up"],
    );
    h1.up(&[]);
    shows("it is back", &["live"]);

    let loaded = "return performance.getEntriesByType('resource').every(({ name }) => name.startsWith(location.origin))";
    assert_eq!(browser.script(loaded), true, "it loads from elsewhere");
    // The browser logs every failed response, such as those without a daemon.
    let complaints = browser.complaints().into_iter();
    let complaints: Vec<String> = complaints.filter(|text| !text.contains("503")).collect();
    assert_eq!(complaints, Vec::<String>::new());
}

#[test]
fn the_page_shows_what_a_dead_host_had_and_ports_that_containers_publish() {
    let lab = Lab::new("ui-lost");
    let hosts = lab.trio();
    let [h1, h2, h3] = &hosts;
    let _webs = [h1, h2, h3].map(|host| host.serve(&format!("{}-web", host.name()), &["web"]));
    let _app = h2.serve_with("app", &["-p", "8088:80"]);
    h1.weft(&["service", "create", "web", "--port", "80"]).ok();
    let ui = Ui::start(h1);
    let browser = Browser::open(h1, 1400);
    browser.go(&ui.address);
    let shows = |what: &str, words: &[&str]| {
        let comes = lab.becomes_true(40, || {
            let text = browser.text();
            words.iter().all(|word| text.contains(word))
        });
        assert!(comes, "{what}: {}", browser.text());
    };
    shows("all backends", &["3 of 3 ready"]);
    shows("a published port", &["Published ports", "8088"]);

    let device = attach(h2, "--wireguard --name phone");
    shows("an absent device", &["phone", "not connected"]);
    let phone = lab.client("phone", h2.subnet());
    let _tunnel = Tunnel::up(&phone, device["configuration"].as_str().unwrap());
    shows("a device", &["connected, handshake"]);

    h3.isolate();
    shows("what is lost", &["2 of 3 ready", "1, unreachable", "lost"]);
}

/// A web server whose `/ready` answers 503 while the file exists.
fn web(host: &Host, sick: &Path) -> Container {
    let tool = Host::binary("lab-tool");
    let command = [tool.as_str(), "web", "web", "80", sick.to_str().unwrap()];
    Container::start(host, "web", &[], &command)
}

#[test]
fn the_page_handles_a_hundred_hosts_and_pauses_when_hidden() {
    let lab = Lab::new("ui-large");
    let host = lab.host("h1", &lab.subnet("a"));
    let questions = large::serve(&host.socket());
    let ui = Ui::start(&host);
    let browser = Browser::open(&host, 400);
    browser.go(&ui.address);
    let down = large::name(large::DOWN);
    lab.wait("it is there", 30, || browser.text().contains(&down));
    let text = browser.text();
    let first = |name: &str| text.find(name).unwrap_or(usize::MAX);
    assert!(first(&down) < first(&large::name(1)), "{text}");
    assert_eq!(text.matches("on demand").count(), 1, "{text}");
    let too_wide = "const { scrollWidth, clientWidth } = document.documentElement; return scrollWidth - clientWidth";
    assert_eq!(browser.script(too_wide), 0, "it has to be moved sideways");

    let wide =
        serde_json::json!({"width": 1400, "height": 1000, "deviceScaleFactor": 1, "mobile": false});
    browser.devtools("Emulation.setDeviceMetricsOverride", &wide);
    lab.wait("all of them are in the picture", 30, || {
        let text = browser.text();
        (1..large::HOSTS).all(|host| text.contains(&large::name(host)))
    });
    assert_eq!(browser.script(too_wide), 0);

    browser.minimize();
    lab.wait("it is hidden", 30, || {
        browser.script("return document.hidden") == true
    });
    // Ongoing requests end, and no new ones follow.
    let mut response = Vec::new();
    lab.wait("nobody asks", 30, || {
        let before = response.len();
        response.extend(questions.recv_timeout(Duration::from_secs(3)));
        response.extend(questions.try_iter());
        response.len() == before
    });
    response.sort();
    response.dedup();
    let allowed = [
        "GET /v1/endpoints",
        "GET /v1/flows?ended",
        "GET /v1/networks",
        "GET /v1/nodes",
        "GET /v1/peers",
        "GET /v1/services",
        "GET /v1/status",
        "POST /v1/events",
    ];
    assert!(
        response
            .iter()
            .all(|question| allowed.contains(&question.as_str())),
        "{response:?}"
    );
}
