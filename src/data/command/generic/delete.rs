//! DEL, UNLINK, EXISTS and TOUCH. Each replies with the number of given keys that existed.

use super::{read, read_no_touch};
use crate::exec::Exec;
use crate::key_batch::{BATCH, prefetch_keys};
use coreslot_base::notify::Class;
use coreslot_resp::Error;
use coreslot_storage::key::Key;

/// `DEL key [key ...]`
pub fn del(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let removed = count(exec, &args[1..], remove);
    exec.changed(removed);
    Ok(())
}

/// `UNLINK key [key ...]`: identical to DEL, because DEL also frees large values in the background.
pub fn unlink(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    del(exec, args)
}

/// `EXISTS key [key ...]`: a key named twice counts twice.
pub fn exists(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    count(exec, &args[1..], |exec, key| read_no_touch(exec, key).is_some());
    Ok(())
}

/// `TOUCH key [key ...]`
pub fn touch(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    count(exec, &args[1..], |exec, key| read(exec, key).is_some());
    Ok(())
}

/// Replies with the number of `keys` for which `hit` returns true, and returns that number.
fn count(exec: &mut Exec<'_>, keys: &[&[u8]], hit: impl Fn(&mut Exec<'_>, &Key<'_>) -> bool) -> u64 {
    let mut hits = 0;
    if let [name] = keys {
        hits = usize::from(hit(exec, &exec.key(name)));
    } else {
        for batch in keys.chunks(BATCH) {
            hits += prefetch_keys(exec, batch.iter().copied()).iter().filter(|key| hit(exec, key)).count();
        }
    }
    exec.reply.int(hits as i64);
    hits as u64
}

fn remove(exec: &mut Exec<'_>, key: &Key<'_>) -> bool {
    let (db, now) = (exec.db, exec.now);
    let removed = exec.store(key.slot).remove(db, key, now);
    if removed {
        exec.notify(Class::GENERIC, "del", key);
    }
    removed
}
