//! The node as a service of its machine: which signals do nothing to it, whether it runs in the background (`daemonize`),
//! and what it tells the service manager that started it (`supervised`).
//!
//! Used by the thread that starts the node, and then by the bus core.

use super::config::Config;
use crate::node::start_error::StartError;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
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
    if is_background(config) {
        crate::base::daemon::detach()?;
    }
    Ok(())
}

/// Returns whether the node runs in the background.
pub fn is_background(config: &Config) -> bool {
    config.flag("daemonize") && !is_supervised(config)
}

/// The node serves: whoever waits for that may go on.
pub fn tell_ready(config: &Config) {
    tell(config, "READY=1\nSTATUS=Ready to accept connections\n");
}

/// The node is about to end.
pub fn tell_stopping(config: &Config) {
    tell(config, "STOPPING=1\n");
}

/// Asks for another minute to stop in, because the final save is making progress.
pub fn extend_timeout(config: &Config) {
    tell(config, "EXTEND_TIMEOUT_USEC=60000000\n");
}

/// Returns whether a service manager started the node and wants to hear from it.
fn is_supervised(config: &Config) -> bool {
    match config.choice("supervised") {
        "systemd" => true,
        "auto" => std::env::var_os("NOTIFY_SOCKET").is_some(),
        _ => false,
    }
}

fn tell(config: &Config, state: &str) {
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
