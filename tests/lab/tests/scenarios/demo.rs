//! `weft demo` runs to the end, shows what it promises, and leaves nothing behind.

use std::time::{Duration, Instant};

use weft_lab::{Host, Names, run_command};

#[test]
fn the_demo_runs_to_its_end() {
    let argv = [Host::binary("weft"), "demo".to_owned(), "--json".to_owned()];
    let out = run_command(&argv, &[], &[], Duration::from_secs(180));
    assert!(out.is_ok(), "{out}");
    let figures = out.json();
    assert_eq!(figures["wire"]["readable"], 0, "{figures}");
    assert!(figures["update_requests"].as_u64() >= Some(4), "{figures}");
    assert_eq!(
        figures["leftovers"].as_array().map(Vec::len),
        Some(0),
        "{figures}"
    );
    assert_eq!(
        figures["published"].as_object().map(serde_json::Map::len),
        Some(3),
        "{figures}"
    );
}

#[test]
fn an_interrupted_demo_takes_everything_down() {
    let dir = tempfile::tempdir().unwrap();
    let names = Names::new();
    let argv = names.with(&[&Host::binary("weft"), "demo"]);
    let mut demo = weft_lab::Spawned::start(&argv, &[], &dir.path().join("demo"));
    demo.wait_for("weft up --join", Duration::from_secs(60));
    let pid = demo.pid();
    demo.signal(nix::sys::signal::Signal::SIGINT);
    assert_ne!(
        demo.wait(Duration::from_secs(60)),
        0,
        "an interrupted demo is no success"
    );
    // Namespaces of its hosts and of their daemons, including one that was still starting.
    assert_eq!(names.list(), Vec::<String>::new(), "left behind");
    assert!(
        !std::env::temp_dir()
            .join(format!("weft-demo-{pid}"))
            .exists()
    );
}

#[test]
fn a_kept_demo_has_traffic_for_the_map() {
    let dir = tempfile::tempdir().unwrap();
    let weft = Host::binary("weft");
    let argv = [&weft, "demo", "--keep"].map(str::to_owned);
    let mut demo = weft_lab::Spawned::start(&argv, &[], &dir.path().join("demo"));
    demo.wait_for("weft flows --cluster", Duration::from_secs(180));
    let output = demo.stdout();
    let mut words = output.split_whitespace();
    let setting = words
        .find(|word| word.starts_with("WEFT_RUN_DIR="))
        .unwrap();

    let flows = ["env", setting, &weft, "flows", "--cluster", "--json"].map(str::to_owned);
    let expected = [
        "clients:outside clients > project:store/frontend 80/tcp allowed",
        "project:store/frontend > project:store/api 8080/tcp allowed",
        "project:store/api > project:store/db 5432/tcp allowed",
        "project:store/api > target:payments 80/tcp allowed",
        "project:reports/export > project:store/db 5432/tcp refused",
    ];
    let end = Instant::now() + Duration::from_secs(30);
    let mut arrows = Vec::new();
    let is_complete =
        |arrows: &[String]| expected.iter().all(|one| arrows.iter().any(|a| a == one));
    while !is_complete(&arrows) && Instant::now() < end {
        arrows = crate::map::arrows(&run_command(&flows, &[], &[], Duration::from_secs(30)).json());
    }

    demo.signal(nix::sys::signal::Signal::SIGINT);
    assert_eq!(demo.wait(Duration::from_secs(60)), 0);
    assert!(is_complete(&arrows), "{arrows:#?}");
    assert!(demo.stdout().contains("everything is removed"));
}
