//! A real runtime: Debian's podman with its CNI backend, and podman's containers attached by hand.

use weft_lab::{Container, Host, Lab, Out, assert_no_warning};

/// podman with all its files in the lab's directory.
struct Podman<'a> {
    host: &'a Host,
}

impl<'a> Podman<'a> {
    /// Applies from now on, including to daemons started later.
    fn new(host: &'a Host) -> Self {
        let dir = host.dir().join("podman");
        let path = |name: &str| dir.join(name).to_string_lossy().into_owned();
        for sub in ["net.d", "bin", "root/bin", "tmp"] {
            std::fs::create_dir_all(dir.join(sub)).unwrap();
        }
        std::fs::copy(Host::binary("weft-cni"), dir.join("bin/weft-cni")).unwrap();
        let example = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../examples/cni/10-weft.conflist"
        );
        std::fs::copy(example, dir.join("net.d/10-weft.conflist")).unwrap();
        std::fs::write(
            path("containers.conf"),
            format!(
                "[containers]\ndefault_ulimits=[\"nofile=1024:1024\",\"nproc=4096:4096\"]\n\
                 [engine]\nruntime=\"runc\"\ncgroup_manager=\"cgroupfs\"\nevents_logger=\"file\"\ntmp_dir=\"{}\"\n\
                 [network]\nnetwork_backend=\"cni\"\ncni_plugin_dirs=[\"{}\",\"/usr/lib/cni\"]\nnetwork_config_dir=\"{}\"\n",
                path("tmp"), path("bin"), path("net.d")
            ),
        )
        .unwrap();
        std::fs::write(
            path("storage.conf"),
            format!(
                "[storage]\ndriver=\"vfs\"\nrunroot=\"{}\"\ngraphroot=\"{}\"\n",
                path("run"),
                path("graph")
            ),
        )
        .unwrap();
        host.set_env("CONTAINERS_CONF", &path("containers.conf"));
        host.set_env("CONTAINERS_STORAGE_CONF", &path("storage.conf"));
        // weft asks docker first, which does not exist on this host.
        host.set_env("DOCKER_HOST", &format!("unix://{}", path("no-docker.sock")));
        let podman = Self { host };
        podman.make_image(&path("root"), &path("image.tar"));
        podman
    }

    /// An image with nothing but a static busybox.
    fn make_image(&self, root: &str, archive: &str) {
        std::fs::copy("/bin/busybox", format!("{root}/bin/busybox")).unwrap();
        std::os::unix::fs::symlink("busybox", format!("{root}/bin/sh")).unwrap();
        self.host
            .run(&["tar", "-C", root, "-cf", archive, "."])
            .ok();
        self.run(&["import", archive, "busybox"]).ok();
    }

    fn run(&self, args: &[&str]) -> Out {
        self.host.run(&[&["podman"], args].concat())
    }
}

impl Drop for Podman<'_> {
    fn drop(&mut self) {
        // conmon and its containers are not child processes of the test.
        self.run(&["rm", "-af", "-t", "0"]);
    }
}

#[test]
fn podman_containers_join_the_mesh() {
    let lab = Lab::new("podman");
    let [h1, h2] = lab.pair();
    let podman = Podman::new(&h1);
    let b = h2.serve("b", &[]);
    podman
        .run(&[
            "run",
            "-d",
            "--network",
            "weft",
            "--name",
            "web",
            "busybox",
            "/bin/busybox",
            "httpd",
            "-f",
            "-p",
            "80",
        ])
        .ok();
    lab.wait("its name is known on the other host", 20, || {
        !b.run(&["dig", "+short", "web.weft.internal"])
            .ok()
            .is_empty()
    });
    lab.wait("and it answers", 20, || {
        b.run(&[
            "curl",
            "-sS",
            "-o",
            "/dev/null",
            "--max-time",
            "3",
            "http://web/",
        ])
        .is_ok()
    });
    let resolved = podman.run(&["exec", "web", "/bin/busybox", "nslookup", "b.weft.internal"]);
    assert!(resolved.stdout.contains(&b.ip().to_string()), "{resolved}");
    podman
        .run(&[
            "exec",
            "web",
            "/bin/busybox",
            "ping",
            "-c1",
            "-W3",
            &b.ip().to_string(),
        ])
        .ok();
    let fixed = podman.run(&[
        "run",
        "--rm",
        "--network",
        "weft",
        "--ip",
        "10.32.0.99",
        "busybox",
        "/bin/busybox",
        "ip",
        "addr",
        "show",
        "eth0",
    ]);
    assert!(fixed.stdout.contains("10.32.0.99"), "{fixed}");
    podman.run(&["stop", "-t", "1", "web"]).ok();
    lab.wait("its name is gone", 20, || {
        b.run(&["dig", "+short", "web.weft.internal"])
            .ok()
            .is_empty()
    });
}

/// A web server in a container, with these flags for `podman run`.
fn serve(podman: &Podman<'_>, name: &str, flags: &[&str]) {
    let server = ["busybox", "/bin/busybox", "httpd", "-f", "-p", "80"];
    podman
        .run(&[&["run", "-d", "--name", name], flags, &server[..]].concat())
        .ok();
}

fn fetches(client: &Container, host: &str) -> bool {
    let url = format!("http://{host}/");
    let quiet = ["curl", "-sS", "-o", "/dev/null", "--max-time", "3"];
    client.run(&[&quiet[..], &[&url]].concat()).is_ok()
}

fn address(client: &Container, name: &str) -> String {
    let name = format!("{name}.weft.internal");
    client.run(&["dig", "+short", "+time=2", &name]).ok()
}

#[test]
fn ports_of_podman_containers_are_open_on_every_host() {
    let lab = Lab::new("podports");
    let [h1, h2] = lab.pair();
    let podman = Podman::new(&h1);
    let flags = [
        "--network",
        "weft",
        "-p",
        "8080:80",
        "--network-alias",
        "Shop_Front",
    ];
    serve(&podman, "shop_web_1", &flags);
    let b = h2.serve("b", &[]);
    lab.wait("both hosts lead to it", 20, || {
        [&h1, &h2]
            .iter()
            .all(|host| fetches(&b, &format!("{}:8080", host.v4())))
    });
    // Podman reserves the host's port with a listener that accepts no connections.
    let own = |host: &Host| {
        let quiet = ["curl", "-sS", "-o", "/dev/null", "--max-time", "3"];
        let at = [
            "127.0.0.1".to_owned(),
            host.v4().to_string(),
            format!("[{}]", host.v6()),
        ];
        let url = |at: &String| format!("http://{at}:8080/");
        at.iter()
            .all(|at| host.run(&[&quiet[..], &[&url(at)]].concat()).is_ok())
    };
    assert!(own(&h1) && own(&h2), "each host's own programs, too");
    h1.weft(&["restart"]).ok();
    assert!(own(&h1), "with another daemon");
    h1.kill9();
    h1.up(&[]);
    assert!(own(&h1), "after a crash");
    assert_no_warning(&h1.status());
    podman.run(&["restart", "-t", "0", "shop_web_1"]).ok();
    lab.wait("after a restart of the container", 20, || {
        own(&h1) && own(&h2)
    });
    podman.run(&["network", "reload", "shop_web_1"]).ok();
    lab.wait("after podman has set up its network again", 20, || {
        own(&h1) && own(&h2)
    });
    let ip = address(&b, "shop-web-1");
    assert!(!ip.is_empty() && address(&b, "shop-front") == ip, "{ip}");

    let sctp = [
        "run",
        "--rm",
        "--network",
        "weft",
        "-p",
        "9:9/sctp",
        "busybox",
        "/bin/sh",
    ];
    let refused = podman.run(&sctp);
    assert!(refused.stderr.contains("9/sctp"), "{refused}");
}

/// Has the host forgotten this address?
fn is_free(host: &Host, ip: &str) -> bool {
    let all = host.weft(&["ps", "--json"]).json().to_string();
    !all.contains(ip)
}

#[test]
fn a_podman_container_restarts_with_its_address_at_once() {
    let lab = Lab::new("podip");
    let [h1, h2] = lab.pair();
    let podman = Podman::new(&h1);
    serve(&podman, "web", &["--network", "weft", "--ip", "10.32.0.99"]);
    let b = h2.serve("b", &[]);
    for _ in 0..3 {
        podman.run(&["restart", "-t", "0", "web"]).ok();
        lab.wait("it is there again", 20, || fetches(&b, "10.32.0.99"));
    }
    podman.run(&["rm", "-f", "-t", "0", "web"]).ok();
    // podman may remove the namespace without calling the plugin. weft notices that by itself, a
    // moment later.
    lab.wait("its address is free", 20, || is_free(&h1, "10.32.0.99"));
    let moved = h2.serve_with("web", &["--ip", "10.32.0.99"]);
    assert_eq!(moved.ip().to_string(), "10.32.0.99");
}

#[test]
fn manually_attached_containers_are_reattached_at_each_start() {
    let lab = Lab::new("again");
    let [h1, h2] = lab.two();
    let podman = Podman::new(&h1);
    lab.cluster(&[h1.clone(), h2.clone()]);
    let b = h2.serve("b", &[]);
    serve(&podman, "shop_1", &["--network", "none"]);
    let attach = [
        "attach",
        "--container",
        "shop_1",
        "--name",
        "web",
        "--name",
        "shop",
    ];
    let ports = ["-p", "8080:80", "--json"];
    let got = h1.weft(&[&attach[..], &ports].concat()).json();
    let ip = got["ip"].as_str().unwrap();
    let is_there = || {
        let port = format!("{}:8080", h2.v4());
        address(&b, "shop") == ip && fetches(&b, "web") && fetches(&b, &port)
    };
    lab.wait("it is reached", 20, is_there);

    podman.run(&["restart", "-t", "0", "shop_1"]).ok();
    lab.wait("after a restart", 20, is_there);

    podman.run(&["stop", "-t", "0", "shop_1"]).ok();
    lab.wait("nobody finds it while it rests", 20, || {
        address(&b, "web").is_empty()
    });
    h1.weft(&["restart"]).ok();
    podman.run(&["start", "shop_1"]).ok();
    lab.wait("another daemon attaches it, too", 20, is_there);

    podman.run(&["stop", "-t", "0", "shop_1"]).ok();
    h1.weft(&["down", "--yes"]).ok();
    podman.run(&["start", "shop_1"]).ok();
    h1.up(&[]);
    lab.wait("also one that was not there when it started", 30, is_there);

    podman.run(&["rm", "-f", "-t", "0", "shop_1"]).ok();
    lab.wait("once it is removed its address is free", 20, || {
        is_free(&h1, ip)
    });
}

#[test]
fn engine_health_checks_decide_readiness() {
    let lab = Lab::new("healthy");
    let [h1, h2] = lab.two();
    let podman = Podman::new(&h1);
    lab.cluster(&[h1.clone(), h2.clone()]);
    // podman relies on systemd to repeat the health check; here the test does.
    let check = [
        "--health-cmd",
        "busybox test -e /well",
        "--health-interval",
        "disable",
    ];
    serve(
        &podman,
        "web",
        &[&["--network", "weft"], &check[..]].concat(),
    );
    let create = ["service", "create", "web", "--port", "80"];
    let health = ["--health", "engine", "--health-timeout", "5s"];
    h1.weft(&[&create[..], &health[..]].concat()).ok();
    let state = || {
        let row = h2.weft(&["service", "inspect", "web", "--json"]).json();
        row["states"][0]["state"].as_str().map(str::to_owned)
    };
    podman.run(&["healthcheck", "run", "web"]);
    lab.wait("it is not healthy", 20, || {
        state().as_deref() == Some("failing")
    });
    podman
        .run(&["exec", "web", "/bin/busybox", "touch", "/well"])
        .ok();
    podman.run(&["healthcheck", "run", "web"]).ok();
    lab.wait("now it is", 20, || state().as_deref() == Some("ready"));

    h1.weft(&["stop", "web", "--limit", "1s"]).ok();
    let left = podman.run(&["ps", "--quiet"]).ok();
    assert!(left.is_empty(), "{left}");
}
