//! The startup log lines: the version, directives that have no effect, and a summary of the memory, persistence and password
//! settings, so that an operator notices problems early.

use super::config::{Config, key};
use coreslot_base::{limits, version};
use coreslot_command::acl::Users;
use std::path::PathBuf;

/// Logs the startup banner once the ports are bound. Redis's test suite waits for `PID:` in these lines.
pub fn log(config: &Config, users: &Users, cores: usize, cpus: usize) {
    let port = config.main_port();
    let mode = if config.flag(key!("cluster-enabled")) { "cluster" } else { "standalone" };
    log::warn!(
        "coreslot {} (Redis {} compatible), {mode} mode, port {port}, data cores: {cores}, commit: {}, PID: {}",
        version::VERSION,
        limits::REDIS_VERSION,
        version::commit(),
        std::process::id()
    );
    config.warnings().iter().for_each(|warning| log::warn!("{warning}"));
    log::info!("{}", settings_summary(config, users));
    for warning in
        unused_aof_warning(config).into_iter().chain(config.memory_warning()).chain(config.capacity_warning())
    {
        log::warn!("{warning}");
    }
    if cores > cpus {
        log::warn!("{cores} data cores share {cpus} CPUs, which adds latency. Set data-cores to {cpus} or less.");
    }
}

/// Prints configuration warnings to standard error if the node logs to a file or daemonizes, since the user would miss them.
pub fn tell_starter(config: &Config) {
    if !config.text(key!("logfile")).is_empty() || config.flag(key!("daemonize")) {
        config.warnings().iter().for_each(|warning| eprintln!("{warning}"));
    }
}

/// Returns a warning if an AOF exists while `appendonly` is off. The AOF becomes stale, and a later restart with `appendonly yes`
/// would load it.
fn unused_aof_warning(config: &Config) -> Option<String> {
    let folder = config.path(key!("appenddirname")).filter(|_| !config.flag(key!("appendonly")))?;
    let manifest = folder.join(format!("{}.manifest", String::from_utf8_lossy(config.text(key!("appendfilename")))));
    let changed = |path: PathBuf| path.metadata().and_then(|metadata| metadata.modified()).ok();
    changed(manifest)?;
    let last = std::fs::read_dir(&folder).ok()?.flatten().filter_map(|file| changed(file.path())).max();
    let advice = match last > config.path(key!("dbfilename")).and_then(changed) {
        true => "It is newer than the snapshot. To load it, run SHUTDOWN NOSAVE and restart with appendonly yes.",
        false => {
            "To enable it, use CONFIG SET appendonly yes. Restarting with appendonly yes would load its stale data."
        }
    };
    Some(format!("appendonly is off: the append-only file in {} is not read. {advice}", folder.display()))
}

fn settings_summary(config: &Config, users: &Users) -> String {
    let memory = match config.settings().maxmemory {
        0 => "no limit (maxmemory 0)".to_owned(),
        bytes => format!("{} MiB (maxmemory)", bytes >> 20),
    };
    let persistence = match (!config.settings().has_save_points, config.flag(key!("appendonly"))) {
        (true, false) => "none",
        (false, false) => "snapshots",
        (true, true) => "append-only file",
        (false, true) => "append-only file and snapshots",
    };
    let clients = match (users.default_user().is_open(), config.flag(key!("protected-mode"))) {
        (false, _) => "password required",
        (true, true) => "local only (protected-mode, no password)",
        (true, false) => "any host, no password",
    };
    format!("Memory: {memory}; persistence: {persistence}; clients: {clients}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summarize(text: &str) -> String {
        let mut config = Config::default();
        config.load_text(text.as_bytes()).unwrap();
        settings_summary(&config, &config.initial_users().unwrap())
    }

    #[test]
    fn summary_covers_memory_persistence_and_passwords() {
        assert_eq!(
            summarize(""),
            "Memory: no limit (maxmemory 0); persistence: snapshots; clients: local only (protected-mode, no password)"
        );
        assert_eq!(
            summarize("maxmemory 1gb\nsave \"\"\nappendonly yes\nrequirepass x"),
            "Memory: 1024 MiB (maxmemory); persistence: append-only file; clients: password required"
        );
        assert!(
            summarize("protected-mode no\nsave \"\"").ends_with("persistence: none; clients: any host, no password")
        );
    }
}
