//! The BY and GET patterns of SORT, in which `*` is replaced by the element. `weight_*` refers to a string key,
//! `object_*->name` to a hash field, and `#` to the element itself.

use crate::collection::missed;
use crate::exec::Exec;
use coreslot_storage::types::hash::Hash;
use coreslot_storage::types::listpack::Entry;

/// Returns the value that `pattern` refers to for `element`.
pub fn look_up(exec: &mut Exec<'_>, pattern: &[u8], element: &[u8]) -> Option<Vec<u8>> {
    if pattern == b"#" {
        return Some(element.to_vec());
    }
    let star = memchr::memchr(b'*', pattern)?;
    let (before, after) = (&pattern[..star], &pattern[star + 1..]);
    let (after, field) = match memchr::memmem::find(after, b"->") {
        Some(arrow) if arrow + 2 < after.len() => (&after[..arrow], Some(&after[arrow + 2..])),
        _ => (after, None),
    };
    let name = [before, element, after].concat();
    let key = exec.key(&name);
    let Some(handle) = exec.find(&key) else {
        missed(exec, &key);
        return None;
    };
    let now = exec.now;
    let store = exec.store(key.slot);
    match field {
        Some(field) => store.collection::<Hash>(handle).ok()?.at(now).get(field).map(Entry::to_vec),
        None => store.string(handle).map(<[u8]>::to_vec),
    }
}
