//! Bandwidth limits with the kernel modules of a distribution. The module `ifb` is used by no other
//! scenario.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use weft_lab::{Container, Lab};

use crate::pair::hosts;

/// File of the module in the guest.
fn module() -> PathBuf {
    let version = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let modules = PathBuf::from("/lib/modules").join(version.trim());
    modules.join("kernel/drivers/net/ifb.ko")
}

#[test]
fn a_container_starts_only_if_the_kernel_can_limit_it() {
    let lab = Lab::new("vmlimits");
    let [h1, h2] = hosts(&lab, [&[], &[]]);
    let hidden = PathBuf::from("/ifb.ko");
    fs::rename(module(), &hidden).unwrap();
    let limited = |flag| h1.weft(&["run", flag, "1mbit", "--", "id"]);
    limited("--limit-ingress").ok();
    let error = limited("--limit-egress").fails_with(1);
    assert!(error.contains("no module ifb"), "{error}");
    let left = h1.weft(&["ps", "--local", "--json"]).json();
    assert_eq!(left.as_array().unwrap().len(), 1, "only the host: {left}");

    fs::rename(&hidden, module()).unwrap();
    let a = Container::drain(&h1, "a", &["--limit-egress", "1mbit"]);
    let b = Container::drain(&h2, "b", &[]);
    let to = b.ip().to_string();
    lab.wait("containers talk", 30, || a.pings(&to));
    let begin = Instant::now();
    a.uploads(b.ip(), 1);
    assert!(begin.elapsed() > Duration::from_secs(8));
}
