//! `weft doctor`: checks whether weft can work on this host, and whether it does.

mod here;
mod running;
mod warning;

use std::net::SocketAddr;
use std::path::Path;

use serde::Serialize;
use weft_client::{Client, ClientError, routes};
use weft_host::config::{FileConfig, Options, UpConfig, kernel_hostname};
use weft_host::warning::to_warning;
use weft_model::control::{PeerRow, Severity, Status, Warning};
use weft_model::objects::NodeRow;
use weft_model::ports::rows::PortList;
use weft_model::warning::ClusterWarning;

pub(crate) use here::taken_ports;
use warning::DoctorWarning;

#[derive(Debug, Serialize)]
pub(crate) struct Diagnosis {
    /// There are no findings. Notes don't count.
    pub(crate) well: bool,
    /// A daemon answers on this host.
    pub(crate) running: bool,
    /// Problems to solve.
    pub(crate) findings: Vec<Warning>,
    /// Facts that may surprise, but need no action.
    pub(crate) notes: Vec<Warning>,
    /// Where other hosts may reach this one, as far as its interfaces and its configuration show.
    pub(crate) addresses: Vec<SocketAddr>,
}

/// Examines this host. `config`: value of `--config`; `requested`: directories given on the command
/// line.
pub(crate) fn examine(config: Option<&Path>, requested: Options) -> Diagnosis {
    let configured = FileConfig::load(config)
        .and_then(|file| requested.clone().check(file, &kernel_hostname()))
        .map_err(|error| DoctorWarning::ConfigurationInvalid {
            why: weft_host::error::one_line(&error),
        });
    let (config, mut findings) = match configured {
        Ok(config) => (Some(config), Vec::new()),
        Err(finding) => (None, vec![finding.to_warning()]),
    };
    // A running daemon is not affected by a configuration that became invalid.
    let config = config.or_else(|| requested.check(FileConfig::default(), "host").ok());

    findings.extend(here::missing_features());
    let mut notes: Vec<Warning> = here::missing_fast_path().into_iter().collect();

    let answer = config.as_ref().map(ask);
    let running = matches!(answer, Some(Ok(_)));
    match (answer, &config) {
        (Some(Ok(answers)), _) => {
            findings.extend(running::findings(&answers.status, &answers.peers));
            // A binding that leaves out another application does what it is meant for.
            let is_intended = |code: &str| ["name-bound", "stopped-on-purpose"].contains(&code);
            notes.extend(findings.extract_if(.., |found| is_intended(&found.code)));
            // A new measurement replaces the daemon's warning.
            findings.retain(|found| {
                let node = found.fields.get("node").map(String::as_str);
                let mut measured = answers.measured.iter();
                found.code != "packet-loss"
                    || !measured.any(|peer| node == Some(peer.name.as_str()))
            });
            let lossy = answers
                .measured
                .iter()
                .filter_map(ClusterWarning::packet_loss);
            findings.extend(lossy.map(|warning| to_warning(&warning)));
            notes.extend(running::restricted_ports(&answers.ports));
            notes.extend(answers.firewall);
            notes.extend(answers.shared_names);
            if let Some(only) = NodeRow::only_administrator(&answers.nodes) {
                let node = only.name.clone();
                notes.push(DoctorWarning::SingleAdministrator { node }.to_warning());
            }
        }
        (Some(Err(ClientError::Starting { step, .. })), _) => {
            findings.push(DoctorWarning::Starting { step }.to_warning());
        }
        (Some(Err(error)), Some(config)) if error.is_not_running() => {
            findings.extend(here::obstacles(config));
        }
        (Some(Err(error)), _) => {
            let why = error.to_string();
            findings.push(DoctorWarning::NoAnswer { why }.to_warning());
        }
        (None, _) => {}
    }

    // Some codes are a finding or a note, depending on the case.
    for note in &mut notes {
        note.severity = Some(Severity::Note);
    }

    Diagnosis {
        well: findings.is_empty(),
        running,
        findings,
        notes,
        addresses: config.as_ref().map(here::addresses).unwrap_or_default(),
    }
}

struct Answers {
    status: Status,
    peers: Vec<PeerRow>,
    nodes: Vec<NodeRow>,
    /// Peers whose loss was measured just now.
    measured: Vec<PeerRow>,
    ports: PortList,
    /// Published ports that the host's firewall restricts.
    firewall: Vec<Warning>,
    /// Names in rules and services that cover several Compose projects.
    shared_names: Vec<Warning>,
}

fn ask(config: &UpConfig) -> Result<Answers, ClientError> {
    let client = Client::new(&config.run_dir);
    Ok(Answers {
        status: client.get(&routes::STATUS)?,
        peers: client.get(&routes::PEERS)?,
        nodes: client.get(&routes::NODES)?,
        measured: client.get(&routes::MEASURED_PEERS)?,
        ports: client.get(&routes::LOCAL_PORTS)?,
        firewall: client.get(&routes::FIREWALL)?,
        shared_names: client.get(&routes::SHARED_NAMES)?,
    })
}

/// Formats a diagnosis as text, one paragraph for each finding.
pub(crate) fn words(diagnosis: &Diagnosis) -> String {
    let mut text = String::new();
    for finding in &diagnosis.findings {
        text += &format!("{}: {}\n", finding.code, finding.text);
        if let Some(remedy) = further_remedy(finding) {
            text += &format!("    {remedy}\n");
        }
    }
    for note in &diagnosis.notes {
        text += &format!("note: {}\n", note.text);
    }

    text += &match (diagnosis.findings.len(), diagnosis.running) {
        (0, true) => "no problems found".to_owned(),
        (0, false) => {
            "no problems found; weft is not running on this host. To start it: weft up".to_owned()
        }
        (1, _) => "\n1 problem found".to_owned(),
        (several, _) => format!("\n{several} problems found"),
    };
    text
}

/// Returns the remedy to print below a text. Most texts contain it already.
pub(crate) fn further_remedy(warning: &Warning) -> Option<&str> {
    let remedy = warning.remedy.as_deref()?;
    (!warning.text.contains(remedy)).then_some(remedy)
}
