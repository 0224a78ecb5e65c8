//! CLIENT SETINFO, CAPA, NO-TOUCH, ACK-POLICY and ROUTE. Clients that do not use them incur no overhead.

use super::connection::is_valid_name;
use crate::Plane;
use crate::client::session::ANY_LAG;
use crate::commands::connection::either;
use crate::request::{Done, Request, SessionHandler};
use coreslot_base::ids::ClientSlot;
use coreslot_base::number::parse_i64;
use coreslot_contract::ack_policy::AckPolicy;
use coreslot_resp::Error;

/// Handlers that run immediately on the client's core.
pub const HANDLERS: &[(&str, SessionHandler)] = &[
    ("client|setinfo", setinfo),
    ("client|capa", capa),
    ("client|no-touch", no_touch),
    ("client|ack-policy", ack_policy),
];

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] =
    &[("client|route", route), ("client|import-source", super::import::import_source)];

fn setinfo(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let (option, value) = (request.args[2], request.args[3]);
    let is_name = option.eq_ignore_ascii_case(b"lib-name");
    if !is_name && !option.eq_ignore_ascii_case(b"lib-ver") {
        let option = String::from_utf8_lossy(option);
        return Err(Error::new(format!("ERR Unrecognized option '{option}'")));
    }
    if !is_valid_name(value) {
        let option = if is_name { "lib-name" } else { "lib-ver" };
        return Err(Error::new(format!("ERR {option} cannot contain spaces, newlines or special characters.")));
    }
    let library = plane.clients[at].session.library.get_or_insert_default();
    *if is_name { &mut library.name } else { &mut library.version } = value.to_vec();
    plane.ok(at)
}

/// Handles CLIENT CAPA, ignoring unknown capabilities.
fn capa(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    if request.args[2..].iter().any(|capability| capability.eq_ignore_ascii_case(b"redirect")) {
        plane.clients[at].session.library.get_or_insert_default().redirects = true;
        plane.clients[at].refresh_fast_path();
    }
    plane.ok(at)
}

fn no_touch(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let is_on = either(request.args[2], ["on", "off"]).ok_or(Error::Syntax)?;
    plane.clients[at].session.library.get_or_insert_default().no_touch = is_on;
    plane.clients[at].refresh_fast_path();
    plane.ok(at)
}

/// `CLIENT ACK-POLICY [DEFAULT | MEMORY | DISK | REPLICAS n | REPLICAS-DISK n]`
fn ack_policy(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let policy = match &request.args[2..] {
        [] => {
            let policy = plane.clients[at].session.ack_policy().unwrap_or(plane.settings.ack_policy).to_string();
            return plane.respond(at, |reply| reply.bulk(policy.as_bytes()));
        }
        [arg] if arg.eq_ignore_ascii_case(b"default") => None,
        arguments => Some(AckPolicy::parse(arguments).ok_or_else(|| Error::new(format!("ERR {}", AckPolicy::USAGE)))?),
    };
    plane.role.check_policy(policy.unwrap_or_default(), true, &plane.topology)?;
    plane.clients[at].session.library.get_or_insert_default().ack_policy = policy;
    plane.clients[at].refresh_fast_path();
    plane.ok(at)
}

/// `CLIENT ROUTE DIRECT | PROXY | REPLICA max-lag-ms`
fn route(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let (is_proxied, max_lag_ms) = match (request.args[2].to_ascii_lowercase().as_slice(), &request.args[3..]) {
        (b"direct", []) => (false, None),
        (b"proxy", []) => (plane.settings.cluster_enabled, None),
        (b"replica", [lag]) => {
            (false, Some(parse_i64(lag).and_then(|lag| u64::try_from(lag).ok()).ok_or(Error::NotAnInteger)?))
        }
        _ => return Err(Error::Syntax),
    };
    let client = &mut plane.clients[at];
    let session = &mut client.session;
    if session.subscriptions.is_some()
        || session.tracking.is_some()
        || !session.watches.is_empty()
        || plane.proxy.watches(at)
    {
        return Err(Error::new("ERR The route can't change while the connection subscribes, tracks or watches"));
    }
    (session.ends.is_proxied, session.readonly) = (is_proxied, max_lag_ms.is_some());
    let is_direct = plane.topology.is_group() && request.args[2].eq_ignore_ascii_case(b"direct");
    session.library.get_or_insert_default().max_lag_ms = max_lag_ms.or(is_direct.then_some(ANY_LAG));
    client.refresh_fast_path();
    plane.with_relay(|relay| relay.renew(at));
    plane.ok(at)
}
