//! The map of a real cluster in the browser.

use std::time::{Duration, Instant};

use weft_lab::{Container, Host, Lab};

use super::super::Ui;
use super::super::browser::Browser;
use super::shows;
use crate::map::{project, requests};

fn command(browser: &Browser, start: &str) -> String {
    let script = format!(
        "return [...document.querySelectorAll('#details .command')]
            .map((one) => one.dataset.copy).find((text) => text.startsWith('{start}'))"
    );
    browser.script(&script).as_str().unwrap().to_owned()
}

#[test]
fn the_map_shows_a_connection_and_a_refused_one_between_two_other_hosts() {
    let lab = Lab::new("ui-map");
    let [h1, h2, h3] = lab.trio();
    let [web, job] = ["web", "job"].map(|name| h2.serve_with(name, &["--label", &project("shop")]));
    let _db = h3.serve_with("db", &["--label", &project("<b>data</b>")]);
    h1.weft(&["policy", "allow", "web", "db:80"]).ok();
    h1.weft(&["policy", "enforce", "default"]).ok();
    let _requests = [&web, &job].map(|client| requests(client, &h2, "db"));

    let ui = Ui::start(&h1);
    let browser = Browser::open(&h1);
    browser.go(&ui.address.replace("/#", "/map#"));
    let [allowed, refused] =
        ["web", "job"].map(|name| format!("shop/{name} to <b>data</b>/db, port 80"));
    browser.follow(&allowed);
    let details = [
        "Allowed: port 80",
        "From hosts\nh2",
        "To hosts\nh3",
        "iB/s",
        " ms",
        "Retransmitted",
        "Rule\nshop/web db@default:80",
    ];
    shows(&lab, &browser, &details);
    h1.paste(&command(&browser, "weft why")).ok();

    browser.follow(&format!("{refused}, refused"));
    shows(&lab, &browser, &["Refused: port 80", "enforces its policy"]);
    let why = command(&browser, "weft why");
    h1.paste(&why).fails_with(1);
    h1.paste(&command(&browser, "weft policy allow")).ok();
    shows(&lab, &browser, &["Allowed: port 80", "Rule\nshop/job db,"]);
    lab.wait("the rule works", 20, || h1.paste(&why).is_ok());

    browser.follow("Policy");
    shows(&lab, &browser, &["shop/job", "db@default:80", "enforce"]);
    browser.follow("Map");
    h3.isolate();
    shows(&lab, &browser, &["Connections of h3 may be missing"]);
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

/// Returns the processor time of a process and all its threads.
fn processor_time(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let (_, fields) = stat.rsplit_once(") ").unwrap();
    // `utime` and `stime` (proc_pid_stat(5)), in hundredths of a second.
    let ticks = fields.split(' ').skip(11).take(2);
    Duration::from_millis(ticks.map(|ticks| ticks.parse::<u64>().unwrap() * 10).sum())
}

fn percent_used(pids: &[u32]) -> Vec<String> {
    let before = Vec::from_iter(pids.iter().map(|pid| processor_time(*pid)));
    let start = Instant::now();
    std::thread::sleep(Duration::from_secs(20));
    let used = pids
        .iter()
        .zip(before)
        .map(|(pid, before)| processor_time(*pid) - before);
    Vec::from_iter(
        used.map(|used| format!("{:.1}", 100.0 * used.div_duration_f64(start.elapsed()))),
    )
}

/// Three hosts with 13 containers each. Ten of them hold 20 connections to the next host, and one
/// makes short requests.
#[test]
#[ignore = "a measurement"]
fn measure_first_picture_and_processor_use() {
    let lab = Lab::new("ui-measure");
    let hosts = lab.trio();
    let tool = Host::binary("lab-tool");
    let servers = hosts.each_ref().map(|host| {
        let keeper = Container::start(
            host,
            &format!("db-{}", host.name()),
            &[],
            &[&tool, "keep", "80"],
        );
        (keeper, host.serve(&format!("web-{}", host.name()), &[]))
    });
    let mut clients = Vec::new();
    for (host, (keeper, web)) in hosts.iter().zip(servers.iter().cycle().skip(1)) {
        let flags = ["--label", &project(host.name())];
        for number in 0..=10 {
            let client = host.serve_with(&format!("app-{}-{number}", host.name()), &flags);
            let crowd = ["crowd", &format!("{}:80", keeper.ip()), "20"];
            let load = match number {
                0 => requests(&client, host, web.name()),
                _ => client.spawn_tool(host, &format!("crowd-{number}"), &crowd),
            };
            clients.push((load, client));
        }
    }

    let ui = Ui::start(&hosts[0]);
    let mut pids = Vec::from_iter(hosts.iter().map(Host::daemon_pid));
    pids.push(ui.command.pid());
    println!("percent of a processor for the daemons of h1, h2, h3 and for weft ui on h1");
    println!("page closed: {:?}", percent_used(&pids));

    let browser = Browser::open(&hosts[0]);
    let observer = "new MutationObserver(() => {
        if (document.querySelector('#drawing .label')) window.drawnAt ??= performance.now();
    }).observe(document, { childList: true, subtree: true })";
    let source = serde_json::json!({"source": observer});
    browser.devtools("Page.addScriptToEvaluateOnNewDocument", &source);
    // A new browser is busy with its own start.
    browser.go(&ui.address.replace("/#", "/events#"));
    shows(&lab, &browser, &["live"]);
    browser.go(&ui.address.replace("/#", "/map#"));
    let drawn_at = || browser.script("return window.drawnAt ?? null").as_f64();
    lab.wait("it is drawn", 30, || drawn_at().is_some());
    println!("first picture with arrows: {:.0} ms", drawn_at().unwrap());
    println!("map open: {:?}", percent_used(&pids));
}
