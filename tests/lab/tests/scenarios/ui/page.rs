//! The page in a real browser.

mod failures;
mod generated;
mod map;

use std::path::Path;
use std::time::Duration;

use weft_lab::{Container, Host, Lab};

use super::browser::Browser;
use super::{Ui, large};
use crate::detours::Triangle;
use crate::external::attach;
use crate::external::wireguard::Tunnel;

/// Waits until the page has all these texts.
#[track_caller]
fn shows(lab: &Lab, browser: &Browser, words: &[&str]) {
    let comes = lab.becomes_true(40, || {
        let text = browser.text();
        words.iter().all(|word| text.contains(word))
    });
    assert!(comes, "{words:?}: {}", browser.text());
}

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
    let browser = Browser::open(h1);
    browser.go(&ui.address);
    shows(&lab, &browser, &["h1", "h2", "h3", "3 of 3"]);
    browser.follow("Services");
    shows(&lab, &browser, &["1 of 1 ready"]);
    shows(
        &lab,
        &browser,
        &["<b>shop</b>", " open, 0 total, 0 refused"],
    );
    assert_eq!(
        browser.script("return location.hash"),
        "",
        "the key is gone"
    );

    std::fs::write(&sick, "").unwrap();
    shows(&lab, &browser, &["0 of 1 ready", "failing", "503"]);
    std::fs::remove_file(&sick).unwrap();
    shows(&lab, &browser, &["1 of 1 ready"]);

    let controls = browser.controls();
    let names: Vec<&str> = controls.iter().map(|(_, name)| name.as_str()).collect();
    assert!(
        names.contains(&"Filter") && names.contains(&"h2"),
        "{names:?}"
    );
    assert!(names.iter().all(|name| !name.is_empty()), "{controls:?}");

    // The next daemon has another socket, and the page continues.
    h1.weft(&["restart"]).ok();
    h1.weft(&["service", "create", "later", "--port", "81"])
        .ok();
    shows(&lab, &browser, &["live", "later"]);
    h1.weft(&["down", "--yes"]).ok();
    shows(&lab, &browser, &["start it with: weft up"]);
    h1.up(&[]);
    shows(&lab, &browser, &["live"]);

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
    h1.weft(&[
        "service",
        "create",
        "web",
        "--port",
        "80",
        "--publish",
        "8080:80",
    ])
    .ok();
    let ui = Ui::start(h1);
    let browser = Browser::open(h1);
    browser.go(&ui.address);
    browser.follow("Ports");
    let listed = h1.weft(&["port", "ls", "--json"]).json();
    for port in listed["ports"].as_array().unwrap() {
        shows(&lab, &browser, &[port["leads_to"].as_str().unwrap()]);
    }
    shows(&lab, &browser, &["8080", "8088", "h1", "h2", "h3"]);
    browser.press("/8080/tcp");
    lab.wait("one port is left", 15, || !browser.text().contains("8088"));
    shows(&lab, &browser, &["Leads to"]);

    // Only that host has this warning.
    h2.weft(&["node", "drain"]).ok();
    browser.follow("Overview");
    shows(&lab, &browser, &["h2: ", "weft --on h2 node drain --undo"]);
    h2.weft(&["node", "drain", "--undo"]).ok();
    browser.follow("Services");
    shows(&lab, &browser, &["3 of 3 ready"]);

    let device = attach(h2, "--wireguard --name phone");
    shows(&lab, &browser, &["phone", "not connected"]);
    let phone = lab.client("phone", h2.subnet());
    let _tunnel = Tunnel::up(&phone, device["configuration"].as_str().unwrap());
    shows(&lab, &browser, &["connected, handshake"]);

    h3.isolate();
    shows(&lab, &browser, &["2 of 3 ready", "lost"]);
    browser.follow("Hosts");
    shows(&lab, &browser, &["1, unreachable"]);
    browser.follow("Overview");
    shows(&lab, &browser, &["2 of 3"]);
    let first = || browser.script("return document.querySelector('main p').innerText");
    let is_first = |start: &str| first().as_str().unwrap().starts_with(start);
    assert!(
        lab.becomes_true(15, || is_first("h3 is down")),
        "{}",
        first()
    );

    // The others are not to blame if this host is cut off.
    h1.isolate();
    assert!(
        lab.becomes_true(30, || is_first("h1: none of the 2 other")),
        "{}",
        first()
    );
    assert!(
        !browser.text().contains("weft node rm"),
        "{}",
        browser.text()
    );
}

/// A web server whose `/ready` answers 503 while the file exists.
fn web(host: &Host, sick: &Path) -> Container {
    let tool = Host::binary("lab-tool");
    let command = [tool.as_str(), "web", "web", "80", sick.to_str().unwrap()];
    Container::start(host, "web", &[], &command)
}

#[test]
fn the_page_gives_the_reason_for_a_detour() {
    let scene = Triangle::new("ui-detour", [""; 3], |_, _| {});
    scene.lose(15);
    scene.wait_for_detours();

    let ui = Ui::start(&scene.hosts[0]);
    let browser = Browser::open(&scene.hosts[0]);
    browser.go(&ui.address);
    browser.follow("Hosts");
    shows(&scene.lab, &browser, &[", because ", "% of the probes"]);
}

#[test]
fn the_page_asks_for_the_map_only_while_it_shows_it() {
    let lab = Lab::new("ui-large");
    let host = lab.host("h1", &lab.subnet("a"));
    let questions = large::Cluster::of(100, 100).serve(&host.socket());
    let ui = Ui::start(&host);
    let browser = Browser::open(&host);
    browser.go(&ui.address);
    browser.follow("Hosts");
    shows(&lab, &browser, &["on demand", "Show all 100"]);
    let is_map = |question: &String| question == "GET /v1/map";
    let mut asked = Vec::from_iter(questions.try_iter());
    assert!(!asked.iter().any(is_map), "{asked:?}");

    browser.follow("Map");
    shows(&lab, &browser, &["Applications"]);
    browser.minimize();
    lab.wait("it is hidden", 30, || {
        browser.script("return document.hidden") == true
    });
    // Ongoing requests end, and no new ones follow.
    lab.wait("nobody asks", 30, || {
        let before = asked.len();
        asked.extend(questions.recv_timeout(Duration::from_secs(3)));
        asked.extend(questions.try_iter());
        asked.len() == before
    });
    assert!(asked.iter().any(is_map), "{asked:?}");

    let only_reads =
        |question: &String| question.starts_with("GET ") || question == "POST /v1/events";
    assert!(asked.iter().all(only_reads), "{asked:?}");
}
