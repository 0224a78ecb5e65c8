//! The ACL commands that a data core answers. The ACL commands that modify users run on the bus core instead.

use crate::Plane;
use crate::request::{Done, Flow, Request, SessionHandler};
use coreslot_base::ids::ClientSlot;
use coreslot_base::number;
use coreslot_command::acl::{DenialLog, Denied, Selector};
use coreslot_command::help;
use coreslot_command::spec::{acl, all};
use coreslot_resp::{Error, Reply};

/// Handlers that run immediately on the client's core.
pub const HANDLERS: &[(&str, SessionHandler)] = &[
    ("acl|cat", cat),
    ("acl|dryrun", dry_run),
    ("acl|getuser", get_user),
    ("acl|help", |plane, at, _| plane.respond(at, |reply| help::write(reply, "ACL", HELP))),
    ("acl|list", list),
    ("acl|users", users),
    ("acl|whoami", who_am_i),
];

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[("acl|log", log)];

fn who_am_i(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let user = plane.clients[at].session.login.user.clone();
    plane.respond(at, |reply| reply.bulk(&user.name))
}

fn list(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let users = plane.access.users().clone();
    plane.respond(at, |reply| reply.bulks(users.iter().map(|user| user.line())))
}

fn users(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let users = plane.access.users().clone();
    plane.respond(at, |reply| reply.bulks(users.iter().map(|user| &user.name)))
}

fn cat(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let name = match request.args {
        [_, _] => return plane.respond(at, |reply| reply.bulks(acl::NAMES.iter().map(|(_, name)| name))),
        [_, _, name] => name,
        args => return Err(help::syntax_error(args)),
    };
    let shown = String::from_utf8_lossy(&name[..name.len().min(128)]);
    let category = acl::by_name(name).ok_or_else(|| Error::new(format!("ERR Unknown category '{shown}'")))?;
    let members = all().iter().filter(|spec| spec.categories() & category != 0).map(|spec| spec.full_name());
    plane.respond(at, |reply| reply.bulks(Vec::from_iter(members)))
}

fn get_user(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let found = plane.access.users().get(request.args[2]).cloned();
    let mut reply = plane.reply(at);
    let Some(user) = found else {
        reply.null();
        return Ok(Flow::Done);
    };
    reply.map(6 + usize::from(user.root().database_rules().is_some()));
    reply.field("flags").set(user.flags().count());
    user.flags().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.field("passwords").array(user.passwords().len());
    user.passwords().for_each(|hash| reply.bulk(hash));
    write_selector(user.root(), &mut reply);
    reply.field("selectors").array(user.others().len());
    for selector in user.others() {
        reply.map(3 + usize::from(selector.database_rules().is_some()));
        write_selector(selector, &mut reply);
    }
    Ok(Flow::Done)
}

fn write_selector(selector: &Selector, reply: &mut Reply<'_>) {
    reply.field("commands").bulk(selector.command_rules());
    reply.field("keys").bulk(&selector.key_rules());
    reply.field("channels").bulk(&selector.channel_rules());
    if let Some(rules) = selector.database_rules() {
        reply.field("databases").bulk(&rules);
    }
}

fn dry_run(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let [_, _, name, args @ ..] = request.args else { return Err(help::syntax_error(request.args)) };
    let shown = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
    let user = plane.access.users().get(name).cloned();
    let user = user.ok_or_else(|| Error::new(format!("ERR User '{}' not found", shown(name))))?;
    let unknown = || Error::new(format!("ERR Command '{}' not found", shown(args[0])));
    let spec = plane.registry.find(args).ok_or_else(unknown)?.spec;
    spec.check_arity(args.len())?;
    let text = match user.check(spec, args, plane.access.in_db(plane.clients[at].session.next_db())) {
        Ok(()) => return plane.ok(at),
        Err(Denied::Command) => format!("run the '{}' command", spec.full_name()).into_bytes(),
        Err(Denied::Database(index)) => format!("access database {}", shown(args[index])).into_bytes(),
        Err(Denied::Key(index)) => [b"access the '", args[index], b"' key"].concat(),
        Err(Denied::Channel(index)) => [b"access the '", args[index], b"' channel"].concat(),
    };
    let text = [b"This user has no permissions to ", &text[..]].concat();
    plane.respond(at, |reply| reply.bulk(&text))
}

fn log(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    const DEFAULT_COUNT: usize = 10;
    let count = match request.args {
        [_, _] => DEFAULT_COUNT,
        [_, _, arg] if arg.eq_ignore_ascii_case(b"reset") => {
            return plane.update_cores(at, |plane| plane.access.denials.reset());
        }
        [_, _, count] => number::parse_i64(count).ok_or(Error::NotAnInteger)?.max(0) as usize,
        args => return Err(help::syntax_error(args)),
    };
    let entries = |plane: &mut Plane| plane.access.denials.entries();
    plane.on_cores(at, plane.data_cores(), entries, move |plane, logs| {
        let (log, now) = (DenialLog::merge(logs, plane.settings.acllog_max_len), plane.now.unix_ms);
        plane.respond(at, |reply| log.write(count, now, reply))
    })
}

const HELP: &[&str] = &[
    "CAT [<category>]",
    "    List all commands that belong to <category>, or all command categories",
    "    when no category is specified.",
    "DELUSER <username> [<username> ...]",
    "    Delete a list of users.",
    "DRYRUN <username> <command> [<arg> ...]",
    "    Returns whether the user can execute the given command without executing the command.",
    "GETUSER <username>",
    "    Get the user's details.",
    "GENPASS [<bits>]",
    "    Generate a secure 256-bit user password. The optional `bits` argument can",
    "    be used to specify a different size.",
    "LIST",
    "    Show users details in config file format.",
    "LOAD",
    "    Reload users from the ACL file.",
    "LOG [<count> | RESET]",
    "    Show the ACL log entries.",
    "SAVE",
    "    Save the current config to the ACL file.",
    "SETUSER <username> <attribute> [<attribute> ...]",
    "    Create or modify a user with the specified attributes.",
    "USERS",
    "    List all the registered usernames.",
    "WHOAMI",
    "    Return the current connection username.",
];

#[cfg(test)]
mod tests;
