//! Applications with steady traffic, so that `weft demo --keep` has something on its map.

use weft_model::objects::PROJECT_LABEL;

use super::story::{HOSTS, Story};

struct App {
    /// Also the name of its network.
    project: &'static str,
    name: &'static str,
    hosts: &'static [&'static str],
    /// Arguments of `Part::App`.
    arguments: &'static str,
}

const APPS: [App; 6] = [
    App {
        project: "store",
        name: "db",
        hosts: &["beta"],
        arguments: "5432",
    },
    App {
        project: "store",
        name: "cache",
        hosts: &["gamma"],
        arguments: "6379",
    },
    App {
        project: "store",
        name: "api",
        hosts: &["alpha", "gamma"],
        arguments: "8080 db:5432/24000/100 cache:6379/3000/50 payments:80/600/500",
    },
    App {
        project: "store",
        name: "frontend",
        hosts: &HOSTS,
        arguments: "80 api:8080/12000/100",
    },
    App {
        project: "reports",
        name: "stats",
        hosts: &["beta"],
        arguments: "3000 api:8080/4000/500",
    },
    App {
        project: "reports",
        name: "export",
        hosts: &["gamma"],
        arguments: "9000 db:5432/1000/1000",
    },
];

/// The policy has no rule for `export`.
const COMMANDS: [&str; 10] = [
    "service create frontend --port 80 --publish 8000:80",
    "service create api --port 8080",
    "service create db --port 5432",
    "service create cache --port 6379",
    "policy allow store/frontend store/api:8080",
    "policy allow reports/stats store/api:8080",
    "policy allow store/api store/db:5432",
    "policy allow store/api store/cache:6379",
    "policy allow store/api payments:80",
    "policy enforce store",
];

impl Story {
    pub(super) fn open_a_shop(&self) -> anyhow::Result<()> {
        let testbed = &self.testbed;
        self.chapter("beta returns, and two applications start");
        testbed.net.connect("beta")?;
        self.typed("beta", "weft up");
        testbed.start_daemon("beta", None)?;
        testbed.wait_until("all three hosts see each other", || {
            self.all_see(&HOSTS, HOSTS.len())
        })?;

        for network in ["store", "reports"] {
            self.run("alpha", &format!("network create {network}"))?;
        }
        let laptop = &testbed.site("laptop").addr;
        let attach = format!("attach --outside {laptop} --name payments --network store");
        self.run("alpha", &attach)?;
        for command in COMMANDS {
            self.run("alpha", command)?;
        }
        testbed.wait_until("every host knows the networks", || {
            let lists = HOSTS.map(|host| testbed.weft(host, "network ls"));
            let lists = lists.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
            Ok(lists
                .iter()
                .all(|list| list.contains("store") && list.contains("reports")))
        })?;

        for App {
            project,
            name,
            hosts,
            arguments,
        } in APPS
        {
            let flags =
                format!("--name {name} --network {project} --label {PROJECT_LABEL}={project}");
            for (number, host) in (1..).zip(hosts) {
                let container = format!("{project}-{name}-{number}");
                testbed.start_part(host, &container, &flags, &format!("app {arguments}"))?;
            }
        }

        let alpha = &testbed.site("alpha").addr;
        let visits = format!("app 8000 {alpha}:8000/60000/50 {alpha}:8080/2000/500");
        testbed.start_part("laptop", "visitor", "", &visits)?;
        self.success("the laptop visits the store; the policy refuses reports/export");
        Ok(())
    }
}
