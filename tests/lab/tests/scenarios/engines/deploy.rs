//! `weft deploy`, from a laptop with Docker on which the user is not root.

mod environments;
mod existing;
mod images;
mod interruptions;
mod layouts;
mod load;
mod recipes;
mod releases;

use serde_json::Value;
use weft_lab::{Host, Lab, Out, Server};

use crate::servers::Laptop;

const PROJECT: &str = "/home/dev/shop";
/// Gives the user `dev` root's key and Docker.
const USER: &str = "useradd -m -G docker dev; mkdir /home/dev/shop; cp -r /root/.ssh /home/dev; chown -R dev /home/dev";

struct Site<const N: usize> {
    laptop: Laptop,
    servers: [Server; N],
    lab: Lab,
}

impl<const N: usize> Site<N> {
    /// The servers `h1` to `hN` are in one cluster. Only the laptop has the image `base`.
    fn new(name: &str) -> Self {
        let lab = Lab::new(name);
        let subnet = lab.subnet("a");
        let laptop = Laptop::with_docker(&lab.host("laptop", &subnet));
        laptop.0.has_image("base", "base", 80);
        laptop
            .0
            .run(&["ln", "-sf", &Host::binary("weft"), "/usr/local/bin/weft"])
            .ok();

        let mut config = "StrictHostKeyChecking accept-new\nUser root\n".to_owned();
        let servers: [Server; N] = std::array::from_fn(|nth| {
            let name = format!("h{}", nth + 1);
            let server = Server::with_docker(&lab.host(&name, &subnet));
            laptop.may_enter(&server, "root");
            config += &format!("Host {name}\nHostName {}\n", server.host().v4());
            server
        });
        laptop.0.write("/root/.ssh/config", &config);
        laptop.0.sh(USER).ok();

        let names = Vec::from_iter(servers.iter().map(|server| server.host().name()));
        laptop.weft(&["up", "--on", &names.join(",")]).ok();
        Self {
            laptop,
            servers,
            lab,
        }
    }

    /// Writes a file of the project.
    fn write(&self, path: &str, text: &str) {
        let script = r#"cd "$1"; mkdir -p "$(dirname "$0")"; cat >"$0""#;
        let words = [
            "runuser", "-u", "dev", "--", "sh", "-ec", script, path, PROJECT,
        ];
        self.laptop.0.run_with(&words, text.as_bytes()).ok();
    }

    /// Runs a script in the project's directory.
    fn sh(&self, script: &str) -> Out {
        let script = format!("cd {PROJECT}; {script}");
        self.laptop
            .0
            .run(&["runuser", "-u", "dev", "--", "sh", "-ec", &script])
    }

    #[track_caller]
    fn deploy(&self, flags: &str) -> Value {
        let out = self.sh(&format!("weft deploy --json {flags}"));
        println!("{out}");
        out.json()
    }

    /// Returns the name and the time of the last start of each container on each host.
    fn starts(&self) -> [String; N] {
        let script =
            "docker ps -aq | xargs -r docker inspect -f '{{.Name}} {{.State.StartedAt}}' | sort";
        self.servers.each_ref().map(|server| server.sh(script).ok())
    }

    /// Returns the containers that have started since an earlier call of [`Self::starts`].
    fn started_since(&self, before: &[String; N]) -> String {
        let mut names = Vec::new();
        for (nth, (now, before)) in self.starts().iter().zip(before).enumerate() {
            for line in now.lines().filter(|line| !before.contains(line)) {
                names.push(format!("h{}:{}", nth + 1, line.split('-').nth(1).unwrap()));
            }
        }
        names.join(" ")
    }
}

#[track_caller]
fn fails(out: &Out, texts: &[&str]) {
    println!("{out}");
    let has_all = texts.iter().all(|text| out.stderr.contains(text));
    assert!(!out.is_ok() && has_all, "{texts:?}: {out}");
}

fn sent_bytes(report: &Value) -> Vec<u64> {
    let hosts = report["hosts"].as_array().unwrap();
    Vec::from_iter(
        hosts
            .iter()
            .map(|host| host["sent_bytes"].as_u64().unwrap()),
    )
}
