//! `shop/web` in commands, and bare names that several projects have.

use weft_lab::{Container, Host, Lab, hold};

use crate::labels::words;
use crate::map::{map, project, requests};
use crate::metrics::figures;

const SERVICE: &str = "com.docker.compose.service";
const ONE_OFF: &str = "com.docker.compose.oneoff";

fn serve(host: &Host, of: &str, name: &str) -> Container {
    let labels = format!(
        "--label {} --label {SERVICE}={name} --label {ONE_OFF}=False",
        project(of)
    );
    host.serve_with(
        &format!("{of}-{name}-1"),
        &words(&format!("--name {name} {labels}")),
    )
}

fn reaches(from: &Container, to: &Container) -> bool {
    from.ask("tcp", &format!("{}:80", to.ip())).is_ok()
}

#[test]
fn advice_names_the_project_so_that_a_later_namesake_stays_out() {
    let lab = Lab::new("qualified-rules");
    let [h1, h2] = lab.pair();
    let weft = |line: &str| h1.weft(&words(line));
    let (web, db) = (serve(&h1, "shop", "web"), serve(&h2, "shop", "db"));
    weft("policy enforce default").ok();

    let allow = "weft policy allow shop/web shop/db:80";
    let client = requests(&web, &h1, "db");
    for line in [
        "policy suggest default",
        "why shop/web shop/db:80",
        "policy explain web db:80",
    ] {
        lab.wait(line, 30, || weft(line).stdout.contains(allow));
    }
    lab.wait("the map has the rule", 30, || {
        map(&h1)["arrows"][0]["allow"][0] == allow
    });
    drop(client);

    weft("policy allow web db:80").ok();
    assert!(!weft("policy suggest default").ok().contains(allow));
    weft("policy rm web db:80").ok();
    h1.paste(allow).ok();

    let (other_web, other_db) = (serve(&h1, "blog", "web"), serve(&h1, "blog", "db"));
    lab.wait("the rule works", 20, || reaches(&web, &db));
    assert!(!reaches(&other_web, &db) && !reaches(&web, &other_db));
    weft("why shop/web shop/db:80").ok();
    weft("policy explain shop/web db:80").ok();
    let refusal = weft("policy explain web db:80").stdout;
    assert!(refusal.contains("allow blog/web blog/db:80"), "{refusal}");
    weft("why blog/web shop/db:80").fails_with(1);
    assert!(weft("why shop/wbe db:80").stdout.contains("shop/web"));

    let _open = hold(&h1, [&web, &db], 1, 20);
    for command in ["flows", "top --count 1 --every 100ms"] {
        assert!(
            weft(&format!("{command} shop/db"))
                .ok()
                .contains("shop-web-1")
        );
        assert!(
            !weft(&format!("{command} blog/web"))
                .ok()
                .contains("shop-web-1")
        );
    }

    let cache = h2.serve_with("cache", &["--allow-from", "blog/web:80"]);
    lab.wait("the declaration works", 20, || reaches(&other_web, &cache));
    assert!(!reaches(&web, &cache));
    assert_eq!(weft("stop blog/web").ok(), "stopped blog-web-1");
}

#[test]
fn bare_name_covers_all_projects_with_a_note() {
    let lab = Lab::new("qualified-notes");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    let weft = |line: &str| host.weft(&words(line));
    let [shop, blog] = ["shop", "blog"].map(|of| serve(&host, of, "web"));
    let db = serve(&host, "shop", "db");
    let notes = || {
        let notes = weft("doctor --json").json()["notes"].to_string();
        notes.matches("name-spans-projects").count()
    };

    let note = "web means containers of the projects blog, shop";
    weft("policy enforce default").ok();
    for line in [
        "policy allow web db:80",
        "policy explain web db:80",
        "why web db:80",
        "service create web --publish 8080:80",
        "doctor",
    ] {
        let output = weft(line);
        assert!(
            output.is_ok() && output.to_string().contains(note),
            "{output}"
        );
    }
    assert_eq!(notes(), 2);
    assert!(reaches(&shop, &db) && reaches(&blog, &db));
    let backends = || weft("service inspect web --json").json()["backends"].clone();
    assert_eq!(backends().as_array().unwrap().len(), 2);

    weft("service update web --select shop/web").ok();
    weft("policy allow shop/web shop/db:80").ok();
    weft("policy rm web db:80").ok();
    assert_eq!(notes(), 0);

    weft("service create front --port 80 --select shop/web").ok();
    lab.wait("front has its backend", 20, || {
        weft("why shop/front shop/db:80").is_ok()
    });

    let file = weft("export").ok();
    assert!(
        file.contains("shop/db:80") && !file.contains("com.docker"),
        "{file}"
    );
    let _alias = host.serve_with("alias", &["--name", "web", "--label", &project("shop")]);
    weft("service rm web").ok();
    weft("policy rm shop/web shop/db:80").ok();
    host.weft_with(&["apply", "-"], file.as_bytes()).ok();
    assert_eq!(weft("export").ok(), file);
    lab.wait("the alias is no backend", 20, || {
        backends() == serde_json::json!([shop.ip()])
    });

    for (line, why) in [
        ("detach shop/web", "name one container"),
        (
            "service update web --weight shop/web=2",
            "without its project",
        ),
        ("service create shop/web --port 80", "--select shop/web"),
        ("service update web --select shop/", "such as shop/web"),
        (
            "service update web --select shop/web --select blog/web",
            "a common label",
        ),
    ] {
        let output = weft(line);
        assert!(!output.is_ok() && output.stderr.contains(why), "{output}");
    }
}

#[test]
fn selected_name_adds_labels_only_to_its_own_containers() {
    let lab = Lab::new("qualified-labels");
    let [h1, h2] = lab.pair();
    h1.weft(&words("service create front --port 80 --select shop/web"))
        .ok();
    let _all =
        [("blog", "web"), ("shop", "db"), ("shop", "web")].map(|(of, name)| serve(&h1, of, name));

    let records = || h2.weft(&words("ps --json")).ok();
    lab.wait("h2 has the records", 20, || {
        records().contains("shop-web-1")
    });
    assert_eq!(records().matches(ONE_OFF).count(), 1, "{}", records());
}

#[test]
fn recorded_bare_names_are_suggested_with_their_project() {
    let lab = Lab::new("qualified-history");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    let weft = |line: &str| host.weft(&words(line)).ok();
    let suggests = |rule: &str| weft("policy suggest default").contains(rule);
    weft("policy watch default");

    // Containers without a project leave the same row as 0.6.0.
    let [web, db] = ["web", "db"].map(|name| host.serve_with(name, &[]));
    lab.wait("the row exists", 20, || {
        reaches(&web, &db) && suggests("allow web db:80")
    });
    let _shop = ["web", "db"].map(|name| serve(&host, "shop", name));
    weft("policy allow shop/web shop/db:80");
    assert!(suggests("allow web db:80"));

    weft("policy rm shop/web shop/db:80");
    for plain in [&web, &db] {
        weft(&format!("stop {}", plain.ip()));
    }
    lab.wait("the row names the project", 20, || {
        suggests("allow shop/web shop/db:80")
    });

    let [web, db] = ["web", "db"].map(|name| serve(&host, "blog", name));
    weft("policy allow shop/web shop/db:80");
    assert!(!suggests("allow web db:80"));
    lab.wait("blog gets its own rule", 20, || {
        reaches(&web, &db) && suggests("allow blog/web blog/db:80")
    });
    weft("policy rm shop/web shop/db:80");
    assert!(!suggests("allow web db:80"));
}

#[test]
fn flows_of_a_name_include_those_through_a_service() {
    let lab = Lab::new("qualified-flows");
    let [h1, h2] = lab.pair();
    let weft = |line: &str| h1.weft(&words(line));
    let (web, _db) = (serve(&h1, "blog", "web"), serve(&h2, "shop", "db"));
    weft("service create db --port 80").ok();
    let service = weft("service inspect db --json").json();
    let to = format!("{}:80", service["vip"].as_str().unwrap());
    lab.wait("the service answers", 20, || web.ask("tcp", &to).is_ok());

    let _open = web.spawn_tool(&h1, "hold", &["hold", &to]);
    for line in ["flows shop/db", "top --count 1 --every 100ms shop/db"] {
        lab.wait(line, 20, || weft(line).ok().contains("blog-web-1"));
    }
    assert!(!weft("flows blog/db").ok().contains("blog-web-1"));
}

#[test]
fn metric_has_the_labels_of_0_6_0() {
    let lab = Lab::new("qualified-metrics");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&["--metrics", "127.0.0.1:9783"]);
    host.weft(&words("policy watch default")).ok();
    let db = serve(&host, "shop", "db");

    let mut clients = Vec::new();
    for (of, from) in [
        ("shop", "web"),
        ("blog", "web,com.docker.compose.project=blog"),
    ] {
        let web = serve(&host, of, "web");
        let series = format!("weft_unruled_connections_total{{from=\"{from}\",to=\"db:80\"}}");
        lab.wait(&series, 30, || {
            reaches(&web, &db) && figures(&host).contains(&series)
        });
        clients.push(web);
    }
    assert!(figures(&host).contains("{from=\"web\","));
}
