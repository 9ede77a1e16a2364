//! `weft report`: collects diagnostics in an archive that can be shown to others.

mod redacted;

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::Value;
use tar::{Builder, Header};
use weft_client::{Client, Get, routes};
use weft_daemon::logfile;
use weft_kernel::WeftNetns;

use crate::doctor::Diagnosis;
use redacted::Redaction;

/// Bytes at the end of the log that are included.
const MAX_LOG: u64 = 2 << 20;
/// Commands whose output is included, on the host and in weft's network namespace.
const COMMANDS: [(&str, &[&str]); 8] = [
    ("addresses", &["ip", "address"]),
    ("links", &["ip", "-d", "-s", "link"]),
    ("rules", &["ip", "rule"]),
    ("routes", &["ip", "route", "show", "table", "all"]),
    ("routes6", &["ip", "-6", "route", "show", "table", "all"]),
    ("next-hops", &["ip", "nexthop"]),
    ("neighbours", &["ip", "neigh"]),
    ("nft", &["nft", "-a", "list", "ruleset"]),
];

pub(crate) struct Sources<'a> {
    pub(crate) run_dir: &'a Path,
    pub(crate) config: Option<&'a Path>,
    pub(crate) diagnosis: &'a Diagnosis,
}

/// Writes all files to a new archive that only root can read, and returns their names.
pub(crate) fn write(to: &Path, sources: &Sources<'_>) -> anyhow::Result<Vec<String>> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(to)
        .with_context(|| format!("can't create {}", to.display()))?;
    let mut archive = Archive {
        builder: Builder::new(GzEncoder::new(file, Compression::default())),
        redaction: Redaction::default(),
        names: Vec::new(),
    };

    let filled = archive.fill(sources).and_then(|()| archive.finish());
    if filled.is_err() {
        let _ = std::fs::remove_file(to);
    }
    filled.with_context(|| format!("can't write {}", to.display()))
}

/// Default file name, such as `weft-report-20260131-093000.tar.gz`.
pub(crate) fn usual_name() -> PathBuf {
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let digits = time.replace(['-', ':', 'Z'], "").replace('T', "-");
    format!("weft-report-{digits}.tar.gz").into()
}

struct Archive {
    builder: Builder<GzEncoder<File>>,
    redaction: Redaction,
    names: Vec<String>,
}

impl Archive {
    fn fill(&mut self, sources: &Sources<'_>) -> anyhow::Result<()> {
        let version = env!("CARGO_PKG_VERSION");
        let system = run(&["uname", "-srvm"]) + &run(&["cat", "/etc/os-release"]);
        self.add("system.txt", &format!("weft {version}\n{system}"))?;
        self.add_json("doctor.json", &serde_json::to_value(sources.diagnosis)?)?;

        let client = Client::new(sources.run_dir);
        let mut weft_netns = None;
        for (answer, route) in answers() {
            let reply = client.get(&route);
            // The error belongs in the report, for example if no daemon runs.
            let reply = reply.unwrap_or_else(|error| Value::String(error.to_string()));
            weft_netns = weft_netns.or_else(|| Some(reply.get("netns")?.as_str()?.to_owned()));
            self.add_json(&format!("{answer}.json"), &reply)?;
        }

        let log = tail(&logfile::path(sources.run_dir));
        self.add("weft.log", &log.unwrap_or_else(|error| error.to_string()))?;
        if let Some(Ok(text)) = sources.config.map(std::fs::read_to_string) {
            self.add("weft.toml", &text)?;
        }

        let weft_netns = weft_netns.and_then(|name| WeftNetns::open(&name).ok());
        for (name, command) in COMMANDS {
            self.add(&format!("host/{name}.txt"), &run(command))?;
            if let Some(weft_netns) = &weft_netns {
                let output = weft_netns.run(|| run(command));
                self.add(&format!("domain/{name}.txt"), &output?)?;
            }
        }
        Ok(())
    }

    fn add_json(&mut self, name: &str, value: &Value) -> anyhow::Result<()> {
        let value = self.redaction.json(value.clone());
        self.add(name, &serde_json::to_string_pretty(&value)?)
    }

    fn add(&mut self, name: &str, text: &str) -> anyhow::Result<()> {
        let text = self.redaction.text(text);
        let mut header = Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        header.set_mtime(now.unwrap_or_default().as_secs());

        let path = format!("weft-report/{name}");
        self.builder
            .append_data(&mut header, &path, text.as_bytes())?;
        self.names.push(name.to_owned());
        Ok(())
    }

    fn finish(self) -> anyhow::Result<Vec<String>> {
        self.builder.into_inner()?.finish()?.sync_all()?;
        Ok(self.names)
    }
}

/// Returns the requests whose answers are included, by the name of their file.
fn answers() -> [(&'static str, Get<Value>); 10] {
    [
        ("status", routes::STATUS.untyped()),
        ("peers", routes::PEERS.untyped()),
        ("nodes", routes::NODES.untyped()),
        ("endpoints", routes::ENDPOINTS.untyped()),
        ("services", routes::SERVICES.untyped()),
        ("networks", routes::NETWORKS.untyped()),
        ("names", routes::NAMES.untyped()),
        ("events", routes::STORED_EVENTS.untyped()),
        ("paths", routes::PATHS.untyped()),
        ("flows", routes::FLOWS.untyped()),
    ]
}

/// Returns the output of a program, or the reason why it could not be started.
fn run(command: &[&str]) -> String {
    let [program, args @ ..] = command else {
        return String::new();
    };
    let ended = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .output();
    match ended {
        Ok(output) => {
            let text = [output.stdout, output.stderr].concat();
            String::from_utf8_lossy(&text).into_owned()
        }
        Err(error) => format!("{program}: {error}\n"),
    }
}

fn tail(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(MAX_LOG)))?;
    let mut bytes = Vec::new();
    file.take(MAX_LOG).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
