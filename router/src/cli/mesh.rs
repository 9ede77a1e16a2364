//! `weft path` without a peer: a table of the connections between all hosts, in the most detailed
//! form that fits the terminal.

use std::collections::BTreeMap;

use weft_client::{Client, routes};
use weft_model::diagnostics::mesh::{HostPath, Mesh};

use super::JsonFlag;
use crate::show;

/// Number of remarks of each kind.
const MAX_REMARKS: usize = 8;
/// Upper limits of the round-trip time bands, in milliseconds. The last band is open.
const BANDS: [f64; 9] = [1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0];

pub(super) fn mesh(json: JsonFlag, client: &Client) -> anyhow::Result<()> {
    let mesh: Mesh = client.get(&routes::PATHS)?;
    show::data(json.json, &mesh, |mesh| text(mesh, show::screen()));
    Ok(())
}

/// Formats the most detailed table that fits, and below it the remarks that the table doesn't show.
fn text(mesh: &Mesh, screen: usize) -> String {
    if mesh.hosts.len() < 2 {
        return "no other nodes; to invite one: weft token".to_owned();
    }

    let table = Table::new(mesh);
    let full = table.grid(&mesh.hosts, |connection| Some(full_cell(connection)));
    if fits(&full, screen) {
        return format!("{full}\n{}", table.remarks(false));
    }

    let remarks = table.remarks(true);
    let names = numbers(mesh.hosts.len());
    let short = table.grid(&names, |connection| connection.rtt_ms.map(milliseconds));
    if fits(&short, screen) {
        return format!("{short}\nround-trip times in milliseconds\n{remarks}");
    }

    format!("{}\n{}{remarks}", table.bands(screen), table.legend())
}

fn fits(grid: &str, screen: usize) -> bool {
    grid.lines().all(|line| line.chars().count() <= screen)
}

fn numbers(count: usize) -> Vec<String> {
    (1..=count).map(|number| number.to_string()).collect()
}

fn milliseconds(ms: f64) -> String {
    if ms < 9.95 {
        format!("{ms:.1}")
    } else {
        format!("{ms:.0}")
    }
}

fn full_cell(connection: &HostPath) -> String {
    let Some(carrier) = &connection.carrier else {
        return "unreachable".to_owned();
    };

    let rtt = connection
        .rtt_ms
        .map(|ms| format!("{} ms ", milliseconds(ms)));
    let loss = connection.loss_percent.filter(|loss| *loss > 0);
    let loss = loss.map(|loss| format!(" {loss} % lost"));
    rtt.unwrap_or_default() + carrier + &loss.unwrap_or_default()
}

struct Table<'a> {
    mesh: &'a Mesh,
    connections: BTreeMap<(&'a str, &'a str), &'a HostPath>,
}

impl<'a> Table<'a> {
    fn new(mesh: &'a Mesh) -> Self {
        let connections = mesh.paths.iter();
        Self {
            mesh,
            connections: connections
                .map(|connection| ((&*connection.from, &*connection.to), connection))
                .collect(),
        }
    }

    /// Formats the connection between two hosts.
    fn cell(&self, from: &str, to: &str, text_of: impl Fn(&HostPath) -> Option<String>) -> String {
        if from == to {
            return "-".to_owned();
        }
        match self.connections.get(&(from, to)) {
            Some(connection) if connection.carrier.is_none() => {
                text_of(connection).unwrap_or_else(|| "x".to_owned())
            }
            Some(connection) => text_of(connection).unwrap_or_else(|| "?".to_owned()),
            None if self.mesh.silent.contains_key(from) => "?".to_owned(),
            // Hosts of a large cluster have sessions only on demand.
            None => ".".to_owned(),
        }
    }

    /// Table with a row and a column for each host.
    fn grid(
        &self,
        heads: &[String],
        text_of: impl Fn(&HostPath) -> Option<String> + Copy,
    ) -> String {
        let is_numbered = *heads != self.mesh.hosts;
        let mut rows = vec![vec![String::new()]];
        rows[0].extend_from_slice(heads);
        for (head, from) in heads.iter().zip(&self.mesh.hosts) {
            let name = if is_numbered {
                format!("{head:>2} {from}")
            } else {
                from.clone()
            };
            let cells = self
                .mesh
                .hosts
                .iter()
                .map(|to| self.cell(from, to, text_of));
            rows.push(std::iter::once(name).chain(cells).collect());
        }

        let width = |column: usize| {
            let cells = rows.iter().map(|row| row[column].chars().count());
            cells.max().unwrap_or_default()
        };
        let widths: Vec<usize> = (0..=heads.len()).map(width).collect();

        let mut text = String::new();
        for row in &rows {
            let cells = row.iter().zip(&widths).enumerate();
            let cells = cells.map(|(column, (cell, width))| {
                if column > 0 && is_numbered {
                    format!("{cell:>width$}")
                } else {
                    format!("{cell:<width$}")
                }
            });
            text += cells.collect::<Vec<_>>().join("  ").trim_end();
            text.push('\n');
        }
        text
    }

    /// Table with two characters for each pair: the band of the round-trip time, and `!` for loss.
    /// If it is too wide, its columns continue below.
    fn bands(&self, screen: usize) -> String {
        let hosts = &self.mesh.hosts;
        let longest = hosts.iter().map(|name| name.chars().count()).max();
        let label_width = longest.unwrap_or_default() + 5;
        let columns_per_part = (screen.saturating_sub(label_width) / 2).max(1);

        let columns: Vec<usize> = (0..hosts.len()).collect();
        let parts: Vec<_> = columns
            .chunks(columns_per_part)
            .map(|columns| self.band_columns(columns, label_width))
            .collect();
        parts.join("\n")
    }

    /// Formats some columns of [`Self::bands`]. Their numbers are written from top to bottom.
    fn band_columns(&self, columns: &[usize], label_width: usize) -> String {
        let mut text = String::new();
        for digit in 0..3 {
            let mut digits = String::new();
            for column in columns {
                let number = format!("{:>3}", column + 1);
                digits += &number[digit..=digit];
                digits.push(' ');
            }
            if !digits.trim().is_empty() {
                text += &format!("{:label_width$}{}\n", "", digits.trim_end());
            }
        }

        let hosts = &self.mesh.hosts;
        for (number, from) in hosts.iter().enumerate() {
            let cells: String = columns
                .iter()
                .map(|to| self.sign(from, &hosts[*to]))
                .collect();
            let name = format!("{:>3} {from}", number + 1);
            text += &format!("{name:<label_width$}{}\n", cells.trim_end());
        }
        text
    }

    fn sign(&self, from: &str, to: &str) -> String {
        let band = |connection: &HostPath| connection.rtt_ms.map(|ms| band(ms).to_string());
        let lost = self
            .connections
            .get(&(from, to))
            .and_then(|connection| connection.loss_percent);
        let mark = if lost > Some(0) { '!' } else { ' ' };
        format!("{}{mark}", self.cell(from, to, band))
    }

    /// Range of measured round-trip times in each band.
    fn legend(&self) -> String {
        let mut bands: BTreeMap<usize, (f64, f64)> = BTreeMap::new();
        for ms in self
            .mesh
            .paths
            .iter()
            .filter_map(|connection| connection.rtt_ms)
        {
            let (min, max) = bands.entry(band(ms)).or_insert((ms, ms));
            *min = min.min(ms);
            *max = max.max(ms);
        }

        let bands = bands.iter().map(|(band, (min, max))| {
            let min = milliseconds(*min);
            let max = milliseconds(*max);
            if min == max {
                format!("{band}: {min} ms")
            } else {
                format!("{band}: {min} to {max} ms")
            }
        });
        let mut signs: Vec<String> = bands.collect();
        if self
            .mesh
            .paths
            .iter()
            .any(|connection| connection.loss_percent > Some(0))
        {
            signs.push("!: packet loss".to_owned());
        }
        signs.join(",  ") + "\n"
    }

    /// Lists unusual connections. `all` includes remarks that a detailed table already shows.
    fn remarks(&self, all: bool) -> String {
        let mut text = String::new();
        if all {
            text += &self.carriers();
            text += &self.first_remarks(|connection| {
                let loss = connection.loss_percent.filter(|loss| *loss > 0)?;
                Some(format!(
                    "{} to {}: {loss} % lost",
                    connection.from, connection.to
                ))
            });
            text += &self.first_remarks(|connection| {
                let is_cut = connection.carrier.is_none();
                is_cut.then(|| format!("{} can't reach {}", connection.from, connection.to))
            });
        }

        text += &self.first_remarks(|connection| {
            let HostPath { from, to, .. } = connection;
            let how = match &connection.relay {
                Some(relay) => format!("through {relay}"),
                None if connection.tcp => "over TCP".to_owned(),
                None if connection.detour.is_some() => "by a detour".to_owned(),
                None => return None,
            };
            let why = connection
                .detour
                .as_ref()
                .map(|why| format!(", because {why}"));
            Some(format!(
                "{from} reaches {to} {how}{}",
                why.unwrap_or_default()
            ))
        });

        let hosts = self.mesh.hosts.len();
        if self.connections.len() < hosts.saturating_sub(self.mesh.silent.len()) * (hosts - 1) {
            text += "a dot means that two hosts have no session, because nothing needs one\n";
        }
        for (host, why) in &self.mesh.silent {
            text += &format!("{host} did not answer: {why}\n");
        }
        if self.mesh.left_out > 0 {
            let count = self.mesh.left_out;
            text +=
                &format!("{count} more nodes are not shown; to see one of them: weft path NAME\n");
        }
        text
    }

    /// Names the most common carrier, and the connections with another one.
    fn carriers(&self) -> String {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for carrier in self
            .mesh
            .paths
            .iter()
            .filter_map(|connection| connection.carrier.as_deref())
        {
            *counts.entry(carrier).or_default() += 1;
        }
        let Some((usual, _)) = counts.iter().max_by_key(|(_, count)| **count) else {
            return String::new();
        };

        let others = self.first_remarks(|connection| {
            let carrier = connection
                .carrier
                .as_deref()
                .filter(|carrier| carrier != usual)?;
            Some(format!(
                "{} to {}: {carrier}",
                connection.from, connection.to
            ))
        });
        let suffix = if others.is_empty() { "" } else { ", except:" };
        format!("carrier: {usual}{suffix}\n{others}")
    }

    /// Lists the first remarks, and the number of the others.
    fn first_remarks(&self, text_of: impl Fn(&HostPath) -> Option<String>) -> String {
        let all: Vec<String> = self.mesh.paths.iter().filter_map(text_of).collect();
        let more = all.len().saturating_sub(MAX_REMARKS);
        let mut text: String = all
            .iter()
            .take(MAX_REMARKS)
            .map(|line| format!("{line}\n"))
            .collect();
        if more > 0 {
            text += &format!("and {more} more; for all of them: weft path --json\n");
        }
        text
    }
}

fn band(ms: f64) -> usize {
    let ended = BANDS.iter().take_while(|end| ms >= **end);
    ended.count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hosts at three sites. The last host does not answer.
    fn mesh(count: usize) -> Mesh {
        let hosts: Vec<String> = (1..=count).map(|n| format!("host-{n:02}")).collect();
        let silent = hosts.last().unwrap().clone();
        let rtt = |from: usize, to: usize| [0.4, 12.0, 140.0][from.abs_diff(to) % 3];
        let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let measured = pairs.filter(|(from, to)| from != to && from + 1 != count);
        let paths = measured.map(|(from, to)| HostPath {
            from: hosts[from].clone(),
            to: hosts[to].clone(),
            carrier: Some(if from + to == 1 { "esp" } else { "udp" }.to_owned()),
            relay: None,
            detour: None,
            tcp: false,
            rtt_ms: Some(rtt(from, to)),
            loss_percent: Some(if (from, to) == (0, 1) { 2 } else { 0 }),
        });
        Mesh {
            paths: paths.collect(),
            hosts,
            silent: BTreeMap::from([(silent, "it is down".to_owned())]),
            left_out: 0,
        }
    }

    #[test]
    fn three_hosts_have_full_cells() {
        let expected = "         host-01             host-02            host-03
host-01  -                   12 ms esp 2 % lost 140 ms udp";
        let text = text(&mesh(3), 100);
        let squeezed = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(squeezed(&text).starts_with(&squeezed(expected)), "{text}");
        assert!(
            text.ends_with("host-03 did not answer: it is down\n"),
            "{text}"
        );
    }

    #[test]
    fn thirty_hosts_fit_a_hundred_columns() {
        for (count, sign) in [(12, "milliseconds"), (30, "0: 0.4 ms"), (80, "0: 0.4 ms")] {
            let text = text(&mesh(count), 100);
            assert!(fits(&text, 100), "{text}");
            for text_of in [
                sign,
                "host-01 to host-02: 2 % lost",
                "host-02 to host-01: esp",
                "did not answer: it is down",
            ] {
                assert!(text.contains(text_of), "{text_of}: {text}");
            }
        }
        let text = text(&mesh(30), 100);
        let row = text
            .lines()
            .find(|line| line.contains(" 1 host-01"))
            .unwrap();
        assert!(row.contains("- 4!"), "{row}");
    }

    #[test]
    fn a_pair_without_a_session_has_a_dot() {
        let mut mesh = mesh(3);
        assert!(!text(&mesh, 100).contains("a dot means"));
        mesh.paths.remove(0);
        let text = text(&mesh, 100);
        let row = text.lines().nth(1).unwrap().split_whitespace();
        assert_eq!(row.take(3).collect::<Vec<_>>(), ["host-01", "-", "."]);
        assert!(text.contains("a dot means"), "{text}");
    }

    #[test]
    fn single_host_has_a_hint() {
        assert!(text(&mesh(1), 100).contains("weft token"));
    }
}
