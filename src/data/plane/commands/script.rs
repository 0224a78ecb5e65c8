//! SCRIPT subcommands.

use crate::Plane;
use crate::client::session::Debugging;
use crate::message::query::{Answer, Query};
use crate::message::script::Kill;
use crate::request::{Done, Flow, Request, SessionHandler};
use crate::scripts::busy::{BUSY_FUNCTION, BUSY_SCRIPT};
use crate::scripts::runtime::NO_SCRIPT;
use coreslot_base::ids::ClientSlot;
use coreslot_command::help;
use coreslot_resp::Error;

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[
    ("script|debug", debug),
    ("script|exists", exists),
    ("script|flush", flush),
    ("script|help", |plane, at, _| plane.respond(at, |reply| help::write(reply, "SCRIPT", HELP))),
    ("script|kill", |plane, at, _| kill(plane, at, false)),
    ("script|load", load),
    ("script|show", show),
];

fn exists(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    plane.reply(at).array(request.args.len() - 2);
    for sha in &request.args[2..] {
        let known = plane.scripts.runtime.known.has(sha);
        plane.reply(at).int(i64::from(known));
    }
    Ok(Flow::Done)
}

fn load(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let sha = plane.scripts.runtime.load(request.args[2], &plane.settings)?;
    plane.respond(at, |reply| reply.bulk(&sha))
}

fn show(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let (_, script) = plane.scripts.runtime.known.find(request.args[2]).ok_or(Error::new(NO_SCRIPT))?;
    let body = script.body.clone();
    plane.respond(at, |reply| reply.bulk(&body))
}

fn flush(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    match request.args {
        [_, _] => {}
        [_, _, mode] if mode.eq_ignore_ascii_case(b"sync") || mode.eq_ignore_ascii_case(b"async") => {}
        _ => return Err(Error::new("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
    }
    plane.scripts.runtime.known.texts().flush();
    plane.update_cores(at, |plane| plane.scripts.flush())
}

fn debug(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    plane.clients[at].session.debugging = match request.args[2].to_ascii_lowercase().as_slice() {
        b"no" => None,
        b"yes" => Some(Debugging::Undone),
        b"sync" => Some(Debugging::Kept),
        _ => return Err(Error::new("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
    };
    plane.ok(at)
}

const HELP: &[&str] = &[
    "DEBUG (YES|SYNC|NO)",
    "    Set the debug mode for subsequent scripts executed.",
    "EXISTS <sha1> [<sha1> ...]",
    "    Return information about the existence of the scripts in the script cache.",
    "FLUSH [ASYNC|SYNC]",
    "    Flush the Lua scripts cache. Very dangerous on replicas.",
    "KILL",
    "    Kill the currently executing Lua script.",
    "LOAD <script>",
    "    Load a script into the scripts cache without executing it.",
    "SHOW <sha1>",
    "    Return the text of a script in the scripts cache.",
];

const UNKILLABLE: &str = "UNKILLABLE Sorry the script already executed write commands against the dataset. You can \
                          either wait the script termination or kill the server in a hard way using the SHUTDOWN \
                          NOSAVE command.";

/// Handles SCRIPT KILL, or FUNCTION KILL if `function` is set.
pub(super) fn kill(plane: &mut Plane, at: ClientSlot, function: bool) -> Done {
    plane.ask(at, plane.data_cores(), Query::KillScript { function }, move |plane, answers| {
        let is_reported = |kill: &Kill| answers.iter().any(|answer| matches!(answer, Answer::Kill(it) if it == kill));
        match [Kill::Done, Kill::Unkillable, Kill::OtherKind].into_iter().find(is_reported).unwrap_or(Kill::NotBusy) {
            Kill::Done => plane.ok(at),
            Kill::Unkillable => Err(Error::new(UNKILLABLE)),
            Kill::OtherKind => Err(Error::new(if function { BUSY_SCRIPT } else { BUSY_FUNCTION })),
            Kill::NotBusy => Err(Error::new("NOTBUSY No scripts in execution right now.")),
        }
    })
}
