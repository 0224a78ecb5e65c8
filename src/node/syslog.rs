//! Copies log records to syslog (`syslog-enabled`).
//!
//! Runs on the thread that writes the log, and never blocks: a record that syslog does not accept immediately is dropped.

use super::config::{Config, key};
use coreslot_base::escape;
use jiff::ZonedDateTime;
use std::fmt::Display;
use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

/// The socket of the syslog daemon.
const SOCKET: &str = "/dev/log";
/// Source: RFC 3164, 4.1.2.
const TIME_FORMAT: &str = "%b %e %H:%M:%S";

/// A syslog client.
pub struct Syslog {
    socket: UnixDatagram,
    /// The path of the daemon's socket. Each record is addressed to it without a connection, so that the daemon may start late or
    /// restart.
    path: PathBuf,
    /// The program name in each record (`syslog-ident`).
    name: String,
    /// The facility code. Source: RFC 3164, 4.1.1.
    facility: u8,
}

impl Syslog {
    /// Creates a client if `syslog-enabled` is set.
    ///
    /// # Errors
    /// When no socket can be created.
    pub fn open(config: &Config) -> io::Result<Option<Syslog>> {
        if !config.flag(key!("syslog-enabled")) {
            return Ok(None);
        }
        let facility = match config.choice(key!("syslog-facility")).strip_prefix("local") {
            Some(number) => 16 + number.parse().unwrap_or(0),
            None => 1,
        };
        if !Path::new(SOCKET).exists() {
            log::warn!("Cannot reach syslog at {SOCKET}. Start a syslog daemon, or set syslog-enabled no.");
        }
        let name = escape::line(config.text(key!("syslog-ident"))).into_owned();
        Syslog::connect(Path::new(SOCKET), name, facility).map(Some)
    }

    fn connect(path: &Path, name: String, facility: u8) -> io::Result<Syslog> {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        Ok(Syslog { socket, path: path.into(), name, facility })
    }

    /// Sends a record. `mark` is its level character.
    pub(crate) fn record(&self, time: &ZonedDateTime, mark: char, text: &str) {
        self.send(time.strftime(TIME_FORMAT), mark, text);
    }

    /// Sends a record with a time of jiff 0.2.
    #[deprecated(since = "0.5.0", note = "use the `log` crate: the node copies its records to syslog")]
    pub fn tell(&self, time: &jiff_0_2::Zoned, mark: char, text: &str) {
        self.send(time.strftime(TIME_FORMAT), mark, text);
    }

    fn send(&self, time: impl Display, mark: char, text: &str) {
        let severity = match mark {
            '#' => 4,
            '*' => 5,
            '-' => 6,
            _ => 7,
        };
        let priority = self.facility * 8 + severity;
        let record = format!("<{priority}>{time} {}[{}]: {}", self.name, std::process::id(), escape::line(text));
        // Ignore a failed send: the record is still in the node's own log.
        let _ = self.socket.send_to(record.as_bytes(), &self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connected() -> (UnixDatagram, Syslog, tempfile::TempDir) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let daemon = UnixDatagram::bind(&path).unwrap();
        let syslog = Syslog::connect(&path, "node".to_owned(), 19).unwrap();
        (daemon, syslog, folder)
    }

    #[test]
    fn a_record_arrives_with_its_facility_level_time_name_and_process() {
        let (daemon, syslog, _folder) = connected();
        syslog.record(&"2026-12-08T03:04:05+02[+02]".parse().unwrap(), '#', "trouble");
        let mut bytes = [0; 200];
        let length = daemon.recv(&mut bytes).unwrap();
        let expected = format!("<156>Dec  8 03:04:05 node[{}]: trouble", std::process::id());
        assert_eq!(String::from_utf8_lossy(&bytes[..length]), expected);
    }

    #[test]
    fn records_reach_a_restarted_daemon() {
        let (daemon, syslog, _folder) = connected();
        drop(daemon);
        std::fs::remove_file(&syslog.path).unwrap();
        syslog.record(&ZonedDateTime::now(), '*', "lost");
        let daemon = UnixDatagram::bind(&syslog.path).unwrap();
        daemon.set_nonblocking(true).unwrap();
        syslog.record(&ZonedDateTime::now(), '*', "delivered");
        let mut bytes = [0; 200];
        let length = daemon.recv(&mut bytes).unwrap();
        assert!(bytes[..length].ends_with(b"delivered"));
    }

    #[test]
    fn stalled_daemon_does_not_block() {
        let (_daemon, syslog, _folder) = connected();
        let now = ZonedDateTime::now();
        (0..10_000).for_each(|_| syslog.record(&now, '*', "more than a socket takes"));
    }
}
