//! One daemon replaces another under continuous traffic: the effect on traffic, and that nothing
//! breaks or leaks.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use weft_lab::{Container, Host, Lab, Out, Spawned, signal};

/// Datagrams in both directions every 10 ms, and a TCP stream in both directions, between two
/// containers.
struct Traffic {
    /// The receivers: `tally` and `follow`.
    tallies: [Spawned; 2],
    followers: [Spawned; 2],
    _senders: [Spawned; 4],
}

/// Last number after `word` in the output.
fn last(output: &Spawned, word: &str) -> u64 {
    let text = output.stdout();
    let line = text.lines().rfind(|line| line.contains(word));
    let mut words = line.unwrap_or_default().split_whitespace();
    words
        .find(|w| *w == word)
        .and_then(|_| words.next()?.parse().ok())
        .unwrap_or(0)
}

impl Traffic {
    fn between(lab: &Lab, (h1, a): (&Host, &Container), (h2, b): (&Host, &Container)) -> Self {
        let ends = [(h1, a, b), (h2, b, a)];
        let catchers = |name: &str, tool: [&str; 2]| {
            ends.map(|(host, at, _)| {
                let mut tool = at.spawn_tool(host, &format!("{name}-{}", at.name()), &tool);
                tool.wait_for("ready", Duration::from_secs(10));
                tool
            })
        };
        let tallies = catchers("tally", ["tally", "7001"]);
        let followers = catchers("follow", ["follow", "7002"]);
        let [a1, b1] = ends.map(|(host, at, to)| {
            let to = format!("{}:7001", to.ip());
            at.spawn_tool(host, &format!("tick-{}", at.name()), &["tick", &to, "10"])
        });
        let [a2, b2] = ends.map(|(host, at, to)| {
            let to = format!("{}:7002", to.ip());
            at.spawn_tool(host, &format!("flow-{}", at.name()), &["flow", &to])
        });
        let traffic = Self {
            tallies,
            followers,
            _senders: [a1, b1, a2, b2],
        };
        traffic.flows(lab, "before anything happens");
        traffic
    }

    /// Both streams make progress, and datagrams arrive on both sides.
    fn flows(&self, lab: &Lab, when: &str) {
        let counted = |s: &Self| {
            let bytes = s
                .followers
                .each_ref()
                .map(|follower| last(follower, "bytes"));
            (bytes, s.tallies.each_ref().map(|t| last(t, "number")))
        };
        let before = counted(self);
        lab.wait(&format!("all traffic flows {when}"), 60, || {
            for follower in &self.followers {
                assert_eq!(follower.stderr(), "", "a stream broke {when}");
            }
            let (bytes, numbers) = counted(self);
            let more = |now: [u64; 2], then: [u64; 2], by| {
                now.iter().zip(then).all(|(now, then)| *now > then + by)
            };
            more(bytes, before.0, 100_000) && more(numbers, before.1, 30)
        });
    }

    /// Number of lost datagrams so far, per direction.
    fn lost(&self) -> [u64; 2] {
        self.tallies.each_ref().map(|tally| last(tally, "missing"))
    }
}

fn since(now: [u64; 2], before: [u64; 2]) -> [u64; 2] {
    [now[0] - before[0], now[1] - before[1]]
}

/// Output of `ip monitor` in weft's namespace during the test: deleting a next hop also deletes its
/// routes.
struct Watch(Spawned);

impl Watch {
    fn over(host: &Host, name: &str) -> Self {
        let netns = host.status()["netns"].as_str().unwrap().to_owned();
        let monitor = [
            "stdbuf", "-oL", "ip", "-n", &netns, "monitor", "nexthop", "link",
        ];
        let mut watch = host.spawn(&format!("monitor-{name}"), &monitor);
        // It is ready once it reports something.
        let mut toggles = 0;
        while watch.stdout().is_empty() {
            assert_eq!(watch.ended(), None, "{}", watch.stderr());
            let state = ["up", "down"][toggles % 2];
            host.run(&[
                "ip", "-n", &netns, "link", "add", "probe0", "type", "bridge",
            ]);
            host.run(&["ip", "-n", &netns, "link", "set", "probe0", state]);
            toggles += 1;
        }
        host.run(&["ip", "-n", &netns, "link", "del", "probe0"])
            .ok();
        Self(watch)
    }

    fn lost_next_hops(mut self) -> Vec<String> {
        self.0.terminate(Duration::from_secs(5));
        let text = self.0.stdout();
        // The kernel updates the state of a new link up to a second after its carrier.
        let is_down = |l: &str| l.contains("NO-CARRIER") && !l.contains("LOWER_UP");
        let lines = text
            .lines()
            .filter(|l| l.starts_with("Deleted id") || is_down(l));
        lines.map(str::to_owned).collect()
    }
}

/// Stops the daemon like a service manager, and waits until it has ended.
fn terminate(host: &Host) {
    let pid = host.daemon_pid();
    kill(Pid::from_raw(i32::try_from(pid).unwrap()), Signal::SIGTERM).unwrap();
    while is_there(pid) {
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Does it still hold descriptors?
fn is_there(pid: u32) -> bool {
    std::fs::read_dir(format!("/proc/{pid}/fd")).is_ok_and(|mut fds| fds.next().is_some())
}

/// Open descriptors of a daemon by kind, without numbers of sockets and inodes, which differ
/// between processes.
fn descriptors(host: &Host) -> Vec<String> {
    let links = std::fs::read_dir(format!("/proc/{}/fd", host.daemon_pid())).unwrap();
    let links = links.flatten().flat_map(|fd| std::fs::read_link(fd.path()));
    // A namespace created in another mount namespace has another path here.
    let kind = |link: &str| {
        let name = link.rsplit('/').next().unwrap_or_default();
        name.split('[').next().unwrap_or_default().to_owned()
    };
    let mut kinds: Vec<String> = links.map(|link| kind(&link.to_string_lossy())).collect();
    kinds.sort();
    kinds
}

/// Open descriptors of an idle daemon. Those it opens only for a moment (a client's connection, a
/// look at the kernel's rules) are missing in one of ten samples.
fn descriptors_at_rest(lab: &Lab, host: &Host) -> Vec<String> {
    let (mut open, mut same) = (descriptors(host), 0);
    lab.wait("it opens and closes nothing", 10, || {
        let now = descriptors(host);
        same = if now == open { same + 1 } else { 0 };
        open = now;
        same == 10
    });
    open
}

/// Waits until a daemon has the same descriptors as an idle one had before. Reports the difference
/// if that does not happen.
fn has_open(lab: &Lab, host: &Host, before: &[String]) {
    let mut now = Vec::new();
    let same = lab.becomes_true(10, || {
        now = descriptors(host);
        now == before
    });
    assert!(same, "it has open {now:?}, and had {before:?}");
}

#[test]
fn a_restart_breaks_no_connection() {
    let lab = Lab::new("upgrade");
    let [h1, h2] = lab.two();
    lab.cluster_with(&[h1.clone(), h2.clone()], [&["--queues", "3"], &[]]);
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &["web"]));
    h1.publish_web();
    let traffic = Traffic::between(&lab, (&h1, &a), (&h2, &b));
    let identity = |host: &Host| {
        let status = host.status();
        ["node", "cluster", "host_ip", "netns"].map(|key| status[key].clone())
    };
    let (before, rows) = (identity(&h1), h1.weft(&["ps", "--json"]).json());
    let open = descriptors_at_rest(&lab, &h1);
    // A process on the host that uses a published port: the daemon itself relays its connection.
    let first = h1.daemon_pid();
    let mut hold = h1.spawn_tool("hold", &["hold", "127.0.0.1:8080"]);
    hold.wait_for("ok 5 ", Duration::from_secs(15));
    for round in 1..=4 {
        let old = h1.daemon_pid();
        let watch = Watch::over(&h1, &round.to_string());
        let output = h1.weft(&["restart", "--json"]).json();
        assert_eq!(output["pid"], h1.daemon_pid());
        assert_ne!(h1.daemon_pid(), old);
        traffic.flows(&lab, &format!("after handover {round}"));
        assert_eq!(watch.lost_next_hops(), [""; 0]);
        if old != first {
            lab.wait("the old daemon is gone", 10, || !is_there(old));
        }
    }
    let answers = last(&hold, "ok");
    lab.wait("the host's own connection goes on", 10, || {
        assert_eq!(hold.ended(), None, "{}", hold.stderr());
        last(&hold, "ok") > answers + 5
    });
    assert!(is_there(first), "it carries a connection");
    drop(hold);
    lab.wait("and ends with it", 10, || !is_there(first));
    lab.wait_members(&[h1.clone(), h2.clone()]);
    assert_eq!(identity(&h1), before);
    assert_eq!(h1.weft(&["ps", "--json"]).json(), rows);
    has_open(&lab, &h1, &open);
    let published = h1.tool(&["ask", "tcp", "127.0.0.1:8080"]).ok();
    assert!(published.starts_with("b "), "{published}");
    let name = a.run(&["dig", "+short", "b.weft.internal"]).ok();
    assert_eq!(name, b.ip().to_string());
    h1.weft(&["down"]).ok();
    assert!(h1.weft(&["status"]).fails_with(1).contains("not running"));
}

/// The failures, if any.
type Ask<'a> = dyn Fn() -> Result<(), String> + Sync + 'a;

/// Repeats `ask` while `restart` runs three times, and until it was called as often. Returns the
/// failures.
fn meanwhile(restart: impl Fn(), ask: &Ask<'_>) -> String {
    let (requests, over) = (AtomicU32::new(0), AtomicBool::new(false));
    let wrong = std::thread::scope(|scope| {
        let asking = scope.spawn(|| {
            let mut wrong = String::new();
            while !over.load(Ordering::Relaxed) {
                ask().unwrap_or_else(|error| wrong += &error);
                requests.fetch_add(1, Ordering::Relaxed);
            }
            wrong
        });
        let mut restarts = 0;
        // A query that has to be retried takes longer than a restart.
        while restarts < 3 || requests.load(Ordering::Relaxed) < 4 && restarts < 20 {
            restart();
            restarts += 1;
        }
        over.store(true, Ordering::Relaxed);
        asking.join().unwrap()
    });
    let requests = requests.into_inner();
    assert!(requests > 3, "asked {requests} times: {wrong}");
    wrong
}

#[test]
fn no_client_is_refused_during_a_restart() {
    let lab = Lab::new("door");
    let [h1, h2] = lab.pair();
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &["web"]));
    h1.publish_web();
    let tool = Host::binary("lab-tool");
    let published = format!("{}:8080", h1.v4());
    let outside = || lab.router().run(&[&tool, "ask", "tcp", &published]);
    lab.wait("the port answers", 20, || outside().is_ok());
    let client = format!("b {} ", h1.subnet_gateway());
    let output = |out: Out, wanted: &str| match out.is_ok() && out.stdout.contains(wanted) {
        true => Ok(()),
        false => Err(out.to_string()),
    };
    let restart = || drop(h1.weft(&["restart"]).ok());
    let sockets: [(&str, &Ask<'_>); 4] = [
        ("commands", &|| output(h1.weft(&["status"]), " alive of 2")),
        ("the host itself", &|| {
            output(h1.tool(&["ask", "tcp", "127.0.0.1:8080"]), "b ")
        }),
        ("outside clients", &|| output(outside(), &client)),
        // A query that was read but not answered is retried, as by resolvers.
        ("questions for names", &|| {
            output(
                a.run(&["dig", "+short", "+time=2", "+tries=5", "b.weft.internal"]),
                &b.ip().to_string(),
            )
        }),
    ];
    for (who, ask) in sockets {
        let wrong = meanwhile(restart, ask);
        assert!(wrong.is_empty(), "{who}: {wrong}");
    }
    lab.wait("h1 has heard h2", 20, || h1.alive() == 2);
}

#[test]
fn a_failed_restart_keeps_the_old_daemon() {
    let lab = Lab::new("failed");
    let [h1, h2] = lab.two();
    let file = h1.dir().join("weft.toml");
    let config = file.to_str().unwrap();
    std::fs::write(&file, "").unwrap();
    h1.up(&["--config", config]);
    h2.join(&h1);
    lab.wait_members(&[h1.clone(), h2.clone()]);
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    let traffic = Traffic::between(&lab, (&h1, &a), (&h2, &b));

    let open = descriptors_at_rest(&lab, &h1);
    // The port in the configuration file is no longer free, which the new daemon notices once the
    // old one has stopped reading.
    let mut taken = h1.spawn_tool("taken", &["catch", "7777", "1"]);
    taken.wait_for("ready", Duration::from_secs(5));
    std::fs::write(&file, "port = 7777\n").unwrap();
    let old = h1.daemon_pid();
    let output = h1.weft(&["restart"]).fails_with(1);
    let wait_for_answers = format!("the running daemon continues (pid {old})");
    assert!(
        output.contains("7777") && output.contains(&wait_for_answers),
        "{output}"
    );
    traffic.flows(&lab, "after a failed handover");
    assert_eq!(h1.daemon_pid(), old);

    // One client that connects and sends nothing, and one with an invalid request.
    let socket = h1.socket();
    let ask = |headers: &[&str]| {
        let mut curl = vec!["curl", "-s", "-m", "1", "-w", "%{http_code}", "-X", "POST"];
        headers
            .iter()
            .for_each(|header| curl.extend(["-H", header]));
        curl.extend(["--unix-socket", socket.to_str().unwrap()]);
        curl.push("http://weft/v1/handover");
        h1.run(&curl).stdout
    };
    assert!(ask(&["Connection: upgrade", "Upgrade: weft-handover"]).ends_with("101"));
    assert!(ask(&[]).ends_with("400"));
    assert_eq!(h1.daemon_pid(), old);

    // Killed at any moment.
    std::fs::write(&file, "").unwrap();
    for millis in [1, 5, 10, 20, 40, 60, 80, 120] {
        let overs = || h1.log().matches("another daemon has taken over").count();
        let before = overs();
        let mut restart = h1.spawn("restart", &[&Host::binary("weft"), "restart"]);
        std::thread::sleep(Duration::from_millis(millis));
        let successor = children(restart.pid());
        for pid in successor.iter().copied().chain([restart.pid()]) {
            let _ = kill(Pid::from_raw(i32::try_from(pid).unwrap()), Signal::SIGKILL);
        }
        restart.wait(Duration::from_secs(10));
        // The new daemon may have started by then, so the old one has rightly ended.
        lab.wait("one daemon answers", 30, || {
            h1.alive() > 0 || overs() > before && h1.up_with(&["--config", config], b"").is_ok()
        });
        traffic.flows(
            &lab,
            &format!("after a successor was killed within {millis} ms"),
        );
        lab.wait("it knows the other", 30, || h1.alive() == 2);
    }
    has_open(&lab, &h1, &open);
    h1.weft(&["restart"]).ok();
    traffic.flows(&lab, "after all that");
}

/// Does it have the TAP's queue? A start first opens the device file to test it, without a device.
fn has_queue(pid: u32) -> bool {
    let open = std::fs::read_dir(format!("/proc/{pid}/fdinfo"));
    let mut open = open.into_iter().flatten().flatten();
    open.any(|fd| {
        let info = std::fs::read_to_string(fd.path()).unwrap_or_default();
        let mut device = info.lines().filter_map(|line| line.strip_prefix("iff:"));
        device.any(|name| !name.trim().is_empty())
    })
}

/// Does it still process packets? Its threads have recognizable names.
fn reads_packets(pid: u32) -> bool {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task"));
    let mut tasks = tasks.into_iter().flatten().flatten();
    tasks.any(|task| {
        let name = std::fs::read_to_string(task.path().join("comm"));
        name.is_ok_and(|name| name.starts_with("weft-receive"))
    })
}

/// Starts a restart and suspends the new daemon as soon as it has a descriptor. Returns both
/// processes.
pub(crate) fn hang_a_successor(host: &Host) -> (u32, Spawned) {
    let restart = host.spawn("restart", &[&Host::binary("weft"), "restart"]);
    let until = Instant::now() + Duration::from_secs(20);
    loop {
        assert!(Instant::now() < until, "no successor");
        let successors = children(restart.pid());
        if let Some(pid) = successors.into_iter().find(|pid| has_queue(*pid)) {
            signal(pid, Signal::SIGSTOP);
            return (pid, restart);
        }
    }
}

#[test]
fn a_hanging_new_daemon_is_abandoned() {
    let lab = Lab::new("hangs");
    let [h1, h2] = lab.pair();
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    let traffic = Traffic::between(&lab, (&h1, &a), (&h2, &b));
    let old = h1.daemon_pid();
    let mut tries = 0;
    let (begun, successor, mut restart) = loop {
        let (begun, (successor, restart)) = (Instant::now(), hang_a_successor(&h1));
        // Messages it sent before being suspended have been handled by then.
        std::thread::sleep(Duration::from_millis(500));
        if reads_packets(old) {
            break (begun, successor, restart);
        }
        // The new daemon had already taken over. Try again.
        tries += 1;
        assert!(tries < 10, "all were too quick");
        signal(successor, Signal::SIGKILL);
        lab.wait("the old daemon answers", 20, || h1.alive() > 0);
    };
    lab.wait("the old daemon answers", 15, || h1.alive() > 0);
    eprintln!("nobody answered for {:?}", begun.elapsed());
    assert_eq!(h1.daemon_pid(), old);
    assert!(!is_there(successor), "it would wake up one day");
    assert_ne!(restart.wait(Duration::from_secs(10)), 0);
    traffic.flows(&lab, "after a successor that hung");
    lab.wait("both are there", 30, || (h1.alive(), h2.alive()) == (2, 2));
    h1.weft(&["restart"]).ok();
    traffic.flows(&lab, "after one that did not");
}

fn children(pid: u32) -> Vec<u32> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    let text = text.unwrap_or_default();
    text.split_whitespace().flat_map(str::parse).collect()
}

#[test]
fn streams_survive_a_restart_with_a_member_away() {
    let lab = Lab::new("stop");
    let [h1, h2, h3] = lab.trio();
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    // A starting daemon waits a few seconds for its peers' records before it writes its own.
    h3.kill9();
    let traffic = Traffic::between(&lab, (&h1, &a), (&h2, &b));
    for (round, stop) in [terminate, Host::kill9, terminate, Host::kill9]
        .iter()
        .enumerate()
    {
        stop(&h1);
        let before = traffic
            .tallies
            .each_ref()
            .map(|tally| last(tally, "number"));
        let weft = Host::binary("weft");
        let mut up = h1.spawn(&format!("up-{round}"), &[&weft, "up", "--name", "h1"]);
        lab.wait("packets pass again", 30, || {
            let now = traffic
                .tallies
                .each_ref()
                .map(|tally| last(tally, "number"));
            now[0] > before[0] + 10 && now[1] > before[1] + 10
        });
        assert_eq!(up.ended(), None, "only then, and that is too late");
        assert_eq!(up.wait(Duration::from_secs(30)), 0, "{}", up.stderr());
        traffic.flows(&lab, "after the start");
    }
}

#[test]
fn a_service_manager_keeps_the_descriptors_from_one_daemon_to_the_next() {
    let lab = Lab::new("manager");
    let [h1, h2] = lab.pair();
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    terminate(&h1);
    let path = h1.dir().join("notify");
    let notify = path.to_str().unwrap();
    let weft = Host::binary("weft");
    let service = [
        "manage",
        notify,
        &weft,
        "up",
        "--foreground",
        "--name",
        "h1",
        "--queues",
        "2",
    ];
    let mut manager = h1.spawn_tool("manager", &service);
    let starts = |manager: &Spawned| {
        let text = manager.stdout();
        text.lines().filter(|line| *line == "ready").count()
    };
    manager.wait_for("ready", Duration::from_secs(30));
    for name in ["weft-tap", "weft-udp4", "weft-udp6"] {
        assert!(
            manager.stdout().contains(&format!("stores {name}\n")),
            "{}",
            manager.stdout()
        );
    }
    let traffic = Traffic::between(&lab, (&h1, &a), (&h2, &b));
    let refused = h1.weft(&["restart"]).fails_with(1);
    assert!(refused.contains("restart it there"), "{refused}");
    h1.weft(&["config", "check"]).ok();

    let restart = || {
        let line = std::os::unix::net::UnixDatagram::unbound().unwrap();
        line.send_to(b"RESTART", &path).unwrap();
    };
    // The first daemon has the descriptors that the manager inherited; later ones get theirs from
    // the manager.
    restart();
    lab.wait("it is up again", 30, || starts(&manager) > 1);
    let open = descriptors_at_rest(&lab, &h1);
    for round in 0..4 {
        let done = starts(&manager);
        let watch = Watch::over(&h1, &round.to_string());
        match round % 2 {
            0 => restart(),
            _ => h1.kill9(),
        }
        lab.wait("it is up again", 30, || starts(&manager) > done);
        traffic.flows(&lab, &format!("after restart {round} by the manager"));
        assert_eq!(watch.lost_next_hops(), [""; 0]);
        assert!(
            manager
                .stdout()
                .contains("with weft-tap:weft-tap:weft-udp4:weft-udp6")
        );
    }
    has_open(&lab, &h1, &open);

    // Nothing that was removed is kept, or the namespace would survive.
    h1.weft(&["down"]).ok();
    manager.wait_for("kept \n", Duration::from_secs(10));
    assert_eq!(
        manager.wait(Duration::from_secs(10)),
        0,
        "{}",
        manager.stderr()
    );
}

#[test]
fn peers_that_only_send_are_called_by_the_successor() {
    let lab = Lab::new("oneway");
    let subnet = lab.subnet("a");
    let hosts: Vec<Host> = (1..=4)
        .map(|n| lab.host(&format!("h{n}"), &subnet))
        .collect();
    lab.cluster(&hosts);
    let (h1, others) = hosts.split_first().unwrap();
    let to = h1.serve("to", &[]);
    let senders: Vec<(Container, Spawned, Spawned)> = (7001..)
        .zip(others)
        .map(|(port, host)| {
            let from = host.serve(&format!("from{port}"), &[]);
            let tally = ["tally", &port.to_string()];
            let mut tally = to.spawn_tool(h1, &format!("tally{port}"), &tally);
            tally.wait_for("ready", Duration::from_secs(10));
            let tick = ["tick", &format!("{}:{port}", to.ip()), "10"];
            let tick = from.spawn_tool(host, "tick", &tick);
            (from, tally, tick)
        })
        .collect();
    let arrive = |when: &str| {
        let counts = || senders.iter().map(|(_, tally, _)| last(tally, "number"));
        let before: Vec<u64> = counts().collect();
        lab.wait(when, 20, || {
            counts().zip(&before).all(|(now, then)| now > then + 50)
        });
    };
    arrive("all arrive");
    // Drops its own handshakes, which it would send after seconds of silence: such messages start
    // with a 1.
    h1.netns().nft(
        "table inet lab { chain calls { type filter hook input priority 0; udp dport 6783 @th,64,8 1 drop; }; }\n",
    );
    h1.weft(&["restart"]).ok();
    arrive("all arrive after a handover");
}

/// Measures the figure in docs/internals/figures.md. Run with `--ignored --nocapture`.
#[test]
#[ignore = "a measurement"]
fn measure_packets_lost_by_restarts() {
    for away in [false, true] {
        let lab = Lab::new("cost");
        let [h1, h2, h3] = lab.trio();
        let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
        if away {
            h3.kill9();
        }
        let traffic = Traffic::between(&lab, (&h1, &a), (&h2, &b));
        let measure = |what: &str, restart: &dyn Fn()| {
            let before = traffic.lost();
            restart();
            traffic.flows(&lab, what);
            lab.wait("all is quiet again", 30, || h1.alive() == h2.alive());
            traffic.flows(&lab, what);
            let lost = since(traffic.lost(), before);
            println!("{what}, a member away: {away}: {lost:?} of 100/s lost");
        };
        for _ in 0..3 {
            measure("SIGTERM and weft up", &|| {
                terminate(&h1);
                h1.up(&[]);
            });
            measure("kill -9 and weft up", &|| {
                h1.kill9();
                h1.up(&[]);
            });
            measure("weft restart", &|| drop(h1.weft(&["restart"]).ok()));
        }
    }
}
