//! The serial step of a load: finds the records of an RDB stream and their slots, and verifies its checksum.
//!
//! Each core gets a valid stream of its own records, as ranges of the shared blocks. No value is decompressed or copied here.

use super::batch::Batch;
use super::carry::Carry;
use super::shard::ShardLoader;
use super::{ExtraFacts, Loaded, Plan, parser};
use crate::rdb::Error;
use crate::rdb::head::Head;
use crate::rdb::input::{Fault, Input};
use crate::rdb::keyless;
use crate::rdb::parser::{Parser, Scope};
use crate::rdb::read::Item;
use bytes::Bytes;
use coreslot_base::checksum::Checksum;
use coreslot_base::prefetch::prefetch;
use coreslot_base::simulation::RarePath;
use coreslot_contract::settings::Settings;
use coreslot_slot::Slot;
use coreslot_slot::owner::OwnerMap;

/// The prefetch distance within a block, in bytes. Another CPU read the block, so it is not in this CPU's cache. Without
/// prefetching, the cache misses could not overlap, because a record's address is known only once the previous one is parsed.
const PREFETCH: usize = 1024;

/// Splits a stream by data core.
pub struct Splitter {
    cores: usize,
    databases: usize,
    owners: OwnerMap,
    parser: Parser,
    carry: Carry,
    /// What the current item applies to (the file, later keys or one key), which determines the cores that receive its bytes.
    scope: Scope,
    /// The encoded attributes, such as the expiry time, that precede a key. They are buffered until the key's slot is known.
    attributes: Vec<u8>,
    checksum: Option<Checksum>,
    /// Byte counts: `received` have been pushed, `position` have been parsed, and the checksum applies to the first `covered`.
    received: u64,
    position: u64,
    covered: u64,
    records: u64,
    /// The loaded data that is not specific to a core.
    loaded: Loaded,
    extra: ExtraFacts,
}

impl Splitter {
    /// Creates a splitter for a new RDB stream.
    pub fn new(plan: &Plan, settings: &Settings) -> Splitter {
        Splitter {
            cores: plan.cores,
            databases: settings.databases,
            owners: plan.owners.clone(),
            parser: parser(plan, settings).looking(),
            carry: Carry::default(),
            scope: Scope::LaterKeys,
            attributes: Vec::new(),
            checksum: settings.rdb_checksum.then(Checksum::default),
            received: 0,
            position: 0,
            covered: u64::MAX,
            records: 0,
            loaded: Loaded::default(),
            extra: ExtraFacts::default(),
        }
    }

    /// Splits the next block. Returns one batch per core, and whether the stream has ended. On an error, the batches still
    /// contain the records that precede the error.
    pub fn push(&mut self, block: &Bytes) -> (Vec<Batch>, Result<bool, Error>) {
        let mut batches = Vec::from_iter((0..self.cores).map(|_| Batch::default()));
        let result = self.split(block, &mut batches).and_then(|()| self.verify(block));
        (batches, result.map(|()| self.parser.is_ended()))
    }

    /// Returns the number of bytes that were parsed.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the number of records so far.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// Returns the metadata so far that [`Loaded`] does not hold.
    #[doc(hidden)]
    pub fn extra_facts(&self) -> ExtraFacts {
        self.extra.clone()
    }

    /// Combines the results of `shards`, which must be in core order.
    ///
    /// # Errors
    /// Fails if the stream is incomplete.
    pub fn finish(mut self, shards: impl IntoIterator<Item = ShardLoader>) -> Result<Loaded, Error> {
        shards.into_iter().for_each(|shard| shard.finish(&mut self.loaded));
        if self.parser.is_ended() { Ok(self.loaded) } else { Err(Error::Truncated) }
    }

    fn verify(&mut self, block: &[u8]) -> Result<(), Error> {
        let Some(checksum) = &mut self.checksum else { return Ok(()) };
        checksum.update(&block[..self.covered.saturating_sub(self.received).min(block.len() as u64) as usize]);
        self.received += block.len() as u64;
        if self.parser.is_ended() { self.parser.verify(checksum) } else { Ok(()) }
    }

    fn split(&mut self, block: &Bytes, batches: &mut [Batch]) -> Result<(), Error> {
        let (mut rest, mut carry) = (&block[..], std::mem::take(&mut self.carry));
        RarePath::RecordAcrossBlocks.reached_if(!carry.is_empty());
        while !self.parser.is_ended() {
            if carry.is_empty() && self.parser.expects_opcode() && self.attributes.is_empty() && self.has_database() {
                rest = &block[self.split_ordinary(block, block.len() - rest.len(), batches)..];
            }
            match carry.step(&mut rest, |input| self.step(input, block, batches))? {
                Some(Some(item)) => self.record(item),
                Some(None) => {}
                None => break,
            }
        }
        self.carry = carry;
        Ok(())
    }

    /// Returns whether this node has the selected database. A replica relies on this check before it deletes its old data.
    fn has_database(&self) -> bool {
        self.parser.db().index() < self.databases
    }

    /// Fast path: routes records from offset `start` for as long as `Head` can find their size without the full parser. Returns
    /// the offset at which it stopped.
    #[inline(never)]
    fn split_ordinary(&mut self, block: &Bytes, start: usize, batches: &mut [Batch]) -> usize {
        // Consecutive records for the same core are pushed as one range. `run` holds that core and the range's start offset.
        let (bytes, mut at, mut run) = (&block[..], start, None);
        while let Some(head) = Head::parse(&bytes[at..]) {
            bytes.get(at + PREFETCH..).and_then(<[u8]>::first_chunk::<65>).into_iter().for_each(|ahead| {
                prefetch(&ahead[0]);
                prefetch(&ahead[64]);
            });
            let core = self.owners.of(Slot::of_key(&head.key)).index();
            if let Some((other, first)) = run.take_if(|(other, _): &mut (usize, usize)| *other != core) {
                batches[other].push_range(block, first..at);
            }
            run.get_or_insert((core, at));
            let Some(size) = head.record_size() else {
                at += head.attributes_size;
                break;
            };
            (at, self.records) = (at + size, self.records + 1);
        }
        run.into_iter().for_each(|(core, first)| batches[core].push_range(block, first..at));
        self.position += (at - start) as u64;
        at
    }

    /// Runs the parser once, and routes the bytes that it has consumed.
    fn step(&mut self, input: &mut Input<'_>, block: &Bytes, batches: &mut [Batch]) -> Result<Option<Item>, Fault> {
        let is_opcode = self.parser.expects_opcode();
        if is_opcode {
            self.scope = Parser::scope(input.clone())?;
            if matches!(self.scope, Scope::Key(_)) && !self.has_database() {
                return Err(Error::Databases(self.databases).into());
            }
        }
        let (result, bytes) = (self.parser.step(input), input.consumed());
        self.position += bytes.len() as u64;
        match self.scope {
            Scope::File if self.parser.is_past_data() => self.covered = self.covered.min(self.position),
            Scope::File => {}
            Scope::LaterKeys => batches.iter_mut().for_each(|batch| batch.push(block, bytes)),
            Scope::NextKey => self.attributes.extend_from_slice(bytes),
            Scope::Key(slot) => {
                let batch = &mut batches[self.owners.of(slot).index()];
                batch.push(block, &std::mem::take(&mut self.attributes));
                batch.push(block, bytes);
                self.records += u64::from(is_opcode && result.is_ok());
            }
        }
        result
    }

    fn record(&mut self, item: Item) {
        match item {
            Item::Aux(name, body) if name == b"lua" => self.loaded.scripts.push(body.into()),
            Item::Aux(name, value) => match keyless::entry_of_aux(&name, &value) {
                Some(entry) => self.loaded.functions.push(entry),
                None => self.loaded.facts.set_aux_field(&name, &value, &mut self.extra),
            },
            Item::Function(source) => self.loaded.functions.push(source),
            // Skipped keys are counted by `ShardLoader`, because some are found to be unsupported only when their value is
            // decoded.
            Item::Skipped(..) | Item::Record(_) | Item::End => {}
        }
    }
}
