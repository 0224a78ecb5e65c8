//! Builds [`ServerSettings`] from the configuration.

use super::{Config, key};
use coreslot_base::certificate::NameField;
use coreslot_contract::server_settings::{EntryLimits, ServerSettings};
use sha2::{Digest, Sha256};

impl Config {
    /// Returns the seed of the key hash, if `hash-seed` fixes it.
    pub fn hash_seed(&self) -> Option<u64> {
        let digest = Sha256::digest(Some(self.text(key!("hash-seed"))).filter(|text| !text.is_empty())?);
        Some(u64::from_le_bytes(std::array::from_fn(|at| digest[at])))
    }

    /// Returns the options of authentication, diagnostics and data import.
    pub fn server_settings(&self) -> ServerSettings {
        ServerSettings {
            import_mode: self.flag(key!("import-mode")),
            availability_zone: String::from_utf8_lossy(self.text(key!("availability-zone"))).into_owned(),
            machine: String::from_utf8_lossy(self.text(key!("cluster-announce-machine"))).into_owned(),
            certificate_user: match self.choice(key!("tls-auth-clients-user")) {
                "CN" => Some(NameField::CommonName),
                "URI" => Some(NameField::Uri),
                _ => None,
            },
            log_entry: EntryLimits {
                args: self.number(key!("slowlog-entry-max-argc")),
                arg_bytes: self.number(key!("slowlog-entry-max-string-len")),
            },
        }
    }
}
