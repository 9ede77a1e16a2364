//! Copies of a host's disk: refused on another machine, and detected by the other hosts if the
//! machines can't be told apart.

use std::fs;

use weft_lab::{Host, Lab, Names};

/// Codes of the warnings about a node that runs twice.
fn copies(host: &Host) -> Vec<String> {
    let status = host.status();
    let warnings = status["warning_details"].as_array().cloned();
    let codes = warnings.unwrap_or_default().into_iter();
    let codes = codes.filter_map(|warning| Some(warning["code"].as_str()?.to_owned()));
    codes.filter(|code| code.starts_with("clone-")).collect()
}

/// Copies the state directory of a host that is off.
fn copy_disk(from: &Host, to: &Host) {
    let [from_dir, to_dir] = [from, to].map(Host::state_dir);
    let dirs = [from_dir.to_str().unwrap(), to_dir.to_str().unwrap()];
    to.run(&["cp", "-a", dirs[0], dirs[1]]).ok();
}

#[test]
fn a_disk_that_was_copied_to_another_machine_is_refused() {
    let lab = Lab::new("copied");
    let [h1, h2] = lab.two();
    h1.up(&[]);
    h1.kill9();
    copy_disk(&h1, &h2);
    let id = h2.dir().join("machine-id");
    fs::write(&id, "0123456789abcdef0123456789abcdef\n").unwrap();
    // Applies only to the command that is refused.
    let other_machine = "mount --bind \"$0\" /etc/machine-id && exec \"$@\"";
    let weft = h2.program("weft");
    let sh = [
        "unshare",
        "--mount",
        "sh",
        "-c",
        other_machine,
        id.to_str().unwrap(),
    ];
    let refused = h2.run(&[&sh[..], &[&weft, "up"]].concat()).fails_with(1);
    assert!(refused.contains("copied from another machine"), "{refused}");
    assert!(refused.contains("weft up --rebind"), "{refused}");
    h1.up(&[]);
}

#[test]
fn a_cloned_host_is_reported_until_one_copy_is_reset() {
    let lab = Lab::new("twice");
    let [h1, h2] = lab.two();
    let h3 = lab.host("h3", &lab.subnet("c"));
    [&h1, &h3].iter().for_each(|host| host.own_clock());
    lab.cluster(&[h1.clone(), h2.clone()]);
    h1.kill9();
    // Their next starts get the same number, as when both start in the same second.
    [&h1, &h3].iter().for_each(|host| host.set_clock(-1000));
    copy_disk(&h1, &h3);
    h1.up(&[]);
    // Both run on this machine, so they can't be told apart. Their namespaces have the same name.
    let (names, weft) = (Names::new(), h3.program("weft"));
    let run = |args: &[&str]| {
        let command = names.with(&[&[weft.as_str()], args].concat());
        let command: Vec<&str> = command.iter().map(String::as_str).collect();
        h3.run(&command).ok()
    };
    run(&["up", "--name", h1.name(), "--esp", "never"]);
    lab.wait("the other host notices that one runs twice", 90, || {
        !copies(&h2).is_empty()
    });
    lab.wait("and so does one of them", 90, || {
        !copies(&h1).is_empty() || !copies(&h3).is_empty()
    });
    let output = h2.weft(&["status"]).ok();
    assert!(output.contains("weft reset"), "{output}");

    let pid = h3.daemon_pid().to_string();
    let reset = h3.run(&["nsenter", "--mount", "--target", &pid, &weft, "reset"]);
    assert!(reset.stderr.contains("remains a member"), "{reset}");
    reset.ok();
    h1.weft(&["restart"]).ok();
    h3.join(&h2);
    lab.wait_members(&[h1, h2, h3]);
}
