//! Keeps the node's files together when `dir` is changed or renamed.
//!
//! Invariant: `dir` is the process's working directory, so the kernel knows its new name after a rename.

use super::Controller;
use std::os::unix::ffi::OsStrExt;
use std::{env, io};

impl Controller {
    /// Changes to the configured directory. A rewrite moves the AOF later.
    pub(super) fn enter_dir(&mut self) -> io::Result<()> {
        env::set_current_dir(self.config.dir())?;
        self.aof.reset_failures();
        self.move_nodes_file();
        if self.migrations.has_imports() {
            self.migrations.imports.update_file(&self.config, &self.aof);
        }
        Ok(())
    }

    pub(super) fn follow_renamed_dir(&mut self) {
        let Some(new) = env::current_dir().ok().filter(|found| found != self.config.dir()) else { return };
        let old = self.config.dir().to_owned();
        self.config.assume("dir", new.as_os_str().as_bytes());
        self.log_drain.configure(&self.config);
        log::warn!("The directory {old:?} was renamed to {new:?}: set 'dir' to that before the next start");
        self.aof.follow_rename(old, new);
        self.move_nodes_file();
    }

    fn move_nodes_file(&self) {
        if let (Some(driver), Some(path)) = (&self.cluster, self.config.path("cluster-config-file")) {
            driver.move_file(path);
        }
    }
}
