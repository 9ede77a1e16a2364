//! Ordinary failures of an application, as each view shows them. `ui::page::failures` adds the page.

mod deployments;
mod table;

use std::time::Instant;

use super::{Engines, Project, two_hosts};
use crate::labels::words;
pub(crate) use table::FAILURES;
use table::{Action, Failure};

/// The containers behave as the file `/mode` says at their start. USR1 and USR2 end them.
const SHOP: &str = r#"x-app: &app
  image: lab
  entrypoint: [sh, -c]
  command:
    - |
      trap 'exit 0' TERM USR2; trap 'exit 1' USR1
      case $$(cat /mode) in
        crash) exit 3;;
        port) flags='--port 81';;
        loopback) flags='--only 127.0.0.1';;
      esac
      lab-tool serve --name app $$flags >/dev/null &
      wait
services:
  db:
    <<: *app
    volumes: ['data:/data']
    healthcheck: { test: 'test ! -e /sick', interval: 1s, retries: 2 }
  api: { <<: *app, ports: ['8081:80'], restart: always }
  migrate: { image: lab, command: [sh, -c, '! grep -q crash /mode'] }
  web:
    <<: *app
    environment: [RELEASE]
    depends_on: [db]
    deploy: { mode: global }
  client:
    image: lab
    stop_signal: KILL
    command: [sh, -c, 'while sleep 1; do curl -m 1 api; curl -m 1 db; done']
volumes: { data: {} }"#;

/// h1 has db, api, migrate and one web. The operator is on h2, with client and the other web.
pub(crate) struct Shop {
    engines: Engines,
    parts: [Project; 2],
}

/// Returns the text of the page.
pub(crate) type Page<'a> = Option<&'a dyn Fn() -> String>;

impl Shop {
    pub(crate) fn start(name: &str) -> Self {
        let engines = two_hosts(name);
        let parts = Project::on_both(&engines, "shop", SHOP);
        parts[1].run("weft up --metrics 127.0.0.1:9783").ok();
        parts[0].run("weft compose up -d db api migrate web").ok();
        parts[1].run("weft compose up -d web client").ok();
        Self { engines, parts }
    }

    pub(crate) fn operator(&self) -> &weft_lab::Host {
        &self.parts[1].host
    }

    pub(crate) fn lab(&self) -> &weft_lab::Lab {
        &self.engines.scene.lab
    }

    /// Runs a command on h1. `mode MODE CONTAINER` writes a container's file `/mode`.
    pub(crate) fn on_h1(&self, line: &str) {
        let mode = "mode() { echo $1 >mode; docker cp mode $2:/mode || docker cp mode $2:/mode; }";
        self.parts[0].run(&format!("{mode}; {line}")).ok();
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Run(line) => self.on_h1(line),
            Action::Isolate => self.engines.scene.h1.isolate(),
            Action::Reconnect => self.engines.scene.h1.reconnect(),
            Action::StopDocker => self.engines.on_h1.stop(),
            Action::StartDocker => self.engines.on_h1.start(),
        }
    }

    fn view(&self, view: &str, service: &str, page: Page<'_>) -> String {
        let line = match view {
            "status" => "weft status --cluster".to_owned(),
            "ps" => "weft compose ps".to_owned(),
            "inspect" => format!("weft service inspect {service}"),
            "why" => format!("weft why shop/client {service}:80"),
            "metrics" => "curl -sS 127.0.0.1:9783/metrics | grep -E '^weft_(service_state|container_fault|warnings)[{]'".to_owned(),
            _ => return page.unwrap()(),
        };
        let out = self.parts[1].run(&line);
        match view {
            // It breaks long lines.
            "why" => Vec::from_iter(out.stdout.split_whitespace()).join(" "),
            _ => out.stdout + &out.stderr,
        }
    }

    /// Waits until each view satisfies its test, and returns the seconds that each has taken.
    fn watch(
        &self,
        failure: &Failure,
        page: Page<'_>,
        is_right: impl Fn(&str, &str) -> bool,
    ) -> String {
        let start = Instant::now();
        let mut left = words("status ps inspect why metrics page");
        left.retain(|view| (*view != "page" || page.is_some()) && !failure.not_in.contains(view));
        let (mut times, mut wrong) = (String::new(), String::new());
        let is_done = self.lab().becomes_true(15, || {
            wrong.clear();
            left.retain(|view| {
                let text = self.view(view, failure.service, page);
                let is_right = is_right(view, &text);
                match is_right {
                    true => times += &format!(" {view} {:.1}", start.elapsed().as_secs_f64()),
                    false => wrong += &format!("\n== {view}\n{text}"),
                }
                !is_right
            });
            left.is_empty()
        });
        assert!(is_done, "{}:{wrong}", failure.name);
        times
    }

    /// Causes a failure and repairs it. All views must name it, and then be green.
    pub(crate) fn suffer(&mut self, failure: &Failure, page: Page<'_>) {
        for action in failure.cause {
            self.act(*action);
        }
        let named = self.watch(failure, page, |view, text| {
            let own = failure.otherwise.iter().find(|(of, _)| *of == view);
            let cause = own.map_or(failure.says, |(_, cause)| cause);
            let has_code = !["status", "metrics"].contains(&view) || text.contains(failure.code);
            let name = failure
                .service
                .trim_start_matches(if view == "ps" { "shop/" } else { "" });
            text.contains(name) && text.contains(cause) && has_code
        });
        let events = || self.operator().weft(&["events", "--json"]).ok();
        self.lab().wait("it is an event", 15, || {
            failure.code == "host-down" || events().contains(failure.code)
        });

        for action in failure.repair {
            self.act(*action);
        }
        let green = self.watch(failure, page, |view, text| is_green(view, failure, text));
        println!("{}: named after{named}; green after{green}", failure.name);
    }
}

fn is_green(view: &str, failure: &Failure, text: &str) -> bool {
    match view {
        "status" => text.matches(" ok ").count() == 2 && !text.contains(" on h"),
        "ps" => {
            text.lines().count() == 7
                && text.matches(" 1/1 ").count() == 4
                && !text.contains("outdated")
        }
        "inspect" => {
            text.contains(" works") || text.contains(" has completed") || text.contains("h1: ready")
        }
        "why" => text.contains(&format!("reaches {}", failure.service)) && !text.contains(" of 2"),
        "metrics" => text
            .lines()
            .all(|line| line.contains("\"ok\"") || line.contains("\"completed\"")),
        _ => text.contains("No host has a warning"),
    }
}

#[test]
fn stopped_database_crash_loop_and_wrong_port_are_named_by_all_views() {
    let mut shop = Shop::start("failures");
    let why = shop.view("why", "shop/db", None);
    assert!(
        why.contains("in network shop/default,") && !why.contains("shop-default"),
        "{why}"
    );
    for name in ["stopped", "crash loop", "other port"] {
        shop.suffer(FAILURES.iter().find(|one| one.name == name).unwrap(), None);
    }
}

#[test]
fn crash_of_docker_is_no_stop_on_purpose() {
    let mut shop = Shop::start("failures-crash");
    shop.on_h1("docker update --restart unless-stopped shop-web-1");
    shop.engines.on_h1.kill9();
    shop.lab().wait("Docker is missed", 20, || {
        shop.view("status", "", None)
            .contains("run on h1: docker info")
    });
    shop.engines.on_h1.start();
    for command in ["true", "weft restart"] {
        shop.on_h1(command);
        shop.lab().wait("db is down", 20, || {
            let status = shop.view("status", "", None);
            status.contains("service-down") && !status.contains("it was stopped")
        });
    }
}

#[test]
fn crash_of_docker_while_weft_is_down_is_no_stop_on_purpose() {
    let mut shop = Shop::start("failures-unseen");
    shop.engines.scene.h1.kill9();
    shop.engines.on_h1.kill9();
    shop.engines.on_h1.start();
    shop.engines.scene.h1.up(&[]);
    shop.lab().wait("db is down", 20, || {
        let status = shop.view("status", "", None);
        status.contains("it ended with Docker") && !status.contains("it was stopped")
    });
}

#[test]
fn stop_on_purpose_is_a_note_that_outlasts_the_daemon() {
    let shop = Shop::start("failures-stop");
    let notes = |text: &str| {
        let status = || shop.view("status", "", None);
        let is_noted = shop.lab().becomes_true(20, || {
            let status = status();
            status.contains(text) && status.matches(" ok ").count() == 2
        });
        assert!(is_noted, "{}", status());
        shop.parts[1].run("weft doctor").ok();
    };

    let one_is_stopped = "shop/web serves with 1 of 2 containers; shop-web-1 on h1: it was stopped";
    shop.on_h1("docker stop shop-web-1; weft restart");
    notes(one_is_stopped);

    shop.on_h1("docker start shop-web-1");
    shop.lab().wait("web works", 20, || {
        shop.view("inspect", "shop/web", None).contains(" works")
    });
    shop.engines.scene.h1.kill9();
    shop.on_h1("docker stop shop-web-1");
    shop.engines.scene.h1.up(&[]);
    notes(one_is_stopped);
    for part in &shop.parts {
        part.run("weft compose stop").ok();
    }
    notes("all containers of project shop are stopped");

    // A job that has done its work needs no container.
    for part in &shop.parts {
        part.run("weft compose start").ok();
    }
    shop.on_h1("docker wait shop-migrate-1; until weft service inspect shop/migrate | grep -q completed; do :; done");
    shop.on_h1("docker container prune -f");
    shop.lab().wait("the note ends", 20, || {
        !shop.view("status", "", None).contains("note")
    });
    assert!(
        shop.view("inspect", "shop/migrate", None)
            .contains("has completed")
    );

    // The advice ends the warning, although the layout keeps the only copy of the data.
    shop.on_h1("weft compose stop db");
    let warns = || shop.view("status", "", None).contains("service-stopped");
    shop.lab().wait("db is missed", 20, warns);
    shop.on_h1("weft compose rm -f db");
    shop.lab().wait("db is not missed", 20, || !warns());
}
