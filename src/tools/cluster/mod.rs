//! `coreslot cluster`: administers clusters, using only the commands that ordinary clients and replicas send.
//!
//! Every subcommand checks the current state before it changes anything, so that running it again resumes after a failure.

mod add;
mod admin;
mod apply;
mod backup;
mod capacity;
mod census;
mod check;
mod compare;
mod compatibility;
mod create;
mod download;
mod formats;
mod group;
mod import;
mod indexes;
mod keeper;
mod keys;
mod lock;
mod lost;
mod mark;
mod member;
mod membership;
mod move_in;
mod name;
mod rebalance;
mod recover;
mod remove;
mod replace;
mod restart;
mod restore;
mod roles;
mod roster;
mod router;
mod settings;
mod shard;
mod survey;
mod upload;

use super::Result;
use super::access::{option, reject_urls, switch, trim_addresses};
use super::progress::{print, time, unix_ms};
use crate::base::escape;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use lock::Lock;
use member::Access;
use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

type Subcommand = (fn() -> Command, fn(&ArgMatches, &Access) -> Result);

const SUBCOMMANDS: &[Subcommand] = &[
    (create::command, create::run),
    (apply::command, apply::run),
    (check::command, check::run),
    (compare::servers::command, compare::servers::run),
    (add::command, add::run),
    (remove::command, remove::run),
    (replace::command, replace::run),
    (rebalance::command, rebalance::run),
    (recover::command, recover::run),
    (restart::command, restart::run),
    (admin::config::command, admin::config::run),
    (admin::acl::command, admin::acl::run),
    (admin::function::command, admin::function::run),
    (keys::command, keys::run),
    (backup::command, backup::run),
    (restore::command, restore::run),
    (import::command, import::run),
    (move_in::command, move_in::run),
    (keeper::command, keeper::run),
];

/// The subcommands that never change a cluster. All others run under a [`Lock`].
const READ_ONLY: [&str; 4] = ["check", "compare", "backup", "keys"];
/// The subcommands that take the lock themselves, once they know that they will change something and can connect.
const SELF_LOCKING: [&str; 6] = ["create", "apply", "keep", "config", "acl", "function"];

/// Runs `coreslot cluster`. The first of the `arguments` is the program name.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let arguments = Vec::from_iter(arguments);
    if let Err(error) = reject_urls(&arguments) {
        eprintln!("coreslot cluster: {error}");
        return ExitCode::FAILURE;
    }
    let matches = Command::new("coreslot cluster")
        .bin_name("coreslot cluster")
        .about("Administer a cluster or a group. After a failure, run the same command again to resume.")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .infer_long_args(true)
        .args_override_self(true)
        .subcommands(SUBCOMMANDS.iter().map(|(command, _)| match trim_addresses(command()) {
            command if READ_ONLY.contains(&command.get_name()) => command,
            command => command.args(Lock::arguments()),
        }))
        .arg(dry_run().global(true))
        .args(
            Access::arguments()
                .map(|argument| argument.global(true).help_heading("Connection options, as in redis-cli")),
        )
        .get_matches_from(admin::words::protect(arguments.into_iter()));
    let (name, options) = matches.subcommand().expect("clap requires a subcommand");
    let (_, run) = SUBCOMMANDS
        .iter()
        .find(|(command, _)| command().get_name() == name)
        .expect("clap accepts only known subcommands");
    // A large cluster needs many connections. If the limit cannot be raised, the connection that exceeds it reports the error.
    _ = rlimit::increase_nofile_limit(1 << 16);
    let access = Access::from_options(options);
    let lock = if READ_ONLY.contains(&name) || SELF_LOCKING.contains(&name) {
        Ok(None)
    } else {
        Lock::take(name, options, &access)
    };
    match lock.and_then(|_lock| run(options, &access)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("coreslot cluster {name}: {}", escape::line(&error));
            ExitCode::FAILURE
        }
    }
}

/// Runs a subcommand as part of another. Besides `words`, it gets those of the `caller`'s options that it shares with `rebalance`.
fn invoke((command, run): Subcommand, mut words: Vec<String>, caller: &ArgMatches, access: &Access) -> Result {
    let command = command().no_binary_name(true).args(Lock::arguments()).arg(dry_run());
    for shared in rebalance::tuning().into_iter().chain([force(), dry_run()]) {
        let id = shared.get_id().as_str();
        if caller.value_source(id) == Some(ValueSource::CommandLine)
            && command.get_arguments().any(|it| it.get_id() == id)
        {
            let value = caller.get_raw(id).and_then(Iterator::last).filter(|_| shared.get_action().takes_values());
            words.push(value.map_or(format!("--{id}"), |value| format!("--{id}={}", value.display())));
        }
    }
    run(&command.try_get_matches_from(words).map_err(|error| error.to_string())?, access)
}

fn dry_run() -> Arg {
    switch("dry-run", "Print the plan and change nothing")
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

fn parse_time(text: &str) -> Result<u64> {
    let seconds = text.parse().ok().or_else(|| text.parse::<jiff::Timestamp>().ok()?.as_second().try_into().ok());
    match seconds.ok_or("expected Unix seconds, or a time with its offset, such as 2026-12-31T14:05:00Z")? {
        seconds if seconds > unix_ms() / 1000 + 60 => {
            Err(format!("that is in the future: it is now {}", time(unix_ms() / 1000)))
        }
        seconds => Ok(seconds),
    }
}

fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname")
        .unwrap_or_default()
        .replace(|c: char| !c.is_ascii_graphic(), "")
}

fn json() -> Arg {
    switch("json", "Print the report as JSON")
}

fn print_json(report: &serde_json::Value) -> Result {
    use std::io::Write;
    writeln!(std::io::stdout(), "{report:#}").map_err(|error| format!("cannot write the report: {error}"))
}

fn any_node() -> Arg {
    Arg::new("cluster").value_name("HOST:PORT").required(true).help("Any node of the cluster")
}

/// Returns an argument that is required or has a default.
fn value<T: Clone + Send + Sync + 'static>(options: &ArgMatches, name: &str) -> T {
    options.get_one(name).cloned().expect("the argument is required or has a default")
}

fn force() -> Arg {
    switch("force", "Continue even if keys could be lost or applications locked out")
}

/// Prints a plan's `problems`, and fails if there are any. With --force, they are only warnings.
fn refuse(options: &ArgMatches, problems: Vec<String>) -> Result {
    let problems = indexmap::IndexSet::<String>::from_iter(problems);
    if options.get_flag("force") || problems.is_empty() {
        problems.iter().for_each(|problem| print(format!("warning: {problem}")));
        return Ok(());
    }
    problems.iter().for_each(|problem| eprintln!("{}", escape::line(problem)));
    Err("stopped for the reasons above. Fix them, or accept the risk with --force".into())
}
