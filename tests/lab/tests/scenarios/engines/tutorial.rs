//! Runs the commands of docs/tutorial.md on a laptop with servers in three clouds, and compares
//! their output with the page.
//!
//! A `sh` block runs on the laptop. Another block is a file, whose path is the code span at the end
//! of the text above it. A `text` block is the output of the commands before it.

use std::time::Duration;

use weft_lab::{Host, Lab, Out, Server, run_command};

use crate::clouds::PRIVATE;
use crate::servers::{Laptop, TRACES};

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
/// Heading of the first section that runs. The one before builds weft.
const FIRST_SECTION: &str = "## 2. ";

enum Step<'a> {
    File {
        path: &'a str,
        text: &'a str,
    },
    Run {
        script: &'a str,
        output: Option<&'a str>,
    },
}

fn steps(page: &str) -> Vec<Step<'_>> {
    let parts = Vec::from_iter(page.split("```"));
    let mut steps = Vec::new();
    for pair in parts.chunks_exact(2) {
        let (language, text) = pair[1].split_once('\n').unwrap();
        match (language, steps.last_mut()) {
            ("sh", _) => steps.push(Step::Run {
                script: text,
                output: None,
            }),
            ("text", Some(Step::Run { output, .. })) => *output = Some(text),
            ("text", _) => panic!("this output follows no command: {text}"),
            _ => {
                let path = pair[0].rsplit('`').nth(1).expect("a path above the file");
                steps.push(Step::File { path, text });
            }
        }
    }
    steps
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

/// Stands in for the registry: the images have Debian's builds of the real programs.
fn add_images(server: &Server) {
    server.has_image("busybox", "unused", 80);

    let host = server.host();
    let archive = host.dir().join("redis.tar").display().to_string();
    let pack =
        r#"tar -chf "$0" /usr/bin/redis-server $(ldd /usr/bin/redis-server | grep -o '/[^ ]*')"#;
    host.run(&["sh", "-ec", pack, &archive]).ok();
    // As in the official image, the server accepts clients from the network.
    let command = r#"CMD ["/usr/bin/redis-server", "--protected-mode", "no", "--dir", "/data"]"#;
    let import = ["docker", "import", "--change", command, "-", "redis:7"];
    server
        .run_with(&import, &std::fs::read(archive).unwrap())
        .ok();
}

/// Runs a script with the directory and the variable that an earlier script has set.
fn paste(laptop: &Laptop, script: &str) -> Out {
    let variable = r#"trap 'echo "$HOSTS" >~/.hosts; pwd >~/.pwd' EXIT; HOSTS=$(cat ~/.hosts 2>/dev/null || :)"#;
    laptop.0.sh(&format!(
        "cd $(cat ~/.pwd 2>/dev/null); {variable}; exec 2>&1\n{script}"
    ))
}

fn expect_output(lab: &Lab, laptop: &Laptop, script: &str, expected: &str) {
    let mut actual = String::new();
    let mut attempt = || {
        actual = paste(laptop, script).stdout;
        output_matches(expected, &actual)
    };
    // A change reaches other hosts a moment later, so commands that only read are repeated.
    let matches = match script.contains(" up ") || script.contains(" deploy") {
        true => attempt(),
        false => lab.becomes_true(30, attempt),
    };
    assert!(
        matches,
        "{script}--- expected\n{expected}--- printed\n{actual}"
    );
    println!("{script}{actual}");
}

/// Leaves `weft ui` running, as its user does, and fetches the page at the printed address.
fn open_page(lab: &Lab, laptop: &Laptop, script: &str) {
    paste(
        laptop,
        &format!("{} >ui.log 2>&1 </dev/null &", script.trim()),
    )
    .ok();
    let fetch = "cat ui.log; curl -fsS -m 3 $(grep -o 'http://127.0.0.1:[0-9]*/' ui.log)";
    let mut printed = String::new();
    let has_page = lab.becomes_true(30, || {
        printed = paste(laptop, fetch).stdout;
        printed.contains("<title>")
    });
    let login = "ps -ef; timeout 20 ssh -v root@host1 'ss -tanp; systemctl --failed'";
    assert!(has_page, "{printed}{}", paste(laptop, login));
}

#[test]
fn commands_of_the_tutorial_print_what_it_shows() {
    let need = [
        format!("{REPOSITORY}/packaging/need"),
        "redis-server:redis-server".to_owned(),
    ];
    run_command(&need, &[], &[], Duration::from_secs(900)).ok();

    let lab = Lab::new("tutorial");
    let subnet = lab.subnet("a");
    let laptop = Laptop::with_docker(&lab.host("laptop", &lab.subnet("home")));
    add_images(&laptop.0);
    laptop
        .0
        .run(&["ln", "-sf", &Host::binary("weft"), "/usr/local/bin/weft"])
        .ok();
    let mut servers = ["host1", "host2", "host3"].map(|name| {
        let cloud = lab.cloud(&format!("c-{name}"), &subnet, PRIVATE);
        let server = Server::with_docker(&cloud.host(&lab, name));
        // As in all scenarios: ESP depends on the kernel and its speed.
        server.write("/etc/weft/weft.toml", "esp = \"never\"\n");
        laptop.may_enter(&server, "root");
        let address = cloud.public(server.host());
        laptop
            .0
            .sh(&format!(
                "echo {address} {name} >>/etc/hosts; ssh root@{name} true"
            ))
            .ok();
        server
    });

    let page = std::fs::read_to_string(format!("{REPOSITORY}/docs/tutorial.md")).unwrap();
    let (_, sections) = page.split_once(FIRST_SECTION).unwrap();
    for step in steps(sections) {
        match step {
            Step::File { path, text } => laptop.0.write(&format!("/root/{path}"), text),
            Step::Run {
                script,
                output: Some(output),
            } => expect_output(&lab, &laptop, script, output),
            Step::Run { script, .. } if script.starts_with("weft ui ") => {
                open_page(&lab, &laptop, script)
            }
            Step::Run { script, .. } if script.contains(" reboot") => {
                // A connection may end before its command does.
                paste(&laptop, &format!("set +e\n{script}"));
                servers.iter_mut().for_each(Server::complete_reboot);
            }
            Step::Run { script, .. } => println!("{script}{}", paste(&laptop, script).ok()),
        }
    }

    for server in &servers {
        assert_eq!(server.sh(TRACES).ok(), "");
        assert_eq!(server.sh("docker ps -aq; docker volume ls -q").ok(), "");
    }
}
