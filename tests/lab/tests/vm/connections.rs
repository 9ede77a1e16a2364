//! A full conntrack table. The kernel has one limit for all namespaces, so this test needs its own
//! kernel.

use std::fs;

use serde_json::Value;
use weft_lab::Lab;

use crate::pair::{containers, hosts};

/// The kernel's previous limit.
pub(crate) struct Limit(String);

const LIMIT: &str = "/proc/sys/net/netfilter/nf_conntrack_max";

impl Limit {
    pub(crate) fn lower() -> Self {
        let before = fs::read_to_string(LIMIT).unwrap();
        fs::write(LIMIT, "1").unwrap();
        Self(before)
    }
}

impl Drop for Limit {
    fn drop(&mut self) {
        let _ = fs::write(LIMIT, &self.0);
    }
}

#[test]
fn a_full_conntrack_table_is_reported_as_the_cause() {
    let lab = Lab::new("vmfull");
    let hosts = hosts(&lab, [&[], &[]]);
    let _pair = containers(&lab, &hosts);
    let ask = || -> Value {
        let out = hosts[0].weft(&["why", "a", "b", "--json"]);
        serde_json::from_str(&out.stdout).unwrap_or_else(|error| panic!("{error}: {out}"))
    };
    lab.wait("it works", 60, || ask()["works"] == true);
    let full = Limit::lower();
    let mut output = Value::Null;
    lab.wait("the table is named", 60, || {
        output = ask();
        output["fault"] == "connection-table-full"
    });
    let repair = output["repair"].as_str().unwrap();
    assert!(repair.starts_with("sysctl -w net.netfilter.nf_conntrack_max="));
    drop(full);
    lab.wait("it works again", 60, || ask()["works"] == true);
}
