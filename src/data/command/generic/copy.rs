//! COPY: duplicates a key with its TTL, in the same or another database.

use super::{database, notify_in, read};
use crate::exec::Exec;
use coreslot_base::ids::Db;
use coreslot_base::notify::Class;
use coreslot_resp::Error;
use coreslot_storage::key::Key;

/// `COPY source destination [DB index] [REPLACE]`
pub fn copy(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let Options { target, replace, names_other_db } = Options::parse(exec, &args[3..])?;
    if exec.is_kept_to_one_database() && names_other_db {
        return Err(Error::new("ERR Copying to another database is not allowed in cluster mode"));
    }
    if target == exec.db && args[1] == args[2] {
        return Err(Error::new("ERR source and destination objects are the same"));
    }

    let (from, to) = (exec.key(args[1]), exec.key(args[2]));
    let old = if replace { exec.kind_of(target, &to) } else { None };
    let copied = copy_value(exec, &from, &to, target, replace);
    exec.reply.int(i64::from(copied));
    if copied {
        notify_in(exec, target, Class::NEW, "new", &to);
        notify_in(exec, target, Class::GENERIC, "copy_to", &to);
        exec.notify_replaced(target, &to, old);
        exec.changed(1);
    }
    Ok(())
}

/// Copies the value. Returns false if the source is missing, or if the destination exists and `replace` is false.
fn copy_value(exec: &mut Exec<'_>, from: &Key<'_>, to: &Key<'_>, target: Db, replace: bool) -> bool {
    let now = exec.now;
    let Some(source) = read(exec, from) else { return false };
    let value = exec.store(from.slot).copy_of(source);
    let store = exec.store(to.slot);
    if store.peek(target, to, now).is_some() {
        if !replace {
            return false;
        }
        store.remove(target, to, now);
    }
    store.put(target, to, value, now);
    true
}

struct Options {
    target: Db,
    replace: bool,
    /// Whether any DB option names a database other than 0. Only the last DB option takes effect, but a replica validates all of
    /// them, so all are checked here too.
    names_other_db: bool,
}

impl Options {
    fn parse(exec: &Exec<'_>, args: &[&[u8]]) -> Result<Options, Error> {
        let mut options = Options { target: exec.db, replace: false, names_other_db: false };
        let mut rest = args;
        loop {
            rest = match rest {
                [] => return Ok(options),
                [option, rest @ ..] if option.eq_ignore_ascii_case(b"REPLACE") => {
                    options.replace = true;
                    rest
                }
                [option, index, rest @ ..] if option.eq_ignore_ascii_case(b"DB") => {
                    // If cluster mode allows only one database, skip the range check so that the caller reports its "not allowed
                    // in cluster mode" error instead.
                    let is_single = exec.is_kept_to_one_database();
                    let databases = if is_single { usize::MAX } else { exec.settings.databases };
                    options.target = database(index, databases)?;
                    options.names_other_db |= options.target != Db(0);
                    rest
                }
                _ => return Err(Error::Syntax),
            };
        }
    }
}
