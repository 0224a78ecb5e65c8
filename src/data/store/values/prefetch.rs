//! Brings the values of a pipeline's keys nearer, step by step, so that the waits for memory overlap.

use crate::base::ids::Db;
use crate::base::prefetch::{prefetch, prefetch_lines};
use crate::data::key::Key;
use crate::data::store::values::object_table::At;
use crate::data::store::{Handle, Store};
use crate::data::types::hash::Form;
use crate::data::types::set::Set;
use crate::data::types::value::{Kind, Value};

/// Values that are fetched together at most.
const MOST: usize = 32;
/// Cache lines that are fetched of a listpack.
const LINES: usize = 4;

impl Store {
    /// Brings nearer the hashes, sets and sorted sets of these keys, whose entries are near, and where they keep these members.
    pub fn prefetch_collections<'a>(&self, db: Db, wanted: impl Iterator<Item = (&'a Key<'a>, Option<&'a [u8]>)>) {
        let (mut found, mut count) = ([(At { kind: Kind::String, number: 0 }, None); MOST], 0);
        for (key, member) in wanted.take(MOST) {
            let Some(at) = self.locate(db, key).and_then(|(_, handle)| self.outside(Handle(handle))) else { continue };
            match at.kind {
                Kind::Hash => prefetch(self.objects.hashes.get(at.number)),
                Kind::Set => prefetch(self.objects.sets.get(at.number)),
                Kind::Zset => prefetch(self.objects.zsets.get(at.number)),
                _ => continue,
            }
            (found[count], count) = ((at, member), count + 1);
        }
        for is_near in [false, true] {
            found[..count].iter().for_each(|(at, member)| prefetch_member(self.objects.value(*at), *member, is_near));
        }
    }
}

/// Takes the first step to a member, or with `is_near` the second.
#[inline(always)]
fn prefetch_member(value: Value<'_>, member: Option<&[u8]>, is_near: bool) {
    let member = member.into_iter();
    let listpack = match value {
        Value::Set(Set::Dict(dict)) => return member.for_each(|member| dict.prefetch(member, is_near)),
        Value::Hash(hash) => match hash.form() {
            Form::Dict(dict) => return member.for_each(|member| dict.prefetch(member, is_near)),
            Form::Listpack(listpack) => Some(listpack),
            Form::Expiring(_) => None,
        },
        Value::Zset(zset) => {
            member.for_each(|member| zset.prefetch(member, is_near));
            zset.listpack()
        }
        _ => None,
    };
    listpack.filter(|_| !is_near).into_iter().for_each(|listpack| prefetch_lines(listpack.room(), LINES));
}
