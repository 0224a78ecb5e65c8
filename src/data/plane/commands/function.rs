//! FUNCTION commands. The libraries belong to the catalogue, so every core has all of them.

use crate::Plane;
use crate::catalogue::Edit;
use crate::commands::script::kill;
use crate::message::script::{Change, SlowScript};
use crate::request::{Done, Flow, Request, SessionHandler};
use crate::scripts::runtime::Attempt;
use coreslot_base::glob::{self, Case};
use coreslot_base::ids::{ClientSlot, Db};
use coreslot_command::help;
use coreslot_resp::{Error, Reply};
use coreslot_script::functions::Policy;
use coreslot_script::registration::Flags;
use coreslot_storage::rdb::dump;

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[
    ("function|delete", change),
    ("function|dump", dump_all),
    ("function|flush", change),
    ("function|help", |plane, at, _| plane.respond(at, |reply| help::write(reply, "FUNCTION", HELP))),
    ("function|kill", |plane, at, _| kill(plane, at, true)),
    ("function|list", list),
    ("function|load", change),
    ("function|restore", change),
    ("function|stats", stats),
];

/// Parses a FUNCTION command into a change.
///
/// # Errors
///
/// If the subcommand is not a change, or its arguments are invalid.
pub fn change_of(args: &[&[u8]]) -> Result<Change, Error> {
    match args[1].to_ascii_lowercase().as_slice() {
        b"load" => load_of(args),
        b"delete" => Ok(Change::Delete(args[2].into())),
        b"flush" => match args {
            [_, _] => Ok(Change::Flush),
            [_, _, mode] if mode.eq_ignore_ascii_case(b"sync") || mode.eq_ignore_ascii_case(b"async") => {
                Ok(Change::Flush)
            }
            [_, _, _, _, ..] => Err(help::syntax_error(args)),
            _ => Err(Error::new("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")),
        },
        b"restore" => restore_of(args),
        _ => Err(help::syntax_error(args)),
    }
}

fn load_of(args: &[&[u8]]) -> Result<Change, Error> {
    const MISSING: &str = "ERR Function code is missing";
    let [_, _, options @ .., code] = args else { return Err(Error::new(MISSING)) };
    for option in options {
        if !option.eq_ignore_ascii_case(b"replace") {
            return Err(Error::Bytes([b"ERR Unknown option given: ", *option].concat()));
        }
    }
    Ok(Change::Load((*code).into(), !options.is_empty()))
}

fn restore_of(args: &[&[u8]]) -> Result<Change, Error> {
    if args.len() > 4 {
        return Err(help::syntax_error(args));
    }
    let policy = match args.get(3).map(|arg| arg.to_ascii_lowercase()).as_deref() {
        None | Some(b"append") => Policy::Append,
        Some(b"replace") => Policy::Replace,
        Some(b"flush") => Policy::Flush,
        _ => {
            return Err(Error::new("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE."));
        }
    };
    if !dump::is_intact(args[2], false) {
        return Err(Error::new("ERR DUMP payload version or checksum are wrong"));
    }
    let codes = dump::restore_libraries(args[2]).map_err(|error| Error::new(format!("ERR {error}")))?;
    Ok(Change::Restore(codes.into(), policy))
}

fn change(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let change = change_of(request.args)?;
    if plane.is_oom(request.admitted().spec.flags(), &[plane.core()]) {
        return Err(Error::OutOfMemory);
    }
    plane.on_locked_node(at, request, move |plane, args| {
        let answer = match plane.is_shard_port(at).then(|| plane.scripts.repeat(&change)).flatten() {
            Some(answer) => answer,
            None => {
                let name = plane.edit_catalogue(Edit::Libraries(change, Attempt::First))?;
                plane.stats.counters.changed += 1;
                plane.replication.log.command_if_on(Db(0), args);
                name
            }
        };
        plane.respond(at, |reply| if answer.is_empty() { reply.ok() } else { reply.bulk(&answer) })
    })
}

fn dump_all(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let payload = dump::dump_libraries(plane.catalogue.libraries());
    plane.respond(at, |reply| reply.bulk(&payload))
}

fn list(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let (mut with_code, mut pattern) = (false, None);
    let mut arguments = request.args[2..].iter();
    while let Some(arg) = arguments.next() {
        if !with_code && arg.eq_ignore_ascii_case(b"withcode") {
            with_code = true;
        } else if pattern.is_none() && arg.eq_ignore_ascii_case(b"libraryname") {
            pattern = Some(*arguments.next().ok_or(Error::new("ERR library name argument was not given"))?);
        } else {
            return Err(Error::Bytes([b"ERR Unknown argument ", *arg].concat()));
        }
    }
    let proto = plane.proto(at);
    let libraries = plane.scripts.runtime.libraries();
    let mut bytes = Vec::new();
    let mut reply = Reply::new(&mut bytes, proto);
    let matches = |name: &[u8]| pattern.is_none_or(|pattern| glob::matches(pattern, name, Case::Insensitive));
    let listed: Vec<_> = libraries.libraries.iter().filter(|(name, _)| matches(name)).collect();
    reply.array(listed.len());
    for (name, library) in listed {
        reply.map(if with_code { 4 } else { 3 });
        reply.field("library_name").bulk(name);
        reply.field("engine").bulk(b"LUA");
        reply.field("functions").array(library.functions.len());
        for function in library.functions.iter().filter_map(|name| libraries.function(name)) {
            reply.map(3);
            reply.field("name").bulk(&function.name);
            reply.field("description").bulk_or_null(function.description.as_deref());
            reply.bulk(b"flags");
            let flags: Vec<&str> =
                Flags::NAMES.iter().filter(|(_, flag)| function.flags.any(*flag)).map(|(name, _)| *name).collect();
            reply.set(flags.len());
            flags.iter().for_each(|flag| reply.simple(flag));
        }
        if with_code {
            reply.field("library_code").bulk(&library.code);
        }
    }
    plane.respond(at, |reply| reply.raw(&bytes))
}

fn stats(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let running = plane.scripts.running_function()?;
    let now = (plane.options.clock)();
    let (libraries, functions) =
        (plane.scripts.runtime.libraries().libraries.len(), plane.scripts.runtime.libraries().count());
    let mut reply = plane.reply(at);
    reply.map(2);
    reply.bulk(b"running_script");
    match running {
        None => reply.null(),
        Some(SlowScript { name, args, began_ns, .. }) => {
            reply.map(3);
            reply.field("name").bulk(&name);
            reply.field("command").bulks(args);
            reply.field("duration_ms").int((now.saturating_sub(began_ns) / 1_000_000) as i64);
        }
    }
    reply.field("engines").map(1);
    reply.field("LUA").map(2);
    reply.field("libraries_count").int(libraries as i64);
    reply.field("functions_count").int(functions as i64);
    Ok(Flow::Done)
}

const HELP: &[&str] = &[
    "LOAD [REPLACE] <FUNCTION CODE>",
    "    Create a new library with the given library name and code.",
    "DELETE <LIBRARY NAME>",
    "    Delete the given library.",
    "LIST [LIBRARYNAME PATTERN] [WITHCODE]",
    "    Return general information on all the libraries:",
    "    * Library name",
    "    * The engine used to run the Library",
    "    * Library description",
    "    * Functions list",
    "    * Library code (if WITHCODE is given)",
    "    It also possible to get only function that matches a pattern using LIBRARYNAME argument.",
    "STATS",
    "    Return information about the current function running:",
    "    * Function name",
    "    * Command used to run the function",
    "    * Duration in MS that the function is running",
    "    If no function is running, return nil",
    "    In addition, returns a list of available engines.",
    "KILL",
    "    Kill the current running function.",
    "FLUSH [ASYNC|SYNC]",
    "    Delete all the libraries.",
    "    When called without the optional mode argument, the behavior is determined by the",
    "    lazyfree-lazy-user-flush configuration directive. Valid modes are:",
    "    * ASYNC: Asynchronously flush the libraries.",
    "    * SYNC: Synchronously flush the libraries.",
    "DUMP",
    "    Return a serialized payload representing the current libraries, can be restored using FUNCTION RESTORE command",
    "RESTORE <PAYLOAD> [FLUSH|APPEND|REPLACE]",
    "    Restore the libraries represented by the given payload, it is possible to give a restore policy to",
    "    control how to handle existing libraries (default APPEND):",
    "    * FLUSH: delete all existing libraries.",
    "    * APPEND: appends the restored libraries to the existing libraries. On collision, abort.",
    "    * REPLACE: appends the restored libraries to the existing libraries, On collision, replace the old",
    "      libraries with the new libraries.",
];
