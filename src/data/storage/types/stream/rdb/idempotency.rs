//! A stream's duplicate detection state, in the layout of Redis 8.6. An IID is the idempotent ID of a producer's message.
//!
//! ```text
//! duration, max size, producer count, (producer, IID count, (IID, entry ID)...)..., IIDs added, duplicates
//! ```

use super::{id, put_id};
use crate::codec::Error;
use crate::codec::encode::{put_length, put_string};
use crate::codec::input::{Fault, Input};
use crate::types::stream::Idempotency;
use coreslot_contract::settings::IdempotencyLimits;

/// Writes the producer that follows `last`, or the header and the first producer if `last` is `None`. Returns the name to pass as
/// `last` next time. If no producer is left, writes the final counters and returns `None`.
pub fn put_part<'s>(out: &mut Vec<u8>, state: &'s Idempotency, last: Option<&[u8]>) -> Option<&'s [u8]> {
    if last.is_none() {
        put_length(out, state.limits().seconds);
        put_length(out, state.limits().max_size);
        put_length(out, state.producer_count() as u64);
    }
    let Some((name, producer)) = state.producer_after(last) else {
        put_length(out, state.added);
        put_length(out, state.duplicates);
        return None;
    };
    put_string(out, name, false);
    put_length(out, producer.count() as u64);
    for (iid, id) in producer.iids() {
        put_string(out, iid, false);
        put_id(out, id);
    }
    Some(name)
}

/// The partly read duplicate detection state of a stream.
pub struct Builder {
    state: Box<Idempotency>,
    producers_left: u64,
    producer: Vec<u8>,
    iids_left: u64,
}

impl Builder {
    /// Reads the header.
    pub fn new(input: &mut Input<'_>) -> Result<Builder, Fault> {
        let (seconds, max_size, max) = (input.length()?, input.length()?, IdempotencyLimits::MAX);
        if !(1..=max.seconds).contains(&seconds) || !(1..=max.max_size).contains(&max_size) {
            return Err(Error::Corrupt("Stream IDMP limits out of range").into());
        }
        let state = Idempotency::new(IdempotencyLimits { seconds, max_size });
        Ok(Builder { state, producers_left: input.length()?, producer: Vec::new(), iids_left: 0 })
    }

    /// Reads the next part. Returns the state once it is complete.
    pub fn part(&mut self, input: &mut Input<'_>) -> Result<Option<Box<Idempotency>>, Fault> {
        if self.iids_left > 0 {
            let (iid, id) = (input.string()?, id(input)?);
            if self.producer.is_empty() || iid.is_empty() {
                return Err(Error::Corrupt("Stream with an empty producer or idempotent ID").into());
            }
            self.state.record(&self.producer, &iid, id);
            self.iids_left -= 1;
        } else if self.producers_left > 0 {
            (self.producer, self.iids_left) = (input.string()?.into_owned(), input.length()?);
            self.producers_left -= 1;
        } else {
            (self.state.added, self.state.duplicates) = (input.length()?, input.length()?);
            return Ok(Some(std::mem::take(&mut self.state)));
        }
        Ok(None)
    }
}
