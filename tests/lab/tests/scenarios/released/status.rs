//! `weft status --cluster` and the map beside an earlier release.

use serde_json::json;
use weft_lab::{Lab, Release};

use crate::cluster_status::states;

#[test]
fn an_older_host_is_shown_as_too_old() {
    let lab = Lab::new("older-status");
    let hosts = lab.two();
    hosts[1].install(Release::Fifth);
    lab.cluster(&hosts);

    let states = states(&hosts[0]);
    assert!(
        states
            .as_array()
            .unwrap()
            .contains(&json!(["h2", "too-old"])),
        "{states}"
    );

    let missing = &crate::map::map(&hosts[0])["missing"];
    assert!(
        missing["h2"].as_str().unwrap().contains("older weft"),
        "{missing}"
    );
}
