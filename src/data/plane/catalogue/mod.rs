//! The catalogue: the replicated objects that have no key: function libraries, and the definitions of search indexes.
//!
//! It is one immutable value, of which every core has a copy. An `Edit` is made with all shards locked, and the next value is sent
//! to the other cores ahead of their stores. The edit is thus atomic with its log entry, and a snapshot has the value at its cut.
//!
//! To add a kind of object, add a field to `Catalogue` and a variant to `Edit`.

pub(crate) mod cursors;
pub(crate) mod drops;
pub(crate) mod gossip;
pub(crate) mod indexes;
mod merge;
mod records;
mod search;
pub(crate) mod stamps;

use crate::Plane;
use crate::message::query::{Answer, Query, Task};
use crate::message::script::Change;
use crate::message::{Message, ThreadId};
use crate::scripts::Scripts;
use crate::scripts::runtime::Attempt;
use coreslot_base::ids::QueryId;
use coreslot_contract::replica_info::snapshot_kind;
use coreslot_contract::settings::Settings;
use coreslot_resp::Error;
use coreslot_script::functions::Policy;
use coreslot_storage::rdb::keyless::Record;
use coreslot_storage::rdb::write::{self, Style};
use coreslot_storage::store::Store;
#[doc(hidden)]
pub use gossip::SEND_NOTE;
use indexes::Indexes;
pub use records::search_commands;
pub(crate) use search::needs_all_shards;
#[doc(hidden)]
pub use search::note_task;
use std::sync::Arc;

/// The node's objects without keys. Clones share their contents.
#[derive(Clone, Default)]
pub(crate) struct Catalogue {
    /// The source code of each function library. Every core compiles them for itself.
    libraries: Arc<[Arc<[u8]>]>,
    /// Every store indexes exactly these.
    pub indexes: Arc<Indexes>,
}

/// A change to one kind of object.
pub(crate) enum Edit {
    Libraries(Change, Attempt),
    Indexes(Indexes),
}

fn install_indexes(store: &mut Store, indexes: &Indexes) {
    coreslot_search::install(store, indexes.schemas());
    coreslot_search::install_aliases(store, indexes.aliases());
}

impl Catalogue {
    /// Returns the source code of the function libraries, ordered by name.
    pub fn libraries(&self) -> impl Iterator<Item = &[u8]> {
        self.libraries.iter().map(|code| &**code)
    }

    /// Writes the RDB records for the snapshot with this number.
    pub fn write(&self, out: &mut Vec<u8>, number: u64, style: Style) {
        if number & snapshot_kind::NO_FUNCTIONS != 0 {
            return;
        }
        for code in self.libraries() {
            write::function(out, code, style);
        }
        if number & snapshot_kind::NO_DATA == 0 {
            records::write(&self.indexes, out);
        }
    }

    /// Prepares the interpreter and the store of a core that joins the node.
    pub fn install(&self, scripts: &mut Scripts, store: &mut Store, settings: &Settings) {
        for code in self.libraries.iter() {
            scripts.follow(Change::Load(code.clone(), false), settings);
        }
        install_indexes(store, &self.indexes);
    }

    /// Returns the edits that load a snapshot's records. `policy` says what happens to the existing objects. Only the first edit can
    /// fail.
    pub fn edits_to_load(
        &self,
        mut entries: Vec<Vec<u8>>,
        policy: Policy,
        settings: &Settings,
        now_ms: u64,
    ) -> Result<Vec<Edit>, Error> {
        let all = entries.iter().map(|entry| Record::of_entry(entry));
        let mut indexes = records::read(all, settings.rdb_skip_unsupported_keys, now_ms)?;
        indexes.inherit(&self.indexes, policy)?;
        entries.retain(|entry| matches!(Record::of_entry(entry), Record::Library(_)));
        let mut edits = Vec::new();
        if !entries.is_empty() || policy == Policy::Flush && !self.libraries.is_empty() {
            edits.push(Edit::Libraries(Change::Restore(entries.into(), policy), Attempt::Replay));
        }
        if !indexes.is_blank() || !self.indexes.is_blank() {
            edits.push(Edit::Indexes(indexes));
        }
        Ok(edits)
    }
}

impl Plane {
    /// Changes the catalogue on all cores. The caller must hold all shard locks, and log the change before releasing them. Returns
    /// the name of the library that FUNCTION LOAD has loaded, and otherwise nothing.
    pub(crate) fn edit_catalogue(&mut self, edit: Edit) -> Result<Vec<u8>, Error> {
        let (name, change) = match edit {
            Edit::Libraries(change, attempt) => {
                let name = self.scripts.change_functions(&change, attempt, &self.settings)?;
                self.scripts.runtime.forget_variables(&change);
                let libraries = self.scripts.runtime.libraries().libraries.values();
                self.catalogue.libraries = libraries.map(|library| library.code.clone()).collect();
                (name, Some(change))
            }
            Edit::Indexes(indexes) => {
                for (_, store) in self.stores.iter_mut() {
                    install_indexes(store, &indexes);
                }
                self.catalogue.indexes = Arc::new(indexes);
                (Vec::new(), None)
            }
        };
        self.cron.start_indexing();
        let next = self.catalogue.clone();
        let adopt: Task = Arc::new(move |plane, _| {
            if let Some(change) = &change {
                plane.scripts.follow(change.clone(), &plane.settings);
            }
            plane.catalogue = next.clone();
            plane.cron.start_indexing();
            Answer::Done
        });
        let here = ThreadId::from(self.core());
        for core in self.data_cores().filter(|core| *core != here) {
            self.outbox.send(core, Message::Ask(QueryId::UNANSWERED, Query::Run(adopt.clone())));
        }
        Ok(name)
    }
}
