//! `weft bench`: starts a measurement in the daemon, shows its progress and aborts it on ctrl-C.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use clap::Args;
use nix::sys::signal::{SigSet, Signal};
use weft_client::{Client, ClientError, routes};
use weft_model::diagnostics::bench::{
    Bench, BenchRequest, DEFAULT_SECONDS, Direction, Latency, MAX_SECONDS, Measured,
};

use super::JsonFlag;
use crate::show;

/// Interval at which the progress line is updated.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Exit status after ctrl-C, as in a shell.
const INTERRUPTED: u8 = 130;

#[derive(Debug, Args)]
#[command(after_help = "\
Sends TCP and UDP streams from this host's kernel to the other host and back, on the same path as
containers' traffic. The other host's daemon answers by itself. The link between the hosts is
fully loaded meanwhile, unless --most limits the rate. Where the hosts use esp or vxlan, udp is
measured as well; containers' traffic keeps its carrier.

Examples:
  weft bench beta                   for ten seconds
  weft bench beta --most 200        with at most 200 Mbit/s
  weft bench beta --seconds 30 --json")]
pub(crate) struct BenchArgs {
    /// Name or id of the other host, from `weft peers`
    peer: String,
    /// Duration for each carrier
    #[arg(
        long,
        value_name = "N",
        default_value_t = DEFAULT_SECONDS,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_SECONDS))
    )]
    seconds: u32,
    /// Limit in Mbit/s, to spare other traffic
    #[arg(long = "most", value_name = "MBIT", value_parser = clap::value_parser!(u32).range(1..))]
    max: Option<u32>,
    #[command(flatten)]
    json: JsonFlag,
}

enum Event {
    Measured(Result<Bench, ClientError>),
    /// Ctrl-C was pressed, or the terminal was closed.
    Interrupted,
}

pub(super) fn bench(args: BenchArgs, client: &Client) -> anyhow::Result<ExitCode> {
    let (sender, events) = channel();
    watch_signals(sender.clone())?;

    let request = BenchRequest {
        peer: args.peer,
        seconds: Some(args.seconds),
        max_mbit: args.max,
    };
    let thread_client = client.clone();
    std::thread::spawn(move || {
        // Where the hosts have two carriers, both are measured.
        let duration = 2 * Duration::from_secs(args.seconds.into());
        let measured = thread_client.post_for(duration, &routes::BENCH, &request);
        let _ = sender.send(Event::Measured(measured));
    });

    let is_watched = std::io::stderr().is_terminal();
    let measured = loop {
        match events.recv_timeout(POLL_INTERVAL) {
            Ok(Event::Measured(measured)) => break measured,
            Ok(Event::Interrupted) => {
                clear(is_watched);
                client.delete(&routes::END_BENCH)?;
                eprintln!("weft: aborted on both hosts");
                return Ok(ExitCode::from(INTERRUPTED));
            }
            Err(RecvTimeoutError::Timeout) if is_watched => {
                if let Ok(progress) = client.get(&routes::BENCH_PROGRESS) {
                    clear(true);
                    eprint!("{:>3} %  {}", progress.percent, progress.step);
                }
            }
            Err(_) => {}
        }
    };

    clear(is_watched);
    show::data(args.json.json, &measured?, text);
    Ok(ExitCode::SUCCESS)
}

/// Clears the progress line (ECMA-48).
fn clear(is_watched: bool) {
    if is_watched {
        eprint!("\r\u{1b}[K");
        let _ = std::io::stderr().flush();
    }
}

/// Must be called before other threads are started, so that they inherit the blocked signals.
fn watch_signals(events: Sender<Event>) -> anyhow::Result<()> {
    let signals: SigSet = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP]
        .into_iter()
        .collect();
    signals.thread_block()?;
    std::thread::spawn(
        move || {
            while signals.wait().is_ok() && events.send(Event::Interrupted).is_ok() {}
        },
    );
    Ok(())
}

fn text(bench: &Bench) -> String {
    let head = [
        "CARRIER",
        "",
        "STREAM",
        "RESENT",
        "RTT",
        "UNDER LOAD",
        "LOSS",
        "SMALL PACKETS",
    ];
    let rows = bench.carriers.iter().flat_map(|measured| {
        let paths = [("to", measured.sent), ("from", measured.received)];
        paths.map(|(word, path)| row(measured, format!("{word} {}", bench.peer), path))
    });
    let mut text = show::table(&head, rows).unwrap_or_default() + "\n";

    for measured in &bench.carriers {
        if let Some(slow) = measured.idle.slow_ms {
            text += &format!("1 % of the round trips take more than {slow:.2} ms\n");
        }
        for limit in &measured.limits {
            text += &format!("limited by: {}\n", limit.text);
        }
        if measured.limits.is_empty() {
            text += "not limited by these hosts, so most likely by the network between them\n";
        }
    }
    text
}

fn row(measured: &Measured, path: String, direction: Direction) -> Vec<String> {
    vec![
        measured.carrier.clone(),
        path,
        bits(direction.mbit_per_second),
        direction.resent.to_string(),
        median(measured.idle),
        median(direction.loaded),
        format!("{} %", direction.loss_percent),
        format!("{}/s", thousands(direction.packets_per_second)),
    ]
}

fn median(latency: Latency) -> String {
    show::or_dash(latency.median_ms.map(|ms| format!("{ms:.2} ms")))
}

fn bits(mbit: f64) -> String {
    match mbit {
        mbit if mbit >= 1000.0 => format!("{:.2} Gbit/s", mbit / 1000.0),
        mbit if mbit >= 10.0 => format!("{mbit:.0} Mbit/s"),
        mbit => format!("{mbit:.1} Mbit/s"),
    }
}

fn thousands(number: f64) -> String {
    let digits = format!("{number:.0}");
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_have_units_and_separators() {
        assert_eq!(thousands(1_234_567.0), "1,234,567");
        assert_eq!(thousands(999.0), "999");
        assert_eq!(
            [6120.0, 540.4, 3.21].map(bits),
            ["6.12 Gbit/s", "540 Mbit/s", "3.2 Mbit/s"]
        );
    }
}
