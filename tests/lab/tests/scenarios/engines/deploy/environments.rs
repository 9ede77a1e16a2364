//! Staging beside production, from one Compose file.

use super::{Site, fails};

const FILE: &str = "
x-weft: { hosts: [h1], directory: '/opt/${PLACE:-shop}' }
services:
  db:
    image: base
    stop_signal: SIGKILL
    environment: [PASSWORD]
    volumes: ['./data:/data']
    deploy: { update_config: { monitor: 1s } }
";

#[test]
fn staging_gets_neither_the_name_nor_the_directory_of_production() {
    let site = Site::<1>::new("deploy-staging");
    let [h1] = &site.servers;
    let read = |container| {
        let script = "echo $PASSWORD $(ls /data)";
        h1.sh(&format!("docker exec {container} sh -c '{script}'"))
            .ok()
    };
    site.write("compose.yaml", FILE);
    site.write(".env", "PASSWORD=production");
    site.deploy("");
    h1.sh("touch /opt/shop/data/orders").ok();

    let before = site.starts();
    let staging = |variables: &str| {
        site.write("staging.env", &format!("PASSWORD=staging\n{variables}"));
        site.sh("weft deploy --env-file staging.env")
    };
    fails(&staging(""), &["staging.env", "--accept other-file"]);
    site.write("other/compose.yaml", FILE);
    site.write("other/.env", "PASSWORD=staging\nCOMPOSE_PROJECT_NAME=shop");
    let from_other = site.sh("weft deploy -f other/compose.yaml");
    fails(&from_other, &["--accept other-directory"]);
    let name = "COMPOSE_PROJECT_NAME=staging";
    let is_taken = ["/opt/shop belongs to the project shop"];
    fails(&staging(name), &is_taken);
    assert_eq!(site.starts(), before);

    h1.sh("weft compose -p shop down").ok();
    fails(&staging(name), &is_taken);

    staging(&format!("{name}\nPLACE=staging")).ok();
    site.write(".env", "PASSWORD=renewed");
    site.deploy("");
    assert_eq!(read("staging-db-1"), "staging");
    assert_eq!(read("shop-db-1"), "renewed orders");
}
