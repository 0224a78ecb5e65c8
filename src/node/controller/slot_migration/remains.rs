//! What is left of slots that were coming when the node ended.
//!
//! They are named in a file beside nodes.conf while they come, and by snapshots that have some of them. At a start their keys
//! are not all, and are deleted, unless the slots are this node's by then.

use super::Job;
use crate::cores::bus::driver::Outgoing;
use crate::node::controller::{Controller, Then};
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use std::{fs, io};

impl Controller {
    /// Writes which slots are coming, or that none is.
    pub(crate) fn imports_changed(&self) {
        if let Err(error) = self.write_imports() {
            log::warn!("The file of imports can't be written: {error}");
        }
    }

    pub(super) fn write_imports(&self) -> io::Result<()> {
        let (path, imports) = (self.imports_file(), &self.slot_migrations.imports);
        if imports.is_empty() {
            return fs::remove_file(path)
                .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) });
        }
        let slots: SlotSet = imports.iter().flat_map(|import| import.job.slots.iter()).collect();
        let unfinished = path.with_extension("imports.tmp");
        fs::write(&unfinished, slots.to_string())?;
        fs::rename(unfinished, &path)?;
        self.aof.keep_first(path);
        Ok(())
    }

    /// Takes those of the `populated` slots out that were on their way here when this node ended, or when the file was written
    /// that it has loaded: what is here of them is not all, and goes.
    pub(crate) fn without_interrupted_imports(&mut self, populated: Vec<Slot>, outgoing: &mut Outgoing) -> Vec<Slot> {
        let Some(part) = &self.part else { return populated };
        let loaded = self.replication_driver.resumption.as_ref().and_then(|(facts, _)| facts.imports.as_deref());
        let file = fs::read_to_string(self.imports_file()).unwrap_or_default();
        let coming: SlotSet = read_slots(&file).chain(read_slots(loaded.unwrap_or_default())).collect();
        if coming.is_empty() || part.cluster.is_replica() {
            return populated;
        }
        let is_coming = |slot: &Slot| coming.has(*slot) && part.cluster.other_owner(*slot).is_some();
        let (parts, whole): (Vec<Slot>, Vec<Slot>) = populated.into_iter().partition(is_coming);
        let owner = parts.first().and_then(|slot| part.cluster.other_owner(*slot));
        let target = part.cluster.my_id();
        self.slot_migrations.is_file_old = true;
        if let Some(owner) = owner {
            let name = self.replication.new_name();
            let job = Job::new(name, false, parts.into_iter().collect(), owner, target);
            self.slot_migrations.add_import(job, None, &[]);
            self.hide_imports(Then::Nothing, outgoing);
        }
        whole
    }
}

/// The slots of ranges as [`SlotSet`] writes them.
fn read_slots(text: &str) -> impl Iterator<Item = Slot> {
    let ranges = text.split(' ').filter_map(|range| {
        let (first, last) = range.split_once('-')?;
        Some(first.parse::<u16>().ok()?..=last.trim_end().parse::<u16>().ok()?)
    });
    ranges.flatten().filter_map(Slot::new)
}
