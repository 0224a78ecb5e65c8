//! The entry point: parses the command line, and runs a node or a tool.

use coreslot::node::boot;
use coreslot::node::config::command_line::{self, Invocation};
use coreslot::node::controller::log_names;
use coreslot::node::{pinning, service};
use coreslot::tools::inspect::{self, inspect};
use coreslot::tools::{cluster, top};
use std::process::ExitCode;

fn main() -> ExitCode {
    coreslot::tls::use_heap();
    // Dispatch the tools before SIGHUP is ignored: they should exit when their terminal closes.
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
    let mut args = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned());
    let name = args.next().unwrap_or_default();
    if let Some(hint) = unsupported_tool_hint(&name).or_else(|| args.find_map(|arg| unsupported_mode_hint(&arg))) {
        eprintln!("{hint}");
        return ExitCode::FAILURE;
    }
    match command_line::parse(std::env::args_os().skip(1), std::io::stdin()) {
        Ok(Invocation::Run(config)) => match boot::run(*config) {
            Ok(()) => ExitCode::SUCCESS,
            Err(_) => ExitCode::FAILURE, // The error is already logged.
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

/// Returns a hint if `argument` selects a redis-server mode that coreslot does not support.
fn unsupported_mode_hint(argument: &str) -> Option<&'static str> {
    match argument {
        "--test-memory" => Some("coreslot does not test memory. Use memtester or memtest86+."),
        "--check-system" => Some("--check-system is not supported. Run tuning/show from the source tree."),
        "--sentinel" => Some(NO_SENTINEL),
        _ => None,
    }
}

const NO_SENTINEL: &str = "coreslot has no Sentinel mode. Use redis-sentinel, which can monitor coreslot nodes.";

/// Returns a hint if this program was invoked under the name of another Redis tool. Redis packages install those tools as links
/// to the server.
fn unsupported_tool_hint(name: &str) -> Option<&'static str> {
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
