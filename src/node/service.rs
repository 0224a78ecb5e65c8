//! The node as a service of its machine: which signals do nothing to it, whether it runs in the background (`daemonize`),
//! and what it tells the service manager that started it (`supervised`).
//!
//! Used by the thread that starts the node, and then by the bus core.

use super::config::Config;
use crate::node::start_error::StartError;
use daemonize::Daemonize;
use rustix::fs::Mode;
use rustix::process::umask;
use sd_notify::NotifyState;
use std::io;
use std::sync::Arc;

/// Makes SIGHUP and SIGALRM harmless, as in redis-server: a terminal that closes, or a "reload" of logrotate or systemd,
/// does not end the node. To be called first of all. SIGPIPE is harmless in every Rust program; SIGTERM, SIGINT and
/// SIGUSR1 are handled once the node runs, crash signals are logged, and all others keep their default action.
///
/// # Errors
/// When the system refuses a handler.
pub fn outlive_terminal() -> io::Result<()> {
    for signal in [libc::SIGHUP, libc::SIGALRM] {
        // Nobody reads this flag: there is no safe call that ignores a signal, but there is one that notes it.
        signal_hook::flag::register(signal, Arc::default())?;
    }
    Ok(())
}

/// Leaves the shell that started the process, if that is wanted: to be called before there are threads. Who is supervised
/// stays, as in Redis: its manager wants to see it end.
///
/// # Errors
/// When there can't be another process.
pub fn go_to_background(config: &Config) -> Result<(), StartError> {
    if !is_background(config) {
        return Ok(());
    }
    // Files get the same modes as in the foreground.
    let mask = umask(Mode::empty());
    umask(mask);
    Daemonize::new().working_directory(config.dir()).umask(mask.bits()).start()?;
    Ok(())
}

/// Returns whether the node runs in the background.
pub fn is_background(config: &Config) -> bool {
    config.flag("daemonize") && !is_supervised(config)
}

/// The node serves: whoever waits for that may go on.
pub fn tell_ready(config: &Config) {
    tell(config, &[NotifyState::Ready, NotifyState::Status("Ready to accept connections")]);
}

/// The node is about to end.
pub fn tell_stopping(config: &Config) {
    tell(config, &[NotifyState::Stopping]);
}

/// Returns whether a service manager started the node and wants to hear from it.
fn is_supervised(config: &Config) -> bool {
    match config.choice("supervised") {
        "systemd" => true,
        "auto" => std::env::var_os("NOTIFY_SOCKET").is_some(),
        _ => false,
    }
}

fn tell(config: &Config, state: &[NotifyState<'_>]) {
    if is_supervised(config)
        && let Err(error) = sd_notify::notify(state)
    {
        log::warn!("The service manager can't be told: {error}");
    }
}
