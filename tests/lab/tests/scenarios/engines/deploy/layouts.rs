//! Deployments that add, remove or move services.

use super::{Site, fails};

fn file(names: &[&str]) -> String {
    let common = "image: base, stop_signal: SIGKILL";
    let deploy = "update_config: { monitor: 1s, failure_action: rollback }";
    let services = names.iter().map(|name| match *name {
        "db" => format!("db: {{ {common}, volumes: ['data:/data'], deploy: {{ {deploy} }} }}"),
        "tool" => format!("tool: {{ {common}, profiles: [tools], deploy: {{ {deploy} }} }}"),
        _ => format!(
            "{name}: {{ {common}, command: [sh, /app/start], volumes: ['./app:/app:ro'], deploy: {{ replicas: 2, {deploy} }} }}"
        ),
    });
    let services = Vec::from_iter(services).join(", ");
    format!("x-weft: {{ hosts: [h1, h2] }}\nservices: {{ {services} }}\nvolumes: {{ data: {{}} }}")
}

fn layout(site: &Site<2>) -> [String; 2] {
    let list = "docker ps --format '{{.Names}}' | cut -d - -f 2 | sort | xargs";
    site.servers.each_ref().map(|server| server.sh(list).ok())
}

#[test]
fn services_come_go_and_move_only_on_request() {
    let mut site = Site::<2>::new("deploy-layouts");
    site.write("app/start", "exec lab-tool serve");
    site.write("compose.yaml", &file(&["db", "tool", "web"]));
    let terminal =
        site.sh("script -qec 'stty cols 80 rows 24; weft deploy --profile tools' /dev/null");
    assert!(terminal.ok().contains("h2: done\r\n"));
    assert_eq!(layout(&site), ["db tool web", "web"]);

    site.write("compose.yaml", &file(&["db", "tool", "api"]));
    site.deploy("");
    assert_eq!(layout(&site), ["api db tool web", "api web"]);
    site.deploy("--back");
    assert_eq!(layout(&site), ["db tool web", "web"]);

    site.write("compose.yaml", &file(&["db", "tool", "web"]));
    site.write("app/start", "exit 3");
    fails(&site.sh("weft deploy web"), &["its previous version again"]);
    assert_eq!(layout(&site), ["db tool web", "web"]);

    site.write("compose.yaml", &file(&["db", "tool"]));
    let removed = site.deploy("--remove-orphans");
    assert_eq!(removed["hosts"][1]["services"][0]["change"], "remove");
    assert_eq!(layout(&site), ["db tool", ""]);

    site.servers[0].switch_off();
    let h2 = &site.servers[1];
    site.lab
        .wait("h1 is down", 60, || h2.status()["nodes_alive"] == 1);
    fails(
        &site.sh("weft deploy --on h2 --place db"),
        &["--accept failover,empty-data"],
    );
    site.deploy("--on h2 --place --accept failover,empty-data db");
    h2.sh("docker exec shop-db-1 true").ok();
}
