//! The daemons' memory while objects come and go.

use std::fmt::Write as _;
use std::ops::Range;

use weft_lab::{Host, Lab, Netns};

use crate::contest::Options;
use crate::measure::memory_of;
use crate::report;

const CYCLES: usize = 5_000;
/// Number of cycles between two rows of the table.
const STEP: usize = 1_000;
/// Number of cycles that run at once.
const WORKERS: usize = 10;
const ABOUT: &str = "\
In each cycle, the first host creates a container, a service, a name and a rule, all with new names, and removes them again.
Ten cycles run at once. The table shows the daemons' resident memory without the program's file.";

/// Returns the section's text.
pub(crate) fn measure(options: &Options) -> String {
    let lab = Lab::new("cycles");
    let hosts = lab.pair();
    let namespaces: Vec<Netns> = (0..WORKERS).map(|n| lab.netns(&format!("c{n}"))).collect();

    let mut table = "| cycles | first host, MB | second host, MB |\n|---:|---:|---:|\n".to_owned();
    table += &row(0, &hosts);
    for first in options.until_interrupted((0..CYCLES).step_by(STEP)) {
        run_cycles(&hosts[0], &namespaces, first..first + STEP);
        let row = row(first + STEP, &hosts);
        eprint!("{row}");
        table += &row;
    }

    drop(options.end_if_interrupted(lab));
    format!("{ABOUT}\n\nMachine: {}.\n\n{table}", report::machine())
}

/// Divides the cycles among the namespaces.
fn run_cycles(host: &Host, namespaces: &[Netns], numbers: Range<usize>) {
    std::thread::scope(|scope| {
        for (nth, netns) in namespaces.iter().enumerate() {
            let own = numbers.clone().skip(nth).step_by(namespaces.len());
            scope.spawn(move || own.for_each(|number| cycle(host, netns, number)));
        }
    });
}

fn cycle(host: &Host, netns: &Netns, number: usize) {
    let path = netns.path();
    let commands = [
        format!("attach --netns {path} --name c{number} --label app=c{number}"),
        format!("service create s{number} --port 80 --select app=c{number}"),
        format!("dns add n{number} 192.0.2.9"),
        format!("policy allow c{number} db:5432"),
        format!("policy rm c{number} db:5432"),
        format!("dns rm n{number}"),
        format!("service rm s{number}"),
        format!("detach --netns {path}"),
    ];
    for command in commands {
        host.weft(&command.split(' ').collect::<Vec<_>>()).ok();
    }
}

fn row(cycles: usize, hosts: &[Host; 2]) -> String {
    let mut row = format!("| {cycles} |");
    for host in hosts {
        let _ = write!(row, " {:.1} |", memory_of(host.daemon_pid(), "RssAnon:"));
    }
    row + "\n"
}
