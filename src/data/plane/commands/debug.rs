//! DEBUG subcommands for testing and troubleshooting, gated by `enable-debug-command`.

use crate::Plane;
use crate::message::query::Query;
use crate::message::{Notice, ThreadId};
use crate::request::{Done, Flow, Request, SessionHandler, owned};
use crate::shard::Shard;
use coreslot_base::ids::{ClientSlot, Db};
use coreslot_base::number;
use coreslot_base::user_data;
use coreslot_command::debug::{listpack_text, object_line, table_text};
use coreslot_command::{digest, help};
use coreslot_resp::{Error, Proto};
use coreslot_slot::Slot;
use coreslot_storage::store::{Deadline, Store};
use coreslot_storage::types::list;
use std::time::Duration;

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[("debug", debug)];

fn debug(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let [_, subcommand, args @ ..] = request.args else { return Err(Error::Arity("debug".into())) };
    let flag = |arg: &[u8]| number::parse_i64(arg).map(|number| number != 0).ok_or(Error::NotAnInteger);
    let name = subcommand.to_ascii_lowercase();
    match (name.as_slice(), args) {
        (b"sleep", [seconds]) => {
            let seconds = std::str::from_utf8(seconds).ok().and_then(|text| text.parse::<f64>().ok());
            let time = Duration::try_from_secs_f64(seconds.unwrap_or(0.0)).unwrap_or_default();
            // Block the whole node, as in Redis, so that its peers see it as unresponsive. The bus core sleeps, and makes the
            // data cores sleep too.
            plane.ask(at, [ThreadId::BUS], Query::Sleep(time), move |plane, _| plane.ok(at))
        }
        (b"active-cores", [count]) => {
            let count = number::parse_i64(count).and_then(|count| count.try_into().ok()).ok_or(Error::NotAnInteger)?;
            plane.options.common.active.fix(count);
            plane.ok(at)
        }
        (b"set-active-expire", [on]) => {
            flag(on).and_then(|on| plane.update_cores(at, move |plane| plane.cron.keeps_expired = !on))
        }
        (b"pause-cron", [on]) => {
            let on = flag(on)?;
            plane.outbox.notify(ThreadId::BUS, Notice::PauseCron(on));
            plane.update_cores(at, move |plane| plane.cron.paused = on)
        }
        (b"set-disable-deny-scripts", [on]) => {
            flag(on).and_then(|on| plane.update_cores(at, move |plane| plane.scripts.allows_noscript = on))
        }
        (b"replybuffer", [what, value]) => reply_buffer(plane, at, what, value),
        (b"populate", [count, rest @ ..]) if rest.len() <= 2 => populate(plane, at, count, rest),
        (b"object", [key]) => object(plane, at, key),
        (b"digest", []) => digest(plane, at),
        (b"digest-value", keys) => digest_values(plane, at, keys),
        (b"replicate", command) if !command.is_empty() => replicate(plane, at, command),
        (b"reload", _) | (b"loadaof", []) | (b"aof-flush-sleep", [_]) => plane.ask_bus(at, request.args),
        (b"protocol", [kind]) => protocol(plane, at, kind),
        (b"set-skip-checksum-validation", [on]) => {
            let on = flag(on)?;
            set_in_stores(plane, at, request, move |store| store.policy.trusts_checksums = on)
        }
        (b"quicklist-packed-threshold", [size]) => packed_threshold(plane, at, request, size),
        (b"listpack", [key]) => listpack(plane, at, key),
        (b"htstats", [db]) => table_stats(plane, at, db),
        (b"quicklist" | b"htstats-key" | b"stringmatch-len", _) => {
            Err(Error::new("ERR this DEBUG subcommand has no meaning in coreslot"))
        }
        (b"segfault" | b"panic", []) | (b"config-rewrite-force-all", []) | (b"drop-cluster-packet-filter", [_]) => {
            plane.ask_bus(at, request.args)
        }
        (b"clusterlink", [kill, _, _]) if kill.eq_ignore_ascii_case(b"kill") => plane.ask_bus(at, request.args),
        (b"log", [message]) => {
            log::info!("DEBUG LOG: {}", String::from_utf8_lossy(message));
            plane.ok(at)
        }
        (b"error", [message]) => Err(Error::new(String::from_utf8_lossy(message).into_owned())),
        (b"change-repl-id", []) => plane.ask_bus(at, request.args),
        (b"help", []) => plane.respond(at, |reply| help::write(reply, "DEBUG", HELP)),
        _ => Err(Error::new(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try DEBUG HELP.",
            String::from_utf8_lossy(subcommand)
        ))),
    }
}

/// Validates DEBUG REPLYBUFFER, which has no effect. In Redis it tunes the per-client reply buffers, but here all clients of a
/// core share one reply buffer.
fn reply_buffer(plane: &mut Plane, at: ClientSlot, what: &[u8], value: &[u8]) -> Done {
    let arg = |arg: &str| what.eq_ignore_ascii_case(arg.as_bytes());
    let time = || ["never", "reset"].iter().any(|arg| value.eq_ignore_ascii_case(arg.as_bytes()));
    let fits = arg("peak-reset-time") && time() || number::parse_i64(value).is_some();
    if !(arg("peak-reset-time") || arg("resizing")) || !fits {
        return Err(Error::Syntax);
    }
    plane.ok(at)
}

const HELP: &[&str] = &[
    "ACTIVE-CORES <count>",
    "    Fix the number of active cores. With 0, it follows the load.",
    "AOF-FLUSH-SLEEP <microsec>",
    "    Server will sleep before flushing the AOF, this is used for testing.",
    "CLUSTERLINK KILL <to|from|all> <node-id>",
    "    Kills the link based on the direction to/from (both) with the provided node.",
    "CONFIG-REWRITE-FORCE-ALL",
    "    Like CONFIG REWRITE but writes all configuration options, including",
    "    keywords not listed in original configuration file or default values.",
    "CHANGE-REPL-ID",
    "    Change the replication IDs of the instance.",
    "    Dangerous: should be used only for testing the replication subsystem.",
    "DIGEST",
    "    Output a hex signature representing the current DB content.",
    "DIGEST-VALUE <key> [<key> ...]",
    "    Output a hex signature of the values of all the specified keys.",
    "DROP-CLUSTER-PACKET-FILTER <packet-type>",
    "    Drop all packets that match the filtered type. Set to -1 allow all packets.",
    "ERROR <string>",
    "    Return a Redis protocol error with <string> as message.",
    "HTSTATS <dbid>",
    "    Return hash table statistics of the specified database.",
    "LISTPACK <key>",
    "    Show low level info about the listpack encoding of <key>, in the log.",
    "LOADAOF",
    "    Flush the AOF buffers on disk and reload the AOF in memory.",
    "LOG <message>",
    "    Write <message> to the server log.",
    "OBJECT <key>",
    "    Show low level info about <key> and associated value.",
    "PANIC",
    "    Crash the server simulating a panic.",
    "PAUSE-CRON <0|1>",
    "    Stop periodic cron job processing.",
    "POPULATE <count> [<prefix>] [<size>]",
    "    Create <count> string keys named key:<num>.",
    "PROTOCOL <type>",
    "    Reply with a test value of the specified type.",
    "QUICKLIST-PACKED-THRESHOLD <size>",
    "    Sets the threshold for elements to be inserted as plain vs packed nodes",
    "    Default value is 1MB, allows values up to 4GB. Setting to 0 restores to default.",
    "REPLICATE <string>",
    "    Replicates the provided string to replicas, allowing data divergence",
    "REPLYBUFFER PEAK-RESET-TIME <NEVER||RESET|time>",
    "    Sets the time (in milliseconds) to wait between client reply buffer peak resets.",
    "REPLYBUFFER RESIZING <0|1>",
    "    Enable or disable the reply buffer resize cron job",
    "SEGFAULT",
    "    Crash the server with sigsegv.",
    "SET-ACTIVE-EXPIRE <0|1>",
    "    Setting it to 0 disables expiring keys in background.",
    "SET-DISABLE-DENY-SCRIPTS <0|1>",
    "    When set to 1, commands that can't be called from scripts can be.",
    "SET-SKIP-CHECKSUM-VALIDATION <0|1>",
    "    Enables or disables checksum checks for RDB files and RESTORE's payload",
    "SLEEP <seconds>",
    "    Stop the server for <seconds>. Decimals allowed.",
];

/// Runs DEBUG OBJECT on the core that owns the key.
fn object(plane: &mut Plane, at: ClientSlot, key: &[u8]) -> Done {
    let (db, owner, key) = (plane.clients[at].session.db, plane.routes.owners().of(Slot::of_key(key)), key.to_vec());
    let describe =
        move |shard: Shard<'_>| object_line(shard.store, db, &shard.hasher.key(&key), shard.settings, shard.now);
    plane.on_shards(at, [owner.into()], describe, move |plane, mut lines| {
        let line = lines.pop().flatten().ok_or(Error::NoSuchKey)?;
        plane.respond(at, |reply| reply.simple(&line))
    })
}

/// Writes DEBUG LISTPACK output to the server log.
fn listpack(plane: &mut Plane, at: ClientSlot, key: &[u8]) -> Done {
    let (db, owner, key) = (plane.clients[at].session.db, plane.routes.owners().of(Slot::of_key(key)), key.to_vec());
    let describe = move |shard: Shard<'_>| listpack_text(shard.store, db, &shard.hasher.key(&key));
    plane.on_shards(at, [owner.into()], describe, move |plane, mut texts| {
        texts.pop().ok_or(Error::NoSuchKey)??.lines().for_each(|line| log::warn!("{}", user_data::show(line)));
        plane.respond(at, |reply| reply.simple("Listpack structure printed in the log"))
    })
}

/// Handles DEBUG HTSTATS, summed over all cores. A "slot" in the output is a table bucket, and its "chain" is the
/// bucket's entries.
fn table_stats(plane: &mut Plane, at: ClientSlot, db: &[u8]) -> Done {
    let db = number::parse_i64(db).ok_or(Error::NotAnInteger)?;
    let db = Db::named(db, plane.settings.databases).ok_or(Error::new("ERR Out of range database"))?;
    let count = move |shard: Shard<'_>| shard.store.table_lines(db);
    plane.on_shards(at, plane.data_cores(), count, move |plane, counts| {
        let sums = counts.into_iter().reduce(|sums, counts| sums.iter().zip(counts).map(|(a, b)| a + b).collect());
        if let Some([lines @ .., deadlines]) = sums.as_deref() {
            plane.reply(at).verbatim(table_text(lines, *deadlines).as_bytes());
        }
        Ok(Flow::Done)
    })
}

/// Sets the size threshold for storing a list element in a list node of its own.
fn packed_threshold(plane: &mut Plane, at: ClientSlot, request: &Request<'_>, size: &[u8]) -> Done {
    // Source: Redis 7.0 `quicklistisSetPackedThreshold`.
    const MAX_THRESHOLD: u64 = (1 << 32) - (1 << 20);
    let size = number::parse_bytes(size).filter(|size| *size <= MAX_THRESHOLD);
    let large = match size {
        Some(0) => list::LARGE,
        Some(size) => size as usize,
        None => return Err(Error::new("ERR argument must be a memory value bigger than 1 and smaller than 4gb")),
    };
    set_in_stores(plane, at, request, move |store| store.policy.large_element = large)
}

fn set_in_stores(plane: &mut Plane, at: ClientSlot, request: &Request<'_>, set: impl Fn(&mut Store) + 'static) -> Done {
    plane.on_locked_node(at, request, move |plane, _| {
        plane.stores.iter_mut().for_each(|(_, store)| set(store));
        plane.ok(at)
    })
}

fn digest(plane: &mut Plane, at: ClientSlot) -> Done {
    let by_db = |Shard { store, .. }: Shard<'_>| {
        Vec::from_iter(Db::all(store.databases()).map(|db| digest::database(store, db)))
    };
    plane.on_shards(at, plane.data_cores(), by_db, move |plane, shards| {
        let mut sums = vec![None; plane.settings.databases];
        for (db, digest) in shards.into_iter().flat_map(|digests| digests.into_iter().enumerate()) {
            let Some(digest) = digest else { continue };
            let sum = sums[db].get_or_insert(digest::Digest::default());
            sum.iter_mut().zip(digest).for_each(|(byte, other)| *byte ^= other);
        }
        plane.respond(at, |reply| reply.simple(&digest::show(&digest::all(&sums))))
    })
}

fn digest_values(plane: &mut Plane, at: ClientSlot, keys: &[&[u8]]) -> Done {
    let (db, count, keys) = (plane.clients[at].session.db, keys.len(), owned(keys));
    let by_key = move |shard: Shard<'_>| {
        Vec::from_iter(keys.iter().map(|key| {
            let (handle, mut digest) = (shard.store.peek(db, &shard.hasher.key(key), 0)?, digest::Digest::default());
            digest::value(shard.store, handle, &mut digest);
            Some(digest)
        }))
    };
    plane.on_shards(at, plane.data_cores(), by_key, move |plane, shards| {
        plane.reply(at).array(count);
        // Only the core that owns a key returns a digest for it. The digest of a missing key is all zeros.
        let digests = (0..count).map(|key| shards.iter().find_map(|digests| digests[key]).unwrap_or_default());
        plane.respond(at, |reply| digests.for_each(|digest| reply.simple(&digest::show(&digest))))
    })
}

/// Sends a command to the replicas and the AOF without executing it.
fn replicate(plane: &mut Plane, at: ClientSlot, command: &[&[u8]]) -> Done {
    let db = plane.clients[at].session.db;
    plane.replication.log.command_if_on(db, command);
    plane.ok(at)
}

fn protocol(plane: &mut Plane, at: ClientSlot, kind: &[u8]) -> Done {
    let resp3 = plane.proto(at) == Proto::Resp3;
    let mut reply = plane.reply(at);
    match kind.to_ascii_lowercase().as_slice() {
        b"string" => reply.bulk(b"Hello World"),
        b"integer" => reply.int(12345),
        b"double" => reply.raw(if resp3 { b",3.141\r\n" } else { b"$5\r\n3.141\r\n" }),
        b"null" => reply.null(),
        b"array" => {
            reply.array(3);
            (0..3).for_each(|number| reply.int(number));
        }
        b"set" => {
            reply.set(3);
            (0..3).for_each(|number| reply.int(number));
        }
        b"map" => {
            reply.map(3);
            for number in 0..3 {
                reply.int(number);
                reply.bool(number == 1);
            }
        }
        b"attrib" => {
            if resp3 {
                reply.raw(b"|1\r\n");
                reply.field("key-popularity").array(2);
                reply.bulk(b"key:123");
                reply.int(90);
            }
            reply.bulk(b"Some real reply following the attribute");
        }
        b"push" => {
            reply.push(2);
            reply.field("server-cpu-usage").int(42);
        }
        b"verbatim" => reply.verbatim(b"This is a verbatim\nstring"),
        b"true" => reply.bool(true),
        b"false" => reply.bool(false),
        b"bignum" => reply.raw(if resp3 {
            b"(1234567999999999999999999999999999999\r\n"
        } else {
            b"$37\r\n1234567999999999999999999999999999999\r\n"
        }),
        _ => {
            return Err(Error::new(
                "ERR Wrong protocol type name. Please use one of the following: string|integer|double|null|array|set|map|attrib|push|verbatim|true|false",
            ));
        }
    }
    Ok(Flow::Done)
}

/// `DEBUG POPULATE count [prefix] [size]`. Existing keys stay as they are.
fn populate(plane: &mut Plane, at: ClientSlot, count: &[u8], rest: &[&[u8]]) -> Done {
    let parse = |text| number::parse_i64(text).and_then(|n| usize::try_from(n).ok()).ok_or(Error::NotAnInteger);
    let (count, size) = (parse(count)?, rest.get(1).copied().map(parse).transpose()?);
    let (db, prefix) = (plane.clients[at].session.db, rest.first().copied().unwrap_or(b"key").to_vec());
    let fill = move |shard: Shard<'_>| {
        for number in 0..count {
            let bytes = [&prefix, format!(":{number}").as_bytes()].concat();
            let key = shard.hasher.key(&bytes);
            if shard.owns(key.slot) && shard.store.peek(db, &key, shard.now).is_none() {
                let mut value = format!("value:{number}").into_bytes();
                value.resize(size.unwrap_or(value.len()), 0);
                shard.store.set_string(db, &key, &value, Deadline::Clear, shard.now);
            }
        }
    };
    plane.on_shards(at, plane.data_cores(), fill, move |plane, _| plane.ok(at))
}
