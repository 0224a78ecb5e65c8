//! The RDB encoding of streams: nodes, metadata, then consumer groups with their pending entries.

mod idempotency;
pub mod supplement;

use crate::codec::encode::{put_length, put_string};
use crate::codec::input::{Fault, Input};
use crate::codec::{Error, kind};
use crate::types::listpack::Listpack;
use crate::types::stream::{Consumer, ConsumerNumber, Group, Id, Node, Pending, Stream};
use coreslot_base::shared_map::SharedMap;
use coreslot_contract::settings::IdempotencyLimits;
use std::collections::BTreeMap;
use std::ops::Bound;

/// The encoding (-1) of an unknown `entries-read` counter or active time.
const UNKNOWN: u64 = u64::MAX;

/// The number of pending entries written per step.
const PENDING_PER_STEP: usize = 256;

/// Returns whether the stream's idempotent producers are written as part of its value. If so, the value needs Redis 8.6's format
/// instead of Redis 7.0's.
pub fn has_producers(stream: &Stream, for_valkey: bool) -> bool {
    !for_valkey && stream.idempotency.as_ref().is_some_and(|state| state.producer_count() > 0)
}

/// Writes a stream.
pub fn put_stream(out: &mut Vec<u8>, stream: &Stream, compressed: bool, for_valkey: bool) {
    let (mut writer, mut put) =
        (StreamWriter::default(), |out: &mut Vec<u8>, text: &[u8]| put_string(out, text, compressed));
    while writer.piece(out, stream, for_valkey, &mut put) {}
}

/// An incremental stream serializer.
#[derive(Default)]
pub struct StreamWriter(Stage);

/// The section that is being written. Each `Option` identifies the last item written in that section, or is `None` at its start.
#[derive(Default)]
enum Stage {
    #[default]
    Start,
    Node(Option<Id>),
    Group(Option<Vec<u8>>),
    /// The pending entries of the named group.
    Pending(Vec<u8>, Option<Id>),
    /// The consumers of the named group.
    Consumer(Vec<u8>, Option<Vec<u8>>),
    /// The pending IDs of one consumer. The first two fields are the group name and the consumer name.
    Claim(Vec<u8>, Vec<u8>, Option<Id>),
    /// The producers in the duplicate detection state.
    Producer(Option<Vec<u8>>),
}

impl StreamWriter {
    /// Writes the next piece of `stream`, using `put` for strings. Returns false when done. Each call must pass the same stream.
    pub fn piece(
        &mut self,
        out: &mut Vec<u8>,
        stream: &Stream,
        for_valkey: bool,
        put: &mut impl FnMut(&mut Vec<u8>, &[u8]),
    ) -> bool {
        self.0 = match std::mem::take(&mut self.0) {
            Stage::Start => {
                put_length(out, stream.node_count() as u64);
                Stage::Node(None)
            }
            Stage::Node(last) => match stream.node_after(last) {
                Some((key, node)) => {
                    put(out, &key.to_bytes());
                    put(out, node.listpack().as_bytes());
                    Stage::Node(Some(key))
                }
                None => {
                    put_metadata(out, stream);
                    Stage::Group(None)
                }
            },
            Stage::Group(last) => {
                let after = last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                let next = stream.groups.range::<[u8], _>((after, Bound::Unbounded)).next();
                let Some((name, group)) = next else {
                    self.0 = Stage::Producer(None);
                    return has_producers(stream, for_valkey);
                };
                put(out, name);
                put_id(out, group.last_id);
                put_length(out, group.entries_read.unwrap_or(UNKNOWN));
                put_length(out, group.pending().len() as u64);
                Stage::Pending(name.clone(), None)
            }
            Stage::Pending(name, last) => {
                let Some(group) = stream.groups.get(&name) else { return false };
                match put_pending(out, group, last) {
                    Some(last) => Stage::Pending(name, Some(last)),
                    None => {
                        put_length(out, group.consumers().len() as u64);
                        Stage::Consumer(name, None)
                    }
                }
            }
            Stage::Consumer(name, last) => {
                let Some(group) = stream.groups.get(&name) else { return false };
                match group.consumer_after(last.as_deref()) {
                    Some(consumer) => {
                        put(out, &consumer.name);
                        out.extend(consumer.seen.to_le_bytes());
                        if has_producers(stream, for_valkey) {
                            put_active_time(out, consumer);
                        }
                        put_length(out, consumer.pending.len() as u64);
                        Stage::Claim(name, consumer.name.clone(), None)
                    }
                    None => Stage::Group(Some(name)),
                }
            }
            Stage::Claim(name, consumer, last) => {
                let group = stream.groups.get(&name);
                let found = group.and_then(|group| Some(group.consumer(group.find(&consumer)?)));
                let Some(found) = found else { return false };
                match put_claims(out, &found.pending, last) {
                    Some(last) => Stage::Claim(name, consumer, Some(last)),
                    None => Stage::Consumer(name, Some(consumer)),
                }
            }
            Stage::Producer(last) => {
                let next =
                    stream.idempotency.as_ref().and_then(|state| idempotency::put_part(out, state, last.as_deref()));
                let Some(name) = next else { return false };
                Stage::Producer(Some(name.to_vec()))
            }
        };
        true
    }
}

/// Writes the stream's metadata.
fn put_metadata(out: &mut Vec<u8>, stream: &Stream) {
    put_length(out, stream.len());
    for id in [stream.last_id, stream.first_id(), stream.max_deleted_id] {
        put_id(out, id);
    }
    put_length(out, stream.entries_added);
    put_length(out, stream.groups.len() as u64);
}

/// Writes a batch of the group's pending entries after `last`. Returns the last ID written.
fn put_pending(out: &mut Vec<u8>, group: &Group, last: Option<Id>) -> Option<Id> {
    let mut last_written = None;
    for (id, pending) in group.pending().range(range_after(last)).take(PENDING_PER_STEP) {
        out.extend(id.to_bytes());
        out.extend(pending.delivered.to_le_bytes());
        put_length(out, pending.count);
        last_written = Some(*id);
    }
    last_written
}

/// Writes a batch of a consumer's pending IDs after `last`. Returns the last ID written.
fn put_claims(out: &mut Vec<u8>, claims: &SharedMap<Id, ()>, last: Option<Id>) -> Option<Id> {
    let mut last_written = None;
    for id in claims.keys(range_after(last)).take(PENDING_PER_STEP) {
        out.extend(id.to_bytes());
        last_written = Some(*id);
    }
    last_written
}

fn range_after(last: Option<Id>) -> (Bound<Id>, Bound<Id>) {
    (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)
}

/// Writes a consumer's active time, or -1 if it was never active.
fn put_active_time(out: &mut Vec<u8>, consumer: &Consumer) {
    out.extend(consumer.active.unwrap_or(UNKNOWN).to_le_bytes());
}

fn active_time(input: &mut Input<'_>) -> Result<Option<u64>, Fault> {
    Ok(Some(u64::from_le_bytes(input.array()?)).filter(|time| *time != UNKNOWN))
}

fn put_id(out: &mut Vec<u8>, id: Id) {
    put_length(out, id.ms);
    put_length(out, id.seq);
}

/// A partly read stream.
pub struct Builder {
    kind: u8,
    state: State,
    nodes: Vec<(Id, Node)>,
    stream: Stream,
    /// The group that is being read.
    group: Option<(Vec<u8>, Group)>,
    /// The delivery time and delivery count of each pending entry of `group` that has not been assigned to a consumer yet.
    unclaimed: BTreeMap<Id, (u64, u64)>,
}

/// The next section to read. The counts are the numbers of items that remain to be read.
enum State {
    Start,
    Nodes(u64),
    Groups(u64),
    Pending {
        groups: u64,
        left: u64,
    },
    Consumers {
        groups: u64,
        left: u64,
    },
    Claims {
        groups: u64,
        consumers: u64,
        consumer: ConsumerNumber,
        left: u64,
    },
    /// Pending entries released by XNACK.
    Released {
        groups: u64,
        left: u64,
    },
    Producers(idempotency::Builder),
}

impl Builder {
    /// Creates a builder for RDB type `kind`.
    pub fn new(kind: u8) -> Builder {
        Builder {
            kind,
            state: State::Start,
            nodes: Vec::new(),
            stream: Stream::default(),
            group: None,
            unclaimed: BTreeMap::new(),
        }
    }

    /// Reads the next part. Returns the stream once it is complete.
    pub fn part(&mut self, input: &mut Input<'_>) -> Result<Option<Stream>, Fault> {
        self.state = match self.state {
            State::Start => State::Nodes(input.length()?),
            State::Nodes(0) => self.read_metadata(input)?,
            State::Nodes(left) => {
                let key = input.string()?;
                let key = <[u8; 16]>::try_from(&*key);
                let key = Id::from_bytes(key.map_err(|_| Error::Corrupt("Stream node key is not a stream ID"))?);
                let node = Listpack::from_bytes(input.string()?.into_owned());
                let node = node.and_then(|pack| Node::from_listpack(pack, key));
                self.nodes.push((key, node.ok_or(Error::Corrupt("Stream listpack integrity check failed."))?));
                State::Nodes(left - 1)
            }
            State::Groups(0) if self.kind >= kind::STREAM_4 => State::Producers(idempotency::Builder::new(input)?),
            State::Groups(0) => return Ok(Some(std::mem::take(&mut self.stream))),
            State::Producers(ref mut builder) => {
                let Some(state) = builder.part(input)? else { return Ok(None) };
                // Redis writes this section even for streams that never used duplicate detection. Keep no state for those.
                let is_used =
                    state.added > 0 || state.producer_count() > 0 || state.limits() != IdempotencyLimits::DEFAULT;
                self.stream.idempotency = is_used.then_some(state);
                return Ok(Some(std::mem::take(&mut self.stream)));
            }
            State::Groups(left) => self.group(input, left - 1)?,
            State::Pending { groups, left: 0 } => State::Consumers { groups, left: input.length()? },
            State::Pending { groups, left } => {
                let id = Id::from_bytes(input.array()?);
                let (delivered, count) = (u64::from_le_bytes(input.array()?), input.length()?);
                if self.unclaimed.insert(id, (delivered, count)).is_some() {
                    return Err(Error::Corrupt("Duplicated global PEL entry").into());
                }
                State::Pending { groups, left: left - 1 }
            }
            State::Consumers { groups, left: 0 } => {
                State::Released { groups, left: if self.kind == kind::STREAM_5 { input.length()? } else { 0 } }
            }
            State::Released { groups, left: left @ 1.. } => {
                self.assign_pending(Id::from_bytes(input.array()?), None)?;
                State::Released { groups, left: left - 1 }
            }
            State::Released { groups, left: 0 } => {
                if !self.unclaimed.is_empty() {
                    return Err(Error::Corrupt("Stream CG PEL entry without consumer").into());
                }
                if let Some((name, group)) = self.group.take() {
                    self.stream.groups.insert(name, group);
                }
                State::Groups(groups)
            }
            State::Consumers { groups, left } => self.consumer(input, groups, left - 1)?,
            State::Claims { groups, consumers, left: 0, .. } => State::Consumers { groups, left: consumers },
            State::Claims { groups, consumers, consumer, left } => {
                self.assign_pending(Id::from_bytes(input.array()?), Some(consumer))?;
                State::Claims { groups, consumers, consumer, left: left - 1 }
            }
        };
        Ok(None)
    }

    /// Assigns a pending entry to `consumer` or, for `None`, to the group's placeholder consumer for released entries.
    fn assign_pending(&mut self, id: Id, consumer: Option<ConsumerNumber>) -> Result<(), Fault> {
        let Some((delivered, count)) = self.unclaimed.remove(&id) else {
            let taken = self.group.as_ref().is_some_and(|(_, group)| group.pending().contains_key(&id));
            return Err(Error::Corrupt(if taken {
                "Stream consumer PEL entry already has a consumer assigned"
            } else {
                "Consumer entry not found in group PEL"
            })
            .into());
        };
        if let Some((_, group)) = &mut self.group {
            let consumer = consumer.unwrap_or_else(|| group.nobody());
            group.give(id, Pending { consumer, delivered, count });
        }
        Ok(())
    }

    /// Reads the stream's metadata, and returns the next state.
    fn read_metadata(&mut self, input: &mut Input<'_>) -> Result<State, Fault> {
        let (length, last_id) = (input.length()?, id(input)?);
        let (mut max_deleted_id, mut entries_added) = (Id::ZERO, length);
        if self.kind != kind::STREAM {
            // Skip the stored first ID, because `from_nodes` derives it from the entries.
            id(input)?;
            (max_deleted_id, entries_added) = (id(input)?, input.length()?);
        }
        let groups = input.length()?;
        let stream = Stream::from_nodes(std::mem::take(&mut self.nodes), length);
        let mut stream = stream.ok_or(Error::Corrupt("Stream length inconsistent with its entries"))?;
        if stream.last_entry_id().is_some_and(|last| last > last_id) {
            return Err(Error::Corrupt("Stream with an entry after its last ID").into());
        }
        // Raise the counter to at least the length, because lag computations subtract the length from it and would underflow.
        let entries_added = entries_added.max(length);
        (stream.last_id, stream.max_deleted_id, stream.entries_added) = (last_id, max_deleted_id, entries_added);
        self.stream = stream;
        Ok(State::Groups(groups))
    }

    fn group(&mut self, input: &mut Input<'_>, groups: u64) -> Result<State, Fault> {
        let (name, last_id) = (input.string()?.into_owned(), id(input)?);
        let read = if self.kind != kind::STREAM {
            Some(input.length()?).filter(|read| *read != UNKNOWN)
        } else {
            self.stream.place_in_history(last_id)
        };
        let left = input.length()?;
        if self.stream.groups.contains_key(&name) {
            return Err(Error::Corrupt("Duplicated consumer group name").into());
        }
        self.group = Some((name, Group::new(last_id, read)));
        Ok(State::Pending { groups, left })
    }

    fn consumer(&mut self, input: &mut Input<'_>, groups: u64, consumers: u64) -> Result<State, Fault> {
        let (name, seen) = (input.string()?, u64::from_le_bytes(input.array()?));
        let active = if self.kind >= kind::STREAM_3 { active_time(input)? } else { Some(seen) };
        let left = input.length()?;
        let Some((_, group)) = &mut self.group else { return Err(Error::Corrupt("a consumer without group").into()) };
        let (consumer, is_new) = group.consumer_named(&name, seen);
        if !is_new {
            return Err(Error::Corrupt("Duplicate stream consumer detected.").into());
        }
        group.set_active(consumer, active);
        Ok(State::Claims { groups, consumers, consumer, left })
    }
}

fn id(input: &mut Input<'_>) -> Result<Id, Fault> {
    Ok(Id { ms: input.length()?, seq: input.length()? })
}
