//! Tables of measurements: speed, reliability and cost of membership and store.
//!
//! All times are virtual and from fixed seeds, so the same program prints the same figures. Only
//! the CPU time per change differs between runs.

pub mod cluster;
pub mod membership;
mod scale;
pub mod store;
mod table;

use std::time::Instant;

use table::Table;
pub use table::Times;

/// Which measurements to run, and how often.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// A tenth of the trials, which takes minutes instead of a quarter of an hour.
    pub quick: bool,
    /// Only tables or rows whose names contain this text.
    pub only: Option<String>,
    /// Size of the large cluster, instead of its default.
    pub nodes: Option<usize>,
}

impl Scope {
    /// Number of trials instead of `full`.
    fn trials(&self, full: u64) -> u64 {
        match self.quick {
            false => full,
            true => full.div_ceil(10),
        }
    }

    fn wants(&self, table: &str, row: &str) -> bool {
        let only = self.only.as_deref();
        only.is_none_or(|only| table.contains(only) || row.contains(only))
    }
}

/// Measures and prints the tables one after the other.
pub fn print(scope: &Scope) {
    let begun = Instant::now();
    let quick = if scope.quick { " --quick" } else { "" };
    println!("# weft in figures\n");
    println!(
        "Made by `cargo run --release -p weft-sim -- --figures{quick}`: one thread, virtual time, every world from its seed, \
         seeds from 0 on."
    );
    let parts: [fn(&Scope) -> Table; 7] = [
        membership::speed,
        membership::safety,
        membership::chaos_table,
        store::rest,
        store::speed,
        store::size,
        scale::table,
    ];
    for part in parts {
        let from = Instant::now();
        let table = part(scope);
        if table.is_empty() {
            continue;
        }
        println!("\n{table}");
        let took = from.elapsed().as_secs_f64();
        progress(&format!("{}: {took:.0} s", table.title));
    }
    progress(&format!("all: {:.0} s", begun.elapsed().as_secs_f64()));
}

/// Prints the progress.
fn progress(line: &str) {
    eprintln!("{line}");
}
