//! The life of a project that only `weft deploy` has started.

use super::{Site, fails, sent_bytes};

const FILE: &str = "
x-weft: { hosts: [h1, h2] }
x-one: &one { placement: { constraints: [node.hostname == h1] }, update_config: { monitor: 1s } }
services:
  db:
    image: base
    stop_signal: SIGKILL
    user: '1234'
    sysctls: { net.ipv4.ip_unprivileged_port_start: 0 }
    secrets: [password, token]
    volumes: ['./data:/data', './state.json:/state.json']
    deploy: *one
  migrate: { image: app, entrypoint: [cat, /version], depends_on: [db], deploy: *one }
  web:
    image: app
    build: ./app
    stop_signal: SIGKILL
    environment: [PRICE=$$5, 'MODE=${MODE}']
    volumes: ['${PWD}/conf:/conf:ro']
    ports: ['8080:80']
    depends_on: { migrate: { condition: service_completed_successfully } }
    deploy: { mode: global, update_config: { monitor: 1s } }
  tool: { image: absent, profiles: [dev], volumes: ['./conf:/conf'], secrets: [absent] }
secrets:
  absent: { environment: ABSENT }
  password: { file: ./password }
  token: { environment: TOKEN }
";
const DOCKERFILE: &str = r#"FROM base
CMD ["sh", "-c", "! grep broken /version || exit 3; echo serving; exec lab-tool serve --name $(cat /version /conf/a)"]
COPY version /version"#;

fn shop(name: &str) -> Site<2> {
    let site = Site::new(name);
    for (path, text) in [
        ("compose.yaml", FILE),
        ("app/Dockerfile", DOCKERFILE),
        ("app/version", "v1"),
        ("conf/a", "a"),
        ("password", "hunter2"),
        ("state.json", "first"),
        ("data/rows", "of the laptop"),
        (".env", "TOKEN='se$ret'\nMODE=live"),
    ] {
        site.write(path, text);
    }
    site.sh("chmod 600 password").ok();
    site
}

/// Returns the version and the configuration of each host's web server.
fn versions(site: &Site<2>) -> [String; 2] {
    let script = "docker exec shop-web-1 cat /version /conf/a";
    site.servers
        .each_ref()
        .map(|server| server.sh(script).stdout)
}

#[test]
fn one_command_brings_each_host_its_part() {
    let mut site = shop("deploy-first");
    site.write("typo.yaml", &FILE.replace("== h1", "== h9"));
    fails(&site.sh("weft deploy -f typo.yaml"), &["names no host"]);
    let planned = site.deploy("--dry-run");
    assert_eq!(planned["hosts"][1]["services"].as_array().unwrap().len(), 1);
    let traces = "! ls -d /srv/weft /var/lib/weft-deploy; docker images -q; docker ps -aq";
    assert_eq!(site.servers[0].sh(traces).ok(), "");

    let first = site.sh("weft deploy");
    println!("{first}");
    assert!(first.stderr.contains("./data is writable"), "{first}");
    assert!(!first.to_string().contains("hunter2"));
    assert!(first.ok().contains("shop runs version 1"));
    assert_eq!(versions(&site), ["v1a"; 2]);

    let [h1, h2] = &site.servers;
    let images = "docker images --format '{{.Repository}}' | sed 's,.*/,,' | sort -u | xargs";
    assert_eq!(
        [h1.sh(images).ok(), h2.sh(images).ok()],
        ["app base", "app"]
    );
    let read = "weft compose exec -T db sh -c 'cat /run/secrets/* /state.json; ls /data'";
    assert_eq!(site.sh(read).ok(), "hunter2se$retfirst");
    assert_eq!(
        site.sh("weft compose exec -T web sh -c 'echo $PRICE $MODE'")
            .ok(),
        "$5 live"
    );
    let others = "cd /; runuser -u nobody -- grep -rls 'hunter2\\|live' /var/lib/weft-deploy /srv/weft || true";
    assert_eq!(h1.sh(others).ok(), "");

    let before = site.starts();
    assert_eq!(site.deploy("")["result"], "unchanged");
    h2.sh(
        "cd /srv/weft/shop; docker compose up -d --no-deps web; cd /; weft compose -p shop up -d",
    )
    .ok();
    assert_eq!(site.started_since(&before), "");

    let listed = site.sh("weft compose ps").ok();
    assert!(
        listed.contains("h2") && listed.contains("shop-db-1"),
        "{listed}"
    );
    let follow = "weft compose logs -f web >log 2>&1 &
        for n in $(seq 300); do test $(grep -c serving log) = 2 && break; sleep 0.1; done; kill $!; grep serving log | sort";
    let logs = site.sh(follow).ok();
    assert_eq!(
        Vec::from_iter(logs.lines().map(|line| &line[..4])),
        ["h1 |", "h2 |"]
    );
    fails(
        &site.sh("weft compose stop web"),
        &["weft --on h1,h2 compose"],
    );
    fails(&site.sh("weft compose up -d"), &["weft deploy"]);
    fails(
        &site.sh("weft compose run --rm migrate"),
        &["weft --on h1 compose"],
    );
    h2.write(
        "/root/compose.yaml",
        "services: { other: { image: other } }",
    );
    site.sh("weft --on h2 compose stop web").ok();
    assert_eq!(
        site.deploy("")["hosts"][1]["services"][0]["change"],
        "start"
    );

    let migrated = "docker logs shop-migrate-1";
    let runs = site.servers[0].sh(migrated).ok();
    site.servers[0].reboot();
    site.lab.wait("the services are back", 60, || {
        site.servers[0]
            .sh("docker ps --format '{{.Names}}' | sort | xargs")
            .stdout
            == "shop-db-1 shop-web-1\n"
    });
    assert_eq!(site.servers[0].sh(migrated).ok(), runs);
}

#[test]
fn change_recreates_only_its_services_and_can_be_undone() {
    let site = shop("deploy-change");
    let h1 = &site.servers[0];
    site.deploy("");
    fails(&site.sh("weft deploy --back"), &["no earlier version"]);
    h1.sh("cd /srv/weft/shop; printf written >state.json; echo order >data/rows")
        .ok();

    let before = site.starts();
    site.write("app/version", "v2");
    site.write("conf/a", "b");
    let sent = sent_bytes(&site.deploy(""));
    assert!(
        sent.iter().all(|bytes| (1..1_000_000).contains(bytes)),
        "{sent:?}"
    );
    assert_eq!(site.started_since(&before), "h1:migrate h1:web h2:web");
    assert_eq!(versions(&site), ["v2b"; 2]);

    site.write("app/version", "broken");
    site.write("conf/a", "c");
    let texts = ["h1: broken", "status 3", "version 2: weft deploy --back"];
    fails(&site.sh("weft deploy"), &texts);
    assert_eq!(versions(&site)[1], "v2b");

    let before = site.starts();
    assert_eq!(site.deploy("--back")["version"], 2);
    assert_eq!(site.started_since(&before), "h1:web");
    let restored = site.sh("cd /; weft deploy --back -p shop --on h1,h2").ok();
    assert!(restored.contains("data stays as it is"), "{restored}");
    assert_eq!(site.started_since(&before), "h1:web h2:web");
    assert_eq!(versions(&site), ["v1a"; 2]);

    let before = site.starts();
    site.write("password", "hunter3");
    let partial = site.sh("weft deploy db");
    assert!(
        partial.stderr.contains("./state.json is writable"),
        "{partial}"
    );
    partial.ok();
    site.servers[1]
        .sh("weft compose -p shop up -d --no-deps web")
        .ok();
    assert_eq!(site.started_since(&before), "h1:db");
    let read = "docker exec shop-db-1 cat /run/secrets/password /state.json /data/rows";
    assert_eq!(h1.sh(read).ok(), "hunter3writtenorder");

    site.write(".env", "TOKEN=other");
    fails(
        &site.sh("weft deploy"),
        &["MODE", "--accept unset-variable"],
    );
}
