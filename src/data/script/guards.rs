//! Wrappers of the standard functions that scripts call most, which would be slow in `prelude.lua`.

use crate::builtin::{add, add_with};
use crate::stack::{Frame, Kind};
use mlua::{Function, Lua, Result, Table, Value};
use std::ffi::c_int;

/// The length up to which a pattern needs no check.
const SHALLOW_PATTERN: usize = 64;
/// The most values on the stack of a C function, `LUAI_MAXCSTACK`.
const MAX_RESULTS: u32 = 8000;

/// Adds the wrappers to the table that `prelude.lua` receives.
pub(crate) fn add_all(lua: &Lua, native: &Table) -> Result<()> {
    add(lua, native, "protect", |frame| {
        frame.make_readonly(1);
        frame.top()
    })?;
    add(lua, native, "set_protected", |frame| {
        frame.set_in_readonly(1);
        0
    })?;
    add_with(lua, native, "pcall", native.get::<Value>("problem")?, pcall)?;
    add_with(lua, native, "call_handler", native.get::<Value>("problem")?, call_handler)?;
    add_with(lua, native, "xpcall", (native.get::<Value>("problem")?, native.get::<Value>("call_handler")?), xpcall)?;
    add_with(lua, native, "unpack", lua.globals().get::<Value>("unpack")?, unpack)?;
    let guard = |lua: &Lua, functions: (Function, Function)| {
        let holder = lua.create_table()?;
        add_with(lua, &holder, "guarded", functions, with_pattern)?;
        holder.get::<Function>("guarded")
    };
    native.set("guard_pattern", lua.create_function(guard)?)
}

/// Returns an error's message instead of its table, as before Redis 7. A script that was killed cannot catch that error. The upvalue
/// converts the errors of mlua's functions to tables.
fn pcall(frame: &Frame) -> c_int {
    if frame.top() == 0 {
        frame.push_nil();
    }
    frame.push_boolean(true);
    frame.insert(1);
    if frame.call_from(2) {
        return frame.top();
    }
    if frame.bridge().killed.get() {
        frame.raise();
    }
    convert_error(frame);
    let has_other_field =
        frame.kind(2) == Kind::Table && !matches!(frame.look_up(2, c"err"), Kind::Text | Kind::Number(_));
    // As in Redis, a table without a message is followed by its field `err`, which is usually nil.
    let values = if has_other_field { 2 } else { 1 };
    frame.push_boolean(false);
    frame.insert(frame.top() - values);
    values + 1
}

/// A script that was killed cannot catch that error. The upvalues are that of `pcall`, and `call_handler`.
fn xpcall(frame: &Frame) -> c_int {
    const HANDLER: c_int = 3;
    while frame.top() < 2 {
        frame.push_nil();
    }
    frame.truncate(2);
    // `call_handler` finds the script's handler in the slot below its own, which saves creating a closure.
    frame.push_upvalue(2);
    frame.push_boolean(true);
    frame.copy(1);
    if frame.call_with_handler(HANDLER) {
        return frame.top() - HANDLER;
    }
    if frame.bridge().killed.get() {
        frame.raise();
    }
    convert_error(frame);
    frame.push_boolean(false);
    frame.insert(frame.top() - 1);
    2
}

/// Passes an error to the handler of the innermost `xpcall`. The upvalue is that of `pcall`.
fn call_handler(frame: &Frame) -> c_int {
    // The kill is raised inside the hook, where a handler could not be interrupted.
    if !frame.bridge().killed.get() {
        convert_error(frame);
        frame.push_below_handler();
        frame.insert(1);
        frame.call_for_one_result();
    }
    1
}

/// Converts the top value to a table if it is an error of one of mlua's functions, by calling the first upvalue.
fn convert_error(frame: &Frame) {
    let error = frame.top();
    if frame.kind(error) == Kind::Other {
        frame.push_upvalue(1);
        frame.insert(error);
        frame.call_from(error);
    }
}

/// Lua 5.1 counts the results in an int that can overflow, and then writes beyond its stack (CVE-2025-46817).
fn unpack(frame: &Frame) -> c_int {
    if frame.kind(1) == Kind::Table {
        let first = frame.optional_integer(2, "unpack").unwrap_or(1) as i32;
        let last = frame.optional_integer(3, "unpack").unwrap_or_else(|| frame.length(1) as i64) as i32;
        if first > last {
            return 0;
        }
        if last.abs_diff(first) >= MAX_RESULTS {
            frame.raise_text(c"too many results to unpack");
        }
        // Pass on the bounds that were checked, because Lua's own cast of a huge number depends on the architecture.
        let given = frame.top() as usize - 1;
        frame.truncate(1);
        for bound in [first, last].into_iter().take(given) {
            frame.push_number(bound.into());
        }
    }
    frame.delegate(1)
}

/// Calls a function of the string library directly, or for a long pattern, the second upvalue instead.
fn with_pattern(frame: &Frame) -> c_int {
    if frame.bytes(2).len() <= SHALLOW_PATTERN {
        return frame.delegate(1);
    }
    frame.push_upvalue(2);
    frame.insert(1);
    frame.call_unprotected();
    frame.top()
}
