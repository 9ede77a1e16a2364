//! Programs that find each other by multicast, with their default configuration: each forms one
//! cluster of three hosts.

use std::time::Instant;

use weft_lab::{Container, Host, Lab, Spawned};

/// A program that runs in one container on each host.
struct Program {
    name: &'static str,
    /// Shell commands that end in the program, with `$n` as the container's number. Its files
    /// belong into the current directory.
    command: &'static str,
    /// Shell commands that print a line for each member that the program knows. By default, its own
    /// output is searched.
    members: Option<&'static str>,
    /// Whether this output of the program, or of `members`, means that it has found all three.
    is_whole: fn(&str) -> bool,
}

const PROGRAMS: [Program; 4] = [
    Program {
        name: "serf",
        command: "exec serf agent -node=serf-$n -iface=eth0 -discover=all",
        members: Some("serf members -status=alive"),
        is_whole: |members| members.lines().count() == 3,
    },
    Program {
        name: "jgroups",
        command: "exec java -cp /usr/share/java/jgroups.jar org.jgroups.demos.ViewDemo",
        members: None,
        is_whole: |output| {
            let mut views = output.lines().filter(|line| line.contains("view"));
            let last = views.next_back();
            last.is_some_and(|view| view.matches(", ").count() >= 2)
        },
    },
    Program {
        name: "avahi",
        command: r#"cat >bus.conf <<END
<busconfig><type>system</type><listen>unix:path=$PWD/bus</listen><policy context="default">
<allow user="*"/><allow own="*"/><allow send_type="method_call"/><allow send_type="signal"/>
<allow send_requested_reply="true"/><allow receive_type="method_call"/><allow receive_type="signal"/>
<allow receive_requested_reply="true"/></policy></busconfig>
END
printf '[server]\nhost-name=avahi-%s\n[publish]\npublish-workstation=yes\n' "$n" >avahi.conf
export DBUS_SYSTEM_BUS_ADDRESS=unix:path=$PWD/bus
dbus-daemon --config-file=bus.conf --fork
mkdir -p /run/avahi-daemon
# All containers share this machine's files, but only one daemon can have the PID file.
exec unshare -m sh -c 'mount -t tmpfs none /run/avahi-daemon
  exec avahi-daemon --file=$PWD/avahi.conf --no-drop-root --no-chroot --no-rlimits'"#,
        members: Some(
            "DBUS_SYSTEM_BUS_ADDRESS=unix:path=$PWD/bus timeout 5 avahi-browse -tp _workstation._tcp | grep IPv4",
        ),
        is_whole: |members| (1..=3).all(|n| members.contains(&format!("avahi-{n}"))),
    },
    Program {
        name: "dds",
        command: "exec ddsperf -X sub",
        members: None,
        // It also reports itself.
        is_whole: |output| output.matches("new").count() >= 3,
    },
];

/// The program in one container.
struct Member {
    container: Container,
    log: Spawned,
}

impl Program {
    fn start(&self, host: &Host, n: usize) -> Member {
        let name = format!("{}-{n}", self.name);
        let container = Container::start(host, &name, &[], &["sh", "-c", "echo ready; sleep 600"]);
        let directory = host.dir().join(&name);
        let directory = directory.display();
        let script = format!(
            "mkdir -p {directory}; cd {directory}; n={n}; {}",
            self.command
        );
        let log = container.spawn(host, &format!("{name}-log"), &["sh", "-c", &script]);
        Member { container, log }
    }

    /// Whether this member has found all three.
    fn is_whole(&self, host: &Host, member: &Member) -> bool {
        let output = match self.members {
            None => member.log.stdout() + &member.log.stderr(),
            Some(members) => {
                let directory = host.dir().join(member.container.name());
                let script = format!("cd {}; {members}", directory.display());
                member.container.run(&["sh", "-c", &script]).stdout
            }
        };
        (self.is_whole)(&output)
    }
}

#[test]
fn programs_find_each_other_by_multicast_without_configuration() {
    let lab = Lab::new("discovery");
    let hosts = lab.trio();
    for program in &PROGRAMS {
        let members = [0, 1, 2].map(|n| program.start(&hosts[n], n + 1));
        let begun = Instant::now();
        lab.wait(&format!("one cluster of {}", program.name), 60, || {
            // All at once, because `avahi-browse` takes a second.
            std::thread::scope(|scope| {
                let ask = |n: usize| {
                    let (host, member) = (&hosts[n], &members[n]);
                    scope.spawn(move || program.is_whole(host, member))
                };
                let answers = [0, 1, 2].map(ask).map(|answer| answer.join().unwrap());
                answers == [true; 3]
            })
        });
        println!("{}: {:.1} s", program.name, begun.elapsed().as_secs_f64());
    }
}
