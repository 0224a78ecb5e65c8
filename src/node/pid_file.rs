//! The file that holds the process id while the node runs (`pidfile`).

use super::config::{Config, key};
use super::service;
use std::path::PathBuf;

/// The default path when daemonized. Source: Redis 7.0 `CONFIG_DEFAULT_PID_FILE`.
const DEFAULT: &str = "/var/run/redis.pid";

/// The PID file, removed on drop.
pub struct PidFile(Option<PathBuf>);

impl PidFile {
    /// Writes the file, if one is configured. As in Redis, a failure is not fatal.
    pub fn write(config: &mut Config) -> PidFile {
        if config.text(key!("pidfile")).is_empty() && service::is_background(config) {
            config.assume(key!("pidfile"), DEFAULT);
        }
        PidFile(config.path(key!("pidfile")).filter(|path| {
            match std::fs::write(path, format!("{}\n", std::process::id())) {
                Ok(()) => true,
                Err(error) => {
                    log::warn!("Failed to write PID file {}: {error}", path.display());
                    false
                }
            }
        }))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        if let Some(path) = &self.0 {
            let _ = std::fs::remove_file(path);
        }
    }
}
