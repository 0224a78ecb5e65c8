//! `coreslot cluster`: creates, rebalances and migrates clusters, using only client commands.
//!
//! Every subcommand checks the current state first, so that running it again resumes after a failure.

mod compare;
mod create;
mod member;
mod move_in;
mod progress;
mod rebalance;

use super::access::{option, switch};
use crate::base::escape;
use clap::{Arg, ArgMatches, Command};
use member::Access;
use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

/// The error is a message for the operator.
type Result<T = ()> = std::result::Result<T, String>;

/// Runs the tool; the first argument is its name.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let matches = Command::new("coreslot cluster")
        .bin_name("coreslot cluster")
        .about("Create, rebalance or migrate a cluster. After a failure, run the same command again to resume.")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .infer_long_args(true)
        .args_override_self(true)
        .subcommands([create::command(), rebalance::command(), move_in::command()])
        .arg(switch("dry-run", "Print the plan and change nothing").global(true))
        .args(
            Access::arguments()
                .map(|argument| argument.global(true).help_heading("Connection options, as in redis-cli")),
        )
        .get_matches_from(arguments);
    let (name, options) = matches.subcommand().expect("clap requires a subcommand");
    let run = match name {
        "create" => create::run,
        "rebalance" => rebalance::run,
        _ => move_in::run,
    };
    match run(options, &Access::from_options(options)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("coreslot cluster {name}: {}", escape::line(&error));
            ExitCode::FAILURE
        }
    }
}

fn seconds(name: &'static str, default: &'static str, help: &'static str) -> Arg {
    let parse = |text: &str| {
        text.parse()
            .ok()
            .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
            .ok_or("expected a number of seconds")
    };
    option(name, "SECONDS", help).default_value(default).value_parser(parse)
}

fn any_node() -> Arg {
    Arg::new("cluster").value_name("HOST:PORT").required(true).help("Any node of the cluster")
}

/// Returns an argument that is required or has a default.
fn value<T: Clone + Send + Sync + 'static>(options: &ArgMatches, name: &str) -> T {
    options.get_one(name).cloned().expect("clap provides it")
}
