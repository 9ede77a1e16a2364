//! weft: one encrypted network with names, virtual addresses and published ports for containers on
//! several hosts.

#![cfg_attr(
    test,
    allow(
        clippy::from_iter_instead_of_collect,
        reason = "tests may name the collection first"
    )
)]

mod cli;
mod closed_ports;
mod compose;
mod consent;
mod demo;
mod deploy;
mod doctor;
mod process;
mod remote;
mod report;
mod show;
mod ui;

use std::process::ExitCode;

use clap::Parser;
use weft_host::error::one_line;

fn main() -> ExitCode {
    let code = run();
    match show::output::failure() {
        Some(error) => {
            eprintln!("weft: can't write the output: {error}");
            ExitCode::FAILURE
        }
        None => code,
    }
}

fn run() -> ExitCode {
    cli::words::clean_environment();
    let words = cli::words::join_split_words(std::env::args_os());
    let done = if cli::Inner::is_meant(&words) {
        cli::Inner::try_parse_from(words).map(|inner| cli::commands::execute_inner(&inner))
    } else {
        cli::Cli::read(words.clone()).map(|read| cli::on::execute(read, words))
    };

    match done {
        Ok(Ok(code)) => code,
        Ok(Err(error)) => {
            eprintln!("weft: {}", one_line(&error));
            ExitCode::FAILURE
        }
        Err(error) => {
            // Help and version go to standard output and are a success.
            let printed = error.print();
            if error.use_stderr() {
                ExitCode::from(2)
            } else {
                printed.unwrap_or_else(show::output::record_error);
                ExitCode::SUCCESS
            }
        }
    }
}
