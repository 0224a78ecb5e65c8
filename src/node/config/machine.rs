//! Defaults derived from the machine's CPUs and memory.

use super::memory::usable_memory;
use super::value::Value;
use super::{Config, key};
use coreslot_base::limits::MAX_CORES;
use coreslot_contract::settings::OutputLimit;
use std::path::{Path, PathBuf};

const MIB: u64 = 1 << 20;
/// The number of bytes of keys and short values that one data core can hold.
const CORE_CAPACITY: u64 = 30 << 30;

const BACKLOG: &str = key!("repl-backlog-size").name();
const SPOOL: &str = key!("repl-sync-spool-size").name();
const ROLLBACK: &str = key!("rollback-max-size").name();
/// Of this directive's three client classes, only the limits for replicas are derived from the machine.
const LIMITS: &str = key!("client-output-buffer-limit").name();

/// The state needed to compute the *derived* settings, whose defaults depend on the machine or on other settings.
#[derive(Clone, Debug, Default)]
pub(super) struct Sizing {
    /// The number of CPUs and the bytes of memory available to the process. `None` until `fit_to_machine` is called.
    machine: Option<(usize, u64)>,
    /// The names of the derived settings that the user has overridden.
    explicit: Vec<&'static str>,
    /// The last `dir`, and whether its files are held in memory. Cached, because a query of the file system can block.
    dir: (PathBuf, bool),
}

impl Sizing {
    /// Records that the user set directive `name` to `args`, if this overrides a derived setting.
    pub fn record(&mut self, name: &'static str, args: &[impl AsRef<[u8]>]) {
        let is_replica = |arg: &[u8]| arg.eq_ignore_ascii_case(b"replica") || arg.eq_ignore_ascii_case(b"slave");
        let overrides = self.is_explicit(name) == Some(false)
            && (name != LIMITS
                || args.iter().flat_map(|arg| arg.as_ref().split(u8::is_ascii_whitespace)).any(is_replica));
        self.explicit.extend(overrides.then_some(name));
    }

    /// Returns whether the user gave this setting a value, or `None` if it is not one of the derived settings.
    pub fn is_explicit(&self, name: &str) -> Option<bool> {
        [BACKLOG, SPOOL, ROLLBACK, LIMITS, key!("batch-wait-us").name()]
            .contains(&name)
            .then(|| self.explicit.contains(&name))
    }
}

impl Config {
    /// Returns whether `key` has a derived default that the user has overridden.
    pub fn is_explicit<const TYPE: char>(&self, key: key::Key<TYPE>) -> bool {
        self.sizing.is_explicit(key.name()) == Some(true)
    }

    /// Returns whether files in `dir` take memory, as on tmpfs.
    pub(crate) fn is_dir_in_memory(&self) -> bool {
        self.sizing.dir.1
    }

    /// Records the machine's CPU count and memory, and derives the replication buffer sizes from them. Each later CONFIG SET
    /// recomputes those sizes.
    pub fn fit_to_machine(&mut self, cpus: usize) {
        self.sizing.machine = Some((cpus, usable_memory()));
        self.derive_sizes();
    }

    /// Returns the number of data cores, and the bytes available for data: `maxmemory` if it is set, otherwise all usable memory.
    fn node_size(&self) -> Option<(u64, u64)> {
        let (cpus, memory) = self.sizing.machine?;
        Some((self.data_cores(cpus) as u64, if self.maxmemory() > 0 { self.maxmemory() } else { memory }))
    }

    /// Derives the replication buffer sizes that the user has not set. The backlog and the replica output limit are Valkey's
    /// defaults times the number of data cores, capped at a fraction of the memory, but never below Redis's defaults.
    pub(super) fn derive_sizes(&mut self) {
        let Some((cores, memory)) = self.node_size() else { return };
        if self.sizing.dir.0 != self.dir() {
            self.sizing.dir = (self.dir().to_owned(), is_in_memory(self.dir()));
        }
        let is_derived = |name| self.sizing.is_explicit(name) == Some(false);
        let disk_size = (memory.saturating_mul(2).min(i64::MAX as u64) / MIB).max(4096) * MIB;
        if is_derived(BACKLOG) {
            self.values.insert(BACKLOG, Value::Number(((memory / 200 / MIB).clamp(1, 10 * cores) * MIB).into()));
        }
        if is_derived(LIMITS)
            && let Some(Value::OutputLimits([_, replica, _])) = self.values.get_mut(LIMITS)
        {
            let hard = (memory / 16 / MIB).clamp(256, 256 * cores) * MIB;
            *replica = OutputLimit { hard, soft: hard / 4, ..*replica };
        }
        if is_derived(ROLLBACK) {
            self.values.insert(ROLLBACK, Value::Number(disk_size.into()));
        }
        if is_derived(SPOOL) {
            // Spool only if the replica output limits are at least Redis's defaults. A lower limit means that the user wants slow
            // replicas disconnected early. With no limit, the buffer cannot overflow, so no spool is needed. A spool in memory
            // would only bypass the limits.
            let [_, OutputLimit { hard, soft, .. }, _] = self.output_limits();
            let spools = hard >= 256 * MIB && (soft == 0 || soft >= 64 * MIB) && !self.sizing.dir.1;
            self.values.insert(SPOOL, Value::Number(if spools { disk_size.into() } else { 0 }));
        }
    }

    /// Returns a warning if the combined capacity of the data cores is less than the memory available for data.
    pub fn capacity_warning(&self) -> Option<String> {
        let (cores, memory) = self.node_size()?;
        let needed = memory.div_ceil(CORE_CAPACITY);
        (cores < needed).then(|| format!("A data core holds at most 30 GiB of keys and of strings up to 2 KiB, and then rejects writes. To fill {} GiB \
                 with those, set data-cores to at least {needed}.", memory >> 30))
    }
}

/// Returns whether `dir` is on tmpfs or ramfs.
fn is_in_memory(dir: &Path) -> bool {
    rustix::fs::statfs(dir).is_ok_and(super::memory::takes_memory)
}

/// Returns the default number of data cores, at least 1. One CPU is left for the bus core and the kernel.
pub fn data_cores(cpus: usize) -> usize {
    cpus.saturating_sub(1).clamp(1, MAX_CORES)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(text: &str, cpus: usize, gib: u64) -> Config {
        let mut config = Config::default();
        config.load_text(text.as_bytes()).unwrap();
        config.sizing.machine = Some((cpus, gib << 30));
        config.sizing.dir = (config.dir().to_owned(), false);
        config.derive_sizes();
        config
    }

    fn mebibytes(config: &Config) -> [u64; 3] {
        [
            config.number(key!("repl-backlog-size")),
            config.settings().output_limit_replica.hard,
            config.number(key!("repl-sync-spool-size")),
        ]
        .map(|size| size / MIB)
    }

    #[test]
    fn buffers_follow_memory_and_cores_unless_they_are_set() {
        assert_eq!(mebibytes(&node("", 33, 256)), [320, 8192, 524_288]);
        assert_eq!(mebibytes(&node("maxmemory 100mb", 33, 256)), [1, 256, 4096]);
        assert_eq!(mebibytes(&node("client-output-buffer-limit normal 1 1 1", 5, 8)), [40, 512, 16_384]);
        let stock = "repl-backlog-size 1mb\nclient-output-buffer-limit Replica 256mb 64mb 60";
        assert_eq!(mebibytes(&node(stock, 33, 256)), [1, 256, 524_288]);
        assert_eq!(mebibytes(&node("client-output-buffer-limit slave 32mb 0 0", 33, 256)), [320, 32, 0]);
        assert_eq!(mebibytes(&node("client-output-buffer-limit 'replica 32mb 0 0'", 33, 256)), [320, 32, 0]);
    }

    #[test]
    fn rewrite_keeps_only_explicit_sizes() {
        let old = "client-output-buffer-limit pubsub 1 1 1\nclient-output-buffer-limit normal 1 1 1\n";
        let mut config = node(old, 33, 256);
        config.load_text(b"repl-backlog-size 1mb").unwrap();
        let text = String::from_utf8(config.rewritten(old.as_bytes(), false, Vec::new())).unwrap();
        assert_eq!(mebibytes(&node(&text, 5, 8)), [1, 512, 16_384], "{text}");
    }

    #[test]
    fn too_few_cores_for_the_memory_get_a_warning() {
        assert!(node("", 5, 128).capacity_warning().unwrap().ends_with("at least 5."));
        assert_eq!(node("maxmemory 100gb", 5, 128).capacity_warning(), None);
    }

    #[test]
    fn default_core_count_leaves_one_cpu_free() {
        let cores = [0, 1, 2, 3, 4, 64, 1000].map(data_cores);
        assert_eq!(cores, [1, 1, 1, 2, 3, 63, MAX_CORES]);
    }
}
