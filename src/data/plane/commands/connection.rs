//! Connection commands, such as PING, HELLO, AUTH, SELECT and CLIENT. They run on the client's core.

use crate::Plane;
use crate::client::session::{Login, ReplyMode};
use crate::commands::server::cluster_only;
use crate::holds;
use crate::message::client_filter::{ClientFilter, FilterContext};
use crate::message::query::{Answer, Pause, Query};
use crate::request::{Done, Flow, Request, SessionHandler, StallReason};
use coreslot_base::ids::{ClientId, ClientSlot, Db};
use coreslot_base::{limits, number};
use coreslot_command::acl::DEFAULT;
use coreslot_command::generic;
use coreslot_command::{help, modules};
use coreslot_resp::{Error, Proto};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Handlers that run immediately on the client's core.
pub const HANDLERS: &[(&str, SessionHandler)] = &[
    ("ping", ping),
    ("echo", echo),
    ("hello", hello),
    ("auth", auth),
    ("select", select),
    ("quit", quit),
    ("reset", reset),
    ("readonly", |plane, at, _| plane.set_readonly(at, true)),
    ("readwrite", |plane, at, _| plane.set_readonly(at, false)),
    ("asking", asking),
    ("client|id", client_id),
    ("client|getname", getname),
    ("client|setname", setname),
    ("client|reply", client_reply),
    ("client|no-evict", no_evict),
    ("client|info", client_info),
    ("client|help", |plane, at, _| plane.respond(at, |reply| help::write(reply, "CLIENT", HELP))),
];

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[
    ("client|list", client_list),
    ("client|kill", client_kill),
    ("client|pause", client_pause),
    ("client|unpause", client_unpause),
    ("client|unblock", client_unblock),
];

fn ping(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let subscribed = plane.clients[at].session.subscriptions.is_some() && plane.proto(at) == Proto::Resp2;
    let text = match request.args {
        [_] => None,
        [_, text] => Some(*text),
        _ => return Err(Error::Arity("ping".into())),
    };
    let mut reply = plane.reply(at);
    match (subscribed, text) {
        (true, text) => {
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(text.unwrap_or(b""));
        }
        (false, Some(text)) => reply.bulk(text),
        (false, None) => reply.simple("PONG"),
    }
    Ok(Flow::Done)
}

fn echo(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    plane.respond(at, |reply| reply.bulk(request.args[1]))
}

fn hello(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    // No invalidation may overtake a change of protocol.
    plane.clients[at].hops.flags.may_have_partial_reply |= plane.clients[at].session.tracking.is_some();
    let mut proto = plane.proto(at);
    if let Some(version) = request.args.get(1) {
        proto = match number::parse_i64(version) {
            Some(2) => Proto::Resp2,
            Some(3) => Proto::Resp3,
            Some(_) => return Err(Error::new("NOPROTO unsupported protocol version")),
            None => return Err(Error::new("ERR Protocol version is not an integer or out of range")),
        };
    }
    let mut name = None;
    let mut options = request.args.get(2..).unwrap_or_default();
    let mut login = None;
    while let [option, rest @ ..] = options {
        options = match rest {
            [user, password, rest @ ..] if option.eq_ignore_ascii_case(b"auth") => {
                login = Some((*user, *password));
                rest
            }
            [value, rest @ ..] if option.eq_ignore_ascii_case(b"setname") => {
                name = Some(valid_name(value)?);
                rest
            }
            _ => {
                let option = String::from_utf8_lossy(option);
                return Err(Error::new(format!("ERR Syntax error in HELLO option '{option}'")));
            }
        };
    }
    if let Some((user, password)) = login {
        plane.access.authenticate(&mut plane.clients[at], [user, password], request.args[0], plane.now)?;
    }
    if !plane.clients[at].session.login.authenticated {
        return Err(Error::new(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
        ));
    }
    let session = &mut plane.clients[at].session;
    session.proto = proto;
    if let Some(name) = name {
        session.name = name;
    }
    let id = session.id;
    let mode = if plane.settings.cluster_enabled && !session.ends.is_proxied { "cluster" } else { "standalone" };
    let role = if plane.role.state().replica && !session.ends.is_proxied { "replica" } else { "master" };
    let zone = plane.settings.server.availability_zone.clone();
    let mut reply = plane.reply(at);
    reply.map(7 + usize::from(!zone.is_empty()));
    reply.field("server").bulk(b"redis");
    reply.field("version").bulk(limits::REDIS_VERSION.as_bytes());
    reply.field("proto").int(if proto == Proto::Resp3 { 3 } else { 2 });
    reply.field("id").int(id.0 as i64);
    reply.field("mode").bulk(mode.as_bytes());
    reply.field("role").bulk(role.as_bytes());
    modules::write_list(reply.field("modules"));
    if !zone.is_empty() {
        reply.field("availability_zone").bulk(zone.as_bytes());
    }
    Ok(Flow::Done)
}

fn auth(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    match request.args {
        [_, password] => {
            if plane.access.users().default_user().is_without_password() {
                return Err(Error::new(
                    "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
                ));
            }
            plane.access.authenticate(&mut plane.clients[at], [DEFAULT, password], request.args[0], plane.now)?;
        }
        [_, user, password] => {
            plane.access.authenticate(&mut plane.clients[at], [user, password], request.args[0], plane.now)?
        }
        _ => return Err(Error::Syntax),
    }
    plane.ok(at)
}

fn select(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let index = generic::database_index(request.args[1])?;
    if plane.settings.has_one_database_for_cluster() && index != 0 {
        return Err(Error::new("ERR SELECT is not allowed in cluster mode"));
    }
    let db = Db::named(index, plane.settings.databases).ok_or(Error::NoSuchDatabase)?;
    plane.clients[at].session.db = db;
    plane.ok(at)
}

fn quit(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    plane.reply(at).ok();
    plane.close_after_reply(at);
    Ok(Flow::Done)
}

fn reset(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let is_subscribed = plane.clients[at].session.subscriptions.is_some();
    if plane.clients[at].awaits_watch_reply() || is_subscribed && plane.messenger().awaits_earlier_messages(at) {
        return Ok(Flow::Retry(StallReason::Drain));
    }
    plane.end_transaction(at);
    plane.forget_watches(at);
    plane.push.pubsub.remove_client(&mut plane.clients[at]);
    plane.stop_tracking(at);
    plane.push.monitors.stop(&mut plane.clients[at], plane.options.core, &mut plane.holds, &mut plane.outbox);
    let user = plane.access.users().default_user().clone();
    let session = &mut plane.clients[at].session;
    session.db = Db(0);
    session.proto = Proto::Resp2;
    session.name.clear();
    if session.reply_mode != ReplyMode::Skip {
        // A CLIENT REPLY SKIP for this command stays in effect.
        session.set_reply_mode(ReplyMode::On);
    }
    session.readonly = false;
    session.asking = false;
    session.no_evict = false;
    if let Some(library) = &mut session.library {
        (library.no_touch, library.ack_policy, library.max_lag_ms) = (false, None, None);
        library.import_source = false;
    }
    let open = user.is_open();
    session.login = Login { user, identified: open, authenticated: open, password: None };
    plane.clients[at].refresh_fast_path();
    plane.respond(at, |reply| reply.simple("RESET"))
}

fn asking(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    cluster_only(plane)?;
    let client = &mut plane.clients[at];
    client.session.asking = true;
    client.refresh_fast_path();
    plane.ok(at)
}

fn client_id(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let id = plane.clients[at].session.id;
    plane.respond(at, |reply| reply.int(id.0 as i64))
}

fn getname(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let name = plane.clients[at].session.name.clone();
    plane.respond(at, |reply| reply.bulk_or_null((!name.is_empty()).then_some(&name)))
}

fn setname(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    plane.clients[at].session.name = valid_name(request.args[2])?;
    plane.ok(at)
}

fn valid_name(name: &[u8]) -> Result<Vec<u8>, Error> {
    if is_valid_name(name) {
        Ok(name.to_vec())
    } else {
        Err(Error::new("ERR Client names cannot contain spaces, newlines or special characters."))
    }
}

/// Returns whether `text` has no character that would break a line of CLIENT LIST.
pub(super) fn is_valid_name(text: &[u8]) -> bool {
    text.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

fn client_reply(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let client = &mut plane.clients[at];
    match request.args[2] {
        mode if mode.eq_ignore_ascii_case(b"on") => {
            client.session.set_reply_mode(ReplyMode::On);
            client.refresh_fast_path();
            plane.reply(at).ok();
        }
        mode if mode.eq_ignore_ascii_case(b"off") => client.session.set_reply_mode(ReplyMode::Off),
        mode if mode.eq_ignore_ascii_case(b"skip") => {
            if client.session.reply_mode != ReplyMode::Off {
                client.session.set_reply_mode(ReplyMode::SkipNext);
            }
        }
        _ => return Err(Error::Syntax),
    }
    plane.clients[at].refresh_fast_path();
    Ok(Flow::Done)
}

fn no_evict(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    plane.clients[at].session.no_evict = either(request.args[2], ["on", "off"]).ok_or(Error::Syntax)?;
    plane.clients[at].refresh_fast_path();
    plane.memory.clients.mark_changed(plane.clients[at].reference);
    plane.ok(at)
}

fn client_info(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let line = plane.clients[at].describe(plane.now.unix_ms);
    plane.respond(at, |reply| reply.verbatim(format!("{line}\n").as_bytes()))
}

fn client_list(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let filter = Arc::new(ClientFilter::for_list(&request.args[2..], plane.filter_context(at))?);
    plane.ask(at, plane.all_threads(), Query::ClientList(filter), move |plane, answers| {
        let mut lines: Vec<(ClientId, String)> = answers
            .into_iter()
            .flat_map(|answer| if let Answer::Clients(lines) = answer { lines } else { Vec::new() })
            .collect();
        lines.sort();
        lines.dedup_by_key(|(id, _)| *id);
        let text: String = lines.into_iter().map(|(_, line)| line + "\n").collect();
        plane.reply(at).verbatim(text.as_bytes());
        Ok(Flow::Done)
    })
}

fn client_kill(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let (filter, old_style) = ClientFilter::for_kill(&request.args[2..], plane.filter_context(at))?;
    plane.ask(at, plane.all_threads(), Query::ClientKill(Arc::new(filter)), move |plane, answers| {
        // Count distinct IDs, because a client that is moving between two cores is reported by both.
        let ids =
            answers.into_iter().flat_map(|answer| if let Answer::Counts(ids) = answer { ids } else { Vec::new() });
        let killed = ids.collect::<BTreeSet<u64>>().len();
        let mut reply = plane.reply(at);
        match (old_style, killed) {
            (true, 0) => return Err(Error::new("ERR No such client")),
            (true, _) => reply.ok(),
            (false, count) => reply.int(count as i64),
        }
        Ok(Flow::Done)
    })
}

fn client_pause(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let all = request.args.get(3).map_or(Some(true), |mode| either(mode, ["all", "write"]));
    let all = all.ok_or(Error::new("ERR CLIENT PAUSE mode must be WRITE or ALL"))?;
    let time = number::parse_i64(request.args[2]).ok_or(Error::new("ERR timeout is not an integer or out of range"))?;
    let time = u64::try_from(time).map_err(|_| Error::new("ERR timeout is negative"))?;
    let mut pause = Pause { until: (plane.now.mono_ns / 1_000_000).saturating_add(time), all };
    if let Some(current) = plane.holds.get(holds::Reason::ClientPause) {
        // A second pause never shortens or weakens the first. Source: Redis 7.0 `pauseClients`.
        pause.until = pause.until.max(current.until);
        pause.all |= matches!(current.scope, holds::Scope::Commands);
    }
    // Once all threads have paused, wait for the writes in flight to finish before replying (except inside a transaction).
    plane.ask(at, plane.all_threads(), Query::Pause(Some(pause)), move |plane, _| {
        if plane.transacting(at) { plane.ok(at) } else { broadcast_with_bus(plane, at, Query::Drain) }
    })
}

fn client_unpause(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    broadcast_with_bus(plane, at, Query::Pause(None))
}

/// Sends a query for CLIENT PAUSE or UNPAUSE to all cores, then replies OK. The bus core is included because, on a replica, it
/// must also pause or resume applying the replication stream.
fn broadcast_with_bus(plane: &mut Plane, at: ClientSlot, query: Query) -> Done {
    plane.ask(at, plane.all_threads(), query, move |plane, _| plane.ok(at))
}

fn client_unblock(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let with_error = request.args.get(3).map_or(Some(false), |mode| either(mode, ["error", "timeout"]));
    let with_error = with_error.ok_or(Error::new("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"))?;
    let id = number::parse_i64(request.args[2]).ok_or(Error::NotAnInteger)?;
    let unblock = move |plane: &mut Plane| plane.unblock_client(ClientId(id as u64), with_error);
    plane.on_cores(at, plane.data_cores(), unblock, move |plane, found| {
        plane.respond(at, |reply| reply.int(found.contains(&true).into()))
    })
}

impl Plane {
    fn set_readonly(&mut self, at: ClientSlot, readonly: bool) -> Done {
        if !self.settings.cluster_enabled && !self.clients[at].session.library().redirects {
            return Err(Error::new("ERR This instance has cluster support disabled"));
        }
        self.clients[at].session.readonly = readonly;
        self.ok(at)
    }

    fn filter_context(&self, at: ClientSlot) -> FilterContext<'_> {
        let (users, databases) = (&**self.access.users(), self.settings.databases);
        FilterContext { me: self.clients[at].session.id, users, databases }
    }
}

/// Parses an argument that is one of two choices. Returns whether it is the first.
pub(super) fn either(arg: &[u8], choices: [&str; 2]) -> Option<bool> {
    choices.iter().position(|choice| arg.eq_ignore_ascii_case(choice.as_bytes())).map(|index| index == 0)
}

const HELP: &[&str] = &[
    "CACHING (YES|NO)",
    "    Enable/disable tracking of the keys for next command in OPTIN/OPTOUT modes.",
    "GETREDIR",
    "    Return the client ID we are redirecting to when tracking is enabled.",
    "GETNAME",
    "    Return the name of the current connection.",
    "ID",
    "    Return the ID of the current connection.",
    "INFO",
    "    Return information about the current client connection.",
    "KILL <ip:port>",
    "    Kill connection made from <ip:port>.",
    "KILL <option> <value> [<option> <value> [...]]",
    "    Kill connections. Options are:",
    "    * ADDR (<ip:port>|<unixsocket>:0)",
    "      Kill connections made from the specified address",
    "    * LADDR (<ip:port>|<unixsocket>:0)",
    "      Kill connections made to specified local address",
    "    * TYPE (normal|master|replica|pubsub)",
    "      Kill connections by type.",
    "    * USER <username>",
    "      Kill connections authenticated by <username>.",
    "    * SKIPME (YES|NO)",
    "      Skip killing current connection (default: yes).",
    "    * ID <id> [<id> ...], NAME, IP, DB, LIB-NAME, LIB-VER, FLAGS, CAPA",
    "      Kill connections that match the specified value.",
    "    * MAXAGE <seconds>, IDLE <seconds>",
    "      Kill connections whose age or idle time is at least <seconds>.",
    "    * NOT-<option> <value>",
    "      Kill connections that do not match the option.",
    "LIST [options ...]",
    "    Return information about client connections. Options:",
    "    * TYPE (NORMAL|MASTER|REPLICA|PUBSUB)",
    "      Return clients of specified type.",
    "    * Any other option of KILL",
    "      Return clients that match the option.",
    "UNPAUSE",
    "    Stop the current client pause, resuming traffic.",
    "PAUSE <timeout> [WRITE|ALL]",
    "    Suspend all, or just write, clients for <timeout> milliseconds.",
    "REPLY (ON|OFF|SKIP)",
    "    Control the replies sent to the current connection.",
    "SETNAME <name>",
    "    Assign the name <name> to the current connection.",
    "SETINFO (LIB-NAME|LIB-VER) <value>",
    "    Set the name or version of the client library.",
    "CAPA <capability> [<capability> ...]",
    "    Declare client capabilities. REDIRECT: the client follows redirects from a replica to its primary.",
    "UNBLOCK <clientid> [TIMEOUT|ERROR]",
    "    Unblock the specified blocked client.",
    "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]]",
    "         [OPTIN] [OPTOUT] [NOLOOP]",
    "    Control server assisted client side caching.",
    "TRACKINGINFO",
    "    Report tracking status for the current connection.",
    "NO-EVICT (ON|OFF)",
    "    Protect current client connection from eviction.",
    "ACK-POLICY [DEFAULT|MEMORY|DISK|REPLICAS <count>|REPLICAS-DISK <count>]",
    "    Set or return the durability required before this connection's writes are acknowledged.",
    "ROUTE (DIRECT|PROXY|REPLICA <max-lag-ms>)",
    "    Set the routing mode: redirect to other nodes, proxy commands to them, or read from this replica.",
    "IMPORT-SOURCE (ON|OFF)",
    "    In import-mode, let this connection access expired keys.",
    "NO-TOUCH (ON|OFF)",
    "    Prevent this connection's commands from updating the LRU/LFU data of keys.",
];
