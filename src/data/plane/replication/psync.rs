//! The data core's side of the replication commands. It records REPLCONF options, and hands the connection to the bus core on
//! PSYNC or SYNC. WAIT, REPLICAOF and ROLE are forwarded to the bus core.

use crate::Plane;
use crate::client::Client;
use crate::commands::server::cluster_only;
use crate::cross_core::query;
use crate::message::replication::ReplicaHandoff;

use crate::request::{Done, Flow, Request, SessionHandler, StallReason, owned};
use coreslot_base::ids::{ClientRef, ClientSlot};
use coreslot_base::number;
use coreslot_command::timeout;
use coreslot_contract::replica_info::snapshot_kind;
use coreslot_contract::settings::Settings;
use coreslot_resp::Error;

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[
    ("replicaof", |plane, at, request| plane.ask_bus(at, request.args)),
    ("slaveof", |plane, at, request| plane.ask_bus(at, request.args)),
    ("failover", |plane, at, request| plane.ask_bus(at, request.args)),
    ("role", |plane, at, request| plane.ask_bus(at, request.args)),
    ("wait", wait),
    ("waitaof", waitaof),
    ("replconf", replconf),
    ("psync", psync),
    ("sync", psync),
    ("cluster|syncslots", sync_slots),
];

/// The longest address a replica may announce. Source: Redis's `NET_HOST_STR_LEN`.
const MAX_HOST_LEN: usize = 256;

fn wait(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let integer = |arg: &[u8]| number::parse_i64(arg).ok_or(Error::NotAnInteger);
    if plane.role.state().replica {
        return Err(Error::new(
            "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a replica is configured to be writable (which is not the default) writes to replicas are just local and are not propagated.",
        ));
    }
    integer(request.args[1])?;
    timeout::in_milliseconds(request.args[2], plane.now.unix_ms)?;
    // Inside a transaction, return the current number of acknowledgements without blocking.
    let [wanted, timeout] =
        if plane.transacting(at) { [b"0".as_slice(); 2] } else { [request.args[1], request.args[2]] };
    plane.ask_bus(at, &[b"WAIT", wanted, timeout])
}

/// `WAITAOF numlocal numreplicas timeout`
fn waitaof(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let integer = |arg: &[u8]| number::parse_i64(arg).ok_or(Error::NotAnInteger);
    if !(0..=1).contains(&integer(request.args[1])?) {
        return Err(Error::new("ERR value is out of range, value must between 0 and 1"));
    }
    if integer(request.args[2])? < 0 {
        return Err(Error::new("ERR value is out of range, must be positive"));
    }
    timeout::in_milliseconds(request.args[3], plane.now.unix_ms)?;
    if plane.role.state().replica {
        return Err(Error::new(
            "ERR WAITAOF cannot be used with replica instances. Please also note that writes to replicas are just local and are not propagated.",
        ));
    }
    match plane.transacting(at) {
        true => plane.ask_bus(at, &[b"WAITAOF", b"0", b"0", b"0"]),
        false => plane.ask_bus(at, request.args),
    }
}

fn replconf(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    if request.args.len().is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    for pair in request.args[1..].as_chunks::<2>().0 {
        let value = String::from_utf8_lossy(pair[1]);
        let info = plane.clients[at].session.replica_info.get_or_insert_default();
        match pair[0].to_ascii_lowercase().as_slice() {
            b"listening-port" => {
                info.port = value.parse().map_err(|_| Error::NotAnInteger)?;
            }
            b"ip-address" if pair[1].len() < MAX_HOST_LEN => info.announced_ip = Some(value.into_owned()),
            b"ip-address" => {
                let length = pair[1].len();
                let text = format!("ERR REPLCONF ip-address provided by replica instance is too long: {length} bytes");
                return Err(Error::new(text));
            }
            b"capa" => {
                info.knows_end_mark |= pair[1].eq_ignore_ascii_case(b"eof");
                info.psync2 |= pair[1].eq_ignore_ascii_case(b"psync2");
                info.reads_any_format |= pair[1].eq_ignore_ascii_case(b"any-format");
            }
            b"version" => {
                info.valkey_version = value.split('.').next().and_then(|major| major.parse().ok()).unwrap_or(0)
            }
            // Valkey replicas send their node ID. Ignore it, because the cluster bus already provides it.
            b"set-cluster-node-id" => {}
            b"rdb-only" => info.snapshot_only = value == "1",
            b"rdb-filter-only" => info.snapshot_kind = filter(&value)?,
            // ACK and GETACK are meaningful only on a replication link, and never get a reply.
            b"ack" | b"getack" => return Ok(Flow::Done),
            _ => {
                let name = String::from_utf8_lossy(pair[0]);
                return Err(Error::new(format!("ERR Unrecognized REPLCONF option: {name}")));
            }
        }
    }
    let info = plane.clients[at].session.replica_info.as_ref();
    if info.is_some_and(|info| info.reads_any_format && info.valkey_version > 0) && !plane.role.state().relays_valkey {
        // These options identify a coreslot replica. It would take a plain OK to mean that the replication stream originates from
        // Valkey, so send a different reply unless this node relays such a stream.
        return plane.respond(at, |reply| reply.simple("OK coreslot"));
    }
    plane.ok(at)
}

/// Parses the value of `rdb-filter-only`. Returns the `snapshot_kind` flags for the content to omit from the snapshot.
fn filter(options: &str) -> Result<u64, Error> {
    let mut without = snapshot_kind::NO_DATA | snapshot_kind::NO_FUNCTIONS;
    for option in options.split(' ').filter(|option| !option.is_empty()) {
        if !option.eq_ignore_ascii_case("functions") {
            return Err(Error::new(format!("ERR Unsupported rdb-filter-only option: {option}")));
        }
        without &= !snapshot_kind::NO_FUNCTIONS;
    }
    Ok(without)
}

fn psync(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let is_sync = request.args.len() == 1;
    if !is_sync && number::parse_i64(request.args[2]).is_none() {
        let replica = &plane.clients[at].session.ends.addr;
        log::warn!("Replica {replica} asks for synchronization but with a wrong offset");
        // Let the bus core reject the command, so that the reason is logged before the error is sent.
        return plane.ask_bus(at, request.args);
    }
    detach(plane, at, request, is_sync)
}

/// Stops executing a client's input, and hands its connection to the bus core once its replies are sent.
fn detach(plane: &mut Plane, at: ClientSlot, request: &Request<'_>, is_sync: bool) -> Done {
    if plane.cross_core.lock.is_locked() {
        // As in Redis, a replica must not attach in the middle of a transaction, even if it is reconnecting because that
        // transaction disconnected it.
        return Ok(Flow::Retry(StallReason::Store));
    }
    plane.clients[at].hand_over(request.args, is_sync, &plane.settings);
    plane.output.closing.push(plane.clients[at].reference);
    Ok(Flow::Wait)
}

/// Handles `CLUSTER SYNCSLOTS ESTABLISH`, which turns the connection into a slot import link. Other subcommands are
/// valid only on such links.
fn sync_slots(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    cluster_only(plane)?;
    if !request.args.get(2).is_some_and(|option| option.eq_ignore_ascii_case(b"ESTABLISH")) {
        return Err(Error::new("ERR SYNCSLOTS is for the connections by which nodes move slots"));
    }
    detach(plane, at, request, false)
}

impl Client {
    /// Marks the connection for handoff to the bus core, along with its current command.
    fn hand_over(&mut self, args: &[&[u8]], is_old: bool, settings: &Settings) {
        let mut replica_info = self.session.replica_info.take().map(|info| *info).unwrap_or_default();
        replica_info.ip = query::host_of(&self.session.ends.addr).to_owned();
        replica_info.is_old = is_old;
        // Valkey 9.0 and later accept field TTLs only in their own format.
        if replica_info.valkey_version >= 9 && !replica_info.reads_any_format && settings.rdb_version == 0 {
            replica_info.snapshot_kind |= snapshot_kind::FOR_VALKEY;
        }
        self.handoff = Some(Box::new(ReplicaHandoff {
            id: self.session.id,
            user: self.session.login.user.clone(),
            addr: self.session.ends.addr.clone(),
            laddr: self.session.ends.laddr.clone(),
            replica_info,
            command: owned(args),
            input: Vec::new(),
            fd: None,
            tls: None,
        }));
    }
}

impl Plane {
    /// Removes a client that is being handed off, once its replies are sent.
    pub fn depart(&mut self, reference: ClientRef) -> Option<Box<ReplicaHandoff>> {
        let client = self.clients.get_mut(reference)?;
        let mut handoff = client.handoff.take()?;
        handoff.input = std::mem::take(&mut client.input);
        self.forget_client(reference.index);
        Some(handoff)
    }
}
