//! A host that is off: the others still list it and its containers.

use weft_lab::{Lab, assert_no_warning};

#[test]
fn a_host_that_is_down_is_shown_with_its_containers_and_backends() {
    let lab = Lab::profiled("lost");
    let [h1, h2] = lab.pair();
    let _here = h1.serve("here", &["web"]);
    let there = h2.serve("there", &["web"]);
    h1.weft(&["service", "create", "web", "--port", "80"]).ok();
    lab.wait("both backends are known", 10, || {
        let row = h1.weft(&["service", "inspect", "web", "--json"]).json();
        row["states"].as_array().map(Vec::len) == Some(2)
    });
    assert_no_warning(&h1.status());
    h2.isolate();
    let mut warning = serde_json::Value::Null;
    lab.wait("status warns, with the time", 30, || {
        warning = h1.status()["warning_details"][0].clone();
        warning["code"] == "host-down" && warning["fields"]["since"].is_string()
    });
    let text = warning["text"].as_str().unwrap();
    assert!(text.starts_with("h2 is down (since 20"), "{text}");
    assert!(text.contains("1 container"), "{text}");

    let rows = h1.weft(&["ps", "--json"]).json();
    let mut rows = rows.as_array().unwrap().iter();
    let row = rows
        .find(|row| row["ip"] == there.ip().to_string())
        .unwrap();
    assert_eq!((&row["lost"], &row["node"]), (&true.into(), &"h2".into()));
    assert!(row["lost_for_secs"].is_u64(), "{row}");
    let table = h1.weft(&["ps"]).ok();
    assert!(table.contains("lost for "), "{table}");

    let row = h1.weft(&["service", "inspect", "web", "--json"]).json();
    assert_eq!(row["backends"].as_array().unwrap().len(), 1, "{row}");
    let states = row["states"].as_array().unwrap();
    let lost = states.iter().find(|state| state["lost"] == true).unwrap();
    // A command of an earlier release can read the response, too.
    assert_eq!(
        (&lost["name"], &lost["state"]),
        (&"there".into(), &"failing".into())
    );
    let text = h1.weft(&["service", "inspect", "web"]).ok();
    assert!(text.contains("there on h2: lost for "), "{text}");
    assert!(h1.weft(&["service", "ls"]).ok().contains("1 (1 lost)"));

    for (from, to) in [
        ("h1", "h2"),
        ("h2", "h1"),
        ("here", "there"),
        ("here", "h2:80"),
    ] {
        let out = h1.weft(&["why", from, to, "--json"]);
        let why: serde_json::Value = serde_json::from_str(&out.stdout).unwrap();
        assert_eq!(why["fault"], "host-down", "{from} {to}: {why:#}");
        assert!(why["since"].is_u64(), "{why:#}");
    }
}
