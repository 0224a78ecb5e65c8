//! `redis.call`, `redis.pcall` and `redis.acl_check_cmd`: the script yields a command and is resumed with its reply.
//!
//! As in Redis, errors are tables with the field `err`, plus `ignore_error_stats_update` if the error statistics already count
//! the failed command.

use super::bridge::{Bridge, Lent, Resume, Suspend};
use super::stack::{Kind, Stack};
use super::{builtin, convert, number_text};
use crate::native::COUNTED;
use coreslot_base::simulation::Threshold;
use mlua::{Lua, Result, Table};

/// Adds the three functions to the `redis` table.
///
/// # Errors
/// When there is not enough memory.
pub fn add(lua: &Lua, redis: &Table) -> Result<()> {
    builtin::add(lua, redis, "call", |frame| if call(frame, frame.bridge()) { frame.raise() } else { 1 })?;
    builtin::add(lua, redis, "pcall", |frame| {
        call(frame, frame.bridge());
        1
    })?;
    builtin::add(lua, redis, "acl_check_cmd", |frame| if check(frame, frame.bridge()) { frame.raise() } else { 1 })
}

/// Calls a command and pushes its reply. Returns whether the reply is an error.
fn call(stack: &Stack, bridge: &Bridge) -> bool {
    if !bridge.is_inside() {
        raise(stack, "ERR redis.call/pcall can only be called inside a script invocation");
    }
    if let Err(text) = take_arguments(stack, bridge) {
        convert::push_field(stack, "err", text.as_bytes());
        return true;
    }
    let reply = yield_for_reply(stack, bridge, Suspend::Call);
    let error = reply.bytes.strip_prefix(b"-");
    match error {
        Some(text) => {
            convert::push_field(stack, "err", text.trim_ascii_end());
            stack.push(COUNTED.as_bytes());
            stack.push_boolean(true);
            stack.set(-3);
        }
        None => convert::push(stack, reply.bytes),
    }
    let failed = error.is_some();
    bridge.give_back(reply);
    failed
}

/// Pushes whether the ACL allows a command, or an error. Returns whether it is an error.
fn check(stack: &Stack, bridge: &Bridge) -> bool {
    if !bridge.is_inside() {
        raise(stack, "ERR redis.acl_check_cmd can only be called inside a script invocation");
    }
    if let Err(text) = take_arguments(stack, bridge) {
        raise(stack, text);
    }
    let reply = yield_for_reply(stack, bridge, Suspend::Check);
    let refused = reply.bytes.strip_prefix(b"-");
    match refused {
        Some(text) => convert::push_field(stack, "err", text.trim_ascii_end()),
        None => stack.push_boolean(reply.bytes.starts_with(b":1")),
    }
    let failed = refused.is_some();
    bridge.give_back(reply);
    failed
}

/// Suspends the script until the core provides a reply.
fn yield_for_reply<'b>(stack: &Stack, bridge: &'b Bridge, reason: Suspend) -> Lent<'b> {
    let lent = match bridge.suspend(reason) {
        Some(Resume::Reply(reply)) => Some(bridge.lend(reply)),
        _ => None,
    };
    lent.unwrap_or_else(|| raise(stack, "ERR Script killed by user with SCRIPT KILL..."))
}

/// Copies the command's arguments from the Lua stack to the bridge.
fn take_arguments(stack: &Stack, bridge: &Bridge) -> std::result::Result<(), &'static str> {
    let count = stack.top();
    if count == 0 {
        return Err("ERR Please specify at least one argument for this redis lib call");
    }
    // No Lua error can be raised during this borrow, because the stack is only read.
    let mut arguments = bridge.arguments.borrow_mut();
    arguments.clear();
    for index in 1..=count {
        match stack.kind(index) {
            Kind::Text => {
                let text = stack.bytes(index);
                if arguments.length() + text.len() > Threshold::ScriptOutput.get() {
                    return Err("ERR Lua redis lib command arguments are too long");
                }
                arguments.push(text);
            }
            Kind::Number(number) => arguments.push(number_text::format(number, &mut [0; _])),
            _ => return Err("ERR Lua redis lib command arguments must be strings or integers"),
        }
    }
    Ok(())
}

/// Raises an error that does not come from a command.
pub(crate) fn raise(stack: &Stack, text: &'static str) -> ! {
    convert::push_field(stack, "err", text.as_bytes());
    stack.raise()
}
