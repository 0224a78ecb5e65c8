//! DUMP and RESTORE: serialize and deserialize a value.

use super::{peek, read};
use crate::exec::Exec;
use crate::hash::expiry::{self, fields_by_deadline};
use coreslot_base::notify::Class;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::load::leniency;
use coreslot_storage::rdb::write::Style;
use coreslot_storage::rdb::{self, dump};
use coreslot_storage::store::Deadline;
use coreslot_storage::types::EncodingConfig;
use coreslot_storage::types::value::{Object, Value};
use std::sync::Arc;

/// `DUMP key`
pub fn dump(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let Some(handle) = read(exec, &key) else {
        exec.reply.null();
        return Ok(());
    };
    let style = Style::of(exec.settings);
    let payload = dump::dump(exec.store(key.slot).value(handle), style);
    exec.reply.bulk(&payload);
    Ok(())
}

/// `RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`
pub fn restore(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let options = Options::parse(&args[4..])?;
    let (key, payload) = (exec.key(args[1]), args[3]);
    let old = peek(exec, &key).map(|handle| exec.store(key.slot).kind(handle));
    let exists = old.is_some();
    if exists && !options.replace {
        return Err(Error::new("BUSYKEY Target key name already exists."));
    }
    let ttl = parse_i64(args[2]).ok_or_else(|| Error::NotAnInteger)?;
    let ttl = u64::try_from(ttl).map_err(|_| Error::new("ERR Invalid TTL value, must be >= 0"))?;
    let (db, now) = (exec.db, exec.now);
    let deadline = match ttl {
        0 => None,
        at if options.absolute => Some(at),
        // Expiry times must fit in 63 bits wherever they are stored.
        ttl => {
            let at = exec.unix_ms().checked_add(ttl).filter(|at| i64::try_from(*at).is_ok());
            Some(at.ok_or_else(|| Error::InvalidExpire("restore".into()))?)
        }
    };
    let trusted = exec.store(key.slot).policy.trusts_checksums;
    let is_readable = if leniency(exec.settings).any_version { dump::has_valid_checksum } else { dump::is_intact };
    if !is_readable(payload, trusted) {
        return Err(footer_error(payload));
    }
    let encoding = EncodingConfig { limits: &exec.settings.encodings, hasher: exec.hasher };
    let value = dump::restore(payload, encoding).map_err(|problem| value_error(payload, &problem))?;

    if exists {
        exec.store(key.slot).remove(db, &key, now);
    }
    exec.reply.ok();
    if deadline.is_some_and(|at| exec.expires_at_once(at)) {
        if exists {
            exec.replicate_as(&[if exec.settings.lazyfree_server_del { b"UNLINK" } else { b"DEL" }, key.bytes]);
            exec.notify(Class::GENERIC, "del", &key);
            exec.changed(1);
        }
        return Ok(());
    }
    if exec.effects.logged {
        replicate(exec, args, deadline.filter(|_| !options.absolute), value.value());
    }
    let store = exec.store(key.slot);
    let expiry = deadline.map_or(Deadline::Clear, Deadline::At);
    let handle = match value {
        Object::String(bytes) => store.set_string_owned(db, &key, Arc::unwrap_or_clone(bytes), expiry, now),
        object => store.set_object(db, &key, object, expiry, now),
    };
    match (store.clock.is_lfu(), options.frequency, options.idle) {
        (true, Some(frequency), _) => store.set_frequency(handle, frequency, now),
        (false, _, Some(idle)) => store.set_idle_seconds(handle, idle, now),
        _ => {}
    }
    exec.signal_ready(&key);
    exec.notify(Class::NEW, "new", &key);
    exec.notify(Class::GENERIC, "restore", &key);
    exec.notify_replaced(db, &key, old);
    exec.changed(1);
    Ok(())
}

/// Rewrites a RESTORE of `value` for replicas and the AOF. A relative TTL becomes `deadline`, so that replication lag does not extend it.
///
/// A replica may run a server that rejects the payload's version, and would then silently lack the key. Such a payload is replaced by
/// one of Redis 7.0. Redis and Valkey share no format for field TTLs, so those follow as commands.
fn replicate(exec: &mut Exec<'_>, args: &[&[u8]], deadline: Option<u64>, value: Value<'_>) {
    let portable = match value {
        _ if dump::is_portable(args[3]) => None,
        Value::Hash(hash) if let Some(expiring) = hash.expiring() => {
            fields_by_deadline(hash).map(|groups| (Value::Hash(expiring.plain()), groups))
        }
        _ => (!dump::depends_on_server(value)).then(|| (value, Default::default())),
    };
    if portable.is_none() && deadline.is_none() {
        return;
    }
    let payload = portable.as_ref().map(|(value, _)| dump::dump(*value, Style::of(exec.settings)));
    let deadline = deadline.map(|time| time.to_string());
    let mut rewritten = args.to_vec();
    if let Some(payload) = &payload {
        rewritten[3] = payload;
    }
    if let Some(deadline) = &deadline {
        rewritten[2] = deadline.as_bytes();
        rewritten.push(b"ABSTTL");
    }
    exec.replicate_as(&rewritten);
    for (time, fields) in portable.into_iter().flat_map(|(_, groups)| groups) {
        let fields = Vec::from_iter(fields.iter().map(Vec::as_slice));
        expiry::replicate(exec, &[b"HPEXPIREAT", args[1], time.to_string().as_bytes()], &fields);
    }
}

/// Returns the error for a payload with a bad RDB version or checksum. The text must match Redis exactly, because migration tools
/// look for it. If the payload's version is too new, that detail is therefore only logged.
fn footer_error(payload: &[u8]) -> Error {
    if let Some(version) = dump::newer_version(payload) {
        log::warn!("Rejected a RESTORE payload: {}", rdb::Error::Version(version.into()));
    }
    Error::new("ERR DUMP payload version or checksum are wrong")
}

fn value_error(payload: &[u8], problem: &rdb::Error) -> Error {
    let Some(what) = dump::unsupported_type(payload) else {
        log::warn!("Corrupt RESTORE payload: {problem}");
        return Error::new("ERR Bad data format");
    };
    Error::new(format!("ERR Bad data format: the value is {what}, which coreslot does not have; leave this key out"))
}

#[derive(Default)]
struct Options {
    replace: bool,
    absolute: bool,
    idle: Option<u64>,
    frequency: Option<u8>,
}

impl Options {
    fn parse(args: &[&[u8]]) -> Result<Options, Error> {
        let mut options = Options::default();
        let mut rest = args;
        loop {
            rest = match rest {
                [] => return Ok(options),
                [option, rest @ ..] if option.eq_ignore_ascii_case(b"REPLACE") => {
                    options.replace = true;
                    rest
                }
                [option, rest @ ..] if option.eq_ignore_ascii_case(b"ABSTTL") => {
                    options.absolute = true;
                    rest
                }
                [option, idle, rest @ ..]
                    if option.eq_ignore_ascii_case(b"IDLETIME") && options.frequency.is_none() =>
                {
                    let idle = parse_i64(idle).ok_or_else(|| Error::NotAnInteger)?;
                    let idle = u64::try_from(idle);
                    options.idle = Some(idle.map_err(|_| Error::new("ERR Invalid IDLETIME value, must be >= 0"))?);
                    rest
                }
                [option, frequency, rest @ ..] if option.eq_ignore_ascii_case(b"FREQ") && options.idle.is_none() => {
                    let frequency = u8::try_from(parse_i64(frequency).ok_or_else(|| Error::NotAnInteger)?);
                    let refused = |_| Error::new("ERR Invalid FREQ value, must be >= 0 and <= 255");
                    options.frequency = Some(frequency.map_err(refused)?);
                    rest
                }
                _ => return Err(Error::Syntax),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::HANDLERS;
    use crate::string;
    use crate::testing::{Bench, START, run};
    use coreslot_contract::settings::EvictionPolicy;

    const HELLO: &str = r#""\x00\x05hello\n\x00cr\xdfve4 \n""#;

    fn bench() -> Bench {
        Bench::new(&[HANDLERS, string::HANDLERS])
    }

    #[test]
    fn dump_restore_round_trip() {
        let mut bench = bench();
        assert_eq!(run(&mut bench, "DUMP a"), b"$-1\r\n");
        run(&mut bench, "SET a hello");
        assert_eq!(run(&mut bench, "DUMP a"), b"$17\r\n\x00\x05hello\n\x00cr\xdfve4 \n\r\n");
        assert_eq!(run(&mut bench, &format!("RESTORE b 0 {HELLO}")), b"+OK\r\n");
        assert_eq!(bench.events(), ["new:b", "restore:b"]);
        assert_eq!((bench.effects.changed, bench.replicated().len()), (1, 0));
        assert_eq!(run(&mut bench, "GET b"), b"$5\r\nhello\r\n");
    }

    #[test]
    fn existing_key_requires_replace() {
        let mut bench = bench();
        run(&mut bench, "SET a 1");
        let busy = b"-BUSYKEY Target key name already exists.\r\n";
        assert_eq!(run(&mut bench, &format!("RESTORE a 0 {HELLO}")), busy);
        assert_eq!(run(&mut bench, &format!("RESTORE a 0 {HELLO} replace")), b"+OK\r\n");
        assert_eq!(run(&mut bench, "GET a"), b"$5\r\nhello\r\n");
    }

    #[test]
    fn ttl_replicates_as_absolute_time() {
        let mut bench = bench();
        run(&mut bench, &format!("RESTORE a 5000 {HELLO} REPLACE"));
        let replicated_args = bench.effects.rewritten.iter().next().expect("a command").to_vec();
        assert_eq!((replicated_args[2], replicated_args[5]), ((START + 5000).to_string().as_bytes(), &b"ABSTTL"[..]));
        assert_eq!(run(&mut bench, "PTTL a"), b":5000\r\n");
        run(&mut bench, &format!("RESTORE b {} {HELLO} ABSTTL", START + 70));
        assert_eq!(bench.replicated().len(), 0);
        assert_eq!(run(&mut bench, "PTTL b"), b":70\r\n");
        // An expiry time in the past only deletes the existing key.
        assert_eq!(run(&mut bench, &format!("RESTORE a 1 {HELLO} ABSTTL REPLACE")), b"+OK\r\n");
        assert_eq!((bench.events(), bench.replicated()), (vec!["del:a".into()], vec!["DEL a".into()]));
        assert_eq!(run(&mut bench, &format!("RESTORE a 1 {HELLO} ABSTTL")), b"+OK\r\n");
        assert_eq!((bench.effects.changed, run(&mut bench, "EXISTS a")), (0, b":0\r\n".to_vec()));
    }

    #[test]
    fn overflowing_ttl_leaves_key_unchanged() {
        let mut bench = bench();
        run(&mut bench, "SET a 1");
        let max_ttl = i64::MAX as u64 - START;
        let refused = b"-ERR invalid expire time in 'restore' command\r\n";
        for ttl in [max_ttl + 1, i64::MAX as u64] {
            assert_eq!(run(&mut bench, &format!("RESTORE a {ttl} {HELLO} REPLACE")), refused);
            assert_eq!(run(&mut bench, "GET a"), b"$1\r\n1\r\n");
        }
        assert_eq!(run(&mut bench, &format!("RESTORE a {max_ttl} {HELLO} REPLACE")), b"+OK\r\n");
        assert_eq!(run(&mut bench, "PEXPIRETIME a"), format!(":{}\r\n", i64::MAX).as_bytes());
    }

    #[test]
    fn restores_idletime_and_freq() {
        let mut bench = bench();
        run(&mut bench, &format!("RESTORE a 0 {HELLO} IDLETIME 1000"));
        assert_eq!(run(&mut bench, "OBJECT IDLETIME a"), b":1000\r\n");
        bench.settings.maxmemory_policy = EvictionPolicy::AllKeysLfu;
        let settings = bench.settings.clone();
        bench.stores.home_mut().configure(&settings);
        run(&mut bench, &format!("RESTORE b 0 {HELLO} FREQ 100"));
        assert_eq!(run(&mut bench, "OBJECT FREQ b"), b":100\r\n");
    }

    #[test]
    fn error_precedence_matches_redis() {
        let mut bench = bench();
        for (line, refusal) in [
            ("RESTORE a 0 x FREQ 256", "ERR Invalid FREQ value, must be >= 0 and <= 255"),
            ("RESTORE a 0 x IDLETIME -1", "ERR Invalid IDLETIME value, must be >= 0"),
            ("RESTORE a 0 x IDLETIME 1 FREQ 1", "ERR syntax error"),
            ("RESTORE a x x", "ERR value is not an integer or out of range"),
            ("RESTORE a -1 x", "ERR Invalid TTL value, must be >= 0"),
            ("RESTORE a 0 x", "ERR DUMP payload version or checksum are wrong"),
            (r#"RESTORE a 0 "\x00\x05hello\n\x00cr\xdfve4 \x0b""#, "ERR DUMP payload version or checksum are wrong"),
        ] {
            assert_eq!(run(&mut bench, line), format!("-{refusal}\r\n").as_bytes(), "{line}");
        }
    }
}
