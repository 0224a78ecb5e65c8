//! Commands over a whole database: KEYS, SCAN, RANDOMKEY, FLUSHALL, SWAPDB and INFO's keyspace lines.
//!
//! Each core computes the result for its own store, and the core that received the command merges the results. Only plain
//! data passes between cores. The `parse` functions have no side effects.

use coreslot_base::bytes::to_lower;
use coreslot_base::glob::{Case, matches};
use coreslot_base::ids::Db;
use coreslot_base::number::parse_i64;
use coreslot_contract::settings::Settings;
use coreslot_resp::{Error, Proto, Reply};
use coreslot_slot::Slot;
use coreslot_storage::store::{Store, Stretch, cursor_at, slot_of_cursor};

/// The upper limit on SCAN's COUNT, so that a client cannot stall a core.
pub const MAX_SCAN_COUNT: usize = 1 << 16;

/// The keys of a reply, already encoded as RESP, so that merging and sending only copy bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyBatch {
    count: usize,
    bulks: Vec<u8>,
}

impl KeyBatch {
    /// Adds one key.
    pub fn push(&mut self, key: &[u8]) {
        Reply::new(&mut self.bulks, Proto::default()).bulk(key);
        self.count += 1;
    }

    /// Adds another core's keys.
    pub fn append(&mut self, other: &KeyBatch) {
        self.bulks.extend_from_slice(&other.bulks);
        self.count += other.count;
    }

    /// Returns the keys.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.bulks.as_slice();
        std::iter::from_fn(move || {
            let (head, body) = rest.split_at(memchr::memchr(b'\n', rest)? + 1);
            let length = parse_i64(&head[1..head.len() - 2])? as usize;
            rest = &body[length + 2..];
            Some(&body[..length])
        })
    }

    /// Returns the number of keys in the batch.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns whether the batch is empty.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Writes the keys as one array.
    pub fn write(&self, reply: &mut Reply<'_>) {
        reply.array(self.count);
        reply.raw(&self.bulks);
    }
}

/// `KEYS pattern`: returns the matching keys of this store.
pub fn keys(store: &Store, db: Db, pattern: &[u8], now: u64) -> KeyBatch {
    let mut batch = KeyBatch::default();
    let visit = |key: &[u8], _| {
        if matches(pattern, key, Case::Sensitive) {
            batch.push(key);
        }
    };
    match slot_of_pattern(pattern) {
        Some(slot) => {
            _ = store.scan(
                db,
                Stretch { cursor: cursor_at(slot), end: slot + 1, count: usize::MAX },
                now,
                &mut Vec::new(),
                visit,
            )
        }
        None => store.keys(db, now, visit),
    }
    batch
}

/// Returns the only slot whose keys can match `pattern`, if the pattern has a complete hash tag before its first glob character.
#[doc(hidden)]
pub fn slot_of_pattern(pattern: &[u8]) -> Option<usize> {
    let literal = pattern.split(|byte| b"*?[\\".contains(byte)).next()?;
    let tag = &literal[memchr::memchr(b'{', literal)? + 1..];
    (memchr::memchr(b'}', tag)? > 0).then(|| Slot::of_key(literal).index())
}

/// The options of SCAN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanOptions<'a> {
    /// MATCH: only keys that match this pattern.
    pub pattern: Option<&'a [u8]>,
    /// COUNT: the approximate number of keys to examine in one step.
    pub count: usize,
    /// TYPE: only keys of this type. An unknown type name matches no key.
    pub type_filter: Option<&'a [u8]>,
}

impl<'a> ScanOptions<'a> {
    /// Parses the arguments after the cursor.
    pub fn parse(args: &[&'a [u8]]) -> Result<ScanOptions<'a>, Error> {
        const DEFAULT_COUNT: usize = 10;
        let mut options = ScanOptions { pattern: None, count: DEFAULT_COUNT, type_filter: None };
        for pair in args.chunks(2) {
            let [option, value] = *pair else { return Err(Error::Syntax) };
            match to_lower(option).as_slice() {
                b"match" => options.pattern = Some(value),
                b"type" => options.type_filter = Some(value),
                b"count" => options.count = scan_count(value)?,
                _ => return Err(Error::Syntax),
            }
        }
        Ok(options)
    }

    fn accepts(&self, key: &[u8], type_name: impl FnOnce() -> &'static str) -> bool {
        self.pattern.is_none_or(|pattern| matches(pattern, key, Case::Sensitive))
            && self.type_filter.is_none_or(|wanted| wanted.eq_ignore_ascii_case(type_name().as_bytes()))
    }
}

fn scan_count(text: &[u8]) -> Result<usize, Error> {
    match parse_i64(text).ok_or_else(|| Error::NotAnInteger)? {
        ..=0 => Err(Error::Syntax),
        count => Ok(usize::try_from(count).map_or(MAX_SCAN_COUNT, |count| count.min(MAX_SCAN_COUNT))),
    }
}

/// Parses a SCAN cursor like C's `strtoul`: a sign is allowed, and an empty string is 0.
pub fn parse_cursor(text: &[u8]) -> Result<u64, Error> {
    let invalid = || Error::new("ERR invalid cursor");
    let (negative, digits) = match text {
        [] => return Ok(0),
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] | digits => (false, digits),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return Err(invalid());
    }
    let digit = |value: u64, digit: &u8| value.checked_mul(10)?.checked_add(u64::from(digit - b'0'));
    let value = digits.iter().try_fold(0, digit).ok_or_else(invalid)?;
    Ok(if negative { value.wrapping_neg() } else { value })
}

/// Parses a slot number.
pub fn parse_slot(text: &[u8]) -> Result<Slot, Error> {
    let number = parse_i64(text).and_then(|number| u16::try_from(number).ok());
    number.and_then(Slot::new).ok_or_else(|| Error::new("ERR Invalid or out of range slot"))
}

/// Runs one SCAN step on this store, from `cursor` up to but excluding the slot `end`. Returns the next cursor and the keys.
///
/// The next cursor is 0 once these slots are exhausted. Expired keys are deleted when visited, as in any other lookup.
pub fn scan(store: &mut Store, db: Db, stretch: (u64, usize), options: &ScanOptions<'_>, now: u64) -> (u64, KeyBatch) {
    scan_counting(store, db, stretch, options, now, &mut 0)
}

/// Like [`scan`], and adds the number of keys examined to `seen`.
#[doc(hidden)]
pub fn scan_counting(
    store: &mut Store,
    db: Db,
    (cursor, end): (u64, usize),
    options: &ScanOptions<'_>,
    now: u64,
    seen: &mut usize,
) -> (u64, KeyBatch) {
    let (mut batch, mut expired) = (KeyBatch::default(), Vec::new());
    let (cursor, end) = match options.pattern.and_then(slot_of_pattern) {
        Some(slot) if slot > slot_of_cursor(cursor) => (cursor_at(slot), end.min(slot + 1)),
        Some(slot) => (cursor, end.min(slot + 1)),
        None => (cursor, end),
    };
    let stretch = Stretch { cursor, end, count: options.count };
    let cursor = store.scan(db, stretch, now, &mut expired, |key, handle| {
        *seen += 1;
        if options.accepts(key, || store.kind(handle).name()) {
            batch.push(key);
        }
    });
    expired.into_iter().for_each(|handle| store.expire_now(db, handle));
    (cursor, batch)
}

/// `RANDOMKEY`: returns this store's key count and one of its keys at random, or `None` if no key is found.
pub fn random_key(store: &mut Store, db: Db, now: u64) -> Option<(usize, Box<[u8]>)> {
    let handle = store.random_key(db, now)?;
    Some((store.len(db), store.key_of(handle).into()))
}

/// Picks one of the cores' random keys, weighted by key count, so that every key on the node is equally likely.
pub fn choose_random(candidates: impl IntoIterator<Item = (usize, Box<[u8]>)>, random: u64) -> Option<Box<[u8]>> {
    let candidates: Vec<_> = candidates.into_iter().collect();
    let total: u64 = candidates.iter().map(|(keys, _)| *keys as u64).sum();
    let mut position = random.checked_rem(total)?;
    for (keys, key) in candidates {
        match position.checked_sub(keys as u64) {
            None => return Some(key),
            Some(beyond) => position = beyond,
        }
    }
    None
}

/// How FLUSHALL and FLUSHDB free the memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushMode {
    /// Before the reply.
    Sync,
    /// In the background.
    Async,
}

impl FlushMode {
    /// Parses the arguments after the command name.
    pub fn parse(args: &[&[u8]], settings: &Settings) -> Result<FlushMode, Error> {
        match args {
            [] if settings.lazyfree_user_flush => Ok(FlushMode::Async),
            [] => Ok(FlushMode::Sync),
            [option] if option.eq_ignore_ascii_case(b"SYNC") => Ok(FlushMode::Sync),
            [option] if option.eq_ignore_ascii_case(b"ASYNC") => Ok(FlushMode::Async),
            _ => Err(Error::Syntax),
        }
    }
}

/// Parses the arguments of a client's SWAPDB, which is rejected in cluster mode.
pub fn parse_swapdb(first: &[u8], second: &[u8], settings: &Settings) -> Result<(Db, Db), Error> {
    if settings.cluster_enabled {
        return Err(Error::new("ERR SWAPDB is not allowed in cluster mode"));
    }
    parse_databases(first, second, settings)
}

/// Parses the two database indexes of SWAPDB, without the cluster mode check.
pub fn parse_databases(first: &[u8], second: &[u8], settings: &Settings) -> Result<(Db, Db), Error> {
    let index =
        |text, error| parse_i64(text).and_then(|index| i32::try_from(index).ok()).ok_or_else(|| Error::new(error));
    let first = index(first, "ERR invalid first DB index")?;
    let second = index(second, "ERR invalid second DB index")?;
    let exists = |index: i32| Db::named(index.into(), settings.databases);
    exists(first).zip(exists(second)).ok_or_else(|| Error::NoSuchDatabase)
}

/// The statistics of one database in INFO keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceCounts {
    /// The number of hashes with field TTLs.
    pub expiring_hashes: u64,
    /// The number of keys.
    pub keys: u64,
    /// The number of keys with a TTL.
    pub expires: u64,
    /// The sum of the keys' remaining TTLs, in milliseconds.
    pub ttl_sum: u64,
}

impl KeyspaceCounts {
    /// Returns the counts of one store.
    pub fn of(store: &Store, db: Db) -> KeyspaceCounts {
        let expires = store.volatile_len(db) as u64;
        let ttl_sum = store.average_ttl(db).saturating_mul(expires);
        KeyspaceCounts { keys: store.len(db) as u64, expires, ttl_sum, expiring_hashes: store.expiring_len(db) as u64 }
    }

    /// Adds another core's counts.
    pub fn merge(&mut self, other: KeyspaceCounts) {
        self.keys += other.keys;
        self.expiring_hashes += other.expiring_hashes;
        self.expires += other.expires;
        self.ttl_sum = self.ttl_sum.saturating_add(other.ttl_sum);
    }

    /// Appends the INFO line for `db`, unless the database is empty.
    pub fn info(&self, db: Db, text: &mut String) {
        if self.keys > 0 {
            let average = self.ttl_sum.checked_div(self.expires).unwrap_or(0);
            text.push_str(&format!("db{db}:keys={},expires={},avg_ttl={average}", self.keys, self.expires));
            // Valkey and Redis use different field names for the number of hashes with field TTLs, so report both. Omit both
            // fields if the number is 0, so that the line matches Redis 7.0.
            if self.expiring_hashes > 0 {
                text.push_str(&format!(",keys_with_volatile_items={0},subexpiry={0}", self.expiring_hashes));
            }
            text.push_str("\r\n");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::string;
    use crate::testing::{Bench, run};
    use coreslot_base::limits::SLOTS;

    fn split_args(line: &str) -> Vec<&[u8]> {
        line.split_whitespace().map(str::as_bytes).collect()
    }

    /// Creates a core with the keys `a:0` to `a:99` and the expired key `dead`.
    fn bench() -> Bench {
        let mut bench = Bench::new(&[string::HANDLERS]);
        (0..100).for_each(|number| _ = run(&mut bench, &format!("SET a:{number} {number}")));
        run(&mut bench, "SET dead 1 PX 1");
        bench.now += 2;
        bench
    }

    fn texts(batch: &KeyBatch) -> Vec<String> {
        let bulks = std::str::from_utf8(&batch.bulks).unwrap();
        bulks.split("\r\n").skip(1).step_by(2).map(str::to_string).collect()
    }

    #[test]
    fn keys_returns_unexpired_matches() {
        let bench = bench();
        let listed = |pattern: &str| keys(bench.stores.home(), Db(0), pattern.as_bytes(), bench.now);
        assert_eq!(listed("*").len(), 100);
        let mut some = texts(&listed("a:[12]?"));
        some.sort();
        assert_eq!((some.len(), &*some[0], &*some[19]), (20, "a:10", "a:29"));
        assert!(listed("dead").is_empty());
    }

    #[test]
    fn scan_with_unmatched_type_is_empty() {
        let mut bench = bench();
        for name in ["list", "foo", ""] {
            let options = ScanOptions { pattern: None, count: 1000, type_filter: Some(name.as_bytes()) };
            let (next, batch) = scan(bench.stores.home_mut(), Db(0), (0, SLOTS), &options, bench.now);
            assert_eq!((next, batch.len()), (0, 0), "{name}");
        }
    }

    #[test]
    fn scan_deletes_expired_keys_except_on_replica() {
        let (mut bench, later) = (bench(), u64::MAX);
        let options = ScanOptions { pattern: None, count: 1000, type_filter: None };
        for (keep, left) in [(true, 101), (false, 100)] {
            let store = bench.stores.home_mut();
            store.policy.keep_expired = keep;
            let (_, batch) = scan(store, Db(0), (0, SLOTS), &options, later);
            assert_eq!((batch.len(), store.len(Db(0))), (100, left), "{keep}");
        }
    }

    #[test]
    fn keyspace_counts_and_random_key() {
        let mut bench = bench();
        let counts = KeyspaceCounts::of(bench.stores.home(), Db(0));
        assert_eq!((counts.keys, counts.expires), (101, 1));
        let (keys, key) = random_key(bench.stores.home_mut(), Db(0), bench.now).unwrap();
        assert!(keys >= 100 && key.starts_with(b"a:"));
        assert_eq!(random_key(bench.stores.home_mut(), Db(1), bench.now), None);
    }

    #[test]
    fn cursor_parses_like_strtoul() {
        let read = |text: &str| parse_cursor(text.as_bytes()).ok();
        assert_eq!((read("0"), read("007"), read("+5"), read("")), (Some(0), Some(7), Some(5), Some(0)));
        assert_eq!((read("18446744073709551615"), read("-1")), (Some(u64::MAX), Some(u64::MAX)));
        for text in ["x", " 1", "1 ", "-", "+", "--1", "18446744073709551616"] {
            assert_eq!(parse_cursor(text.as_bytes()), Err(Error::new("ERR invalid cursor")), "{text:?}");
        }
    }

    #[test]
    fn scan_option_parsing() {
        let default = ScanOptions { pattern: None, count: 10, type_filter: None };
        assert_eq!(ScanOptions::parse(&[]), Ok(default));
        let options = split_args("match a* COUNT 5 Type hash count 7");
        let expected = ScanOptions { pattern: Some(b"a*"), count: 7, type_filter: Some(b"hash") };
        assert_eq!(ScanOptions::parse(&options), Ok(expected));
        let huge = split_args("COUNT 9223372036854775807");
        assert_eq!(ScanOptions::parse(&huge), Ok(ScanOptions { count: MAX_SCAN_COUNT, ..default }));
    }

    #[test]
    fn rejects_invalid_scan_options() {
        let refused = |line| ScanOptions::parse(&split_args(line)).unwrap_err();
        for line in ["COUNT 0", "COUNT -5", "MATCH", "COUNT", "foo", "foo 1", "MATCH a TYPE"] {
            assert_eq!(refused(line), Error::Syntax, "{line}");
        }
        for line in ["COUNT x", "COUNT 1.0", "COUNT 9223372036854775808", "COUNT x foo"] {
            assert_eq!(refused(line), Error::NotAnInteger, "{line}");
        }
    }

    #[test]
    fn flush_mode_defaults_to_config() {
        let mut settings = Settings::default();
        let parse = |line, settings: &Settings| FlushMode::parse(&split_args(line), settings);
        assert_eq!(parse("", &settings), Ok(FlushMode::Sync));
        assert_eq!(parse("async", &settings), Ok(FlushMode::Async));
        settings.lazyfree_user_flush = true;
        assert_eq!(parse("", &settings), Ok(FlushMode::Async));
        assert_eq!(parse("Sync", &settings), Ok(FlushMode::Sync));
        assert_eq!(parse("foo", &settings), Err(Error::Syntax));
        assert_eq!(parse("sync async", &settings), Err(Error::Syntax));
    }

    #[test]
    fn swapdb_argument_errors() {
        let settings = Settings::default();
        let parse = |first: &str, second: &str| parse_swapdb(first.as_bytes(), second.as_bytes(), &settings);
        assert_eq!(parse("0", "15"), Ok((Db(0), Db(15))));
        assert_eq!(parse("x", "y"), Err(Error::new("ERR invalid first DB index")));
        assert_eq!(parse("99", "4294967296"), Err(Error::new("ERR invalid second DB index")));
        assert_eq!(parse("0", "16"), Err(Error::NoSuchDatabase));
        assert_eq!(parse("-1", "0"), Err(Error::NoSuchDatabase));
        let cluster = Settings { cluster_enabled: true, ..settings.clone() };
        assert_eq!(parse_swapdb(b"0", b"1", &cluster), Err(Error::new("ERR SWAPDB is not allowed in cluster mode")));
    }

    #[test]
    fn random_key_is_uniform_across_cores() {
        let candidates = || [(1, Box::from(&b"a"[..])), (0, Box::from(&b"none"[..])), (2, Box::from(&b"b"[..]))];
        let chosen: Vec<_> = (0..6).map(|random| choose_random(candidates(), random).unwrap()[0]).collect();
        assert_eq!(chosen, b"abbabb");
        assert_eq!(choose_random([], 5), None);
    }

    #[test]
    fn batches_merge_into_one_array() {
        let (mut first, mut second) = (KeyBatch::default(), KeyBatch::default());
        first.push(b"a");
        second.push(b"\r\n");
        first.append(&second);
        let mut out = Vec::new();
        first.write(&mut Reply::new(&mut out, Proto::Resp3));
        assert_eq!(out, b"*2\r\n$1\r\na\r\n$2\r\n\r\n\r\n");
    }

    #[test]
    fn keyspace_info_merges_cores() {
        let mut counts = KeyspaceCounts { keys: 3, expires: 1, ttl_sum: 100, expiring_hashes: 0 };
        counts.merge(KeyspaceCounts { keys: 4, expires: 3, ttl_sum: 700, expiring_hashes: 0 });
        let mut text = String::new();
        counts.info(Db(2), &mut text);
        KeyspaceCounts::default().info(Db(3), &mut text);
        assert_eq!(text, "db2:keys=7,expires=4,avg_ttl=200\r\n");
    }
}
