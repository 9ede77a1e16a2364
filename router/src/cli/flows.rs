//! `weft flows` and `weft top`: network flows on this host.

mod cluster;

use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use weft_client::{Client, routes};
use weft_host::config::typed::{self, TimeError};
use weft_inspect::flows::lines::{Choice, Line, TopRequest, lines};
use weft_model::diagnostics::placement::PlacementRequest;
use weft_model::flows::FlowRow;

use super::{JsonFlag, placement};
use crate::show;

#[derive(Debug, Args)]
#[command(after_help = "\
Shows open TCP connections and UDP flows between the cluster and this host's containers and
programs. The kernel counts them anyway, so measuring costs nothing extra.

Examples:
  weft flows                      flows between containers, services and hosts
  weft flows db --by connection   each connection of db
  weft flows --by service --sort rtt --json
  weft flows --cluster            who talks to whom on all hosts, as on the map of `weft ui`
  weft flows --placement          suggest containers to move closer to their peers")]
pub(crate) struct FlowsArgs {
    #[command(flatten)]
    choice: Choice,
    #[command(flatten)]
    json: JsonFlag,
    /// Measure all hosts for two seconds: rates between applications, and refused connections
    #[arg(long, conflicts_with_all = ["by", "placement"])]
    cluster: bool,
    /// Query all hosts, and suggest containers to move closer to their peers
    #[arg(long, conflicts_with_all = ["by", "sort", "of"])]
    placement: bool,
    /// Only suggestions that save at least this much latency
    #[arg(
        long = "least-gain",
        value_name = "TIME",
        default_value = "1ms",
        requires = "placement",
        value_parser = gain
    )]
    min_gain: Duration,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Like `weft flows`, with rates instead of totals, until ctrl-C. REFUSED is the number of attempts
to connect since the last refresh that a policy refused. With very many connections, the interval
is extended to keep CPU usage below 2 %.

Examples:
  weft top
  weft top db --every 5s
  weft top --sort refused         refused connections first
  weft top --count 1 --json       one measurement, for programs")]
pub(crate) struct TopArgs {
    #[command(flatten)]
    choice: Choice,
    #[command(flatten)]
    json: JsonFlag,
    /// Refresh interval
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = every)]
    every: Duration,
    /// Stop after this many refreshes
    #[arg(long, value_name = "N")]
    count: Option<u32>,
}

pub(super) fn flows(args: &FlowsArgs, client: &Client) -> anyhow::Result<()> {
    if args.cluster {
        return cluster::flows(&args.choice, args.json, client);
    }
    if args.placement {
        let min_gain_ms = Some(args.min_gain.as_secs_f64() * 1000.0);
        let request = PlacementRequest { min_gain_ms };
        return placement::placement(&request, args.json, client);
    }

    let rows: Vec<FlowRow> = client.get(&routes::FLOWS)?;
    let lines = lines(&rows, &[], &args.choice, None);
    show::data(args.json.json, &lines, |lines| table(lines));
    Ok(())
}

pub(super) fn top(args: &TopArgs, client: &Client) -> anyhow::Result<()> {
    let request = TopRequest {
        by: args.choice.by,
        sort: args.choice.sort,
        of: args.choice.of.clone(),
        every_ms: u64::try_from(args.every.as_millis())?,
    };
    let mut left = args.count;
    if left == Some(0) {
        return Ok(());
    }

    let show = |lines: Vec<Line>| {
        if !args.json.json && std::io::stdout().is_terminal() {
            // Clears the screen (ECMA-48).
            show::line("\u{1b}[H\u{1b}[2J");
        }
        if args.json.json {
            // One line for each refresh, so that programs can separate them.
            show::line(&serde_json::to_string(&lines).expect("plain structs"));
        } else {
            show::data(false, &lines, |lines| table(lines));
        }

        left = left.map(|left| left - 1);
        left != Some(0) && !show::output::is_lost()
    };
    Ok(client.stream(args.every, &routes::TOP, &request, show)?)
}

fn table(lines: &[Line]) -> String {
    let is_top = lines.iter().any(|line| line.new.is_some());
    let (sent, received) = if is_top {
        ("SENT/S", "RECEIVED/S")
    } else {
        ("SENT", "RECEIVED")
    };
    let mut head = vec!["FROM", "TO", "OPEN", sent, received, "RTT", "RESENT"];
    if is_top {
        head.extend(["NEW", "REFUSED"]);
    }

    let cells = lines.iter().map(|line| {
        let rtt = line
            .rtt_ms
            .map_or("-".to_owned(), |ms| format!("{ms:.1} ms"));
        // Only flows with a TCP socket on this host have their bytes counted.
        let bytes = |count| match (count, line.rtt_ms) {
            (0, None) => "-".to_owned(),
            _ => show::bytes(count),
        };
        let mut cells = vec![
            line.from.clone(),
            line.to.clone(),
            line.connections.to_string(),
            bytes(line.sent_bytes),
            bytes(line.received_bytes),
            rtt,
            line.retransmits.to_string(),
        ];
        if is_top {
            let refused = line.refused.unwrap_or_default();
            cells.extend([
                line.new.unwrap_or_default().to_string(),
                refused.to_string(),
            ]);
        }
        cells
    });
    show::table(&head, cells).unwrap_or_else(|| "no open connections".to_owned())
}

fn every(text: &str) -> Result<Duration, TimeError> {
    let time = typed::time(text, "2s")?;
    if time >= Duration::from_millis(100) && time <= Duration::from_secs(3600) {
        Ok(time)
    } else {
        Err(TimeError::OutOfRange {
            min: "100ms",
            max: "1h",
        })
    }
}

fn gain(text: &str) -> Result<Duration, TimeError> {
    typed::time(text, "500us or 5ms")
}
