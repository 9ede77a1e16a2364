//! The page while an application fails, and while the page's own data is old.

use nix::sys::signal::Signal;
use weft_lab::{Lab, signal};

use super::super::Ui;
use super::super::browser::Browser;
use super::shows;
use crate::engines::projects::failures::{FAILURES, Shop};

#[test]
fn all_six_views_name_twenty_failures_and_their_repair() {
    let mut shop = Shop::start("ui-failures");
    let ui = Ui::start(shop.operator());
    let browser = Browser::open(shop.operator());
    browser.go(&ui.address);
    shows(shop.lab(), &browser, &["No host has a warning", "shop/db"]);
    for failure in &FAILURES {
        shop.suffer(failure, Some(&|| browser.text()));
    }
}

#[test]
fn map_gives_the_cause_of_a_failing_arrow_that_stays_selected() {
    let shop = Shop::start("ui-causes");
    let ui = Ui::start(shop.operator());
    let browser = Browser::open(shop.operator());
    browser.go(&ui.address.replace("/#", "/map#"));
    browser.follow("shop/client to shop/db, port 80");
    let works = ["Allowed: port 80"];
    shows(shop.lab(), &browser, &works);

    for (cause, repair, says) in [
        (
            "docker kill",
            "docker start",
            "shop-db-1 on h1: it was killed",
        ),
        (
            "docker pause",
            "docker unpause",
            "shop-db-1 on h1: it is paused",
        ),
        (
            "mode port shop-db-1; docker restart",
            "mode fine shop-db-1; docker restart",
            "no program listens on port 80/tcp, only on 81",
        ),
    ] {
        shop.on_h1(&format!("{cause} shop-db-1"));
        shows(shop.lab(), &browser, &["Failing: port 80", says]);
        shop.on_h1(&format!("{repair} shop-db-1"));
        shows(shop.lab(), &browser, &works);
    }

    let sender = "while sleep 1; do lab-tool ask udp $(nslookup -type=a db | awk '/^Address: /{print $2}'):53; done";
    shop.on_h1(&format!("weft policy watch $(weft network ls | grep -o 'shop-default[^ ]*'); cat >send <<'END'\n{sender}\nEND\n docker cp send shop-web-1:/; docker exec -d shop-web-1 sh /send"));
    browser.follow("← All connections");
    browser.follow("shop/web to shop/db, port 53/udp");
    shows(shop.lab(), &browser, &["no program listens on port 53/udp"]);

    browser.follow("← All connections");
    browser.press("/53/udp");
    shop.lab().wait("the filter finds the port", 15, || {
        let text = browser.text();
        text.contains("shop/web → shop/db") && !text.contains("→ shop/api")
    });
}

#[test]
fn page_is_old_while_the_daemon_or_its_server_hangs() {
    let lab = Lab::new("ui-old");
    let [h1, h2] = lab.pair();
    let ui = Ui::start(&h1);
    let browser = Browser::open(&h1);
    browser.go(&ui.address);
    let live = ["live from h1", "No host has a warning"];
    shows(&lab, &browser, &live);

    for pid in [ui.command.pid(), h1.daemon_pid()] {
        signal(pid, Signal::SIGSTOP);
        let is_old = lab.becomes_true(15, || {
            let text = browser.text();
            text.contains("present state is unknown")
                && !live.iter().any(|good| text.contains(good))
        });
        let text = browser.text();
        signal(pid, Signal::SIGCONT);
        assert!(is_old, "{text}");
        shows(&lab, &browser, &live);
    }

    h2.weft(&["node", "drain"]).ok();
    browser.follow("Events");
    let toggle = "document.querySelector('[data-toggle]').click()";
    shows(&lab, &browser, &["From all hosts"]);
    browser.script(toggle);
    shows(&lab, &browser, &["h2 is drained"]);
    browser.script(toggle);
    lab.wait("only this host's are left", 15, || {
        !browser.text().contains("h2 is drained")
    });
}

#[test]
fn page_is_old_while_its_ssh_connection_stalls() {
    let lab = Lab::new("ui-stall");
    let [laptop, h1] = super::super::laptop_and_server(&lab);
    let weft = weft_lab::Host::binary("weft");
    h1.sh(&format!(
        "install {weft} /usr/local/bin/weft && weft up --esp never"
    ))
    .ok();
    let at = h1.host().v4();
    laptop
        .sh(&format!(
            "{weft} ui --on root@{at} >/tmp/said 2>&1 </dev/null &"
        ))
        .ok();
    let address = || {
        laptop
            .sh("grep -o 'http://[^[:space:]]*' /tmp/said || true")
            .ok()
    };
    lab.wait("it prints an address", 30, || !address().is_empty());

    let browser = Browser::open(laptop.host());
    browser.go(&address());
    shows(&lab, &browser, &["live from h1"]);
    h1.host().isolate();
    shows(&lab, &browser, &["No answer for 10 s", "Last update"]);
    h1.host().reconnect();
    shows(&lab, &browser, &["live from h1"]);
}
