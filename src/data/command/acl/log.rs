//! ACL LOG: recent denials, with similar ones grouped into one entry.
//!
//! Each core keeps its own log. The logs are merged when ACL LOG reads them.

use coreslot_mesh::shared_stats::Sequence;
use coreslot_resp::Reply;
use std::collections::VecDeque;

/// Similar denials are grouped only if at most this much time separates them. Source: Redis 7.0
/// `ACL_LOG_GROUPING_MAX_TIME_DELTA`.
const GROUPING_MS: u64 = 60_000;

/// The number of recent entries searched for a similar denial. Source: Redis 7.0 `addACLLogEntry`.
const GROUPING_ENTRIES: usize = 10;

/// The length in bytes at which an entry's `object`, `user` and `client` are truncated.
const MAX_OBJECT: usize = 4096;

/// The kind of denial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// A command.
    Command,
    /// A key.
    Key,
    /// A channel.
    Channel,
    /// A failed password authentication.
    Auth,
    /// A database.
    Database,
    /// A client certificate that names no enabled user.
    Certificate,
}

/// The context of a denied command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Context {
    /// Outside a transaction or script.
    TopLevel,
    /// In a transaction.
    Multi,
    /// In a script.
    Lua,
}

/// A group of similar denials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's node-wide ID, assigned when the entry is recorded.
    pub id: u64,
    /// The Unix time in milliseconds of the first denial.
    pub created: u64,
    /// The number of denials.
    pub count: u64,
    /// The kind of denial.
    pub reason: Reason,
    /// The context of the command.
    pub context: Context,
    /// The name of what was denied, such as the command, key or channel.
    pub object: Vec<u8>,
    /// The user name.
    pub user: Box<[u8]>,
    /// The Unix time in milliseconds of the latest denial.
    pub at: u64,
    /// The client's description, in the format of CLIENT LIST.
    pub client: String,
}

impl Entry {
    fn is_similar(&self, other: &Entry) -> bool {
        let kind = |entry: &Entry| (entry.reason, entry.context);
        kind(self) == kind(other)
            && self.at.abs_diff(other.at) <= GROUPING_MS
            && self.object == other.object
            && self.user == other.user
    }
}

/// One core's log.
#[derive(Clone, Debug, Default)]
pub struct DenialLog {
    newest_first: VecDeque<Entry>,
}

impl DenialLog {
    /// Records a denial, and drops the oldest entries beyond `limit`.
    pub fn record(&mut self, entry: Entry, limit: usize, ids: &Sequence) {
        self.add(Entry { id: u64::MAX, ..entry }, limit, |_| ids.take());
    }

    fn add(&mut self, mut entry: Entry, limit: usize, new_id: impl FnOnce(&Entry) -> u64) {
        entry.object.truncate(MAX_OBJECT);
        entry.object.shrink_to_fit();
        entry.user = entry.user[..entry.user.len().min(MAX_OBJECT)].into();
        entry.client = entry.client[..entry.client.floor_char_boundary(MAX_OBJECT)].into();
        let similar = self.newest_first.iter().take(GROUPING_ENTRIES).position(|known| known.is_similar(&entry));
        if let Some(known) = similar.and_then(|place| self.newest_first.remove(place)) {
            entry.count += known.count;
            (entry.id, entry.created) = (entry.id, entry.created).min((known.id, known.created));
        } else {
            entry.id = new_id(&entry);
        }
        self.newest_first.push_front(entry);
        self.newest_first.truncate(limit);
    }

    /// Removes all entries, for ACL LOG RESET.
    pub fn reset(&mut self) {
        self.newest_first.clear();
    }

    /// Returns all entries, newest first.
    pub fn entries(&self) -> Vec<Entry> {
        self.newest_first.iter().cloned().collect()
    }

    /// Merges the logs of all cores.
    pub fn merge(logs: impl IntoIterator<Item = Vec<Entry>>, limit: usize) -> DenialLog {
        let mut entries: Vec<Entry> = logs.into_iter().flat_map(|log| log.into_iter().rev()).collect();
        entries.sort_by_key(|entry| entry.at);
        let mut merged = DenialLog::default();
        entries.into_iter().for_each(|entry| merged.add(entry, limit, |entry| entry.id));
        merged
    }

    /// Writes the newest `count` entries as the reply to ACL LOG.
    pub fn write(&self, count: usize, now: u64, reply: &mut Reply<'_>) {
        reply.array(count.min(self.newest_first.len()));
        for entry in self.newest_first.iter().take(count) {
            reply.map(10);
            reply.bulk(b"count");
            reply.int(entry.count as i64);
            reply.bulk(b"reason");
            reply.bulk(match entry.reason {
                Reason::Command => b"command",
                Reason::Key => b"key",
                Reason::Channel => b"channel",
                Reason::Auth => b"auth",
                Reason::Database => b"database",
                Reason::Certificate => b"tls-cert",
            });
            reply.bulk(b"context");
            reply.bulk(match entry.context {
                Context::TopLevel => b"toplevel",
                Context::Multi => b"multi",
                Context::Lua => b"lua",
            });
            reply.bulk(b"object");
            reply.bulk(&entry.object);
            reply.bulk(b"username");
            reply.bulk(&entry.user);
            reply.bulk(b"age-seconds");
            reply.double(now.saturating_sub(entry.at) as f64 / 1000.0);
            reply.bulk(b"client-info");
            reply.bulk(entry.client.as_bytes());
            for (name, value) in
                [("entry-id", entry.id), ("timestamp-created", entry.created), ("timestamp-last-updated", entry.at)]
            {
                reply.bulk(name.as_bytes());
                reply.int(value as i64);
            }
        }
    }
}
