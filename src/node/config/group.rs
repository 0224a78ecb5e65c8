//! The settings of a group, and the constraints among them.

use crate::config::{Config, key};

impl Config {
    /// Returns the name of this node's group, if it is in group mode.
    pub(crate) fn group_name(&self) -> Option<&str> {
        str::from_utf8(self.text(key!("group-name"))).ok().filter(|name| !name.is_empty())
    }

    /// Returns whether this node is in a cluster or a group, whose elections choose its role.
    pub(crate) fn has_bus(&self) -> bool {
        self.flag(key!("cluster-enabled")) || self.group_name().is_some()
    }

    /// Returns the key material of a group's bus. A name has no space.
    pub(crate) fn bus_secret(&self) -> Option<Vec<u8>> {
        Some([self.group_name()?.as_bytes(), b" ", self.text(key!("group-secret"))].concat())
    }

    /// Returns the Sentinel port that peers tell their clients, or 0.
    pub(crate) fn announced_sentinel_port(&self) -> u16 {
        match (self.number(key!("sentinel-port")), self.number(key!("sentinel-announce-port"))) {
            (port, 0) | (port @ 0, _) => port,
            (_, announced) => announced,
        }
    }

    pub(super) fn check_group(&self) -> Result<(), &'static str> {
        if self.group_name().is_none() {
            let needs_group = self.flag(key!("group-witness")) || self.announced_sentinel_port() != 0;
            return if needs_group { Err("group-witness and sentinel-port need group-name") } else { Ok(()) };
        }
        if self.flag(key!("cluster-enabled")) {
            return Err("A node is in a group or in a cluster: remove group-name or cluster-enabled");
        }
        if self.text(key!("group-secret")).is_empty() {
            return Err("A group needs group-secret, with the same value on all members. Try: openssl rand -hex 16");
        }
        Ok(())
    }
}
