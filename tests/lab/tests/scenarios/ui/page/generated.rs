//! All views of generated clusters, on a desktop and a phone, in light and dark.

use serde_json::json;
use weft_lab::Lab;

use super::super::Ui;
use super::super::browser::{Browser, DESKTOP, ENTER, ESCAPE, PHONE};
use super::super::large::{self, Cluster, MARKUP};
use super::shows;

/// Each view with a text that it has once its data has arrived.
const VIEWS: [(&str, &str); 7] = [
    ("Overview", "hosts up"),
    ("Map", "Applications"),
    ("Hosts", "this host"),
    ("Services", "job-0"),
    ("Ports", "service web-0"),
    ("Policy", "weft policy allow 'tier=a$b' db:5432"),
    ("Events", "job-99 is attached"),
];
const HEIGHT: &str = "return document.documentElement.scrollHeight / innerHeight";
/// Positions of the boxes and labels, and the courses of the lines.
const POSITIONS: &str = "return [...document.querySelectorAll('#drawing rect, #drawing .stroke')]
    .map((one) => one.getAttribute('d') ?? JSON.stringify(one.getBoundingClientRect()))";
const FIGURES: &str = "return [...document.querySelectorAll('#drawing .label')]
    .map((label) => label.textContent).join()";

fn with_page(name: &str, cluster: Cluster, test: impl FnOnce(&Lab, &Browser)) {
    let lab = Lab::new(name);
    let host = lab.host("h1", &lab.subnet("a"));
    let _questions = cluster.serve(&host.socket());
    let ui = Ui::start(&host);
    let browser = Browser::open(&host);
    browser.go(&ui.address);

    test(&lab, &browser);
    let injected = "return document.querySelectorAll('main img').length";
    assert_eq!(browser.script(injected), 0, "a name became markup");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

fn wait_for_drawing(lab: &Lab, browser: &Browser) {
    let is_drawn = "return document.querySelector('#pane:not([aria-busy]) .box') !== null";
    let comes = lab.becomes_true(60, || browser.script(is_drawn) == true);
    assert!(comes, "no drawing: {}", browser.text());
}

fn check_layout(browser: &Browser, what: &str, max_screens: f64) {
    for scheme in ["light", "dark"] {
        let what = format!("{what}-{scheme}");
        browser.prefer(scheme);
        browser.keep_screenshot(&what);
        assert_eq!(
            browser.script(include_str!("faults.js")),
            json!([]),
            "{what}"
        );
        let screens = browser.script(HEIGHT).as_f64().unwrap();
        assert!(screens <= max_screens, "{what} is {screens} screens long");
    }
}

fn check_views(name: &str, cluster: Cluster) {
    with_page(name, cluster, |lab, browser| {
        for (device, screen) in [("desktop", DESKTOP), ("phone", PHONE)] {
            browser.resize(screen);
            for (view, text) in VIEWS {
                let what = format!("{name}-{device}-{view}");
                browser.follow(view);
                shows(lab, browser, &[text]);
                match view {
                    "Overview" => check_overview(lab, browser, cluster, &what),
                    "Map" => check_map(lab, browser, cluster, &what),
                    _ => check_layout(browser, &what, 4.5),
                }
            }
        }
    });
}

fn check_overview(lab: &Lab, browser: &Browser, cluster: Cluster, what: &str) {
    let first = match cluster.down() {
        Some(host) => {
            shows(lab, browser, &["more warning"]);
            format!("{} is down", large::name(host))
        }
        None => "No host has a warning".to_owned(),
    };
    shows(lab, browser, &[&first]);
    let content = browser.script("return document.querySelector('main').innerText");
    assert!(content.as_str().unwrap().starts_with(&first), "{content}");
    check_layout(browser, what, 1.0);
}

fn check_map(lab: &Lab, browser: &Browser, cluster: Cluster, what: &str) {
    wait_for_drawing(lab, browser);
    check_layout(browser, what, 2.0);
    if let Some(host) = cluster.down() {
        let missing = format!("{} may be missing: it is down", large::name(host));
        shows(lab, browser, &[&missing]);
    }

    if cluster.is_flat {
        // All arrows are inside one closed group.
        shows(lab, browser, &["job-1 → job-0"]);
    }
    if cluster.containers > 100 {
        let group = if cluster.is_flat {
            "other containers"
        } else {
            MARKUP
        };
        browser.follow(&format!("Open {group}"));
        shows(lab, browser, &[&format!("Applications / {group}")]);
        wait_for_drawing(lab, browser);
        assert_eq!(browser.text().contains("Too many to draw"), cluster.is_flat);
    }
    browser.follow(if cluster.is_flat {
        "job-1 to job-0"
    } else {
        "phone to"
    });
    shows(lab, browser, &["Refused", "weft policy allow", MARKUP]);
    check_layout(browser, &format!("{what}-selected"), 2.0);
}

#[test]
fn one_host_fits_all_screens() {
    check_views("ui-1", Cluster::of(1, 20));
}

#[test]
fn five_hosts_fit_all_screens() {
    check_views("ui-5", Cluster::of(5, 40));
}

#[test]
fn fifty_hosts_with_a_thousand_containers_fit_all_screens() {
    check_views("ui-50", Cluster::of(50, 1000));
}

#[test]
fn a_thousand_containers_without_projects_fit_all_screens() {
    let cluster = Cluster {
        is_flat: true,
        ..Cluster::of(50, 1000)
    };
    check_views("ui-flat", cluster);
}

#[test]
fn the_map_holds_still_while_figures_change() {
    with_page("ui-still", Cluster::of(5, 40), |lab, browser| {
        browser.follow("Map");
        wait_for_drawing(lab, browser);
        let positions = browser.script(POSITIONS);
        browser.follow("phone to");

        for _ in 0..2 {
            let figures = browser.script(FIGURES);
            lab.wait("figures change", 30, || browser.script(FIGURES) != figures);
            assert_eq!(browser.script(POSITIONS), positions);
        }
    });
}

#[test]
fn the_map_fits_the_width_of_a_laptop_and_zooms() {
    with_page("ui-zoom", Cluster::of(5, 40), |lab, browser| {
        browser.resize([1440, 900]);
        browser.follow("Map");
        wait_for_drawing(lab, browser);
        let boxes = browser.script("return document.querySelectorAll('#drawing .box').length");
        assert!(boxes.as_u64() >= Some(14), "{boxes}");
        let scrolls = "const pane = document.getElementById('pane'); return pane.scrollWidth > pane.clientWidth";
        check_layout(browser, "zoom", 2.0);
        assert_eq!(browser.script(scrolls), false);

        (0..3).for_each(|_| browser.follow("Zoom in"));
        assert_eq!(browser.script(scrolls), true);
        browser.follow("Reset the zoom");
        assert_eq!(browser.script(scrolls), false);
    });
}

#[test]
fn a_line_with_udp_flows_is_not_idle() {
    let texts = "return import(`${location.origin}/graph.js`).then(({ graph }) => {
        const boxes = ['a', 'b'].map((id) => ({ id, name: id, services: [], containers: [] }));
        const arrow = (proto, open, rate) => ({
            from: 'a', to: 'b', port: 53, state: 'allowed', through: [], proto, open,
            sent_per_sec: rate, received_per_sec: rate,
        });
        return [0, 2].map((flows) => [arrow('tcp', 1, 0), arrow('udp', flows, null)])
            .map((arrows) => graph({ boxes, arrows }).lines[0].text);
    })";
    with_page("ui-udp", Cluster::of(1, 20), |lab, browser| {
        shows(lab, browser, &["hosts up"]);
        assert_eq!(browser.script(texts), json!(["idle", "2 flows"]));
    });
}

#[test]
fn all_works_by_keyboard_and_has_an_address() {
    with_page("ui-keys", Cluster::of(50, 1000), |lab, browser| {
        for (view, text) in VIEWS.into_iter().skip(1) {
            browser.tab_to(view);
            browser.press(ENTER);
            shows(lab, browser, &[text]);
            let path = browser.script("return location.pathname");
            assert_eq!(path, format!("/{}", view.to_lowercase()));
        }
        browser.tab_to("From all hosts");
        browser.press(" ");
        assert_eq!(browser.script("return location.search"), "?all=yes");

        browser.follow("Map");
        wait_for_drawing(lab, browser);
        browser.press("/team-7");
        shows(lab, browser, &["team-7/proxy → team-7/web"]);
        wait_for_drawing(lab, browser);
        browser.tab_to("team-7/web to team-7/db, port 5432");
        browser.press(ENTER);
        let details = [
            "Round trip",
            "Retransmitted",
            "Failed attempts",
            "From hosts",
            "weft why 7/1 7/3:5432",
        ];
        shows(lab, browser, &details);
        browser.tab_to("weft why");

        // The address has the view, the filter and the selection.
        browser.script("location.reload()");
        shows(lab, browser, &details);
        wait_for_drawing(lab, browser);
        browser.press(ESCAPE);
        assert!(browser.focused().starts_with("team-7/web to team-7/db"));
        assert!(!browser.text().contains("Round trip"));
        browser.script("history.back()");
        shows(lab, browser, &details);

        browser.tab_to("team-7/web, ");
        browser.press(ENTER);
        shows(lab, browser, &["Kubernetes namespace team-7", "job-142"]);
        let controls = browser.controls();
        assert!(
            controls.iter().all(|(_, name)| !name.is_empty()),
            "{controls:?}"
        );
    });
}
