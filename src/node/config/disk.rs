//! The read-only file system checks of `--check-config`.

use super::cluster::cluster_options;
use super::error::ConfigError;
use super::load::can_append;
use crate::config::{Config, key};
use coreslot_base::text_file;
use coreslot_cluster::Cluster;
use coreslot_cluster::now::Now;
use coreslot_slot::owner::OwnerMap;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::SeedableRng;
use std::path::Path;

impl Config {
    /// Checks that the AOF and nodes.conf are writable, and that nodes.conf can be loaded.
    ///
    /// # Errors
    /// If a check fails. The error names the file and the reason.
    pub(super) fn check_disk(&self) -> Result<(), ConfigError> {
        if self.flag(key!("appendonly")) {
            let folder = self.path(key!("appenddirname")).filter(|folder| folder.is_dir());
            writable(&folder.as_deref().unwrap_or(self.dir()).join("temp-check"))?;
        }
        match self.path(key!("cluster-config-file")).filter(|_| self.has_bus()) {
            Some(path) => writable(&path).and_then(|()| self.check_nodes_file(&path)),
            None => Ok(()),
        }
    }

    fn check_nodes_file(&self, path: &Path) -> Result<(), ConfigError> {
        let refused = |reason: String| ConfigError::new(format!("{reason} (in {})", path.display()));
        if !path.exists() {
            return Ok(());
        }
        let text = text_file::read_to_string(path).map_err(|error| refused(error.to_string()))?;
        if text.is_empty() {
            return Ok(());
        }
        let options = cluster_options(self, OwnerMap::new(1, false));
        let loaded = Cluster::load(options, Xoshiro256PlusPlus::seed_from_u64(0), &text, Now::default());
        loaded.map(drop).map_err(|error| refused(error.to_string()))
    }
}

fn writable(path: &Path) -> Result<(), ConfigError> {
    can_append(path).map_err(|error| ConfigError::new(format!("Can't write to {}: {error}", path.display())))
}
