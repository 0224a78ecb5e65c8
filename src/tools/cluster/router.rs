//! Sends pipelines of commands to the primaries that own their keys.

use super::Result;
use super::member::{Member, Row};
use crate::base::limits::SLOTS;
use crate::node::simple_client::{Reply, SimpleClient, write_command};
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use crate::tools::progress::{POLL_INTERVAL, Progress, STEP_TIMEOUT};
use std::collections::HashMap;
use std::ops::Range;
use std::time::Instant;

const BATCH_BYTES: usize = 512 << 10;
const BATCH_COMMANDS: usize = 4096;

/// Encoded commands with their slots.
#[derive(Default)]
pub struct Batch {
    bytes: Vec<u8>,
    commands: Vec<(Slot, Range<usize>)>,
}

impl Batch {
    pub fn push(&mut self, key: &[u8], args: &[impl AsRef<[u8]>]) {
        self.push_with(Slot::of_key(key), |bytes| write_command(bytes, args));
    }

    /// Adds a command for `slot`. `encode` must append exactly one RESP command to the buffer.
    pub fn push_with(&mut self, slot: Slot, encode: impl FnOnce(&mut Vec<u8>)) {
        let start = self.bytes.len();
        encode(&mut self.bytes);
        self.commands.push((slot, start..self.bytes.len()));
    }

    pub fn command(&self, index: usize) -> &[u8] {
        &self.bytes[self.commands[index].1.clone()]
    }

    pub fn is_full(&self) -> bool {
        self.bytes.len() >= BATCH_BYTES || self.commands.len() >= BATCH_COMMANDS
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.commands.clear();
    }
}

/// Routes commands to the primaries of a cluster, or to a single server. A clone has its own connections.
#[derive(Clone)]
pub struct Router {
    primaries: Vec<Member>,
    /// For each slot, the index of its owner in `primaries`.
    owners: Vec<usize>,
    /// The addresses of the nodes to ask for a new topology. If this is empty, redirects are returned as errors.
    seeds: Vec<String>,
    /// The targets of ASK redirects, by address.
    importers: HashMap<String, Member>,
}

impl Router {
    /// Creates a router that sends all commands to one node.
    pub fn single(member: &Member) -> Router {
        Router { primaries: vec![member.clone()], owners: vec![0; SLOTS], seeds: Vec::new(), importers: HashMap::new() }
    }

    /// Connects to the cluster of `entry`, or to a standalone server.
    pub fn new(entry: &Member) -> Result<Router> {
        let mut router = Router::single(entry);
        if !entry.is_cluster() {
            return Ok(router);
        }
        let mut rows = entry.all_rows()?;
        router.seeds = rows.iter().filter(|row| !row.is_down()).map(|row| row.address.clone()).collect();
        rows.retain(|row| !row.slots.is_empty());
        rows.sort_by_key(|row| row.slots.iter().next());
        rows.iter().filter(|row| row.is_down()).try_for_each(Row::check)?;
        if rows.is_empty() && entry.is_group() {
            return Err(format!("{entry} is in no group: name another node, or use coreslot cluster create"));
        }
        if let unassigned @ 1.. = SLOTS.saturating_sub(rows.iter().map(|row| row.slots.len()).sum()) {
            let remedy = if rows.is_empty() { "create" } else { "recover" };
            return Err(format!("{entry} reports no owner for {unassigned} slots: use coreslot cluster {remedy}"));
        }
        router.primaries = rows.iter().map(|row| entry.access().member(&row.address)).collect::<Result<_>>()?;
        for (index, row) in rows.iter().enumerate() {
            row.slots.iter().for_each(|slot| router.owners[slot.index()] = index);
        }
        Ok(router)
    }

    pub fn primaries(&self) -> &[Member] {
        &self.primaries
    }

    pub fn shards(&self) -> impl Iterator<Item = (&Member, SlotSet)> {
        let slots = |index| Slot::all().filter(|slot| self.owners[slot.index()] == index).collect();
        self.primaries.iter().enumerate().map(move |(index, primary)| (primary, slots(index)))
    }

    /// Reloads the topology from the first reachable seed node. Each call starts with a different seed.
    pub fn refresh(&mut self) -> Result {
        let first = usize::from(!self.seeds.is_empty());
        self.seeds.rotate_left(first);
        let entry = self.seeds.iter().find_map(|seed| self.primaries[0].access().member(seed).ok());
        let Router { primaries, owners, mut seeds, .. } =
            Router::new(&entry.ok_or("no node of the cluster is reachable")?)?;
        seeds.sort_by_cached_key(|seed| self.seeds.iter().position(|old| old == seed));
        (self.primaries, self.owners, self.seeds) = (primaries, owners, seeds);
        Ok(())
    }

    /// Sends each command once, without retries. If a connection fails, its unanswered commands get `IOERR` replies, although
    /// they may have been executed.
    pub fn attempt(&self, db: u32, batch: &Batch) -> Vec<Reply> {
        let mut output = vec![Vec::new(); self.primaries.len()];
        for (slot, range) in &batch.commands {
            output[self.owners[slot.index()]].extend_from_slice(&batch.bytes[range.clone()]);
        }
        let send = |(node, bytes): (&Member, Vec<u8>)| match bytes.is_empty() {
            true => Ok(()),
            false => node.with_client(db, |client| client.send(&bytes)),
        };
        let mut states = Vec::from_iter(self.primaries.iter().zip(output).map(send));
        let receive = |node: usize| {
            let reply = states[node].clone().and_then(|()| self.primaries[node].with_client(db, SimpleClient::receive));
            reply.inspect_err(|error| states[node] = Err(error.clone())).unwrap_or_else(io_error)
        };
        batch.commands.iter().map(|(slot, _)| self.owners[slot.index()]).map(receive).collect()
    }

    /// Executes commands, which must be safe to repeat and reorder. Follows redirects, and waits for failovers.
    pub fn execute(&mut self, db: u32, batch: &Batch) -> Result<Vec<Reply>> {
        let (mut replies, started, mut progress) = (self.attempt(db, batch), Instant::now(), Progress::start());
        loop {
            let (mut again, mut indexes, mut cause) = (Batch::default(), Vec::new(), String::new());
            for (index, reply) in replies.iter_mut().enumerate() {
                if let Reply::Error(error) = reply
                    && error.starts_with("ASK ")
                    && !self.seeds.is_empty()
                {
                    let address = error.rsplit(' ').next().unwrap_or_default();
                    *reply = self.ask(address, db, batch.command(index)).unwrap_or_else(io_error);
                }
                if let Reply::Error(error) = reply
                    && self.is_temporary(error)
                {
                    again.push_with(batch.commands[index].0, |bytes| bytes.extend_from_slice(batch.command(index)));
                    indexes.push(index);
                    cause.clone_from(error);
                }
            }
            if indexes.is_empty() {
                return Ok(replies);
            }
            if started.elapsed() > STEP_TIMEOUT {
                return Err(format!("no progress for {} s: {cause}", STEP_TIMEOUT.as_secs()));
            }
            progress.report(&format!("retrying: {cause}"));
            std::thread::sleep((started.elapsed() / 8).clamp(POLL_INTERVAL / 10, 20 * POLL_INTERVAL));
            // Ignore errors: during a failover the attempt below fails too, and the loop retries.
            _ = self.refresh();
            indexes.into_iter().zip(self.attempt(db, &again)).for_each(|(index, reply)| replies[index] = reply);
        }
    }

    /// Like [`execute`](Self::execute), but fails on any error reply, and empties the batch.
    pub fn write(&mut self, db: u32, batch: &mut Batch) -> Result {
        let replies = self.execute(db, batch)?;
        replies.iter().enumerate().try_for_each(|(index, reply)| self.check(batch, index, reply))?;
        batch.clear();
        Ok(())
    }

    /// Fails if `reply`, the reply to command `index` of `batch`, is an error. The message names the node that owns the slot.
    pub fn check(&self, batch: &Batch, index: usize, reply: &Reply) -> Result {
        let Reply::Error(error) = reply else { return Ok(()) };
        let node = &self.primaries[self.owners[batch.commands[index].0.index()]];
        Err(format!("{node} rejected a write: {error} Fix that, and run the command again"))
    }

    fn is_temporary(&self, error: &str) -> bool {
        match error.split(' ').next() {
            Some("IOERR" | "LOADING" | "BUSY" | "TRYAGAIN" | "CLUSTERDOWN") => true,
            Some("MOVED" | "ASK" | "READONLY") => !self.seeds.is_empty(),
            Some("MASTERDOWN") => self.primaries[0].is_group(),
            _ => false,
        }
    }

    fn ask(&mut self, address: &str, db: u32, command: &[u8]) -> Result<Reply> {
        if !self.importers.contains_key(address) {
            self.importers.insert(address.into(), self.primaries[0].access().member(address)?);
        }
        self.importers[address].with_client(db, |client| {
            client.send(&[b"*1\r\n$6\r\nASKING\r\n", command].concat())?;
            client.receive().and_then(|_| client.receive())
        })
    }
}

fn io_error(error: String) -> Reply {
    Reply::Error(format!("IOERR {error}"))
}
