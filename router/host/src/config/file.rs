//! Reads `/etc/weft/weft.toml`. It never contains secrets, so there is no key for an invitation.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use clap::ValueEnum;
use toml::de::{DeTable, DeValue};
use weft_carrier::{MAX_QUEUES, MAX_SOURCE_PORTS};

use super::allowed::{self, Allowed};
use super::document::{self, Lines};
use super::{DEFAULT_FILE, DockerUse, Options, check_range, typed};
use crate::system::saved_text::{self, UNREADABLE};

/// Content of the configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileConfig {
    /// Options that flags can set as well.
    pub options: Options,
    pub allow_publish: Allowed,
    pub container_connections: Option<u32>,
    /// Keys that the file sets, also to their defaults.
    pub keys: BTreeSet<&'static str>,
}

type Setter = fn(&mut FileConfig, &Value<'_>) -> Result<()>;

const PORTS: RangeInclusive<u16> = 1..=u16::MAX;

/// All keys, each with the function that reads its value.
pub(super) const KEYS: [(&str, Setter); 31] = [
    ("name", |to, v| {
        put(&mut to.options.name, typed::node_name(&v.text()?))
    }),
    ("port", |to, v| put(&mut to.options.port, v.number(PORTS))),
    ("tcp-port", |to, v| {
        put(&mut to.options.tcp_port, v.number(PORTS))
    }),
    ("wireguard-port", |to, v| {
        put(&mut to.options.wireguard_port, v.number(PORTS))
    }),
    ("advertise", |to, v| {
        // Stored as text, because the default port may be set by a flag.
        to.options.advertise = v.each(typed::to_advertise)?;
        Ok(())
    }),
    ("range", |to, v| {
        let range = typed::range(&v.text()?)?;
        check_range(range)?;
        to.options.range = Some(range);
        Ok(())
    }),
    ("relay", |to, v| {
        to.options.no_relay = !v.switch()?;
        Ok(())
    }),
    ("detours", |to, v| {
        to.options.no_detours = !v.switch()?;
        Ok(())
    }),
    ("repair", |to, v| {
        to.options.no_repair = !v.switch()?;
        Ok(())
    }),
    ("local-discovery", |to, v| {
        to.options.no_local_discovery = !v.switch()?;
        Ok(())
    }),
    ("trusted-subnets", |to, v| {
        to.options.trusted_subnets = v.each(typed::trusted)?;
        Ok(())
    }),
    ("allow-host", |to, v| {
        to.options.allow_host = v.each(typed::host_port)?;
        Ok(())
    }),
    ("metrics", |to, v| {
        put(&mut to.options.metrics, typed::listener(&v.text()?))
    }),
    ("ipfix", |to, v| {
        put(&mut to.options.ipfix, typed::collector(&v.text()?))
    }),
    ("respect-firewall", |to, v| {
        to.options.respect_firewall = v.switch()?;
        to.options.no_respect_firewall = !to.options.respect_firewall;
        Ok(())
    }),
    ("allow-ports", |to, v| {
        put(&mut to.allow_publish.ports, v.each(allowed::port))
    }),
    ("allow-addresses", |to, v| {
        put(&mut to.allow_publish.addresses, v.each(allowed::address))
    }),
    ("esp", |to, v| {
        put(&mut to.options.esp, typed::word(&v.text()?))
    }),
    ("dscp", |to, v| {
        put(&mut to.options.dscp, typed::word(&v.text()?))
    }),
    ("kube-proxy", |to, v| {
        to.options.kube_proxy = v.switch()?;
        Ok(())
    }),
    ("kubernetes", |to, v| {
        put(&mut to.options.kubernetes, typed::directory(&v.text()?))
    }),
    ("docker-api", |to, v| {
        to.options.docker_api = v.switch()?;
        Ok(())
    }),
    ("docker", |to, v| {
        let text = v.text()?;
        let read = DockerUse::from_str(&text, true);
        put(
            &mut to.options.docker,
            read.map_err(|_| anyhow!("\"{text}\" must be auto, on or off")),
        )
    }),
    ("no-offload", |to, v| {
        to.options.no_offload = v.each(typed::word)?;
        Ok(())
    }),
    ("source-ports", |to, v| {
        put(&mut to.options.source_ports, v.number(1..=MAX_SOURCE_PORTS))
    }),
    ("queues", |to, v| {
        put(&mut to.options.queues, v.number(1..=MAX_QUEUES))
    }),
    ("container-connections", |to, v| {
        put(&mut to.container_connections, v.number(1024..=u32::MAX))
    }),
    ("state-dir", |to, v| {
        put(&mut to.options.state_dir, typed::directory(&v.text()?))
    }),
    ("run-dir", |to, v| {
        put(&mut to.options.run_dir, typed::directory(&v.text()?))
    }),
    ("log", |to, v| {
        put(&mut to.options.log, typed::log(&v.text()?))
    }),
    ("log-json", |to, v| {
        to.options.log_json = v.switch()?;
        Ok(())
    }),
];

/// Optional table for some of the keys.
const PUBLISH: &str = "publish";

fn put<T>(option: &mut Option<T>, value: Result<T, impl Into<anyhow::Error>>) -> Result<()> {
    *option = Some(value.map_err(Into::into)?);
    Ok(())
}

impl FileConfig {
    /// Reads `path`, or the default file, which may be absent.
    pub fn load(path: Option<&Path>) -> anyhow::Result<Self> {
        let file = path.unwrap_or(Path::new(DEFAULT_FILE));
        let text = match std::fs::metadata(file) {
            Err(error) if error.kind() == ErrorKind::NotFound && path.is_none() => {
                return Ok(Self::default());
            }
            _ => saved_text::read(file).context("the configuration")?,
        };
        Self::parse(&text).with_context(|| format!("configuration {}", file.display()))
    }

    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let mended = document::repaired(text);
        let table = document::parse(&mended)?;

        let mut config = Self::default();
        let result = config.read_table(&table);
        result.map_err(|(at, error)| anyhow!("line {}: {error}", Lines::of(&mended).number(at)))?;
        Ok(config)
    }

    /// The content of a file with a single key.
    pub(super) fn of_one(name: &str, value: &str) -> Result<Self> {
        let mut config = Self::default();
        let key = config.set(name, &DeValue::String(value.into()))?;
        config.keys.insert(key);
        Ok(config)
    }

    /// Reads only the directories, ignoring errors, for commands that talk to a running daemon.
    pub fn directories(path: Option<&Path>) -> Self {
        let text = saved_text::read(path.unwrap_or(Path::new(DEFAULT_FILE)));
        let mut directories = Self::default();
        for line in text.unwrap_or_default().lines() {
            let from = Self::parse(line).unwrap_or_default().options;
            let to = &mut directories.options;
            to.state_dir = from.state_dir.or(to.state_dir.take());
            to.run_dir = from.run_dir.or(to.run_dir.take());
        }
        directories
    }

    /// Reads a table. Errors have their position in the text.
    fn read_table(&mut self, table: &DeTable<'_>) -> Result<(), (usize, String)> {
        let mut entries: Vec<_> = table.iter().collect();
        // Reports the first error in the file.
        entries.sort_by_key(|(key, _)| key.span().start);

        for (key, value) in entries {
            let at = key.span().start;
            let name = key.get_ref();
            match value.get_ref() {
                DeValue::Table(inner) if name.eq_ignore_ascii_case(PUBLISH) => {
                    self.read_table(inner)?;
                }
                value => {
                    let result = self.set(name, value);
                    let key = result.map_err(|error| (at, format!("{name}: {error}")))?;
                    if !self.keys.insert(key) {
                        return Err((at, format!("{name}: {key} is set twice")));
                    }
                }
            }
        }
        Ok(())
    }

    /// Reads one value, and returns the key's canonical name.
    fn set(&mut self, name: &str, value: &DeValue<'_>) -> Result<&'static str> {
        let (key, setter, negated) = lookup(name)?;
        setter(self, &Value { value, negated }).map(|()| key)
    }
}

/// Returns the canonical name of a key, its reader, and whether `name` is its negated form.
pub(super) fn lookup(name: &str) -> Result<(&'static str, Setter, bool)> {
    let lower = name.to_lowercase().replace('_', "-");
    let (name, negated) = match lower.as_str() {
        // Names of the flags are accepted as well.
        "no-relay" => ("relay", true),
        "no-detours" => ("detours", true),
        "no-repair" => ("repair", true),
        "no-local-discovery" => ("local-discovery", true),
        "trusted-subnet" => ("trusted-subnets", false),
        name => (name, false),
    };

    let known = KEYS.iter().find(|(key, _)| *key == name);
    let (key, setter) = known.with_context(|| unknown(name))?;
    Ok((key, *setter, negated))
}

fn unknown(name: &str) -> String {
    if matches!(name, "join" | "token") {
        return "an invitation is a secret and can't be stored in this file; use: weft up --join"
            .to_owned();
    }
    let names: Vec<&str> = KEYS.iter().map(|(name, _)| *name).collect();
    format!("unknown key; valid keys: {}", names.join(", "))
}

/// A value of the file. Numbers and booleans may be quoted, and a single value is accepted for a
/// list.
pub(super) struct Value<'a> {
    value: &'a DeValue<'a>,
    /// The key is the negated form, such as `no-relay`.
    negated: bool,
}

impl Value<'_> {
    fn text(&self) -> Result<String> {
        match self.value {
            DeValue::Array(items) if items.len() == 1 => plain(items[0].get_ref()),
            DeValue::Array(_) => bail!("must be a single value"),
            value => plain(value),
        }
    }

    fn each<T, E: Into<anyhow::Error>>(
        &self,
        read: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Vec<T>> {
        let texts = match self.value {
            DeValue::Array(items) => items.iter().map(|item| plain(item.get_ref())).collect(),
            value => plain(value).map(|text| vec![text]),
        };
        let texts: Vec<String> = texts?;

        let items = texts.iter().flat_map(|text| text.split(','));
        let items = items.map(typed::bare).filter(|item| !item.is_empty());
        items.map(|item| read(item).map_err(Into::into)).collect()
    }

    fn number<T>(&self, range: RangeInclusive<T>) -> Result<T>
    where
        T: TryFrom<i64> + PartialOrd + std::fmt::Display,
    {
        let read = match self.value {
            DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix()).ok(),
            _ => self.text()?.parse().ok(),
        };

        let number = read.and_then(|number| T::try_from(number).ok());
        number
            .filter(|number| range.contains(number))
            .ok_or_else(|| anyhow!("must be a number from {} to {}", range.start(), range.end()))
    }

    fn switch(&self) -> Result<bool> {
        let switch = document::switch(&self.text()?).context("must be true or false")?;
        Ok(switch != self.negated)
    }
}

fn plain(value: &DeValue<'_>) -> Result<String> {
    let text = match value {
        DeValue::String(text) => typed::bare(text).to_owned(),
        DeValue::Integer(number) => number.as_str().to_owned(),
        DeValue::Float(number) => number.as_str().to_owned(),
        DeValue::Boolean(switch) => switch.to_string(),
        other => bail!("must be a quoted string, not {}", other.type_str()),
    };

    if text.contains(UNREADABLE) {
        bail!("contains unreadable characters: save the file as UTF-8");
    }
    Ok(text)
}

#[cfg(test)]
mod tests;
