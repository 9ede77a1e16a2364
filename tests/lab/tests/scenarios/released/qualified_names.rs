//! Rules and services with `shop/web` on hosts with 0.6.0.

use weft_lab::{Engine, Host, Lab, Release};

use crate::engines::projects::{Project, add_server_image, server_at};
use crate::labels::{warns, words};

#[test]
fn names_of_projects_are_enforced_by_0_6_0_and_survive_going_back() {
    let lab = Lab::new("older-qualified");
    let hosts = lab.two();
    let [new, old] = &hosts;
    old.install(Release::Sixth);
    let engine = Engine::docker(old, &[]);
    lab.cluster(&hosts);
    add_server_image(&[&engine]);
    let [shop, blog] = ["shop", "blog"].map(|name| {
        let file = format!(
            "services:
              my_db: {{ image: server, command: {name}-db }}
              gateway: {{ image: server, command: {name}-gateway }}
              web: {{ image: server, command: {name}-web }}\n\
            networks: {{ default: {{ name: weft, external: true }} }}"
        );
        let project = Project::new(old, name, &file);
        project.run("docker compose up -d").ok();
        project
    });
    shop.run("docker compose run -d my_db one-off").ok();

    let weft = |line: &str| new.weft(&words(line)).ok();
    weft("policy allow shop/web shop/my_db:80");
    weft("policy allow shop/gateway shop/web:80");
    weft("policy enforce default");
    weft("service create data --publish 8080:80 --select shop/my_db");
    let is_enforced = || {
        lab.wait("only shop's clients get through", 30, || {
            shop.finds("web", "my_db") == "shop-db"
                && shop.finds("gateway", "web") == "shop-web"
                && blog.finds("web", "my_db").is_empty()
        });
        assert_eq!(blog.finds("web", "shop-my_db-1"), "");
        assert_eq!(blog.finds("gateway", "shop-web-1"), "");
        assert_eq!(shop.finds("web", "blog-my_db-1"), "");
        for host in &hosts {
            lab.wait("the port answers", 30, || {
                server_at(host, "127.0.0.1", 8080) == "shop-db"
            });
            let service = host.weft(&words("service inspect data --json")).json();
            assert_eq!(service["states"].as_array().unwrap().len(), 1, "{service}");
        }
    };
    is_enforced();

    // A declaration has no form for 0.6.0.
    let _cache = new.serve_with("cache", &["--allow-from", "shop/web"]);
    warns(&lab, new, "ignores weft.allow-from of cache");

    let change = |host: &Host, release| {
        host.install(release);
        host.weft(&["restart"]).ok();
    };
    change(new, Release::Sixth);
    for release in [Release::Current, Release::Sixth] {
        change(old, release);
        is_enforced();
    }

    // Both versions give the rule the same key.
    weft("policy rm web,com.docker.compose.project=shop my-db,com.docker.compose.project=shop:80");
    lab.wait("the rule is gone", 20, || {
        shop.finds("web", "my_db").is_empty() && shop.finds("gateway", "web") == "shop-web"
    });
    let rules = old.weft(&words("policy export")).ok();
    assert!(
        rules.contains("gateway") && !rules.contains("my-db"),
        "{rules}"
    );
}
