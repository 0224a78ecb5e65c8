//! Prefetches the keys of a multi-key command in batches, so that their cache misses overlap.

use crate::exec::Exec;
use bumpalo::Bump;
use coreslot_base::ids::Db;
use coreslot_storage::key::Key;

/// The number of keys per batch: roughly the number of outstanding cache misses that a CPU core supports.
pub(crate) const BATCH: usize = 16;

/// Hashes a batch of keys and prefetches the memory that their lookups will read.
pub(crate) fn prefetch_keys<'k, 't: 'k>(
    exec: &mut Exec<'t>,
    batch: impl ExactSizeIterator<Item = &'k [u8]>,
) -> &'k [Key<'k>] {
    let (scratch, db): (&'k Bump, Db) = (exec.scratch, exec.db);
    let keys = scratch.alloc_slice_fill_iter(batch.map(|bytes| exec.key(bytes)));
    if keys.len() > 1 {
        exec.stores.prefetch(db, keys);
    }
    keys
}
