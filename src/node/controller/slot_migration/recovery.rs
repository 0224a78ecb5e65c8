//! Recovers from imports that a restart interrupted.
//!
//! Importing slots are listed in a file next to nodes.conf, and in snapshots that contain them. At startup their keys are
//! incomplete, and are deleted unless this node owns the slots by then.

use super::Job;
use crate::cores::bus::driver::Outgoing;
use crate::node::controller::{Controller, Then};
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use std::{fs, io};

impl Controller {
    pub(crate) fn imports_changed(&self) {
        if let Err(error) = self.write_imports() {
            log::warn!("Writing the imports file failed: {error}");
        }
    }

    pub(super) fn write_imports(&self) -> io::Result<()> {
        let path = self.imports_file();
        let Some(slots) = self.slot_migrations.importing_slots() else {
            return fs::remove_file(path)
                .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) });
        };
        let unfinished = path.with_extension("imports.tmp");
        fs::write(&unfinished, slots.to_string())?;
        fs::rename(unfinished, &path)?;
        self.aof.sync_file_first(path);
        Ok(())
    }

    /// Removes partly imported slots from `populated`, and schedules their deletion.
    pub(crate) fn without_interrupted_imports(&mut self, populated: Vec<Slot>, outgoing: &mut Outgoing) -> Vec<Slot> {
        let Some(driver) = &self.cluster else { return populated };
        let loaded = self.replication_driver.resumption.as_ref().and_then(|(facts, _)| facts.imports.as_deref());
        let file = fs::read_to_string(self.imports_file()).unwrap_or_default();
        let importing: SlotSet = read_slots(&file).chain(read_slots(loaded.unwrap_or_default())).collect();
        if importing.is_empty() || driver.cluster.is_replica() {
            return populated;
        }
        let is_partial = |slot: &Slot| importing.has(*slot) && driver.cluster.other_owner(*slot).is_some();
        let (partial, whole): (Vec<Slot>, Vec<Slot>) = populated.into_iter().partition(is_partial);
        let owner = partial.first().and_then(|slot| driver.cluster.other_owner(*slot));
        let target = driver.cluster.my_id();
        self.slot_migrations.is_file_stale = true;
        if let Some(owner) = owner {
            let name = self.replication.new_name();
            let job = Job::new(name, false, partial.into_iter().collect(), owner, target);
            self.slot_migrations.add_import(job, None, &[]);
            self.hide_imports(Then::Nothing, outgoing);
        }
        whole
    }
}

/// Parses the display format of [`SlotSet`].
fn read_slots(text: &str) -> impl Iterator<Item = Slot> {
    let ranges = text.split(' ').filter_map(|range| {
        let (first, last) = range.split_once('-')?;
        Some(first.parse::<u16>().ok()?..=last.trim_end().parse::<u16>().ok()?)
    });
    ranges.flatten().filter_map(Slot::new)
}
