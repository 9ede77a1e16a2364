//! Which images the hosts get, and keep.

use std::time::Duration;

use weft_lab::{Server, run_command};

use super::{Site, fails, sent_bytes};

const NEED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/need");
const IMAGE: &str = "localhost:5000/db:16";

fn version_on(server: &Server, service: &str) -> String {
    server
        .sh(&format!("docker exec shop-{service}-1 cat /version"))
        .ok()
}

#[test]
fn tag_keeps_its_image_until_the_user_pulls() {
    let need = [NEED, "docker-registry:docker-registry"].map(str::to_owned);
    run_command(&need, &[], &[], Duration::from_secs(900)).ok();
    let site = Site::<2>::new("deploy-tags");
    let [h1, h2] = &site.servers;
    let laptop = site.laptop.0.host();
    let config = laptop.dir().join("registry.yml");
    let storage = laptop.dir().join("registry").display().to_string();
    let text = format!(
        "{{version: 0.1, storage: {{filesystem: {{rootdirectory: {storage}}}}}, http: {{addr: '127.0.0.1:5000'}}}}"
    );
    std::fs::write(&config, text).unwrap();
    let mut registry = laptop.spawn(
        "registry",
        &["docker-registry", "serve", config.to_str().unwrap()],
    );
    registry.wait_for("listening on", Duration::from_secs(30));

    site.write("db/Dockerfile", "FROM base\nCOPY version /version");
    let publish = |version: &str| {
        site.write("db/version", version);
        site.sh(&format!("docker build -qt {IMAGE} db; docker push {IMAGE}"))
            .ok();
    };
    let with_release = |release: u32, more: &str| {
        let service = format!(
            "image: '{IMAGE}', stop_signal: SIGKILL, deploy: {{ update_config: {{ monitor: 1s }}"
        );
        let file = format!(
            "x-weft: {{ hosts: [h1, h2] }}\nservices:
  db: {{ {service} }}, volumes: ['./data:/data'] }}
  web: {{ {service}{more} }}, configs: [release] }}
configs: {{ release: {{ content: '{release}' }} }}"
        );
        site.write("compose.yaml", &file);
    };
    publish("16.1");
    site.sh(&format!("docker rmi {IMAGE}")).ok();
    with_release(1, "");
    site.deploy("");
    assert_eq!(h2.sh("docker images -q").ok(), "");

    // Only h1 still has the deployed image.
    publish("16.2");
    with_release(2, ", mode: global");
    site.deploy("");
    assert_eq!([version_on(h1, "db"), version_on(h2, "web")], ["16.1"; 2]);

    site.deploy("--pull always db");
    assert_eq!(
        [version_on(h1, "db"), version_on(h1, "web")],
        ["16.2", "16.1"]
    );
    let before = site.starts();
    fails(
        &site.sh("weft deploy --back"),
        &["db on h1", "--accept old-image"],
    );
    assert_eq!(site.starts(), before);
    site.deploy("--back --accept old-image");
    assert_eq!(version_on(h1, "db"), "16.1");

    h2.sh("docker tag $(docker images -q) mine").ok();
    for release in 3..=5 {
        with_release(release, ", mode: global");
        site.deploy("--pull");
    }
    let left = "ls /var/lib/weft-deploy/shop/files | wc -l; docker images --format '{{.Repository}}' | sort";
    assert_eq!(h2.sh(left).ok(), "3\nlocalhost/weft/shop/db\nmine");
}

#[test]
fn since_docker_28_both_image_stores_get_only_the_new_layer() {
    let site = Site::<2>::new("deploy-stores");
    let use_containerd = |server: &Server| {
        let script = r#"mkdir -p /etc/docker /var/lib/docker/c /var/lib/containerd
            systemctl stop docker containerd; mount --bind /var/lib/docker/c /var/lib/containerd
            echo '{"features": {"containerd-snapshotter": true}}' >/etc/docker/daemon.json
            systemctl start docker; docker info | grep io.containerd.snapshotter"#;
        server.sh(script).ok();
    };
    let file = "x-weft: { hosts: [h1, h2] }
services: { web: { build: ., stop_signal: SIGKILL, deploy: { mode: global, update_config: { monitor: 1s } } } }";
    site.write("compose.yaml", file);
    site.write("Dockerfile", "FROM base\nCOPY version /version");
    use_containerd(&site.servers[1]);

    for versions in [["1", "2"], ["3", "4"]] {
        let reports = versions.map(|version| {
            site.write("version", version);
            let report = site.deploy("");
            assert_eq!(
                site.servers
                    .each_ref()
                    .map(|server| version_on(server, "web")),
                [version; 2]
            );
            report
        });
        assert!(
            sent_bytes(&reports[1])
                .iter()
                .all(|bytes| *bytes < 1_000_000)
        );
        assert_eq!(site.deploy("")["result"], "unchanged");

        if versions[0] == "1" {
            use_containerd(&site.laptop.0);
            site.laptop.0.has_image("base", "base", 80);
        }
    }
}
