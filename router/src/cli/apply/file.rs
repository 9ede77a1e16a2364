//! Reads the file of `weft apply`. The parsers of the command line read its values.

use std::collections::BTreeSet;
use std::error::Error as _;
use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::error::ErrorKind;
use clap::{Args, Command, FromArgMatches};
use weft_host::config::document::{self, Content, Entry};
use weft_host::config::typed::bare;
use weft_model::Label;
use weft_model::objects::{
    BoundName, MAX_ADDRESSES, ModeSpec, NetworkSpec, PolicyMode, Rule, ServiceSpec, Spelling,
};

use crate::cli::cluster_args::{parse_network, parse_size};
use crate::cli::policy::file::PolicyFile;
use crate::cli::{ServiceArgs, service};

/// Objects, each with its line.
pub(super) type Listed<T> = Vec<(usize, T)>;

/// `None` stands for an absent section.
#[derive(Debug, Default)]
pub(super) struct ClusterFile {
    pub(super) networks: Option<Listed<NetworkSpec>>,
    pub(super) services: Option<Listed<ServiceSpec>>,
    pub(super) names: Option<Listed<Name>>,
    pub(super) rules: Option<BTreeSet<Rule>>,
    pub(super) modes: Listed<ModeSpec>,
}

#[derive(Debug)]
pub(super) struct Name {
    pub(super) name: BoundName,
    pub(super) ips: BTreeSet<IpAddr>,
}

impl ClusterFile {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let sections = document::read(text)?;
        ensure!(
            !sections.is_empty(),
            "the file is empty; to get one: weft export"
        );
        check_unique(sections.iter().map(|entry| (entry.line, key_of(entry))))?;

        let mut file = Self::default();
        for section in &sections {
            match key_of(section).as_str() {
                "networks" => file.networks = Some(each(section, network)?),
                "services" => file.services = Some(each(section, service)?),
                "names" => file.names = Some(names(table(section)?, "")?),
                "policy" => file.read_policy(table(section)?)?,
                _ => return Err(unknown(section, "networks, services, names, policy")),
            }
        }

        // TOML accepts `web` beside `Web`, which are one name here.
        check_unique(
            file.networks
                .iter()
                .flatten()
                .map(|(line, spec)| (*line, &spec.name)),
        )?;
        check_unique(
            file.services
                .iter()
                .flatten()
                .map(|(line, spec)| (*line, &spec.name)),
        )?;
        check_unique(
            file.names
                .iter()
                .flatten()
                .map(|(line, bound)| (*line, &bound.name)),
        )?;
        check_unique(file.modes.iter().map(|(line, set)| (*line, &set.network)))?;
        Ok(file)
    }

    fn read_policy(&mut self, entries: &[Entry]) -> Result<()> {
        for entry in entries {
            let mode = match key_of(entry).as_str() {
                "allow" => {
                    let mut policy = PolicyFile::default();
                    for (line, rule) in values(entry)? {
                        ensure!(
                            rule.split_whitespace().count() == 2,
                            "line {line}: write a rule as \"FROM TO\", such as \"web db:5432\""
                        );
                        at(*line, policy.add(&format!("allow {rule}")))?;
                    }
                    self.rules = Some(policy.rules);
                    continue;
                }
                "enforce" => PolicyMode::Enforce,
                "watch" => PolicyMode::Watch,
                "off" => PolicyMode::Off,
                _ => return Err(unknown(entry, "allow, enforce, watch, off")),
            };

            for (line, name) in values(entry)? {
                let network = at(*line, parse_network(bare(name)))?;
                self.modes.push((*line, ModeSpec { network, mode }));
            }
        }
        Ok(())
    }
}

/// Adds the line to an error.
pub(super) fn at<T>(line: usize, result: Result<T, impl Into<anyhow::Error>>) -> Result<T> {
    result.map_err(|error| error.into().context(format!("line {line}")))
}

fn network(object: &Entry) -> Result<NetworkSpec> {
    let name = at(object.line, parse_network(&object.key))?;
    let mut spec = NetworkSpec {
        docker_name: Spelling::of(&object.key).apply(&name),
        name,
        prefix_len: None,
        subnet: None,
        internal: false,
        multicast: None,
    };

    for entry in table(object)? {
        let line = entry.line;
        match key_of(entry).as_str() {
            "subnet" => {
                spec.subnet = Some(at(
                    line,
                    single(entry)?
                        .parse()
                        .context("write a subnet as 10.40.0.0/20"),
                )?)
            }
            "size" => {
                spec.prefix_len = Some(at(
                    line,
                    parse_size(single(entry)?).map_err(anyhow::Error::msg),
                )?)
            }
            "internal" => spec.internal = switch(entry)?,
            "multicast" => spec.multicast = Some(switch(entry)?),
            _ => return Err(unknown(entry, "subnet, size, internal, multicast")),
        }
    }
    Ok(spec)
}

fn service(object: &Entry) -> Result<ServiceSpec> {
    let name: Label = at(object.line, object.key.parse::<Label>())?;
    let mut command = ServiceArgs::augment_args(Command::new("service").no_binary_name(true));
    let flags = command.get_arguments().filter_map(|arg| arg.get_long());
    let keys: Vec<String> = flags
        .filter(|flag| *flag != "json")
        .map(str::to_owned)
        .collect();

    let mut words = vec![name.to_string()];
    for entry in table(object)? {
        let key = key_of(entry);
        if !keys.contains(&key) {
            return Err(unknown(entry, &keys.join(", ")));
        }
        if key == "proxy-protocol" {
            words.extend(switch(entry)?.then(|| format!("--{key}")));
            continue;
        }

        // Parsing after each value finds the line of a mistake.
        for (line, value) in values(entry)? {
            let value = if key == "description" {
                value
            } else {
                value.trim()
            };
            words.push(format!("--{key}={value}"));
            if let Err(error) = command.try_get_matches_from_mut(&words)
                && error.kind() != ErrorKind::MissingRequiredArgument
            {
                let why = error.source().map(ToString::to_string);
                bail!(
                    "line {line}: {key}: {}",
                    why.as_deref().unwrap_or("must be a single value")
                );
            }
        }
    }

    let matches = command.try_get_matches_from_mut(&words).ok();
    let matches = matches.context("a service needs the key port, and publish-from needs publish");
    let args = ServiceArgs::from_arg_matches(&at(object.line, matches)?)?;
    let given = at(object.line, service::created(&args))?;
    let spec = ServiceSpec {
        // Its default depends on the existing service.
        when_unready: given.when_unready,
        // A request without `*/web` would be bound.
        binding: given.binding.clone(),
        ..given.over(None)
    };
    at(object.line, spec.check())?;
    ensure!(
        spec.clone().at(Ipv4Addr::UNSPECIFIED).is_created(),
        "line {}: containers with this label declare the service themselves; remove it here",
        object.line
    );
    Ok(spec)
}

/// TOML reads a name with dots but without quotes as nested tables. `prefix` has their keys.
fn names(entries: &[Entry], prefix: &str) -> Result<Listed<Name>> {
    let mut all = Vec::new();
    for Entry {
        key, line, content, ..
    } in entries
    {
        let values = match content {
            Content::Values(values) => values,
            Content::Table(inner) => {
                all.extend(names(inner, &format!("{prefix}{key}."))?);
                continue;
            }
        };

        let name = at(*line, format!("{prefix}{key}").parse::<BoundName>())?;
        let ips = values
            .iter()
            .map(|(line, ip)| at(*line, bare(ip).parse::<IpAddr>()));
        let ips: BTreeSet<_> = ips.collect::<Result<_>>()?;
        ensure!(
            (1..=MAX_ADDRESSES).contains(&ips.len()),
            "line {line}: a name needs 1 to {MAX_ADDRESSES} addresses"
        );
        all.push((*line, Name { name, ips }));
    }
    Ok(all)
}

fn each<T>(section: &Entry, read: fn(&Entry) -> Result<T>) -> Result<Listed<T>> {
    table(section)?
        .iter()
        .map(|entry| Ok((entry.line, read(entry)?)))
        .collect()
}

fn key_of(entry: &Entry) -> String {
    entry.key.to_lowercase().replace('_', "-")
}

fn unknown(entry: &Entry, valid: &str) -> anyhow::Error {
    anyhow!(
        "line {}: unknown key {:?}; valid keys: {valid}",
        entry.line,
        entry.key
    )
}

fn table(entry: &Entry) -> Result<&[Entry]> {
    let Content::Table(inner) = &entry.content else {
        bail!(
            "line {}: {:?} must be a table, such as [services.web]",
            entry.line,
            entry.key
        );
    };
    check_unique(inner.iter().map(|entry| (entry.line, key_of(entry))))?;
    Ok(inner)
}

fn values(entry: &Entry) -> Result<&[(usize, String)]> {
    match &entry.content {
        Content::Values(values) => Ok(values),
        Content::Table(_) => bail!(
            "line {}: {:?} must be a text or a list",
            entry.line,
            entry.key
        ),
    }
}

fn single(entry: &Entry) -> Result<&str> {
    match values(entry)? {
        [(_, value)] => Ok(bare(value)),
        _ => bail!("line {}: {} must be a single value", entry.line, entry.key),
    }
}

fn switch(entry: &Entry) -> Result<bool> {
    at(
        entry.line,
        document::switch(single(entry)?).context("must be true or false"),
    )
}

fn check_unique(names: impl Iterator<Item = (usize, impl ToString)>) -> Result<()> {
    let mut seen = BTreeSet::new();
    for (line, name) in names {
        let name = name.to_string();
        ensure!(
            seen.insert(name.clone()),
            "line {line}: {name:?} is given twice"
        );
    }
    Ok(())
}
