//! Commands that need root, with a socket that plays the daemon's part.

// Helpers may panic as tests do; clippy exempts only `#[test]` functions.
#![allow(clippy::unwrap_used)]

mod daemon;
mod host;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use weft_core::crypto::Random;
use weft_core::identity::Identity;
use weft_core::token::{Token, TokenBody};
use weft_model::ClusterId;

use host::{Host, one_line, stdout, succeeds};

#[test]
fn without_a_daemon_run_and_exec_say_what_to_do() {
    let host = Host::new();
    host.misses_its_daemon("run -- true");
    host.misses_its_daemon("exec -- true");
}

#[test]
fn down_with_nothing_there_succeeds_and_says_so() {
    let host = Host::new();
    assert!(succeeds(&host.weft(&["down"])).contains("nothing to remove"));
}

#[test]
fn what_does_not_run_can_t_be_restarted() {
    let host = Host::new();
    let text = one_line(&host.weft(&["restart"]), 1);
    assert!(
        text.contains("not running") && text.contains("weft up"),
        "{text}"
    );
}

#[test]
fn what_is_up_stays_up() {
    let host = Host::new();
    let _daemon = host.daemon();
    let text = succeeds(&host.weft(&["up"]));
    assert!(
        text.contains("already up") && text.contains("0123456789ab"),
        "{text}"
    );
    let json: Value = serde_json::from_str(&succeeds(&host.weft(&["up", "--json"]))).unwrap();
    assert_eq!(json["cluster"], "0123456789ab");
    // Joining again where it is: what provisioning tools do on every run.
    let mine = token_for([0x01, 0x23, 0x45, 0x67, 0x89, 0xab]);
    let text = succeeds(&host.weft(&["up", "--join", &mine]));
    assert!(text.contains("already up"), "{text}");
    let other = token_for([0xff; 6]);
    let text = one_line(&host.weft(&["up", "--join", &other]), 1);
    assert!(
        text.contains("ffffffffffff") && text.contains("weft reset"),
        "{text}"
    );
    assert!(!text.contains(&other), "{text}");
    let text = one_line(&host.weft(&["up", "--join", "weft1_x"]), 1);
    assert!(
        text.contains("missing or wrong letters") && !text.contains("weft1_x"),
        "{text}"
    );
}

#[test]
fn an_invitation_is_read_as_people_paste_and_save_it() {
    let host = Host::new();
    let _daemon = host.daemon();
    let mine = token_for([0x01, 0x23, 0x45, 0x67, 0x89, 0xab]);
    let (head, tail) = mine.split_at(70);
    for words in [
        vec!["up", mine.as_str()],
        vec!["up", "--join", head, tail],
        vec!["up", "--join", &format!("weft up --join {head}\n> {tail}")],
    ] {
        assert!(succeeds(&host.weft(&words)).contains("already up"));
    }
    // As PowerShell's `>` saves it.
    let text = format!("\u{feff}{{\r\n  \"token\": \"{mine}\"\r\n}}\r\n");
    let file = host.path("token.json");
    let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(&file, bytes).unwrap();
    let from = format!("@{}", file.display());
    assert!(succeeds(&host.weft(&["up", "--join", &from])).contains("already up"));
    let twice = format!("{mine} {}", token_for([0xff; 6]));
    let text = one_line(&host.weft(&["up", "--join", &twice]), 1);
    assert!(text.contains("2 different invitations"), "{text}");
}

fn token_for(cluster: [u8; 6]) -> String {
    let mut random = Random::from_seed([1; 32]);
    let identity = Identity::generate(&mut random);
    let mut id = [0; 16];
    id[..6].copy_from_slice(&cluster);
    let body = TokenBody {
        cluster: ClusterId(id),
        id: [0; 16],
        issuer: identity.id(),
        issued_at: 0,
        expires_at: 1,
        uses: 1,
        members: vec![],
    };
    Token::issue(&identity, &random.secret(), body)
        .unwrap()
        .text()
}

#[test]
fn run_gives_the_command_its_own_namespace_and_name_server() {
    let host = Host::new();
    let daemon = host.daemon();
    let script = "cat /etc/resolv.conf; echo $GREETING; readlink /proc/self/ns/net; ls -1 /proc/self/fd | wc -l";
    let args = [
        "run",
        "--name",
        "web",
        "-e",
        "GREETING=a=b",
        "--",
        "sh",
        "-c",
        script,
    ];
    let text = succeeds(&host.weft(&args));
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(
        lines[..3],
        ["nameserver 10.47.0.1", "search weft.internal", "a=b"]
    );
    let ours = std::fs::read_link("/proc/self/ns/net").unwrap();
    assert_ne!(Path::new(lines[3]), ours);
    assert_eq!(
        lines[4],
        open_files(),
        "a pipe of weft run leaked into the command"
    );
    let body = daemon.body_of("POST /v1/attach");
    assert_eq!(body["names"], json!(["web"]));
    assert!(body["target"]["pid"].is_number());
    assert_eq!(
        daemon.body_of("POST /v1/detach"),
        json!({ "which": { "id": "0011223344556677" } })
    );
    let left: Vec<_> = std::fs::read_dir(host.dir.path())
        .unwrap()
        .map(|e| e.unwrap().file_name())
        .collect();
    assert_eq!(
        left,
        ["weft.sock"],
        "only the socket is left in the run directory"
    );
}

/// How many files a command has that this test starts: its own three, and what the test itself was
/// given.
fn open_files() -> String {
    let output = Command::new("sh")
        .args(["-c", "ls -1 /proc/self/fd | wc -l"])
        .output()
        .unwrap();
    stdout(&output).trim().to_owned()
}

#[test]
fn run_passes_the_command_s_end_on() {
    let host = Host::new();
    let daemon = host.daemon();
    for (script, code) in [
        ("exit 0", 0),
        ("exit 7", 7),
        ("kill -TERM $$", 143),
        ("kill -KILL $$", 137),
    ] {
        let output = host.weft(&["run", "--", "sh", "-c", script]);
        assert_eq!(output.status.code(), Some(code), "{script}: {output:?}");
    }
    assert!(
        one_line(&host.weft(&["run", "--", "/nonexistent/cmd"]), 127).contains("/nonexistent/cmd")
    );
    assert!(one_line(&host.weft(&["run", "--", "/etc"]), 126).contains("/etc"));
    let requests = daemon.requests.lock().unwrap();
    let count = |line: &str| requests.iter().filter(|(l, _)| l == line).count();
    assert_eq!(count("POST /v1/attach"), 6);
    assert_eq!(
        count("POST /v1/detach"),
        6,
        "also when the command could not be started"
    );
}

fn spawn_reading_first_line(host: &Host, script: &str) -> (Child, String) {
    // The process that started the tests may ignore signals (`nohup`, `&`), and a shell traps none
    // that it was born to ignore.
    let shell = ["env", "--default-signal", "sh", "-c", script];
    let mut child = host
        .command(&[&["run", "--"], &shell[..]].concat())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().unwrap())
        .read_line(&mut line)
        .unwrap();
    (child, line.trim().to_owned())
}

#[test]
fn run_forwards_signals() {
    let host = Host::new();
    let _daemon = host.daemon();
    for (signal, name) in [
        (Signal::SIGTERM, "TERM"),
        (Signal::SIGINT, "INT"),
        (Signal::SIGHUP, "HUP"),
        (Signal::SIGUSR1, "USR1"),
    ] {
        let script = format!("trap 'exit 42' {name}; echo ready; read line");
        let (mut child, line) = spawn_reading_first_line(&host, &script);
        assert_eq!(line, "ready");
        // Held open: the end of its input would end the command, too.
        let stdin = child.stdin.take();
        kill(Pid::from_raw(child.id() as i32), signal).unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(42), "{name}");
        drop(stdin);
    }
}

#[test]
fn run_takes_the_command_with_it_when_killed() {
    let host = Host::new();
    let _daemon = host.daemon();
    let (mut child, pid) = spawn_reading_first_line(&host, "echo $$; read line");
    assert!(is_running(&pid), "the command did not start");
    // Held open: it is not the end of its input that ends the command.
    let stdin = child.stdin.take();
    child.kill().unwrap();
    child.wait().unwrap();
    let begun = Instant::now();
    while is_running(&pid) {
        assert!(
            begun.elapsed() < Duration::from_secs(60),
            "the command outlived weft run"
        );
        std::thread::yield_now();
    }
    drop(stdin);
}

fn is_running(pid: &str) -> bool {
    let pid: u32 = pid.parse().unwrap();
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| {
        !stat
            .rsplit(')')
            .next()
            .unwrap()
            .trim_start()
            .starts_with('Z')
    })
}

#[test]
fn exec_says_when_the_namespace_is_missing() {
    let host = Host::new();
    let _daemon = host.daemon();
    let text = one_line(&host.weft(&["exec", "--", "true"]), 1);
    assert!(text.contains("/run/netns/weft-no-such-netns"), "{text}");
}
