//! Properties of other platforms, imitated on Debian.

use weft_lab::{Engine, Host, Lab};

use super::docker::reaches;

/// Starts Docker and weft after a shell script, and checks that containers reach each other.
fn docker_after(lab: &Lab, script: &str, flags: &[&str]) -> (Host, Engine) {
    let host = lab.host("h1", &lab.subnet("a"));
    host.boot();
    host.paste(script).ok();
    let docker = Engine::docker(&host, flags);
    host.up(&[]);
    lab.wait("Docker has the network", 20, || {
        host.paste("docker network inspect weft").is_ok()
    });

    let _far = host.serve("far", &[]);
    docker.serve("near", &["--network", "weft"]);
    reaches(lab, (&docker, "near", "weft"), "far", "far");
    (host, docker)
}

#[test]
fn dockerd_can_have_its_own_mounts_and_nft_the_path_of_nixos() {
    let lab = Lab::new("own-mounts");
    let script = r#"test "$(stat -fc %T /sys/fs/cgroup)" = cgroup2fs
        mkdir -p /run/current-system/sw/bin /snap; mv /usr/sbin/nft /run/current-system/sw/bin
        path=$(command -v dockerd); mv "$path" /snap
        printf '#!/bin/sh\nexec unshare --mount /snap/dockerd "$@"\n' >"$path"; chmod +x "$path""#;
    let (host, docker) = docker_after(&lab, script, &[]);
    assert_eq!(
        host.paste("stat -fc %T /run/docker/netns/* | sort -u").ok(),
        "tmpfs"
    );

    host.weft(&["restart"]).ok();
    let _later = host.serve("later", &[]);
    reaches(&lab, (&docker, "near", "weft"), "later", "later");
}

#[test]
fn hosts_file_is_corrected_with_userns_remap_since_docker_28() {
    let lab = Lab::new("userns-remap");
    let script = "useradd remap; echo remap:200000:65536 | tee /etc/subuid >/etc/subgid";
    let (_host, docker) = docker_after(&lab, script, &["--userns-remap=remap"]);

    let hosts = docker.exec("near", &["cat", "/etc/hosts"]).ok();
    assert!(
        hosts.contains("\n10.") && !hosts.contains("::ffff:"),
        "{hosts}"
    );
}
