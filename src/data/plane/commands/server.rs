//! Node-wide commands, such as DBSIZE, KEYS, SCAN, FLUSHALL, INFO, CONFIG, CLUSTER and SHUTDOWN. They query every data
//! core, or the bus core, and wait for the results.

use crate::Plane;
use crate::catalogue::Edit;
use crate::catalogue::stamps::Change;
use crate::client::SCRIPT_CLIENT;
use crate::client::session::Session;
use crate::commands::discovery::{describe_cluster, info};
use crate::discovery::Topic;
use crate::message::query::{Query, StatsQuery};
use crate::message::{Notice, ThreadId};
use crate::request::{Done, Flow, Request, SessionHandler};
use crate::shard::{Shard, key_count};
use coreslot_base::ids::{ClientRef, ClientSlot, Db};
use coreslot_base::number;
use coreslot_command::keyspace::{self, FlushMode, KeyBatch};
use coreslot_command::{help, modules};
use coreslot_contract::topology::Topology;
use coreslot_resp::Error;
use coreslot_slot::Slot;
use rand_xoshiro::rand_core::Rng;

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[
    ("dbsize", dbsize),
    ("keys", keys),
    ("scan", super::scan::scan),
    ("randomkey", randomkey),
    ("flushall", |plane, at, request| flush(plane, at, request, None)),
    ("flushdb", |plane, at, request| flush(plane, at, request, Some(plane.clients[at].session.db))),
    ("swapdb", swapdb),
    ("info", info),
    ("config|resetstat", |plane, at, _| {
        plane.ask(at, plane.all_threads(), Query::Stats(StatsQuery::ResetStats), move |plane, _| plane.ok(at))
    }),
    ("shutdown", to_bus),
    ("save", to_bus),
    ("bgsave", to_bus),
    ("bgrewriteaof", to_bus),
    ("lastsave", to_bus),
    ("cluster|countkeysinslot", count_keys_in_slot),
    ("cluster|getkeysinslot", get_keys_in_slot),
    ("cluster|keyslot", keyslot),
    ("cluster|myid", my_id),
    ("cluster|slots", |plane, at, request| describe(plane, at, request, Topic::Slots)),
    ("cluster|shards", |plane, at, request| describe(plane, at, request, Topic::Shards)),
    ("cluster|setslot", set_slot),
];

/// Handlers that run immediately on the client's core.
pub const HANDLERS: &[(&str, SessionHandler)] =
    &[("time", time), ("lolwut", lolwut), ("module|help", module_help), ("module|list", module_list)];

fn dbsize(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let db = plane.clients[at].session.db;
    let size = move |shard: Shard<'_>| shard.visible(|store, _| store.len(db) as i64);
    plane.on_shards(at, plane.cores_seen_by(at), size, move |plane, sizes| {
        plane.respond(at, |reply| reply.int(sizes.iter().sum()))
    })
}

fn keys(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let (db, pattern) = (plane.clients[at].session.db, request.args[1].to_vec());
    let list = move |shard: Shard<'_>| shard.visible(|store, now| keyspace::keys(store, db, &pattern, now));
    plane.on_shards(at, plane.cores_seen_by(at), list, move |plane, parts| reply_with_keys(plane, at, &parts))
}

fn reply_with_keys(plane: &mut Plane, at: ClientSlot, parts: &[KeyBatch]) -> Done {
    let mut all = KeyBatch::default();
    parts.iter().for_each(|keys| all.append(keys));
    plane.respond(at, |reply| all.write(reply))
}

fn randomkey(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let db = plane.clients[at].session.db;
    let sample = move |shard: Shard<'_>| shard.visible(|store, now| keyspace::random_key(store, db, now));
    plane.on_shards(at, plane.cores_seen_by(at), sample, move |plane, samples| {
        let chosen = keyspace::choose_random(samples.into_iter().flatten(), plane.random.next_u64());
        plane.respond(at, |reply| reply.bulk_or_null(chosen.as_deref()))
    })
}

fn flush(plane: &mut Plane, at: ClientSlot, request: &Request<'_>, db: Option<Db>) -> Done {
    // Memory is always freed later, in bounded steps, so SYNC and ASYNC are the same thing here.
    FlushMode::parse(&request.args[1..], &plane.settings)?;
    plane.on_locked_node(at, request, move |plane, args| {
        let before = plane.catalogue.indexes.clone();
        plane.flush_stores(db);
        plane.replication.log.command_if_on(plane.clients[at].session.db, args);
        // A node without slots is being cleared for another use. It only forgets the definitions.
        if plane.routes.slots_with_data(&plane.topology) > 0 {
            plane.spread_changes(&before, Change::Deletion);
        }
        let replies_later = db.is_none() && plane.settings.has_save_points && plane.save_after_flushall(at);
        if replies_later { Ok(Flow::Done) } else { plane.ok(at) }
    })
}

impl Plane {
    /// Executes FLUSHALL or FLUSHDB with all shards locked. Indexes are dropped with database 0. Reports FLUSHALL to the bus core, which
    /// may start an RDB save.
    pub(crate) fn flush_stores(&mut self, db: Option<Db>) {
        self.stats.counters.changed += 1;
        if db.is_none_or(|db| db == Db(0)) && !self.catalogue.indexes.is_blank() {
            // Only an edit of the libraries can fail.
            _ = self.edit_catalogue(Edit::Indexes(Default::default()));
        }
        for (_, store) in self.stores.iter_mut() {
            self.stats.counters.changed += db.map_or_else(|| key_count(store), |db| store.len(db) as u64);
            store.flush(db);
        }
        if db.is_none() && !self.role.state().disk.loading {
            self.outbox.notify(ThreadId::BUS, Notice::FlushedAll);
        }
    }

    /// Executes SWAPDB with all shards held.
    pub(crate) fn swap_databases(&mut self, first: Db, second: Db) {
        // Log pending expirations first. After the swap, their DELs would remove keys of the other database.
        self.propagate_removed();
        self.stores.iter_mut().for_each(|(_, store)| store.swap(first, second, self.now.unix_ms));
        self.stats.counters.changed += 1;
    }

    /// Requests a save after FLUSHALL and delays the reply until the save completes, as Redis does when save points are
    /// configured. In a transaction, the later replies are delayed too. In a script, the script's own reply is delayed instead.
    /// Returns whether the reply to FLUSHALL will be delivered later, in which case the caller must not write it.
    fn save_after_flushall(&mut self, at: ClientSlot) -> bool {
        let in_script = at == SCRIPT_CLIENT;
        let caller = if in_script { self.scripts.caller(&mut self.clients) } else { self.clients.at_mut(at) };
        caller.into_iter().for_each(|client| client.hops.flags.may_have_partial_reply |= client.is_in_exec());
        let pending_reply = if in_script {
            self.scripts.caller(&mut self.clients).map(|client| (client.reference, client.delay_replies()))
        } else {
            let client = &mut self.clients[at];
            Some((client.reference, client.reserve_reply()))
        };
        self.reset_change_count(pending_reply);
        !in_script
    }

    /// Resets every core's count of unsaved changes. Call it after FLUSHALL, before the shards are unlocked. `pending_reply`
    /// identifies, by client and reply number, the reply that the bus core sends after saving.
    pub(crate) fn reset_change_count(&mut self, pending_reply: Option<(ClientRef, u32)>) {
        self.stats.counters.changed = 0;

        self.outbox.broadcast(|| Notice::ResetChangeCount(None));
        self.outbox.notify(ThreadId::BUS, Notice::ResetChangeCount(pending_reply));
    }
}

fn swapdb(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let (first, second) = keyspace::parse_swapdb(request.args[1], request.args[2], &plane.settings)?;
    plane.on_locked_node(at, request, move |plane, args| {
        plane.swap_databases(first, second);
        plane.replication.log.command_if_on(plane.clients[at].session.db, args);
        plane.ok(at)
    })
}

fn describe(plane: &mut Plane, at: ClientSlot, request: &Request<'_>, topic: Topic) -> Done {
    if !is_group_command(&plane.topology, &plane.clients[at].session, request) {
        cluster_only(plane)?;
    }
    describe_cluster(plane, at, request, topic)
}

/// Forwards a command to the bus core.
pub(crate) fn to_bus(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    if request.args[0].eq_ignore_ascii_case(b"cluster")
        && !is_group_command(&plane.topology, &plane.clients[at].session, request)
    {
        cluster_only(plane)?;
    }
    plane.ask_bus(at, request.args)
}

fn set_slot(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    // Keep this core awake, because the next command of the slot migration should arrive soon. SETSLOT NODE is an exception: it
    // is sent to all primaries, and most of them take no further part in the migration.
    if !request.args[3].eq_ignore_ascii_case(b"node") {
        plane.cron.expect_next_step(plane.now.mono_ns);
    }
    to_bus(plane, at, request)
}

fn keyslot(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    cluster_only(plane)?;
    plane.respond(at, |reply| reply.int(i64::from(Slot::of_key(request.args[2]).number())))
}

fn my_id(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    if !is_group_command(&plane.topology, &plane.clients[at].session, request) {
        cluster_only(plane)?;
    }
    let id = plane.topology.myself().id;
    plane.respond(at, |reply| reply.bulk(id.as_bytes()))
}

/// Returns whether this is a group that offers this subcommand of CLUSTER. Libraries use some to detect a cluster, so those need
/// `CLIENT ROUTE direct`.
fn is_group_command(topology: &Topology, session: &Session, request: &Request<'_>) -> bool {
    topology.is_group()
        && match request.admitted().spec.full_name().strip_prefix("cluster|").unwrap_or_default() {
            "info" | "nodes" | "slots" | "shards" => session.is_direct(),
            "migrateslots" | "migration" | "cancelslotmigrations" => false,
            _ => true,
        }
}

pub(crate) fn cluster_only(plane: &Plane) -> Result<(), Error> {
    if plane.settings.cluster_enabled {
        Ok(())
    } else {
        Err(Error::new("ERR This instance has cluster support disabled"))
    }
}

fn slot_arg(arg: &[u8]) -> Result<Option<Slot>, Error> {
    let number = number::parse_i64(arg).ok_or(Error::NotAnInteger)?;
    Ok(u16::try_from(number).ok().and_then(Slot::new))
}

fn count_keys_in_slot(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    cluster_only(plane)?;
    let slot = slot_arg(request.args[2])?.ok_or(Error::new("ERR Invalid slot"))?;
    let (db, owner) = (plane.clients[at].session.db, plane.routes.owners().of(slot).into());
    let count = move |shard: Shard<'_>| shard.store.slot_len(db, slot) as i64;
    plane.on_shards(at, [owner], count, move |plane, counts| plane.respond(at, |reply| reply.int(counts.iter().sum())))
}

fn get_keys_in_slot(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    cluster_only(plane)?;
    let slot = slot_arg(request.args[2])?;
    let limit = number::parse_i64(request.args[3]).ok_or(Error::NotAnInteger)?;
    let (Some(slot), Ok(limit)) = (slot, usize::try_from(limit)) else {
        return Err(Error::new("ERR Invalid slot or number of keys"));
    };
    let (db, owner) = (plane.clients[at].session.db, plane.routes.owners().of(slot).into());
    let list = move |shard: Shard<'_>| {
        let mut keys = KeyBatch::default();
        shard.store.slot_keys(db, slot, limit, |key| keys.push(key));
        keys
    };
    plane.on_shards(at, [owner], list, move |plane, parts| reply_with_keys(plane, at, &parts))
}

fn time(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let micros = (plane.options.wall_clock)();
    let mut reply = plane.reply(at);
    reply.array(2);
    reply.bulk_int((micros / 1_000_000) as i64);
    reply.bulk_int((micros % 1_000_000) as i64);
    Ok(Flow::Done)
}

fn module_list(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    plane.respond(at, modules::write_list)
}

fn module_help(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    help::write(&mut plane.reply(at), "MODULE", &["LIST", "    Return a list of loaded modules."]);
    Ok(Flow::Done)
}

fn lolwut(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let version = env!("CARGO_PKG_VERSION");
    plane.respond(at, |reply| reply.verbatim(format!("coreslot ver. {version}\n").as_bytes()))
}
