//! The GRO thread does not keep a network namespace alive.

use std::fs;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use crate::lab::{eventually, on_a_host, run, sh};

/// Whether the thread already has its own mount namespace.
fn is_apart() -> bool {
    let own = fs::read_link("/proc/thread-self/ns/mnt").unwrap();
    let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
    let is_it = |task: std::path::PathBuf| {
        let name = fs::read_to_string(task.join("comm")).unwrap_or_default();
        let mounts = fs::read_link(task.join("ns/mnt"));
        name.trim() == "weft-gather" && mounts.is_ok_and(|mounts| mounts != own)
    };
    threads.map(|task| task.path()).any(is_it)
}

#[test]
fn a_namespace_ends_with_its_name_even_if_unmounts_don_t_propagate() {
    on_a_host(|lab| {
        // Like a container engine with private mounts.
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        let none: Option<&str> = None;
        let flags = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
        mount(none, "/", none, flags, none).unwrap();
        let name = std::env::temp_dir().join(format!("{}-container", lab.name));
        let name = name.to_str().unwrap();
        sh(&format!("touch {name} && unshare --net={name} true"));
        sh("ip link add engine0 type veth peer name engine1");
        sh(&format!("ip link set engine1 netns {name}"));
        let _gro_thread = lab.weft_netns().start_gro_thread().unwrap();
        eventually("the thread has mounts of its own", is_apart);
        sh(&format!("umount {name}"));
        eventually("the namespace is gone, and its device", || {
            !run("ip link show engine0").status.success()
        });
        sh(&format!("rm {name}"));
    });
}
