//! The encoded rows of FT.AGGREGATE or FT.HYBRID, which a cursor hands out in batches.

use crate::aggregate::{Columns, Value};
use crate::search::{check_reply_size, write_results};
use coreslot_resp::{Error, Proto, Reply};

/// The options of `WITHCURSOR`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CursorOptions {
    /// The rows of one read.
    pub count: usize,
    pub max_idle_ms: u64,
}

pub struct Answer {
    proto: Proto,
    is_hybrid: bool,
    bytes: Vec<u8>,
    /// The end of each row.
    ends: Vec<usize>,
    /// The rows that have been written to a reply.
    sent: usize,
    total: u64,
}

impl Answer {
    pub(super) fn of_aggregate(proto: Proto) -> Answer {
        Answer { proto, is_hybrid: false, bytes: Vec::new(), ends: Vec::new(), sent: 0, total: 0 }
    }

    pub(super) fn of_hybrid(proto: Proto) -> Answer {
        Answer { is_hybrid: true, ..Answer::of_aggregate(proto) }
    }

    pub(super) fn push(&mut self, columns: &Columns, row: &[Value]) -> Result<(), Error> {
        let reply = &mut Reply::new(&mut self.bytes, self.proto);
        let is_wrapped = self.proto == Proto::Resp3 && !self.is_hybrid;
        if is_wrapped {
            reply.map(2);
            reply.simple("extra_attributes");
        }
        columns.reply(row, reply);
        if is_wrapped {
            reply.simple("values");
            reply.array(0);
        }
        self.ends.push(self.bytes.len());
        check_reply_size(self.bytes.len())
    }

    /// Sets the number of rows before the last `LIMIT`.
    pub(super) fn set_total(&mut self, total: u64) {
        self.total = total;
    }

    /// Returns the protocol in which the rows are encoded.
    pub fn proto(&self) -> Proto {
        self.proto
    }

    pub fn bytes(&self) -> usize {
        self.bytes.capacity() + self.ends.capacity() * size_of::<usize>()
    }

    /// Returns how many rows have not been sent.
    pub fn rows_left(&self) -> usize {
        self.ends.len() - self.sent
    }

    /// Writes a reply with the next `count` rows. FT.HYBRID also reports the `milliseconds` that it has taken.
    pub fn reply(&mut self, count: usize, milliseconds: f64, reply: &mut Reply<'_>) {
        let count = count.min(self.rows_left());
        let offset = |rows: usize| rows.checked_sub(1).map_or(0, |last| self.ends[last]);
        let rows = &self.bytes[offset(self.sent)..offset(self.sent + count)];
        self.sent += count;
        if !self.is_hybrid {
            return write_results(self.total, (count, rows), 1, reply);
        }
        reply.map(4);
        reply.field("total_results").int(self.total as i64);
        reply.field("results").array(count);
        reply.raw(rows);
        reply.field("warnings").array(0);
        reply.field("execution_time").double(milliseconds);
    }
}
