//! The definitions of the search indexes and their aliases, and the commands that change them. Nothing here touches a store.

use super::stamps::{Entries, Entry, Kind, MAX_TOMBSTONES, Name, Stamp};
use crate::scripts::runtime::Attempt;
use coreslot_base::limits::{MAX_SEARCH_ALIASES, MAX_SEARCH_INDEXES};
use coreslot_command::spec::access::{ACCESS, DELETE};
use coreslot_mesh::shared_stats::Counts;
use coreslot_resp::Error;
use coreslot_script::functions::Policy;
use coreslot_search::Aliases;
use coreslot_search::limits::MAX_NAME_LENGTH;
use coreslot_search::schema::Schema;
use coreslot_search::wire::Write;
use std::collections::BTreeMap;
use std::sync::Arc;

// Clients compare these texts, which have no error code in Redis either.
pub(crate) const UNKNOWN_INDEX: &str = "Unknown index name";
const INDEX_EXISTS: &str = "Index already exists";

/// The option with which a drop is logged. The documents are deleted by commands of their own.
const FORCE_KEEP_DOCUMENTS: &[u8] = b"_FORCEKEEPDOCS";

/// Identifies an index from its creation until it is dropped. All cores share its time of last use, in monotonic milliseconds.
#[derive(Clone)]
pub(crate) struct Instance(Arc<Counts>);

impl Instance {
    fn new(now_ms: u64) -> Instance {
        let instance = Instance(Arc::new(Counts::new(1)));
        instance.touch(now_ms);
        instance
    }

    fn touch(&self, now_ms: u64) {
        self.0.update(0, |used_ms| (used_ms < now_ms).then_some(now_ms));
    }
}

impl PartialEq for Instance {
    fn eq(&self, other: &Instance) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// Fails unless a command's author has these access flags for all keys that an index covers.
pub(crate) type Admit<'a> = &'a mut dyn FnMut(&Schema, u16) -> Result<(), Error>;

/// Who runs a command.
pub(crate) struct Author<'a> {
    pub attempt: Attempt,
    /// The monotonic time in milliseconds.
    pub now_ms: u64,
    pub admit: Admit<'a>,
}

/// A validated request to drop an index.
pub(crate) struct Removal {
    pub instance: Instance,
    pub deletes_documents: bool,
}

/// All indexes and aliases.
#[derive(Clone, Default)]
pub(crate) struct Indexes {
    /// Ordered by name.
    schemas: Vec<Arc<Schema>>,
    /// The instance of each of `schemas`.
    instances: Vec<Instance>,
    aliases: Aliases,
    /// Only a cluster has any. A stamp without a definition is a tombstone.
    stamps: Arc<BTreeMap<Name, Stamp>>,
}

/// Returns whether the command with this name drops an index.
pub(crate) fn is_drop(name: &str) -> bool {
    matches!(name, "ft.drop" | "ft.dropindex" | "ft._dropifx" | "ft._dropindexifx")
}

impl Indexes {
    /// Returns the definitions, ordered by name.
    pub fn schemas(&self) -> &[Arc<Schema>] {
        &self.schemas
    }

    /// Returns the aliases.
    pub fn aliases(&self) -> &Aliases {
        &self.aliases
    }

    /// Returns the index with this name or alias.
    pub fn find(&self, name: &[u8]) -> Option<&Arc<Schema>> {
        self.resolve(name).map(|at| &self.schemas[at])
    }

    /// Returns the current definition of an index, unless it has been dropped.
    pub fn schema_of(&self, instance: &Instance) -> Option<&Arc<Schema>> {
        self.instances.iter().position(|other| other == instance).map(|at| &self.schemas[at])
    }

    /// Returns the instance of the index with this name or alias.
    pub fn instance(&self, name: &[u8]) -> Option<&Instance> {
        self.resolve(name).map(|at| &self.instances[at])
    }

    /// Records a use of the index with this name or alias, which delays its expiry if it is `TEMPORARY`.
    pub fn touch(&self, name: &[u8], now_ms: u64) {
        if let Some(at) = self.resolve(name).filter(|at| self.schemas[*at].temporary.is_some()) {
            self.instances[at].touch(now_ms);
        }
    }

    /// Restarts the idle time of all indexes.
    pub fn touch_all(&self, now_ms: u64) {
        for instance in &self.instances {
            instance.touch(now_ms);
        }
    }

    /// Returns the `TEMPORARY` indexes that have been idle for their whole time.
    pub fn expired(&self, now_ms: u64) -> impl Iterator<Item = &Instance> {
        self.schemas.iter().zip(&self.instances).filter_map(move |(schema, instance)| {
            let limit_ms = schema.temporary?.saturating_mul(1000);
            (now_ms.saturating_sub(instance.0.get(0)) > limit_ms).then_some(instance)
        })
    }

    /// Returns the commands that recreate the indexes and aliases.
    pub fn commands(&self) -> impl Iterator<Item = Vec<Vec<u8>>> {
        let aliases = self.aliases.iter().map(|(alias, index)| alias_command(alias, index));
        self.schemas.iter().map(|schema| create_command(schema)).chain(aliases)
    }

    /// Returns the commands that restore the stamps. They follow those of `commands`.
    pub fn stamp_commands(&self) -> impl Iterator<Item = Vec<Vec<u8>>> {
        self.stamps.iter().map(|(name, stamp)| stamp.command(name))
    }

    /// Returns whether it has neither a definition nor a tombstone.
    pub fn is_blank(&self) -> bool {
        self.schemas.is_empty() && self.stamps.is_empty()
    }

    pub fn entries(&self) -> Entries {
        let stamped =
            self.stamps.iter().map(|(name, stamp)| (name.clone(), Entry { stamp: *stamp, command: Vec::new() }));
        let mut entries = BTreeMap::from_iter(stamped);
        for command in self.commands() {
            let kind = if command[0] == b"FT.CREATE" { Kind::Index } else { Kind::Alias };
            let entry = entries.entry((kind, command[1][..].into())).or_default();
            entry.command = command;
        }
        Entries(entries)
    }

    /// Returns whether none of these encoded entries is newer than its own.
    pub fn has_adopted(&self, entries: &[u8]) -> Result<bool, Error> {
        Ok(Entries::decode(entries)?.newer_than(&self.entries()).is_empty())
    }

    pub fn set_stamp(&mut self, name: Name, stamp: Stamp) {
        Arc::make_mut(&mut self.stamps).insert(name, stamp);
        if self.stamps.len() <= MAX_TOMBSTONES {
            return;
        }
        let is_defined = |(kind, name): &Name| match kind {
            Kind::Index => self.position(name).is_ok(),
            Kind::Alias => self.aliases.contains_key(name),
        };
        let tombstones = Vec::from_iter(self.stamps.iter().filter(|(name, _)| !is_defined(name)));
        let oldest = tombstones.iter().min_by_key(|(_, stamp)| stamp.time()).map(|(name, _)| (*name).clone());
        if let Some(oldest) = oldest.filter(|_| tombstones.len() > MAX_TOMBSTONES) {
            Arc::make_mut(&mut self.stamps).remove(&oldest);
        }
    }

    fn position(&self, name: &[u8]) -> Result<usize, usize> {
        self.schemas.binary_search_by(|schema| (*schema.name).cmp(name))
    }

    fn resolve(&self, name: &[u8]) -> Option<usize> {
        self.position(name).ok().or_else(|| self.position(self.aliases.get(name)?).ok())
    }

    /// Executes a command that is no drop, and whose arity has been checked. Returns whether it has changed anything.
    pub fn execute(&mut self, name: &str, args: &[&[u8]], author: &mut Author<'_>) -> Result<bool, Error> {
        match name {
            "ft._createifnx" if self.position(args[1]).is_ok() => return Ok(false),
            "ft.create" | "ft._createifnx" => self.create(&args[1..], author)?,
            "ft._alterifnx" if self.find(args[1]).is_some_and(|schema| !schema.is_altered_by(&args[2..])) => {
                return Ok(false);
            }
            "ft.alter" | "ft._alterifnx" => self.alter(args[1], &args[2..], author)?,
            "ft._aliasaddifnx" if self.aliases.get(args[1]).is_some_and(|index| **index == *args[2]) => {
                return Ok(false);
            }
            "ft.aliasadd" | "ft._aliasaddifnx" => self.set_alias(args[1], args[2], false, author)?,
            "ft.aliasupdate" => self.set_alias(args[1], args[2], true, author)?,
            "ft._aliasdelifx" if !self.aliases.contains_key(args[1]) => return Ok(false),
            "ft.aliasdel" | "ft._aliasdelifx" => {
                (author.admit)(self.aliased(args[1]).ok_or(Error::new("Alias does not exist"))?, ACCESS)?;
                Arc::make_mut(&mut self.aliases).remove(args[1]);
            }
            "ft._stamp" => {
                let (name, stamp) = Stamp::parse(args)?;
                self.set_stamp(name, stamp);
            }
            _ => return Err(Error::new(format!("ERR '{name}' does not define an index"))),
        }
        Ok(true)
    }

    fn create(&mut self, args: &[&[u8]], author: &mut Author<'_>) -> Result<(), Error> {
        let Err(at) = self.position(args[0]) else { return Err(Error::new(INDEX_EXISTS)) };
        if matches!(author.attempt, Attempt::First) && self.schemas.len() >= MAX_SEARCH_INDEXES {
            return Err(Error::new(format!(
                "ERR A node can have at most {MAX_SEARCH_INDEXES} indexes: drop one first"
            )));
        }
        let schema = Schema::parse(args)?;
        // A temporary index deletes its documents when it expires.
        (author.admit)(&schema, if schema.temporary.is_some() { ACCESS | DELETE } else { ACCESS })?;
        self.schemas.insert(at, Arc::new(schema));
        self.instances.insert(at, Instance::new(author.now_ms));
        Ok(())
    }

    fn alter(&mut self, name: &[u8], args: &[&[u8]], author: &mut Author<'_>) -> Result<(), Error> {
        let at = self.resolve(name).ok_or(Error::new(UNKNOWN_INDEX))?;
        (author.admit)(&self.schemas[at], ACCESS)?;
        self.schemas[at] = Arc::new(self.schemas[at].altered(args)?);
        self.instances[at].touch(author.now_ms);
        Ok(())
    }

    fn aliased(&self, alias: &[u8]) -> Option<&Arc<Schema>> {
        self.find(self.aliases.get(alias)?)
    }

    fn set_alias(&mut self, alias: &[u8], index: &[u8], replaces: bool, author: &mut Author<'_>) -> Result<(), Error> {
        let at = self.position(index).map_err(|_| Error::new("Unknown index name (or name is an alias itself)"))?;
        (author.admit)(&self.schemas[at], ACCESS)?;
        match self.aliased(alias) {
            Some(former) if replaces => (author.admit)(former, ACCESS)?,
            Some(_) => return Err(Error::new("Alias already exists")),
            None if matches!(author.attempt, Attempt::First) => self.check_new_alias(alias)?,
            None => {}
        }
        Arc::make_mut(&mut self.aliases).insert(alias.into(), index.into());
        self.instances[at].touch(author.now_ms);
        Ok(())
    }

    fn check_new_alias(&self, alias: &[u8]) -> Result<(), Error> {
        if self.position(alias).is_ok() {
            Err(Error::new("ERR An index has this name: choose another alias"))
        } else if alias.len() > MAX_NAME_LENGTH {
            Err(Error::new(format!("ERR An alias can have at most {MAX_NAME_LENGTH} bytes")))
        } else if self.aliases.len() >= MAX_SEARCH_ALIASES {
            Err(Error::new(format!("ERR A node can have at most {MAX_SEARCH_ALIASES} aliases: delete one first")))
        } else {
            Ok(())
        }
    }

    /// Validates a command that drops an index. Returns `None` if it has nothing to do.
    pub fn removal(&self, name: &str, args: &[&[u8]], admit: Admit<'_>) -> Result<Option<Removal>, Error> {
        if args.len() > 3 {
            return Err(Error::Arity(name.to_owned().into()));
        }
        let Some(at) = self.resolve(args[1]) else {
            return if name.ends_with("ifx") { Ok(None) } else { Err(Error::new(UNKNOWN_INDEX)) };
        };
        let (schema, is_old_form) = (&self.schemas[at], !name.contains("dropindex"));
        // Old clients send an empty string in place of an option.
        let deletes_documents = match &args.get(2).map(|option| option.to_ascii_uppercase()).unwrap_or_default()[..] {
            b"" => is_old_form || schema.temporary.is_some(),
            b"DD" if !is_old_form => true,
            b"KEEPDOCS" if is_old_form => false,
            FORCE_KEEP_DOCUMENTS => false,
            _ if is_old_form => return Err(Error::new("ERR Unknown argument: the only option is KEEPDOCS")),
            _ => return Err(Error::new("ERR Unknown argument: the only option is DD")),
        };
        admit(schema, if deletes_documents { ACCESS | DELETE } else { ACCESS })?;
        Ok(Some(Removal { instance: self.instances[at].clone(), deletes_documents }))
    }

    /// Removes an index and its aliases.
    pub fn remove(&mut self, name: &[u8]) {
        if let Ok(at) = self.position(name) {
            self.schemas.remove(at);
            self.instances.remove(at);
            Arc::make_mut(&mut self.aliases).retain(|_, index| **index != *name);
        }
    }

    /// Combines freshly loaded definitions with the `old` ones. An unchanged index remains the same instance.
    pub fn inherit(&mut self, old: &Indexes, policy: Policy) -> Result<(), Error> {
        for (schema, instance) in old.schemas.iter().zip(&old.instances) {
            match self.position(&schema.name) {
                Ok(_) if policy == Policy::Append => return Err(Error::new(INDEX_EXISTS)),
                Ok(at) if self.schemas[at] == *schema => {
                    (self.schemas[at], self.instances[at]) = (schema.clone(), instance.clone());
                }
                Err(at) if policy != Policy::Flush => {
                    self.schemas.insert(at, schema.clone());
                    self.instances.insert(at, instance.clone());
                }
                _ => {}
            }
        }
        if policy != Policy::Flush {
            for (alias, index) in old.aliases.iter() {
                Arc::make_mut(&mut self.aliases).entry(alias.clone()).or_insert_with(|| index.clone());
            }
            for (name, stamp) in old.stamps.iter() {
                Arc::make_mut(&mut self.stamps).entry(name.clone()).or_insert(*stamp);
            }
        }
        Ok(())
    }
}

pub(super) fn create_command(schema: &Schema) -> Vec<Vec<u8>> {
    // A snapshot's keys may precede the definition, although they were written after it.
    let mut schema = schema.clone();
    schema.options.skips_initial_scan = false;
    [b"FT.CREATE".to_vec()].into_iter().chain(schema.to_args()).collect()
}

/// Returns the command that drops an index and keeps its documents.
pub(super) fn drop_command(index: &[u8]) -> [&[u8]; 3] {
    [b"FT._DROPINDEXIFX", index, FORCE_KEEP_DOCUMENTS]
}

/// Returns bytes that are equal for equal definitions.
pub(crate) fn definition(schema: &Schema) -> Vec<u8> {
    let mut bytes = Vec::new();
    bytes.put_list(create_command(schema).iter());
    bytes
}

pub(super) fn alias_command(alias: &[u8], index: &[u8]) -> Vec<Vec<u8>> {
    vec![b"FT.ALIASADD".to_vec(), alias.to_vec(), index.to_vec()]
}
