//! The definition of the string type.

use super::Object;
use super::decode::{Built, Decoder, packed};
use super::definition::{Pieces, ValueType};
use crate::codec::batch::Batch;
use crate::codec::encode::put_string;
use crate::codec::version::Version;
use crate::codec::{Style, kind};
use coreslot_base::digest::{Digest, mix};
use coreslot_base::heap::shared_bytes;
use coreslot_base::limits::FREED_AT_ONCE;
use std::sync::Arc;

impl ValueType for [u8] {
    /// Only long strings have this form. Short ones are stored in their entry.
    type Owned = Arc<Vec<u8>>;
    type Stored = Option<Arc<Vec<u8>>>;

    const NAME: &str = "string";
    const REDIS_TYPE: u32 = 0;

    fn encoding(&self) -> &'static str {
        "raw"
    }

    fn size(&self) -> usize {
        0
    }

    fn owned_size(&self, string: &Arc<Vec<u8>>) -> usize {
        shared_bytes(string)
    }

    fn free_some(string: &mut Arc<Vec<u8>>, _: usize) -> bool {
        // If the string is shared, for example with a snapshot, its last owner frees it.
        let Some(bytes) = Arc::get_mut(string) else { return false };
        // Shrinking a vector this large releases pages in place, without a copy.
        let kept = bytes.capacity().saturating_sub(FREED_AT_ONCE);
        bytes.truncate(kept);
        bytes.shrink_to(kept);
        kept > FREED_AT_ONCE
    }

    fn add_to_digest(&self, digest: &mut Digest) {
        mix(digest, self);
    }

    fn rdb_type(&self, _: Style) -> (u8, Version) {
        (kind::STRING, Version::REDIS_7_0)
    }

    fn put_rdb(&self, out: &mut Vec<u8>, style: Style) {
        put_string(out, self, style.compressed);
    }

    fn put_commands(&self, batch: &mut Batch<'_>) {
        batch.command(&[b"SET", batch.key(), self]);
    }

    /// Returns `None`: a snapshot shares a long string directly, and saves only the ranges that are overwritten.
    fn freeze(&self) -> Option<Box<dyn Pieces>> {
        None
    }

    fn decoder(rdb_type: u8) -> Option<Decoder> {
        (rdb_type == kind::STRING).then(|| packed(|bytes, _| Ok(Built::Value(Object::string(bytes)))))
    }
}
