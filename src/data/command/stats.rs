//! Command and error statistics: INFO commandstats, latencystats, errorstats and LATENCY HISTOGRAM.
//!
//! Each core has its own non-atomic counters, which are merged on request. The command counters are indexed by the command's ID
//! in the command table. Subcommands have their own IDs.

use super::histogram::Histogram;
use coreslot_base::escape;
use coreslot_resp::Reply;
use std::collections::BTreeMap;
use std::fmt::Write;

/// The call counters and latency histograms of all commands.
#[derive(Clone, Debug)]
pub struct CommandStats {
    /// One row per command ID. A row is allocated on first use, because most commands are never called and each request for
    /// statistics copies all allocated rows.
    rows: Box<[Option<Box<Row>>]>,
}

/// Has its own cache line: it is allocated at run time, when the allocator may reuse a block next to those of another core.
#[derive(Clone, Debug, Default)]
#[repr(align(64))]
struct Row {
    calls: u64,
    nanoseconds: u64,
    rejected: u64,
    failed: u64,
    times: Option<Box<Histogram>>,
}

impl CommandStats {
    /// Creates empty statistics for command IDs less than `commands`.
    pub fn new(commands: u16) -> CommandStats {
        CommandStats { rows: vec![None; usize::from(commands)].into_boxed_slice() }
    }

    fn row(&mut self, id: u16) -> &mut Row {
        self.rows[usize::from(id)].get_or_insert_default()
    }

    /// Records `calls` executions of command `id` that took `nanoseconds` each. If `track` (`latency-tracking`) is set, also adds
    /// them to the latency histogram.
    #[inline(always)]
    pub fn called(&mut self, id: u16, calls: u64, nanoseconds: u64, failed: bool, track: bool) {
        let row = self.row(id);
        row.calls += calls;
        row.nanoseconds += calls * nanoseconds;
        row.failed += if failed { calls } else { 0 };
        if track {
            row.times.get_or_insert_default().record(calls, nanoseconds);
        }
    }

    /// Records the failure of a call that is already counted.
    pub fn failed(&mut self, id: u16) {
        self.row(id).failed += 1;
    }

    /// Counts a command that was refused before it ran.
    pub fn rejected(&mut self, id: u16) {
        self.row(id).rejected += 1;
    }

    /// Adds another core's counts.
    pub fn merge(&mut self, other: &CommandStats) {
        for (id, theirs) in other.rows_with_ids() {
            let mine = self.row(id);
            mine.calls += theirs.calls;
            mine.nanoseconds += theirs.nanoseconds;
            mine.rejected += theirs.rejected;
            mine.failed += theirs.failed;
            if let Some(times) = &theirs.times {
                mine.times.get_or_insert_default().merge(times);
            }
        }
    }

    /// Clears all counters, for CONFIG RESETSTAT.
    pub fn reset(&mut self) {
        self.rows.fill(None);
    }

    /// Appends INFO's commandstats lines. `name` maps a command ID to its full name, such as `config|get`.
    pub fn info<'n>(&self, name: impl Fn(u16) -> &'n str, text: &mut String) {
        for (id, row) in self.rows_with_ids() {
            if row.calls + row.rejected + row.failed > 0 {
                let usec = row.nanoseconds / 1000;
                let per_call = if row.calls == 0 { 0.0 } else { row.nanoseconds as f64 / 1000.0 / row.calls as f64 };
                let Row { calls, rejected, failed, .. } = row;
                let name = name(id);
                append(text, format_args!("cmdstat_{name}:calls={calls},usec={usec},usec_per_call={per_call:.2}"));
                append(text, format_args!(",rejected_calls={rejected},failed_calls={failed}\r\n"));
            }
        }
    }

    /// Appends INFO's latencystats lines for the given `percentiles` (`latency-tracking-info-percentiles`).
    pub fn info_latency<'n>(&self, percentiles: &[f64], name: impl Fn(u16) -> &'n str, text: &mut String) {
        // Formatting a float takes longer than finding a percentile, so format each label once and the times as integers.
        let labels = Vec::from_iter(percentiles.iter().map(|percent| format!("p{percent}=")));
        for (id, times) in self.rows_with_ids().filter_map(|(id, row)| Some((id, row.times.as_deref()?))) {
            text.extend(["latency_percentiles_usec_", name(id), ":"]);
            for (index, (label, percent)) in labels.iter().zip(percentiles).enumerate() {
                let nanoseconds = times.percentile(*percent);
                text.extend([if index > 0 { "," } else { "" }, label]);
                append(text, format_args!("{}.{:03}", nanoseconds / 1000, nanoseconds % 1000));
            }
            text.push_str("\r\n");
        }
    }

    /// Writes the LATENCY HISTOGRAM reply for `ids`, or for all commands if `None`. Omits commands without samples.
    pub fn histograms<'n>(&self, ids: Option<&[u16]>, name: impl Fn(u16) -> &'n str, reply: &mut Reply<'_>) {
        let counted = self.rows_with_ids().filter_map(|(id, row)| Some((id, row.times.as_deref()?)));
        let wanted: Vec<_> = counted.filter(|(id, _)| ids.is_none_or(|ids| ids.contains(id))).collect();
        reply.map(wanted.len());
        for (id, times) in wanted {
            reply.bulk(name(id).as_bytes());
            reply.map(2);
            reply.bulk(b"calls");
            reply.int(times.count() as i64);
            reply.bulk(b"histogram_usec");
            let pairs = times.distribution();
            reply.map(pairs.len());
            for (microseconds, calls) in pairs {
                reply.int(microseconds as i64);
                reply.int(calls as i64);
            }
        }
    }

    fn rows_with_ids(&self) -> impl Iterator<Item = (u16, &Row)> {
        (0..).zip(&self.rows).filter_map(|(id, row)| Some((id, row.as_deref()?)))
    }
}

/// The number of error replies per error code.
#[derive(Clone, Debug, Default)]
pub struct ErrorStats {
    by_code: BTreeMap<Box<[u8]>, u64>,
    total: u64,
}

impl ErrorStats {
    /// The maximum number of distinct error codes tracked. A limit is needed because scripts can return arbitrary codes.
    pub const MAX_CODES: usize = 128;

    /// Counts an error reply. `line` is the reply without its leading `-`.
    pub fn replied(&mut self, line: &[u8]) {
        self.add(code(line), 1);
    }

    /// Adds another core's counts.
    pub fn merge(&mut self, other: &ErrorStats) {
        other.by_code.iter().for_each(|(code, count)| self.add(code, *count));
    }

    /// Clears all counters, for CONFIG RESETSTAT.
    pub fn reset(&mut self) {
        *self = ErrorStats::default();
    }

    /// Returns the total number of error replies, for `total_error_replies` in INFO.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Appends INFO's errorstats lines.
    pub fn info(&self, text: &mut String) {
        for (code, count) in &self.by_code {
            let code = code.iter().map(|byte| if b"#:\n\r".contains(byte) { b'_' } else { *byte }).collect::<Vec<_>>();
            let code = escape::line(&code);
            append(text, format_args!("errorstat_{code}:count={count}\r\n"));
        }
    }

    fn add(&mut self, code: &[u8], count: u64) {
        self.total += count;
        if let Some(known) = self.by_code.get_mut(code) {
            *known += count;
            return;
        }
        // Always track ERR, the most common code, even if codes invented by scripts have filled the table.
        let has_room = self.by_code.len() - usize::from(self.by_code.contains_key(&b"ERR"[..])) < Self::MAX_CODES
            || code == b"ERR";
        let code = if has_room { code } else { b"ERRORSTATS_OVERFLOW" };
        *self.by_code.entry(code.into()).or_default() += count;
    }
}

/// Returns the code of an error line: its first word, or `ERR` if that word is too long or is the whole line.
fn code(line: &[u8]) -> &[u8] {
    const MAX_CODE_LEN: usize = 30; // Redis searches 32 bytes, which include the leading `-` and the space.
    match memchr::memchr3(b' ', b'\r', b'\n', line.strip_suffix(b"\r\n").unwrap_or(line)) {
        Some(end @ ..=MAX_CODE_LEN) => &line[..end],
        _ => b"ERR",
    }
}

fn append(text: &mut String, line: std::fmt::Arguments<'_>) {
    // Writing to a String cannot fail.
    let _ = text.write_fmt(line);
}

#[cfg(test)]
mod tests {
    use super::*;
    use coreslot_resp::Proto;

    const NAMES: [&str; 3] = ["get", "set", "config|get"];

    fn name(id: u16) -> &'static str {
        NAMES[usize::from(id)]
    }

    fn counted() -> CommandStats {
        let (mut one, mut other) = (CommandStats::new(3), CommandStats::new(3));
        one.called(0, 1, 3_000, false, true);
        one.called(0, 1, 3_000, true, true);
        other.called(0, 1, 11_000, false, true);
        other.rejected(2);
        one.merge(&other);
        one
    }

    #[test]
    fn commandstats_merges_cores() {
        let mut text = String::new();
        counted().info(name, &mut text);
        let expected = "cmdstat_get:calls=3,usec=17,usec_per_call=5.67,rejected_calls=0,failed_calls=1\r\n\
                        cmdstat_config|get:calls=0,usec=0,usec_per_call=0.00,rejected_calls=1,failed_calls=0\r\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn latencystats_matches_redis() {
        let mut text = String::new();
        counted().info_latency(&[50.0, 99.0, 99.9], name, &mut text);
        assert_eq!(text, "latency_percentiles_usec_get:p50=3.007,p99=11.007,p99.9=11.007\r\n");
    }

    #[test]
    fn latency_histogram_is_a_map_in_both_protocols() {
        let reply = |proto, ids| {
            let mut out = Vec::new();
            counted().histograms(ids, name, &mut Reply::new(&mut out, proto));
            String::from_utf8(out).unwrap().replace("\r\n", " ")
        };
        let expected = "*2 $3 get *4 $5 calls :3 $14 histogram_usec *4 :4 :2 :16 :3 ";
        assert_eq!(reply(Proto::Resp2, None), expected);
        assert_eq!(reply(Proto::Resp3, Some(&[0, 1])), expected.replace("*2", "%1").replace("*4", "%2"));
        assert_eq!(reply(Proto::Resp3, Some(&[2])), "%0 ");
    }

    #[test]
    fn resetstat_clears_counters() {
        let mut stats = counted();
        stats.reset();
        let mut text = String::new();
        stats.info(name, &mut text);
        stats.info_latency(&[50.0], name, &mut text);
        assert_eq!(text, "");
    }

    #[test]
    fn errors_are_counted_by_their_first_word() {
        let (mut one, mut other) = (ErrorStats::default(), ErrorStats::default());
        one.replied(b"WRONGTYPE Operation against");
        other.replied(b"ERR syntax error");
        other.replied(b"nospace");
        other.replied(b"a:b#c text");
        one.merge(&other);
        let mut text = String::new();
        one.info(&mut text);
        assert_eq!(text, "errorstat_ERR:count=2\r\nerrorstat_WRONGTYPE:count=1\r\nerrorstat_a_b_c:count=1\r\n");
        assert_eq!(one.total(), 4);
    }

    #[test]
    fn error_codes_are_bounded() {
        let mut stats = ErrorStats::default();
        (0..1000).for_each(|number| stats.replied(format!("CODE{number} text").as_bytes()));
        assert_eq!(stats.by_code.len(), ErrorStats::MAX_CODES + 1);
        assert_eq!(stats.total(), 1000);
    }
}
