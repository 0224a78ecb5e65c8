//! Writes values as the commands that recreate them, for slot migrations and AOF rewrites. Uses the same commands as Redis.

use crate::codec::batch::{Batch, command};
use crate::types::value::Value;
use coreslot_base::ids::Db;

/// Writes SELECT.
pub fn select(out: &mut Vec<u8>, db: Db) {
    command(out, &[b"SELECT", itoa::Buffer::new().format(db.0).as_bytes()]);
}

/// Writes PEXPIREAT if the key has an expiry time. Call it after writing the value.
pub fn put_expiry(out: &mut Vec<u8>, key: &[u8], time: Option<u64>) {
    if let Some(time) = time {
        command(out, &[b"PEXPIREAT", key, itoa::Buffer::new().format(time).as_bytes()]);
    }
}

/// Writes a whole value.
pub fn put_value(out: &mut Vec<u8>, key: &[u8], value: Value<'_>) {
    let mut batch = Batch::new(out, key, usize::MAX);
    value.put_commands(&mut batch);
    batch.flush();
}
