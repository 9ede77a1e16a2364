//! A host that is an unprivileged container, as LXC and Proxmox create them by default: its root
//! has no rights on the machine, only over the container's own network, processes and mounts.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::time::Duration;

use nix::sys::stat::{Mode, SFlag, makedev, mknod};

use crate::command::{Spawned, run_command, wait_until};
use crate::host::{Host, above_the_test, path_text};
use crate::lab::{Lab, Subnet};
use crate::machine::Machine;
use crate::netns::Netns;
use crate::words;

/// User id of the container's root on the machine, and number of ids the container has.
const ROOT: u32 = 100_000;
const IDS: u32 = 65_536;
const PREPARE: &str = include_str!("unprivileged.sh");
const LIMIT: Duration = Duration::from_secs(20);

impl Lab {
    /// Creates a host like [`Lab::host`] in an unprivileged container. It has `/dev/net/tun`, which
    /// weft needs and an administrator has to pass to such a container.
    pub fn unprivileged(&self, name: &str, subnet: &Subnet) -> Host {
        let first = first_process(&self.dir().join(format!("{name}-boot")));
        show_programs(&first);
        let netns = self.own(Netns::of_process(self.number(), name, first.pid()));
        let host = self.host_in(netns, name, subnet, self.profile());
        let machine = host.machine().get_or_init(|| Machine::unprivileged(first));
        let (tun, resolv) = (host.dir().join("tun"), host.resolv_conf());
        let device = makedev(10, 200);
        mknod(
            &tun,
            SFlag::S_IFCHR,
            Mode::from_bits_truncate(0o666),
            device,
        )
        .expect("the lab may make device nodes");
        for path in [host.dir(), &tun, &resolv] {
            chown(path, Some(ROOT), Some(ROOT)).expect("the lab may give files away");
        }
        let (tun, resolv) = (path_text(&tun), path_text(&resolv));
        let prepare = machine.enter(&["bash", "-c", PREPARE, "prepare", &tun, &resolv]);
        run_command(&prepare, &[], &[], LIMIT).ok();
        host
    }
}

/// Lets the container reach the built programs if a directory above them is closed to other users,
/// as `/root` is.
fn show_programs(first: &Spawned) {
    let target = above_the_test(3);
    let is_closed = |dir: &&Path| fs::metadata(dir).is_ok_and(|dir| dir.mode() & 0o001 == 0);
    let Some(closed) = target.ancestors().skip(1).filter(is_closed).last() else {
        return;
    };
    // The working directory stays reachable below the new mount.
    let script = r#"cd "$1" && mount -n -t tmpfs -o mode=755 tmpfs "$0" && umask 022 && mkdir -p "$1" && mount -n --no-canonicalize --bind . "$1""#;
    let mounts = format!("--mount=/proc/{}/ns/mnt", first.pid());
    let [closed, target] = [closed, &target].map(path_text);
    run_command(
        &words(["nsenter", &mounts, "sh", "-c", script, &closed, &target]),
        &[],
        &[],
        LIMIT,
    )
    .ok();
}

/// Holds the container's namespaces. All other processes end with it.
fn first_process(log: &Path) -> Spawned {
    let split = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
    // A process without a mapped user id loses its rights with the next exec. So one process
    // creates the user namespace, and another enters it once ids are mapped.
    let maker = Spawned::start(&split("unshare --user sleep infinity"), &[], log);
    let process = format!("/proc/{}", maker.pid());
    let own = fs::read_link("/proc/self/ns/user").ok();
    wait_until("a user namespace exists", 20, || {
        fs::read_link(format!("{process}/ns/user")).ok() != own
    });
    for map in ["uid_map", "gid_map"] {
        let path = format!("{process}/{map}");
        fs::write(path, format!("0 {ROOT} {IDS}")).expect("root may say which numbers it has");
    }
    let enter = format!("nsenter --user={process}/ns/user --setuid 0 --setgid 0");
    let unshare = "unshare --net --mount --propagation private --pid --fork --kill-child sh -c";
    let mut argv = [split(&enter), split(unshare)].concat();
    argv.push("echo ready; sleep infinity & wait".to_owned());
    let mut first = Spawned::start(&argv, &[], log);
    first.wait_for("ready", LIMIT);
    first
}
