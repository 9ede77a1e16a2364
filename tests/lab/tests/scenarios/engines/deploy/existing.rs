//! The first deployment of a project that already runs from a directory on its host.

use super::{Site, fails};

const FILE: &str = "
x-weft: { hosts: [h1] }
services:
  db:
    image: base
    stop_signal: SIGKILL
    environment: [PASSWORD]
    volumes: ['./data:/data']
    deploy: { update_config: { monitor: 1s } }
  once: { image: base, entrypoint: [echo, once] }
";

#[test]
fn project_keeps_its_directory_its_data_and_its_image() {
    let site = Site::<1>::new("deploy-existing");
    let [h1] = &site.servers;
    h1.has_image("base", "production", 80);
    h1.write("/srv/apps/shop/docker-compose.yml", FILE);
    h1.write("/srv/apps/shop/.env", "PASSWORD=production");
    h1.sh("cd /srv/apps/shop; weft compose up -d; echo order >data/rows")
        .ok();
    site.write("docker-compose.yml", FILE);

    let before = site.starts();
    let refusal = ["/srv/apps/shop", "./.env", "--accept host-file"];
    fails(&site.sh("weft deploy"), &refusal);
    site.write(".env", "PASSWORD=laptop");
    fails(&site.sh("weft deploy"), &refusal);
    assert_eq!(site.starts(), before);

    site.write("production.env", "PASSWORD=production");
    site.write(
        "elsewhere.yml",
        &FILE.replace("[h1]", "[h1], directory: /opt/shop"),
    );
    let both = site.sh("weft deploy -f docker-compose.yml -f elsewhere.yml");
    fails(&both, &["elsewhere.yml have x-weft"]);
    let moving = "weft deploy --env-file production.env -f elsewhere.yml";
    fails(
        &site.sh(moving),
        &["/srv/apps/shop/data", "--accept other-directory,empty-data"],
    );
    h1.sh("cd /srv/apps/shop; weft compose down").ok();
    fails(
        &site.sh("weft deploy --env-file production.env"),
        &["x-weft: { directory"],
    );
    h1.sh("cd /srv/apps/shop; weft compose up -d").ok();

    let report = site.deploy("--env-file production.env");
    assert_eq!(report["hosts"][0]["directory"], "/srv/apps/shop");
    let read = "docker exec shop-db-1 sh -c 'echo $PASSWORD; cat /data/rows'
        docker inspect -f '{{index .Config.Cmd 3}} {{.HostConfig.RestartPolicy.Name}}' shop-db-1
        cd /srv/apps/shop; cat .env; echo; ls | xargs";
    let expected = "production\norder\nproduction unless-stopped\nPASSWORD=production\ncompose.yaml data docker-compose.yml.old";
    assert_eq!(h1.sh(read).ok(), expected);
    let policy = h1
        .sh("docker inspect -f '{{.HostConfig.RestartPolicy.Name}}' shop-once-1")
        .ok();
    assert!(["", "no"].contains(&policy.as_str()), "{policy}");

    site.deploy("--env-file production.env");
    h1.sh("echo '# urgent repair' >>/srv/apps/shop/compose.yaml")
        .ok();
    fails(
        &site.sh("weft deploy --env-file production.env"),
        &["./compose.yaml"],
    );
    site.deploy("--env-file production.env --accept host-file");
    h1.sh("grep urgent /srv/apps/shop/compose.yaml.old").ok();
}

#[test]
fn volume_of_a_project_that_is_down_is_taken_over_only_with_consent() {
    let site = Site::<1>::new("deploy-down");
    let [h1] = &site.servers;
    let file = FILE.replace("./data:", "data:") + "volumes: { data: {} }";
    h1.has_image("base", "production", 80);
    h1.write("/srv/apps/shop/compose.yaml", &file);
    h1.write("/srv/apps/shop/.env", "PASSWORD=production");
    h1.sh("cd /srv/apps/shop; weft compose up -d; docker exec shop-db-1 touch /data/rows; weft compose down").ok();
    site.write("compose.yaml", &file);
    site.write(".env", "PASSWORD=staging");

    for command in ["weft deploy --dry-run", "weft deploy"] {
        fails(
            &site.sh(command),
            &["/srv/apps/shop", "--accept other-directory"],
        );
    }
    h1.sh("test ! -e /srv/weft/shop").ok();

    site.deploy("--accept other-directory");
    h1.sh("docker exec shop-db-1 test -e /data/rows").ok();
    site.sh("weft --on h1 compose -p shop down").ok();
    site.deploy("");
}

/// The steps of "A project that already runs" in docs/deploy.md.
#[test]
fn project_of_plain_compose_spreads_to_two_hosts_without_a_refusal() {
    let site = Site::<2>::new("deploy-takeover");
    let [h1, h2] = &site.servers;
    let plain = "
services:
  db:
    image: base
    stop_signal: SIGKILL
    volumes: ['data:/data']
  web:
    image: base
    stop_signal: SIGKILL
    ports: ['8080:80']
volumes: { data: {} }
";
    h1.has_image("base", "production", 80);
    h1.write("/srv/apps/shop/compose.yaml", plain);
    h1.sh("cd /srv/apps/shop; docker compose up -d; docker exec shop-db-1 touch /data/rows")
        .ok();

    let constraint = "deploy: { placement: { constraints: [node.hostname == h1] } }";
    let edited = plain
        .replace("services:", "x-weft: { hosts: [h1, h2] }\nservices:")
        .replace("  db:", &format!("  db:\n    {constraint}"))
        .replace("  web:", "  web:\n    deploy: { mode: global }");
    h1.write("/srv/apps/shop/compose.yaml", &edited);
    h1.sh("cd /srv/apps/shop; weft compose up -d").ok();
    site.write("compose.yaml", &edited);
    site.sh("weft deploy --dry-run").ok();
    site.deploy("");

    h1.sh("docker exec shop-db-1 test -e /data/rows").ok();
    let names = "docker ps --format '{{.Names}}' | sort | xargs";
    assert_eq!(h1.sh(names).ok(), "shop-db-1 shop-web-1");
    assert_eq!(h2.sh(names).ok(), "shop-web-1");
}
