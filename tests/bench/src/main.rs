//! Compares weft with alternatives. Each candidate runs in its own lab; docs/benchmarks.md has a
//! section for each comparison.

#![allow(
    clippy::from_iter_instead_of_collect,
    reason = "tests may name the collection first"
)]

mod busy;
mod clients;
mod commands;
mod contest;
mod cycles;
mod deployments;
mod failover;
mod flood;
mod hosts;
mod long_links;
mod lossy_link;
mod many;
mod measure;
mod multicast;
mod names;
mod pair;
mod published;
mod repair;
mod report;
mod schedulers;
mod starts;
mod tunnels;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use clap::Parser;
use signal_hook::consts::{SIGINT, SIGTERM};

use contest::{Contest, Options};

/// Measure weft and its peers in turn on hosts of a lab, and print medians
#[derive(Parser)]
#[command(name = "weft-bench", version)]
struct Args {
    /// Number of rounds; each measures everything once
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of each measurement in seconds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=60))]
    seconds: u32,
    /// Number of hosts in the section `hosts`; a hundred need fast processors
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(40..=100))]
    hosts: u32,
    /// Measure only these sections or candidates (comma-separated)
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Measure only these metrics (comma-separated)
    #[arg(long, value_delimiter = ',')]
    metrics: Vec<String>,
    /// Measure how handshakes from outside the cluster affect weft and a stream; use at least six
    /// seconds
    #[arg(long)]
    flood: bool,
    /// Write completely measured sections to this Markdown file
    #[arg(long, value_name = "FILE")]
    write: Option<PathBuf>,
}

/// A comparison and its section of the page.
struct Section {
    name: &'static str,
    heading: &'static str,
    of: Of,
}

enum Of {
    Pairs(Contest),
    /// A measurement of its own kind, which returns the section's text.
    Other(fn(&Options) -> String),
}

impl Section {
    fn candidates(&self) -> Vec<&'static str> {
        match &self.of {
            Of::Pairs(contest) => contest.candidates.iter().map(|one| one.name).collect(),
            Of::Other(_) => Vec::new(),
        }
    }

    fn metrics(&self) -> Vec<&'static str> {
        match &self.of {
            Of::Pairs(contest) => contest.metrics.iter().map(|one| one.name).collect(),
            Of::Other(_) => Vec::new(),
        }
    }

    fn measure(&self, options: &Options) -> String {
        match &self.of {
            Of::Pairs(contest) => contest.measure(options),
            Of::Other(measure) => measure(options),
        }
    }
}

const SECTIONS: [Section; 19] = [
    Section {
        name: "tunnels",
        heading: "Tunnels",
        of: Of::Pairs(tunnels::TUNNELS),
    },
    Section {
        name: "long-links",
        heading: "Long links",
        of: Of::Pairs(long_links::LONG_LINKS),
    },
    Section {
        name: "lossy-link",
        heading: "A lossy link",
        of: Of::Pairs(lossy_link::LOSSY_LINK),
    },
    Section {
        name: "repair",
        heading: "Repair",
        of: Of::Pairs(repair::REPAIR),
    },
    Section {
        name: "rules",
        heading: "Services and policies",
        of: Of::Pairs(tunnels::RULES),
    },
    Section {
        name: "deployments",
        heading: "Deployments",
        of: Of::Pairs(deployments::DEPLOYMENTS),
    },
    Section {
        name: "services",
        heading: "Published ports",
        of: Of::Pairs(published::PUBLISHED),
    },
    Section {
        name: "schedulers",
        heading: "Schedulers",
        of: Of::Pairs(schedulers::SCHEDULERS),
    },
    Section {
        name: "clients",
        heading: "Databases and web servers",
        of: Of::Other(clients::measure),
    },
    Section {
        name: "multicast",
        heading: "Multicast",
        of: Of::Other(multicast::measure),
    },
    Section {
        name: "limits",
        heading: "Bandwidth limits",
        of: Of::Pairs(tunnels::LIMITS),
    },
    Section {
        name: "names",
        heading: "Names",
        of: Of::Other(names::measure),
    },
    Section {
        name: "failover",
        heading: "Failover",
        of: Of::Other(failover::measure),
    },
    Section {
        name: "cni",
        heading: "Starting containers by CNI",
        of: Of::Other(starts::by_cni),
    },
    Section {
        name: "docker",
        heading: "Starting containers with Docker",
        of: Of::Other(starts::by_docker),
    },
    Section {
        name: "commands",
        heading: "Commands",
        of: Of::Other(commands::measure),
    },
    Section {
        name: "cycles",
        heading: "Memory over time",
        of: Of::Other(cycles::measure),
    },
    Section {
        name: "many",
        heading: "Ten thousand services",
        of: Of::Other(many::measure),
    },
    Section {
        name: "hosts",
        heading: "Many hosts",
        of: Of::Other(hosts::measure),
    },
];

fn main() {
    let args = Args::parse();
    if args.flood {
        print!("{}", flood::measure(args.seconds));
        return;
    }
    check(&args);
    let options = Options {
        rounds: args.rounds,
        seconds: args.seconds,
        hosts: args.hosts,
        only: args.only,
        metrics: args.metrics,
        interrupted: interrupted(),
    };
    for section in SECTIONS {
        let wanted = |name: &str| options.only.iter().any(|one| one == name);
        let is_whole = options.only.is_empty() || wanted(section.name);
        let has_metric = options.metrics.is_empty()
            || section
                .metrics()
                .iter()
                .any(|name| options.selects_metric(name));
        if has_metric && (is_whole || section.candidates().into_iter().any(wanted)) {
            let text = section.measure(&options);
            println!("## {}\n\n{text}", section.heading);
            if let Some(path) = args
                .write
                .as_deref()
                .filter(|_| is_whole && options.metrics.is_empty())
            {
                store(path, section.heading, &text);
            }
        }
    }
}

/// Writes a section to the page.
fn store(path: &Path, heading: &str, text: &str) {
    let stored = std::fs::read_to_string(path)
        .and_then(|page| std::fs::write(path, report::with_section(&page, heading, text)));
    if let Err(error) = stored {
        eprintln!("can't write {}: {error}", path.display());
        std::process::exit(1);
    }
}

/// Exits if an unknown name is given.
fn check(args: &Args) {
    let sections = SECTIONS.iter().map(|section| section.name);
    let candidates = SECTIONS.iter().flat_map(Section::candidates);
    let known: Vec<&str> = sections.chain(candidates).collect();
    let metrics: Vec<&str> = SECTIONS.iter().flat_map(Section::metrics).collect();
    for (wanted, mut known) in [(&args.only, known), (&args.metrics, metrics)] {
        known.sort_unstable();
        known.dedup();
        for name in wanted {
            if !known.contains(&name.as_str()) {
                eprintln!("there is no {name}; there are: {}", known.join(", "));
                std::process::exit(2);
            }
        }
    }
}

/// Set by Ctrl-C, so that the hosts are removed before the process ends. A second Ctrl-C ends it at
/// once.
fn interrupted() -> Arc<AtomicBool> {
    let flag = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        let registered =
            signal_hook::flag::register_conditional_shutdown(signal, 130, flag.clone())
                .and_then(|_| signal_hook::flag::register(signal, flag.clone()));
        if let Err(error) = registered {
            eprintln!("interrupting leaves hosts behind: {error}");
        }
    }
    flag
}
