//! TYPE and OBJECT: inspect a key's type, encoding and access statistics, without updating its access clock.

use super::{inspect, read_no_touch};
use crate::exec::Exec;
use crate::help;
use coreslot_base::number::parse_i64;
use coreslot_contract::settings::EvictionPolicy;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::store::Handle;

/// `TYPE key`
pub fn type_name(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let name = read_no_touch(exec, &key).map_or("none", |handle| exec.store(key.slot).kind(handle).name());
    exec.reply.simple(name);
    Ok(())
}

/// `OBJECT ENCODING key`
pub fn encoding(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let Some((key, handle)) = object(exec, args) else { return Ok(()) };
    let name = exec.store(key.slot).encoding(handle);
    exec.reply.bulk(name.as_bytes());
    Ok(())
}

/// `OBJECT FREQ key`
pub fn freq(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let Some((key, handle)) = object(exec, args) else { return Ok(()) };
    if !is_lfu(exec.settings.maxmemory_policy) {
        return Err(Error::new(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when \
             switching between policies at runtime LRU and LFU data will take some time to adjust.",
        ));
    }
    let now = exec.now;
    let frequency = exec.store(key.slot).frequency(handle, now);
    exec.reply.int(i64::from(frequency));
    Ok(())
}

/// `OBJECT IDLETIME key`
pub fn idletime(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let Some((key, handle)) = object(exec, args) else { return Ok(()) };
    if is_lfu(exec.settings.maxmemory_policy) {
        return Err(Error::new(
            "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching \
             between policies at runtime LRU and LFU data will take some time to adjust.",
        ));
    }
    let now = exec.now;
    let seconds = exec.store(key.slot).idle_seconds(handle, now);
    exec.reply.int(seconds as i64);
    Ok(())
}

/// `OBJECT REFCOUNT key`. Values are not shared between keys, but for compatibility, small integers report the same count
/// as Redis's shared integers.
pub fn refcount(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    const SHARED_INTEGERS: std::ops::Range<i64> = 0..10_000;
    const SHARED: i64 = i32::MAX as i64;
    let Some((key, handle)) = object(exec, args) else { return Ok(()) };
    let may_share = exec.settings.maxmemory == 0 || !needs_own_clock(exec.settings.maxmemory_policy);
    let store = exec.store(key.slot);
    let integer = if store.encoding(handle) == "int" { store.string(handle).and_then(parse_i64) } else { None };
    let shared = may_share && integer.is_some_and(|value| SHARED_INTEGERS.contains(&value));
    exec.reply.int(if shared { SHARED } else { 1 });
    Ok(())
}

/// `OBJECT HELP`
pub fn help(exec: &mut Exec<'_>, _args: &[&[u8]]) -> Result<(), Error> {
    help::write(&mut exec.reply, "OBJECT", HELP);
    Ok(())
}

const HELP: &[&str] = &[
    "ENCODING <key>",
    "    Return the kind of internal representation used in order to store the value",
    "    associated with a <key>.",
    "FREQ <key>",
    "    Return the access frequency index of the <key>. The returned integer is",
    "    proportional to the logarithm of the recent access frequency of the key.",
    "IDLETIME <key>",
    "    Return the idle time of the <key>, that is the approximated number of",
    "    seconds elapsed since the last access to the key.",
    "REFCOUNT <key>",
    "    Return the number of references of the value associated with the specified",
    "    <key>.",
];

/// Looks up the key of an OBJECT subcommand. If the key is missing, replies with null and returns `None`.
fn object<'a>(exec: &mut Exec<'_>, args: &[&'a [u8]]) -> Option<(Key<'a>, Handle)> {
    let key = exec.key(args[2]);
    let found = inspect(exec, &key);
    if found.is_none() {
        exec.reply.null();
    }
    found.map(|handle| (key, handle))
}

/// Returns whether the policy tracks access frequency (LFU) rather than the last access time (LRU).
fn is_lfu(policy: EvictionPolicy) -> bool {
    matches!(policy, EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu)
}

/// Returns whether the policy needs an access clock per value, in which case Redis does not share integers between keys.
fn needs_own_clock(policy: EvictionPolicy) -> bool {
    is_lfu(policy) || matches!(policy, EvictionPolicy::AllKeysLru | EvictionPolicy::VolatileLru)
}
