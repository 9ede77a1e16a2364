//! Runs the commands of docs/tutorial.md, and compares their output with the page.
//!
//! A `sh` block runs on the hosts that its first line names. If a `text` block follows, the
//! commands are repeated until they print that text, because changes reach other hosts a moment
//! later.

use std::time::Duration;

use weft_lab::{Host, Lab, run_command};

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
/// Heading of the first section that runs. The one before installs programs, which all hosts of the
/// lab share.
const FIRST_SECTION: &str = "## 2. Create the cluster";

struct Step<'a> {
    hosts: Vec<&'a str>,
    script: &'a str,
    output: Option<&'a str>,
}

fn steps(text: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step> = Vec::new();
    for block in text.split("```").skip(1).step_by(2) {
        if let Some(output) = block.strip_prefix("text\n") {
            steps.last_mut().unwrap().output = Some(output);
            continue;
        }
        let block = block
            .strip_prefix("sh\n# on ")
            .unwrap_or_else(|| panic!("this block names no host: {block}"));
        let (hosts, script) = block.split_once('\n').unwrap();
        steps.push(Step {
            hosts: hosts.split(", ").collect(),
            script,
            output: None,
        });
    }
    steps
}

/// Installs the packages of the page's `apt-get` command that this machine lacks, without starting
/// their services.
fn install_packages(text: &str) {
    let (_, rest) = text.split_once("apt-get install ").unwrap();
    let packages = rest.lines().next().unwrap().split(' ');
    let mut command = vec![format!("{REPOSITORY}/packaging/need")];
    command.extend(packages.map(|name| format!("{name}:{name}")));
    run_command(&command, &[], &[], Duration::from_secs(900)).ok();
}

/// Compares two lines word by word. Numbers and addresses may differ, and `...` stands for the rest
/// of a line.
fn line_matches(expected: &str, actual: &str) -> bool {
    let is_number = |word: &str| word.starts_with(|c: char| c.is_ascii_digit());
    let mut actual = actual.split_whitespace();
    for word in expected.split_whitespace() {
        if word == "..." {
            return true;
        }
        let is_equal = |other| other == word || (is_number(other) && is_number(word));
        if !actual.next().is_some_and(is_equal) {
            return false;
        }
    }
    actual.next().is_none()
}

/// Whether both texts have the same lines, in any order and number.
fn output_matches(expected: &str, actual: &str) -> bool {
    let is_printed = |expected| actual.lines().any(|line| line_matches(expected, line));
    let is_expected = |actual| expected.lines().any(|line| line_matches(line, actual));
    expected.lines().all(is_printed) && actual.lines().all(is_expected)
}

#[track_caller]
fn wait_for_output(lab: &Lab, host: &Host, script: &str, expected: &str) {
    let mut actual = String::new();
    let matches = lab.becomes_true(30, || {
        let out = host.paste(script);
        actual = out.stdout + &out.stderr;
        output_matches(expected, &actual)
    });
    assert!(
        matches,
        "on {}:\n{script}--- expected\n{expected}--- printed\n{actual}",
        host.name()
    );
}

#[test]
fn commands_of_the_tutorial_print_what_it_shows() {
    let page = std::fs::read_to_string(format!("{REPOSITORY}/docs/tutorial.md")).unwrap();
    let (installation, sections) = page.split_once(FIRST_SECTION).unwrap();
    install_packages(installation);
    let lab = Lab::new("tutorial");
    let subnet = lab.subnet("a");
    let hosts = ["host1", "host2", "host3"].map(|name| lab.host(name, &subnet));
    for host in &hosts {
        // As in all scenarios: ESP depends on the kernel and its speed.
        host.set_env("WEFT_ESP", "never");
    }
    let mut token = String::new();
    for step in steps(sections) {
        let script = step.script.replace("TOKEN", &token);
        for name in step.hosts {
            let host = hosts.iter().find(|host| host.name() == name).unwrap();
            if let Some(expected) = step.output {
                wait_for_output(&lab, host, &script, expected);
                continue;
            }
            let printed = host.paste(&script).ok();
            if let Some(new) = printed.lines().find(|line| line.starts_with("weft1_")) {
                new.clone_into(&mut token);
            }
        }
    }
    for host in &hosts {
        let link = host.netns().ip(&["link", "show", "weft0"]);
        assert!(!link.is_ok(), "weft still runs on {}", host.name());
    }
}
