//! `shop/web` in commands, and the application that a bare name means.

use serde_json::{Value, json};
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
    assert_eq!(
        weft("policy suggest default --json").json()["rules"],
        json!([])
    );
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
fn name_of_several_projects_needs_a_project_or_a_star() {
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
    let error = weft("policy allow web db:80").fails_with(1);
    assert!(
        error.contains("shop/web or blog/web") && error.contains("*/web"),
        "{error}"
    );
    let error = weft("service create web --publish 8080:80").fails_with(1);
    assert!(
        error.contains("project=shop") && error.contains("*/web"),
        "{error}"
    );
    for line in [
        "policy allow */web db:80",
        "policy explain web db:80",
        "service create web --publish 8080:80 --select */web",
        "doctor",
    ] {
        let output = weft(line);
        assert!(
            output.is_ok() && output.to_string().contains(note),
            "{output}"
        );
    }
    lab.wait("why has the note", 20, || {
        let output = weft("why web db:80");
        output.is_ok() && output.to_string().contains(note)
    });
    assert_eq!(notes(), 2);
    assert!(reaches(&shop, &db) && reaches(&blog, &db));
    let backends = || weft("service inspect web --json").json()["backends"].clone();
    assert_eq!(backends().as_array().unwrap().len(), 2);

    weft("service update web --select shop/web").ok();
    weft("policy allow shop/web shop/db:80").ok();
    assert!(
        weft("policy rm web db:80")
            .fails_with(1)
            .contains("several rules")
    );
    weft("policy rm */web db:80").ok();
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

fn backends(host: &Host, service: &str) -> Value {
    host.weft(&["service", "inspect", service, "--json"]).json()["backends"].clone()
}

#[test]
fn name_without_a_container_is_bound_once_to_the_first_project() {
    let lab = Lab::new("bound-first");
    let [h1, h2] = lab.pair();
    let stranger = lab.client("stranger", &lab.subnet("o"));
    let weft = |line: &str| h1.weft(&words(line)).ok();
    let ask = || stranger.tool(&["ask", "tcp", &format!("{}:8080", h1.v4()), "--wait", "1"]);
    let file = "[services.web]\npublish = ['8080:80']\n[policy]\nallow = ['web db:80']\n";
    let apply = |file: &str| {
        h1.weft_with(&["apply", "--prune", "-"], file.as_bytes())
            .ok()
    };
    apply(file);
    weft("policy enforce default");

    let (web, db) = (serve(&h2, "shop", "web"), serve(&h2, "shop", "db"));
    lab.wait("shop serves the port", 20, || {
        ask().stdout.starts_with("shop-web-1")
    });
    lab.wait("the rule works", 20, || reaches(&web, &db));

    let later = serve(&h1, "blog", "web");
    lab.wait("status names blog", 20, || {
        let status = weft("status");
        status.contains("web of project blog is no backend") && status.contains("none applies")
    });
    assert_eq!(backends(&h1, "web"), json!([web.ip()]));
    assert!(!reaches(&later, &db));

    // The binding outlasts the project's containers, the same file, and a restart.
    web.stop();
    lab.wait("shop's web is gone", 20, || {
        backends(&h1, "web") == json!([])
    });
    assert_eq!(apply(file), "nothing to change");
    weft("restart");
    assert!(!ask().is_ok() && !reaches(&later, &db));
    let exported = weft("export");
    assert!(
        exported.contains("web,project=shop") && exported.contains("shop/web shop/db:80"),
        "{exported}"
    );

    weft("service rm web");
    weft("policy rm web db:80");
    apply(&exported);
    assert_eq!(weft("export"), exported);
    let _web = serve(&h2, "shop", "web");
    lab.wait("shop serves again", 20, || {
        ask().stdout.starts_with("shop-web-1")
    });
}

#[test]
fn another_host_stores_the_binding_while_the_writer_is_down() {
    let lab = Lab::new("bound-substitute");
    let [h1, h2] = lab.pair();
    h1.weft(&words("service create web --port 80")).ok();
    lab.wait("h2 has the service", 20, || {
        h2.weft(&words("service inspect web")).is_ok()
    });
    h1.kill9();

    let web = serve(&h2, "shop", "web");
    assert_eq!(backends(&h2, "web"), json!([web.ip()]));
    lab.wait("h2 stores the binding", 60, || {
        h2.log().contains("bound a name")
    });
    web.stop();
    let _later = serve(&h2, "blog", "web");
    assert_eq!(backends(&h2, "web"), json!([]));
}

#[test]
fn service_of_one_network_leaves_the_other_its_own_container() {
    let lab = Lab::new("bound-network");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    let weft = |line: &str| host.weft(&words(line));
    let start = |name: &str, network: &str| {
        host.serve_with(
            &format!("{network}-{name}"),
            &["--name", name, "--network", network],
        )
    };
    for network in ["prod", "test"] {
        weft(&format!("network create {network}")).ok();
    }

    let prod = start("db", "prod");
    weft("service create db --port 80").ok();
    let (_test, client) = (start("db", "test"), start("app", "test"));
    let other = host.serve("other", &[]);
    assert_eq!(backends(&host, "db"), json!([prod.ip()]));
    for (from, wanted) in [(&client, "test-db"), (&other, "prod-db")] {
        lab.wait(wanted, 20, || {
            let address = from.run(&words("dig +short +search db")).stdout;
            let answer = from.ask("tcp", &format!("{}:80", address.trim()));
            answer.stdout.starts_with(wanted)
        });
    }

    weft("service rm db").ok();
    let error = weft("service create db --port 80").fails_with(1);
    assert!(error.contains("--select db,network=prod"), "{error}");
    weft("service create db --port 80 --select db,network=prod").ok();
    assert_eq!(backends(&host, "db"), json!([prod.ip()]));
    weft("service update db --select */db").ok();
    assert_eq!(backends(&host, "db").as_array().unwrap().len(), 2);
    let file = weft("export").ok();
    weft("service rm db").ok();
    host.weft_with(&["apply", "-"], file.as_bytes()).ok();
    assert_eq!(backends(&host, "db").as_array().unwrap().len(), 2);
}

#[test]
fn name_in_a_label_means_the_own_project_first() {
    let lab = Lab::new("bound-label");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    host.weft(&words("policy enforce default")).ok();
    let [own, other] = ["shop", "blog"].map(|of| serve(&host, of, "web"));
    let backup = serve(&host, "ops", "backup");

    let db = host.serve_with(
        "db",
        &["--allow-from", "web,backup", "--label", &project("shop")],
    );
    lab.wait("the label works", 20, || {
        reaches(&own, &db) && reaches(&backup, &db)
    });
    assert!(!reaches(&other, &db));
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
    assert!(suggests("allow web@default db@default:80"));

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
