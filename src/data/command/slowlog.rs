//! SLOWLOG records the latest commands slower than `slowlog-log-slower-than`. COMMANDLOG also records large requests and replies.
//!
//! Each core keeps its own log, and the logs are merged on request. Entry IDs come from one shared sequence, so they also
//! order the entries across cores.

use super::help;
use coreslot_base::number::parse_i64;
use coreslot_contract::server_settings::EntryLimits;
use coreslot_contract::settings::Settings;
use coreslot_mesh::shared_stats::Sequence;
use coreslot_resp::{Error, Reply};
use std::collections::VecDeque;

/// One logged command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry ID, sequential across the node.
    pub id: u64,
    /// The time at which the command was logged, in Unix milliseconds.
    pub at: u64,
    /// The duration in microseconds, or the size in bytes of a large request or reply.
    pub amount: u64,
    /// The command's arguments, truncated to the configured number and length.
    pub args: Box<[Box<[u8]>]>,
    /// The client's address.
    pub peer: Box<str>,
    /// The client's name, or empty if it has none.
    pub name: Box<[u8]>,
}

/// One core's slow log.
pub struct SlowLog {
    newest_first: VecDeque<Entry>,
    id_sequence: Sequence,
}

impl SlowLog {
    /// Creates an empty log that takes its entry IDs from `id_sequence`, which all cores share.
    pub fn new(id_sequence: Sequence) -> SlowLog {
        SlowLog { newest_first: VecDeque::new(), id_sequence }
    }

    /// Returns whether a duration reaches the slow log threshold.
    pub fn is_slow(microseconds: u64, settings: &Settings) -> bool {
        u64::try_from(settings.slowlog_log_slower_than).is_ok_and(|threshold| microseconds >= threshold)
    }

    /// Logs a command from the client at `peer`, and truncates the log to the newest `max_entries` entries.
    pub fn record(
        &mut self,
        args: &[&[u8]],
        amount: u64,
        (peer, name): (&str, &[u8]),
        now: u64,
        max_entries: usize,
        limits: EntryLimits,
    ) {
        if max_entries == 0 {
            return self.reset();
        }
        let (args, id) = (shorten(args, limits), self.id_sequence.take());
        self.newest_first.push_front(Entry { id, at: now, amount, args, peer: peer.into(), name: name.into() });
        self.newest_first.truncate(max_entries);
    }

    /// Returns the newest `limit` entries, newest first.
    pub fn entries(&self, limit: usize) -> impl ExactSizeIterator<Item = &Entry> {
        self.newest_first.iter().take(limit)
    }

    /// Removes all entries.
    pub fn reset(&mut self) {
        self.newest_first.clear();
    }
}

fn shorten(args: &[&[u8]], limits: EntryLimits) -> Box<[Box<[u8]>]> {
    if args.len() <= limits.args {
        return args.iter().map(|arg| shorten_arg(arg, limits.arg_bytes)).collect();
    }
    let kept = limits.args - 1;
    let rest = format!("... ({} more arguments)", args.len() - kept).into_bytes().into_boxed_slice();
    args[..kept].iter().map(|arg| shorten_arg(arg, limits.arg_bytes)).chain([rest]).collect()
}

fn shorten_arg(arg: &[u8], max_bytes: usize) -> Box<[u8]> {
    if arg.len() <= max_bytes {
        return arg.into();
    }
    let rest = format!("... ({} more bytes)", arg.len() - max_bytes);
    [&arg[..max_bytes], rest.as_bytes()].concat().into()
}

/// Merges the logs of all cores and returns up to `max_entries` entries, newest first.
pub fn merge(logs: impl IntoIterator<Item = Vec<Entry>>, max_entries: usize) -> Vec<Entry> {
    let mut merged: Vec<Entry> = logs.into_iter().flatten().collect();
    merged.sort_by_key(|entry| std::cmp::Reverse(entry.id));
    merged.truncate(max_entries);
    merged
}

/// Parses the count of `SLOWLOG GET [count]`.
pub fn parse_count(args: &[&[u8]]) -> Result<usize, Error> {
    const DEFAULT: usize = 10;
    match args {
        [_, _] => Ok(DEFAULT),
        [_, _, count] => match parse_i64(count) {
            Some(-1) => Ok(usize::MAX),
            Some(count @ 0..) => Ok(count as usize),
            _ => Err(Error::new("ERR count should be greater than or equal to -1")),
        },
        _ => Err(help::syntax_error(args)),
    }
}

/// Writes SLOWLOG GET's reply.
pub fn write(entries: &[Entry], reply: &mut Reply<'_>) {
    reply.array(entries.len());
    for entry in entries {
        reply.array(6);
        reply.int(entry.id as i64);
        reply.int((entry.at / 1000) as i64);
        reply.int(entry.amount as i64);
        reply.array(entry.args.len());
        entry.args.iter().for_each(|arg| reply.bulk(arg));
        reply.bulk(entry.peer.as_bytes());
        reply.bulk(&entry.name);
    }
}

/// Writes SLOWLOG HELP's reply.
pub fn write_help(reply: &mut Reply<'_>) {
    help::write(reply, "SLOWLOG", HELP);
}

/// The type of a command log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Slow commands.
    Slow,
    /// Large requests.
    LargeRequest,
    /// Large replies.
    LargeReply,
}

impl Kind {
    /// Parses the type argument of COMMANDLOG.
    pub fn parse(arg: &[u8]) -> Result<Kind, Error> {
        match arg.to_ascii_lowercase().as_slice() {
            b"slow" => Ok(Kind::Slow),
            b"large-request" => Ok(Kind::LargeRequest),
            b"large-reply" => Ok(Kind::LargeReply),
            _ => Err(Error::new("ERR type should be one of the following: slow, large-request, large-reply")),
        }
    }

    /// Returns the configured maximum length of this log.
    pub fn max_len(self, settings: &Settings) -> usize {
        match self {
            Kind::Slow => settings.slowlog_max_len,
            Kind::LargeRequest => settings.large_requests.max_len,
            Kind::LargeReply => settings.large_replies.max_len,
        }
    }
}

/// Writes COMMANDLOG HELP's reply.
pub fn write_commandlog_help(reply: &mut Reply<'_>) {
    help::write(reply, "COMMANDLOG", COMMANDLOG_HELP);
}

const COMMANDLOG_HELP: &[&str] = &[
    "GET <count> <type>",
    "    Return the newest <count> entries of a log (-1 means all). Types: SLOW, LARGE-REQUEST, LARGE-REPLY.",
    "    Entries have the format of SLOWLOG GET. The LARGE-* types report bytes instead of microseconds.",
    "LEN <type>",
    "    Return the length of a log.",
    "RESET <type>",
    "    Reset a log.",
];

const HELP: &[&str] = &[
    "GET [<count>]",
    "    Return top <count> entries from the slowlog (default: 10, -1 mean all).",
    "    Entries are made of:",
    "    id, timestamp, time in microseconds, arguments array, client IP and port,",
    "    client name",
    "LEN",
    "    Return the length of the slowlog.",
    "RESET",
    "    Reset the slowlog.",
];

#[cfg(test)]
mod tests {
    use super::*;
    use coreslot_resp::Proto;

    const CLIENT: (&str, &[u8]) = ("127.0.0.1:5", b"me");

    fn ids(entries: &[Entry]) -> Vec<u64> {
        entries.iter().map(|entry| entry.id).collect()
    }

    #[test]
    fn slow_threshold() {
        let slow = |threshold, microseconds| {
            let settings = Settings { slowlog_log_slower_than: threshold, ..Settings::default() };
            SlowLog::is_slow(microseconds, &settings)
        };
        assert!(slow(10, 10) && !slow(10, 9) && slow(0, 0) && !slow(-1, u64::MAX));
    }

    #[test]
    fn full_log_drops_oldest_entries() {
        let mut log = SlowLog::new(Sequence::default());
        (0..5).for_each(|time| log.record(&[b"GET"], 1, CLIENT, time, 3, EntryLimits::default()));
        assert_eq!(ids(&log.entries(9).cloned().collect::<Vec<_>>()), [4, 3, 2]);
        log.record(&[b"GET"], 1, CLIENT, 9, 0, EntryLimits::default());
        assert_eq!(log.entries(9).count(), 0);
    }

    #[test]
    fn long_commands_are_shortened_as_in_redis() {
        let shorten = |args: &[&[u8]]| shorten(args, EntryLimits::default());
        let long = vec![b'x'; 129];
        assert_eq!(&shorten(&[&long])[0][120..], b"xxxxxxxx... (1 more bytes)");
        assert_eq!(shorten(&[&long[..128]])[0].len(), 128);
        let (full, more) = ([&b"a"[..]; 32], [&b"a"[..]; 34]);
        assert_eq!(&*shorten(&full)[31], b"a");
        assert_eq!((shorten(&more).len(), &*shorten(&more)[31]), (32, &b"... (3 more arguments)"[..]));
    }

    #[test]
    fn logs_merge_newest_first() {
        let id_sequence = Sequence::default();
        let mut logs = [SlowLog::new(id_sequence.clone()), SlowLog::new(id_sequence)];
        for (core, time) in [(0, 10), (1, 20), (1, 20), (0, 20)] {
            logs[core].record(&[b"GET"], 1, CLIENT, time, 9, EntryLimits::default());
        }
        let parts = || logs.iter().map(|log| log.entries(9).cloned().collect());
        assert_eq!(ids(&merge(parts(), 9)), [3, 2, 1, 0]);
        assert_eq!(ids(&merge(parts(), 2)), [3, 2]);
    }

    #[test]
    fn get_count_parsing() {
        let count = |line: &str| parse_count(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        assert_eq!((count("SLOWLOG GET"), count("SLOWLOG GET 0")), (Ok(10), Ok(0)));
        assert_eq!(count("SLOWLOG GET -1"), Ok(usize::MAX));
        for line in ["SLOWLOG GET -2", "SLOWLOG GET x", "SLOWLOG GET 1.0"] {
            let error = Error::new("ERR count should be greater than or equal to -1");
            assert_eq!(count(line), Err(error), "{line}");
        }
        let error = Error::new("ERR unknown subcommand or wrong number of arguments for 'get'. Try SLOWLOG HELP.");
        assert_eq!(count("slowlog get 1 2"), Err(error));
    }

    #[test]
    fn entry_reply_format() {
        let mut log = SlowLog::new(Sequence::default());
        log.record(&[b"GET", b"k"], 7, CLIENT, 1_700_000_000_999, 9, EntryLimits::default());
        let mut out = Vec::new();
        write(&merge([log.entries(10).cloned().collect()], 9), &mut Reply::new(&mut out, Proto::Resp2));
        let expected = "*1 *6 :0 :1700000000 :7 *2 $3 GET $1 k $11 127.0.0.1:5 $2 me ";
        assert_eq!(String::from_utf8(out).unwrap().replace("\r\n", " "), expected);
    }
}
