//! The parallel step of a load: decompresses, validates and inserts the records of one data core.

use super::batch::Batch;
use super::carry::Carry;
use super::{Loaded, MAX_LOGGED_KEYS, Plan, parser};
use crate::key::Key;
use crate::rdb::head::{Attributes, Head};
use crate::rdb::parser::Parser;
use crate::rdb::read::{Item, Record};
use crate::rdb::value::Built;
use crate::rdb::{Error, shown};
use crate::store::{Deadline, Handle, Store, StoreOptions};
use crate::types::value::Object;
use arrayvec::ArrayVec;
use coreslot_base::ids::Db;
use coreslot_base::{escape, user_data};
use coreslot_contract::settings::Settings;
use std::borrow::Cow;
use std::sync::Arc;

/// The number of string keys that are prefetched and inserted together, so that their cache misses overlap.
const GROUP: usize = 16;

/// Parsed string keys that wait to be inserted.
#[derive(Default)]
struct Strings<'b> {
    keys: ArrayVec<Cow<'b, [u8]>, GROUP>,
    values: ArrayVec<(Cow<'b, [u8]>, Attributes), GROUP>,
}

/// Builds the store of one data core.
pub struct ShardLoader {
    plan: Plan,
    parser: Parser,
    carry: Carry,
    store: Store,
    keys: u64,
    expired: Vec<(Db, Vec<u8>)>,
    empty: u64,
    skipped: u64,
}

impl ShardLoader {
    /// Creates a loader with an empty store for `core`.
    pub fn new(core: usize, plan: Plan, settings: &Settings) -> ShardLoader {
        let seed = plan.seed ^ core as u64;
        let mut store = Store::new(StoreOptions { databases: settings.databases, hasher: plan.hasher, seed });
        store.configure(settings);
        let parser = parser(&plan, settings);
        ShardLoader { plan, parser, carry: Carry::default(), store, keys: 0, expired: Vec::new(), empty: 0, skipped: 0 }
    }

    /// Loads the next batch.
    ///
    /// # Errors
    /// Fails if a record is invalid. The loader must then not be used again.
    pub fn push(&mut self, batch: &Batch) -> Result<(), Error> {
        let mut strings = Strings::default();
        for mut rest in batch.slices() {
            while !rest.is_empty() || !self.carry.is_empty() {
                if self.carry.is_empty()
                    && self.parser.expects_opcode()
                    && !self.parser.has_attributes()
                    && let Some(mut head) = Head::parse(rest)
                    && let Some((value, size)) = head.string()
                {
                    rest = &rest[size..];
                    strings.keys.push(head.key);
                    strings.values.push((value, head.attributes));
                    if strings.keys.is_full() {
                        self.insert_strings(&mut strings)?;
                    }
                    continue;
                }
                self.insert_strings(&mut strings)?;
                match self.carry.step(&mut rest, |input| self.parser.step(input))? {
                    Some(Some(Item::Record(record))) => self.insert_record(record)?,
                    Some(Some(Item::Skipped(db, key, what))) => {
                        self.skipped += 1;
                        if self.skipped <= MAX_LOGGED_KEYS {
                            log::warn!("Skipped key '{}' in DB {db}: it is {what}", user_data::show(shown(&key)));
                        }
                    }
                    Some(_) => {}
                    None => break,
                }
            }
        }
        self.insert_strings(&mut strings)
    }

    pub(super) fn keys(&self) -> u64 {
        self.keys
    }

    pub(super) fn finish(mut self, loaded: &mut Loaded) {
        loaded.stores.push(self.store);
        loaded.expired.append(&mut self.expired);
        loaded.keys += self.keys;
        loaded.empty += self.empty;
        loaded.skipped += self.skipped;
    }

    fn check_db(&self, db: Db) -> Result<Db, Error> {
        if db.index() < self.store.databases() { Ok(db) } else { Err(Error::Databases(self.store.databases())) }
    }

    fn insert_strings(&mut self, strings: &mut Strings<'_>) -> Result<(), Error> {
        if strings.keys.is_empty() {
            return Ok(());
        }
        let (db, now) = (self.check_db(self.parser.db())?, self.plan.now);
        let keys: ArrayVec<Key<'_>, GROUP> = strings.keys.iter().map(|key| self.plan.hasher.key(key)).collect();
        self.store.prefetch(keys.iter().map(|key| (db, *key)));
        for (key, (value, attributes)) in keys.into_iter().zip(strings.values.drain(..)) {
            self.insert(db, &key, attributes, |store, expiry| match value {
                Cow::Borrowed(value) => store.set_string(db, &key, value, expiry, now),
                Cow::Owned(value) => store.set_string_owned(db, &key, value, expiry, now),
            })?;
        }
        strings.keys.clear();
        Ok(())
    }

    fn insert_record(&mut self, record: Record) -> Result<(), Error> {
        let Record { db, key, value, deadline, idle, frequency } = record;
        let (db, key, now) = (self.check_db(db)?, self.plan.hasher.key(&key), self.plan.now);
        let Built::Value(value) = value else {
            if self.empty < MAX_LOGGED_KEYS {
                log::info!("Loading RDB: skipping empty key: {}", user_data::show(escape::line(key.bytes)));
            }
            self.empty += 1;
            return Ok(());
        };
        self.insert(db, &key, Attributes { expiry: deadline, idle, frequency }, |store, expiry| match value {
            Object::String(value) => store.set_string_owned(db, &key, Arc::unwrap_or_clone(value), expiry, now),
            object => store.set_object(db, &key, object, expiry, now),
        })
    }

    #[inline(always)]
    fn insert(
        &mut self,
        db: Db,
        key: &Key<'_>,
        attributes: Attributes,
        set: impl FnOnce(&mut Store, Deadline) -> Handle,
    ) -> Result<(), Error> {
        let (Attributes { expiry, idle, frequency }, store, now) = (attributes, &mut self.store, self.plan.now);
        if !self.plan.keep_expired && expiry.is_some_and(|expiry| expiry < now) {
            self.expired.push((db, key.bytes.to_vec()));
            return Ok(());
        }
        // Look up with time 0, so that an expired key also counts as a duplicate.
        if !self.plan.replace && store.peek(db, key, 0).is_some() {
            return Err(Error::Duplicate { db, key: key.bytes.to_vec() });
        }
        let handle = set(store, expiry.map_or(Deadline::Clear, Deadline::At));
        match (store.clock.is_lfu(), frequency, idle) {
            (true, Some(frequency), _) => store.set_frequency(handle, frequency, now),
            (false, _, Some(idle)) => store.set_idle_seconds(handle, idle, now),
            _ => {}
        }
        store.make_room();
        self.keys += 1;
        Ok(())
    }
}
