//! A private directory in which a temporary node can run. On drop, SIGHUP, SIGINT or SIGTERM, the node is killed and the
//! directory is removed.

use super::no_scratch_space;
use crate::base::lock::lock;
use crate::tools::Result;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};
use tempfile::TempDir;

pub struct Scratch {
    path: PathBuf,
    resources: Arc<Mutex<Resources>>,
}

#[derive(Default)]
struct Resources {
    node: Option<Node>,
    _directory: Option<TempDir>,
}

struct Node(Child);

impl Drop for Node {
    fn drop(&mut self) {
        // Ignore errors: the process may have exited already.
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

impl Scratch {
    pub fn new() -> Result<Scratch> {
        let signals = [SIGINT, SIGTERM].into_iter().chain(is_hangup_fatal().then_some(SIGHUP));
        let mut signals = signal_hook::iterator::Signals::new(signals).map_err(no_scratch_space)?;
        let directory =
            tempfile::Builder::new().prefix("coreslot-").permissions(PermissionsExt::from_mode(0o700)).tempdir();
        let directory = directory.map_err(no_scratch_space)?;
        let path = directory.path().to_owned();
        let resources = Arc::new(Mutex::new(Resources { node: None, _directory: Some(directory) }));
        let shared = resources.clone();
        std::thread::spawn(move || {
            if let Some(signal) = signals.forever().next() {
                let mut resources = lock(&shared);
                *resources = Resources::default();
                std::process::exit(128 + signal);
            }
        });
        Ok(Scratch { path, resources })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Starts a process in the directory.
    pub fn start(&self, command: &mut Command) -> Result {
        let mut resources = lock(&self.resources);
        let child = command.current_dir(&self.path).spawn();
        resources.node = Some(Node(child.map_err(|error| format!("cannot start a temporary node: {error}"))?));
        Ok(())
    }

    pub fn is_running(&self) -> bool {
        lock(&self.resources).node.as_mut().is_some_and(|node| matches!(node.0.try_wait(), Ok(None)))
    }

    pub fn stop(&self) {
        lock(&self.resources).node = None;
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        *lock(&self.resources) = Resources::default();
    }
}

/// Returns whether SIGHUP would end this process. Under nohup it does not.
fn is_hangup_fatal() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.is_some_and(|mask| mask & (1 << (SIGHUP - 1)) == 0)
}
