//! The program: arguments in, a node out.

use coreslot::node::boot;
use coreslot::node::config::command_line::{self, Invocation};
use coreslot::node::controller::log_names;
use coreslot::node::{pinning, service};
use coreslot::tools::inspect::{self, inspect};
use coreslot::tools::{cluster, top};
use std::process::ExitCode;

fn main() -> ExitCode {
    // Unlike the server, the tools end with their terminal.
    match std::env::args_os().nth(1).unwrap_or_default().to_str() {
        Some("top") => return top::main(std::env::args_os().skip(1)),
        Some("cluster") => return cluster::main(std::env::args_os().skip(1)),
        Some("check") => return inspect::main(std::env::args_os().skip(1)),
        _ => {}
    }
    if let Err(error) = service::outlive_terminal() {
        eprintln!("Cannot ignore SIGHUP and SIGALRM, so they will terminate this process: {error}");
    }
    if std::env::args_os().nth(1).is_some_and(|argument| argument == pinning::TRIAL) {
        return if pinning::try_to_pin() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let mut words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    let name = words.next().unwrap_or_default();
    if let Some(cure) = other_tool(&name).or_else(|| words.find_map(|word| other_work(&word))) {
        eprintln!("{cure}");
        return ExitCode::FAILURE;
    }
    match command_line::parse(std::env::args_os().skip(1), std::io::stdin()) {
        Ok(Invocation::Run(config)) => match boot::run(*config) {
            Ok(()) => ExitCode::SUCCESS,
            Err(_) => ExitCode::FAILURE, // It has told why.
        },
        Ok(Invocation::Inspect(config)) => {
            let found = inspect(&config, log_names(&config));
            print!("{found}");
            if found.is_whole { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Ok(Invocation::Print(text)) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Says what to use for what redis-server does by this argument beside serving.
fn other_work(argument: &str) -> Option<&'static str> {
    match argument {
        "--test-memory" => Some("coreslot does not test memory. Use memtester or memtest86+."),
        "--check-system" => Some("--check-system is not supported. Run tuning/show from the source tree."),
        "--sentinel" => Some(NO_SENTINEL),
        _ => None,
    }
}

const NO_SENTINEL: &str = "coreslot has no Sentinel mode. Use redis-sentinel, which can monitor coreslot nodes.";

/// Returns what to use in the place of this program, if it was called by the name of another tool: Redis's packages
/// have those as links to the server.
fn other_tool(name: &str) -> Option<&'static str> {
    let name = name.rsplit('/').next()?;
    match name.split_once('-')?.1 {
        "check-aof" => {
            Some("Use coreslot check DIR to verify a data directory, and Redis's redis-check-aof to repair an AOF.")
        }
        "check-rdb" => {
            Some("Use coreslot check DIR to verify a data directory, or coreslot check FILE for one RDB file.")
        }
        "sentinel" => Some(NO_SENTINEL),
        _ => None,
    }
}
