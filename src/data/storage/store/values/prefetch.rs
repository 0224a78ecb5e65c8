//! Prefetches the values of a pipeline's keys in stages, so that the cache misses overlap.

use crate::key::Key;
use crate::store::Store;
use crate::store::values::object_table::At;
use crate::types::hash::Form;
use crate::types::set::Set;
use crate::types::value::{Kind, Value};
use crate::types::{dict, zset};
use arrayvec::ArrayVec;
use coreslot_base::ids::Db;
use coreslot_base::prefetch::{prefetch, prefetch_lines};

/// The maximum number of values per batch.
const BATCH_SIZE: usize = 32;
/// Cache lines prefetched per listpack.
const LISTPACK_LINES: usize = 4;
/// Cache lines prefetched per packed collection. An edit reads all of it.
const PACKED_LINES: usize = 10;

impl Store {
    /// For each (key, member) pair in `wanted`, prefetches the key's hash, set or sorted set, and the member if one is given. The
    /// keys' entries should already be in the CPU cache.
    pub fn prefetch_collections<'a>(&self, db: Db, wanted: impl Iterator<Item = (&'a Key<'a>, Option<&'a [u8]>)>) {
        let (mut found, mut count) = ([(At { kind: Kind::String, number: 0 }, None); BATCH_SIZE], 0);
        for (key, member) in wanted.take(BATCH_SIZE) {
            let Some((_, cell)) = self.locate(db, key) else { continue };
            if let Some((_, bytes)) = self.contents().packed(cell) {
                prefetch_lines(bytes, PACKED_LINES);
            }
            let Some(at) = self.contents().outside(cell) else { continue };
            match at.kind {
                Kind::Hash => prefetch(self.objects.hashes.get(at.number)),
                Kind::Set => prefetch(self.objects.sets.get(at.number)),
                Kind::Zset => prefetch(self.objects.zsets.get(at.number)),
                _ => continue,
            }
            (found[count], count) = ((at, member), count + 1);
        }
        let probes = found[..count].iter().filter_map(|(at, member)| Probe::begin(self.objects.value(*at), *member));
        let probes: ArrayVec<Probe<'_>, BATCH_SIZE> = probes.collect();
        probes.iter().for_each(|probe| probe.step(false));
        probes.iter().for_each(|probe| probe.step(true));
    }
}

/// A three-stage prefetch of a member of a large collection. Each stage fetches what the next one reads.
enum Probe<'v> {
    Set(dict::Probe<'v, ()>),
    Hash(dict::Probe<'v, dict::Bytes>),
    Zset(zset::Probe<'v>),
}

impl<'v> Probe<'v> {
    /// Runs the first stage. Returns `None` if no further stage is needed, as for a listpack.
    #[inline(always)]
    fn begin(value: Value<'v>, member: Option<&[u8]>) -> Option<Probe<'v>> {
        let listpack = match value {
            Value::Set(Set::Dict(dict)) => return dict.probe(member?).map(Probe::Set),
            Value::Hash(hash) => match hash.form() {
                Form::Dict(dict) => return dict.probe(member?).map(Probe::Hash),
                Form::Listpack(listpack) => listpack,
                Form::Record(record) => record.values(),
                Form::Expiring(_) => return None,
            },
            Value::Zset(zset) => match zset.listpack() {
                Some(listpack) => listpack,
                None => return zset.probe(member?).map(Probe::Zset),
            },
            _ => return None,
        };
        prefetch_lines(listpack.room(), LISTPACK_LINES);
        None
    }

    /// Runs the second stage, or the third if `is_last` is set.
    #[inline(always)]
    fn step(&self, is_last: bool) {
        match self {
            Probe::Set(probe) => probe.step(is_last),
            Probe::Hash(probe) => probe.step(is_last),
            Probe::Zset(probe) if is_last => probe.prefetch_element(),
            Probe::Zset(_) => {}
        }
    }
}
