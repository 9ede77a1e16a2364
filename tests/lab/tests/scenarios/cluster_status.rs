//! `weft status --cluster` and `weft doctor --cluster`.

use serde_json::{Value, json};
use weft_lab::{Host, Lab};

/// Returns the name and the state of each host, in the order of the output.
pub(crate) fn states(host: &Host) -> Value {
    let rows = host.paste("weft status --cluster --json").json();
    rows.as_array()
        .unwrap()
        .iter()
        .map(|row| json!([row["name"], row["state"]]))
        .collect()
}

#[test]
fn one_host_shows_the_warnings_of_all_and_the_worst_first() {
    let lab = Lab::new("cluster-status");
    let [h1, h2] = lab.pair();
    lab.wait("all are well", 40, || {
        h1.paste("weft doctor --cluster").is_ok()
    });

    // These warnings need several answers.
    let labels: Vec<_> = (0..8).map(|n| format!("--label=weft.typo{n}=x")).collect();
    let _web = h2.serve_with(
        "web",
        &labels.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    let mut row = Value::Null;
    lab.wait("h1 shows the warnings of h2", 30, || {
        row = h1.paste("weft status --cluster --json").json()[0].take();
        !row["warnings"][7].is_null() && row["warnings"] == h2.status()["warning_details"]
    });
    assert_eq!(row["version"], h2.status()["version"]);
    assert_eq!(row["warnings"][0]["severity"], "warning");
    assert_eq!(
        row["warnings"][0]["subject"],
        json!({"kind": "container", "name": "web"})
    );
    let found = lab.wait_for("h2 answers in time", 30, || {
        Some(h1.paste("weft doctor --cluster")).filter(|out| out.stdout.contains("on h2 (label"))
    });
    assert!(
        found.stdout.contains("warning on h2 (label-ignored)"),
        "{found}"
    );
    assert!(
        found
            .stdout
            .contains("To check the others: weft --on h2 doctor"),
        "{found}"
    );
    found.fails_with(1);

    h2.isolate();
    let first = states(&h1)[0].take();
    assert!(
        [json!(["h2", "no-answer"]), json!(["h2", "down"])].contains(&first),
        "{first}"
    );
}

#[test]
fn note_of_another_host_is_no_failure() {
    let lab = Lab::new("cluster-note");
    let [h1, h2] = lab.pair();
    h2.paste("weft node drain").ok();
    lab.wait("the note is the only finding", 40, || {
        let found = h1.paste("weft doctor --cluster");
        found.is_ok() && found.stdout.contains("note on h2")
    });
}
