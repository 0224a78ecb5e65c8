//! An auxiliary RDB field for the stream state that Redis 7.0's format cannot hold: the consumers' active times and the duplicate
//! detection state. Other servers ignore the field.
//!
//! In a file the field precedes its key; in a DUMP payload it follows the value. `docs/formats.md` has the layout.

use super::{active_time, has_producers, idempotency, put_active_time};
use crate::codec::encode::put_string;
use crate::codec::input::{Fault, Input};
use crate::codec::{Error, opcode};
use crate::types::stream::Stream;

/// The name of the auxiliary field.
pub const NAME: &[u8] = b"stream-state";

/// Writes the auxiliary field if the stream needs one.
pub fn put(out: &mut Vec<u8>, stream: &Stream, for_valkey: bool) {
    let consumers = || stream.groups.values().flat_map(|group| group.consumers());
    let is_implied =
        || stream.idempotency.is_none() && consumers().all(|consumer| consumer.active == Some(consumer.seen));
    if has_producers(stream, for_valkey) || is_implied() {
        return;
    }
    let mut value = Vec::new();
    consumers().for_each(|consumer| put_active_time(&mut value, consumer));
    if let Some(state) = &stream.idempotency {
        let mut last = None;
        while let Some(name) = idempotency::put_part(&mut value, state, last) {
            last = Some(name);
        }
    }
    out.push(opcode::AUX);
    put_string(out, NAME, false);
    put_string(out, &value, false);
}

/// Applies the auxiliary field if it comes next in a DUMP payload.
pub fn read_trailer(stream: &mut Stream, input: &mut Input<'_>) -> Result<(), Fault> {
    if input.byte().is_ok_and(|byte| byte == opcode::AUX) && input.string().is_ok_and(|name| *name == *NAME) {
        apply(stream, &input.string()?)?;
    }
    Ok(())
}

/// Restores the state in `value`, the content of the auxiliary field, to `stream`.
pub fn apply(stream: &mut Stream, value: &[u8]) -> Result<(), Error> {
    read(stream, &mut Input::new(value)).map_err(|_| Error::Corrupt("Invalid stream-state field"))
}

fn read(stream: &mut Stream, input: &mut Input<'_>) -> Result<(), Fault> {
    let count = stream.groups.values().map(|group| group.consumers().len()).sum();
    let mut times = (0..count).map(|_: usize| active_time(input)).collect::<Result<Vec<_>, _>>()?.into_iter();
    stream.groups.for_each_mut(|_, group| {
        let numbers: Vec<_> = group.consumers().filter_map(|consumer| group.find(&consumer.name)).collect();
        numbers.into_iter().zip(&mut times).for_each(|(number, time)| group.set_active(number, time));
    });
    if !input.is_at_end() {
        let mut builder = idempotency::Builder::new(input)?;
        while stream.idempotency.is_none() {
            stream.idempotency = builder.part(input)?;
        }
    }
    Ok(())
}
