//! Daemons that can't serve or answer: what commands say about them, and what a load balancer sees.

use nix::sys::signal::Signal;
use weft_lab::{Host, Lab, signal};

/// Code of `weft ready`, which must agree with the HTTP path while the daemon answers.
fn unready(host: &Host) -> Option<String> {
    let out = host.weft(&["ready", "--json"]);
    let answer: serde_json::Value = serde_json::from_str(&out.stdout).unwrap();
    assert_eq!(answer["ready"], out.is_ok());
    answer["code"].as_str().map(str::to_owned)
}

fn http_status(host: &Host) -> String {
    let url = "http://127.0.0.1:9783/ready";
    host.run(&["curl", "-s", "-o", "/dev/null", "-w", "%{http_code}", url])
        .stdout
}

/// Returns the command at the end of a message.
fn command_of(text: &str) -> &str {
    text.trim_end().rsplit_once(": ").unwrap().1
}

#[test]
fn a_host_is_ready_only_if_it_can_serve() {
    let lab = Lab::new("ready");
    let [h1, h2, h3] = lab.trio();
    h1.up(&["--metrics", "127.0.0.1:9783"]);
    let becomes = |code: Option<&str>, status: &str| {
        lab.wait(code.unwrap_or("ready"), 30, || {
            unready(&h1).as_deref() == code && http_status(&h1) == status
        });
    };
    becomes(None, "200");
    h1.weft(&["node", "drain"]).ok();
    becomes(Some("node-drained"), "503");
    let (_, drained) = h1.readiness(&[]);
    h1.paste(command_of(drained["text"].as_str().unwrap())).ok();
    h3.kill9();
    lab.wait("another host is down", 30, || h1.alive() == 2);
    becomes(None, "200");
    let web = h1.serve("web", &[]);
    h1.publish_web();
    h1.isolate();
    becomes(Some("cut-off"), "503");
    assert_eq!(h1.readiness(&["--local"]).0, 0);
    h1.paste("curl -fm 30 http://127.0.0.1:8080/").ok();
    let declined = crate::terminal::in_terminal(&h1, "", "node rm h2", "n\n");
    assert!(declined.stdout.contains("may be cut off"), "{declined}");
    assert_eq!(h1.status()["nodes"], 3);
    web.stop();
    lab.wait("no backend", 20, || h1.readiness(&["--local"]).0 == 1);
    h1.reconnect();
    becomes(None, "200");
    h2.weft(&["node", "rm", "h1", "--force"]).ok();
    becomes(Some("removed"), "503");
    h1.kill9();
    becomes(Some("not-running"), "000");
}

#[test]
fn a_stopped_daemon_is_named() {
    let lab = Lab::new("stopped");
    let [h1, h2] = lab.pair();
    let _ends = (h1.serve("client", &[]), h2.serve("web", &[]));
    // The socket is older than this daemon.
    h2.weft(&["restart"]).ok();
    let pid = h2.daemon_pid();
    signal(pid, Signal::SIGSTOP);
    let text = h2.weft(&["status"]).fails_with(1);
    assert_eq!(command_of(&text), format!("kill -CONT {pid}"));
    assert_eq!(unready(&h2).unwrap(), "not-answering");
    lab.wait("the other host names both causes", 30, || {
        let why = h1.weft(&["why", "client", "web:80"]).stdout;
        why.contains("its daemon is stuck") && why.contains("run on h2: weft status")
    });
    h2.paste(command_of(&text)).ok();
    lab.wait("it works again", 30, || {
        h1.weft(&["why", "client", "web:80"]).is_ok()
    });
}

#[test]
fn a_daemon_without_descriptors_is_named_and_loses_no_container() {
    let lab = Lab::new("descriptors");
    let [h1, h2] = lab.pair();
    let _ends = (h1.serve("client", &[]), h2.serve("web", &[]));
    let why = || h1.weft(&["why", "client", "web:80"]);
    lab.wait("it works", 20, || why().is_ok());
    let pid = h2.daemon_pid().to_string();
    h2.run(&["prlimit", "--pid", &pid, "--nofile=3:"]).ok();
    let text = h2.weft(&["status"]).fails_with(1);
    assert!(
        text.contains("has used all 3 of its file descriptors"),
        "{text}"
    );
    let answer = why().stdout;
    assert!(
        answer.contains("unknown") && !answer.contains("weft detach"),
        "{answer}"
    );
    h2.paste(command_of(&text)).ok();
    lab.wait("it works again", 30, || why().is_ok());
}
