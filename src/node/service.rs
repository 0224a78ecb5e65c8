//! Running as a system service: ignored signals, `daemonize`, and notifications to the service manager (`supervised`).
//!
//! Used by the thread that starts the node, and then by the bus core.

use super::config::{Config, key};
use crate::start_error::StartError;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;

/// Ignores SIGHUP and SIGALRM, as redis-server does, so that a closed terminal or a reload by logrotate or systemd does not kill
/// the node. Call this first. Rust programs already ignore SIGPIPE. SIGTERM, SIGINT and SIGUSR1 are handled once the node runs,
/// crash signals are logged, and all others keep their default action.
///
/// # Errors
/// If a handler cannot be installed.
pub fn outlive_terminal() -> io::Result<()> {
    for signal in [libc::SIGHUP, libc::SIGALRM] {
        // The flag is never read. There is no safe API to ignore a signal, only one to record it.
        signal_hook::flag::register(signal, Arc::default())?;
    }
    Ok(())
}

/// Daemonizes the process if configured. Call this before spawning threads. As in Redis, a supervised node stays in the
/// foreground, so that its service manager can observe its exit.
///
/// # Errors
/// If the process cannot fork.
pub fn go_to_background(config: &Config) -> Result<(), StartError> {
    if is_background(config) {
        coreslot_base::daemon::detach()?;
    }
    Ok(())
}

/// Returns whether the node runs in the background.
pub fn is_background(config: &Config) -> bool {
    config.flag(key!("daemonize")) && !is_supervised(config)
}

/// Notifies the service manager that the node is ready.
pub fn tell_ready(config: &Config) {
    send_state(config, "READY=1\nSTATUS=Ready to accept connections\n");
}

/// Notifies the service manager that the node is shutting down.
pub fn tell_stopping(config: &Config) {
    send_state(config, "STOPPING=1\n");
}

/// Asks the service manager for another minute before its stop timeout. Called while the final save is making progress.
pub fn extend_timeout(config: &Config) {
    send_state(config, "EXTEND_TIMEOUT_USEC=60000000\n");
}

/// Returns whether a service manager expects notifications from the node.
fn is_supervised(config: &Config) -> bool {
    match config.choice(key!("supervised")) {
        "systemd" => true,
        "auto" => std::env::var_os("NOTIFY_SOCKET").is_some(),
        _ => false,
    }
}

fn send_state(config: &Config, state: &str) {
    if is_supervised(config)
        && let Err(error) = notify(state)
    {
        log::warn!("Cannot notify the service manager at $NOTIFY_SOCKET: {error}");
    }
}

/// Implements sd_notify(3). A leading `@` names an abstract socket.
fn notify(state: &str) -> io::Result<()> {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(name)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}
