//! `tls-auto-reload-interval`: reloads certificates whose files have changed.

use crate::config::{Config, key};
use coreslot_tls::Identity;

#[derive(Default)]
pub struct TlsReloader {
    checked_at_ms: u64,
}

impl TlsReloader {
    /// Checks the files when due. A failed reload keeps the old certificates and is retried at the next check.
    pub fn tick(&mut self, config: &Config, identity: &Identity, now_ms: u64) {
        let interval_ms = config.number::<u64>(key!("tls-auto-reload-interval")) * 1000;
        if interval_ms == 0 || now_ms < self.checked_at_ms + interval_ms || !config.uses_tls() {
            return;
        }
        self.checked_at_ms = now_ms;
        let options = config.tls_options();
        match identity.is_outdated(&options).then(|| config.load_certificates(identity)) {
            None => log::trace!("TLS materials unchanged"),
            Some(Ok(())) => log::info!("TLS materials reloaded successfully"),
            Some(Err(reason)) => log::warn!("TLS reload failed, keeping the old certificates: {reason}"),
        }
    }
}
