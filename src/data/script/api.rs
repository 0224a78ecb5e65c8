//! The native functions of the sandbox: `redis.*`, random numbers, and helpers for `prelude.lua`.
//!
//! Those that use mlua raise a [`Failure`] inside its error value. Wherever a script can catch one, the prelude
//! converts it to a Redis-style error table by calling `native.problem`.

use super::bridge::Bridge;
use super::{builtin, call, guards, library};
use crate::native::{Failure, LIBRARY_SOURCE, SCRIPT_SOURCE, add, failure, message};
use crate::registration;
use crate::registration::Registering;
use crate::stack::Frame;
use coreslot_base::limits;
use mlua::{Lua, MultiValue, Result, Table, Value};
use std::ffi::c_int;
use std::rc::Rc;

/// Converts an error to the table that scripts see.
fn error_table(lua: &Lua, error: &mlua::Error) -> Result<Table> {
    let text = match error.downcast_ref::<Failure>() {
        Some(failure) => failure.text.clone(),
        None => format!("ERR {}", message(error)).into_bytes(),
    };
    one_field(lua, "err", text)
}

/// Creates the table `{field = text}`, which represents an error or status reply.
fn one_field(lua: &Lua, field: &str, text: impl AsRef<[u8]>) -> Result<Table> {
    let table = lua.create_table_with_capacity(0, 2)?;
    table.raw_set(field, lua.create_string(text)?)?;
    Ok(table)
}

/// Builds the `native` table that `prelude.lua` receives. `bridge` must outlive the interpreter.
pub fn native(lua: &Lua, bridge: &Rc<Bridge>, registering: &Registering, deprecated: bool) -> Result<Table> {
    lua.set_app_data(bridge.clone());
    let native = lua.create_table()?;
    native.set("deprecated", deprecated)?;
    let inner = bridge.clone();
    native.set("killed", lua.create_function(move |_, ()| Ok(inner.killed.get()))?)?;
    let inner = bridge.clone();
    native.set("check_stack", lua.create_function(move |_, ()| inner.check_stack())?)?;
    add(lua, &native, "problem", |lua, problem: Value| match problem {
        Value::Error(error) => error_table(lua, &error).map(Value::Table),
        other => Ok(other),
    })?;
    guards::add_all(lua, &native)?;
    native.set("position", lua.create_function(|lua, ()| Ok(position(lua)))?)?;
    let functions = lua.create_table()?;
    functions.set("redis", redis(lua)?)?;
    functions.set("math", random(lua)?)?;
    functions.set("os", os(lua, bridge.clock)?)?;
    let inner = registering.clone();
    let register = lua.create_function(move |lua, args: MultiValue| registration::register(lua, &inner, &args))?;
    native.set("register_function", register)?;
    let values = lua.create_table()?;
    values.set("redis", constants(lua)?)?;
    library::add(lua, &functions, &values)?;
    native.set("functions", functions)?;
    native.set("values", values)?;
    Ok(native)
}

/// Returns the source name and current line of the innermost stack frame that belongs to a user's script or library.
fn position(lua: &Lua) -> (Option<String>, Option<usize>) {
    for level in 1.. {
        let found = lua.inspect_stack(level, |debug| {
            let source = debug.source().source.map(|source| source.into_owned()).unwrap_or_default();
            let is_script = source == SCRIPT_SOURCE || source == LIBRARY_SOURCE;
            is_script.then(|| (source, debug.current_line()))
        });
        match found {
            Some(Some((source, line))) => return (Some(source), line),
            Some(None) => {}
            None => break,
        }
    }
    (None, None)
}

/// Creates the table of `redis.*` functions.
fn redis(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    call::add(lua, &table)?;
    builtin::add(lua, &table, "sha1hex", |frame| {
        if frame.top() != 1 {
            call::raise(frame, "ERR wrong number of arguments");
        }
        let digest = sha1_smol::Sha1::from(frame.text(1).unwrap_or_default()).digest().bytes();
        let digit = |index: usize| b"0123456789abcdef"[usize::from(digest[index / 2] >> (4 - index % 2 * 4) & 15)];
        frame.push(&std::array::from_fn::<u8, 40, _>(digit));
        1
    })?;
    // As in Redis, `error_reply` and `status_reply` return argument errors instead of raising them.
    add(lua, &table, "error_reply", |lua, args: MultiValue| {
        let [Value::String(text)] = args.as_slices().0 else { return error_value(lua, WRONG_ARGUMENTS) };
        one_field(lua, "err", error_text(&text.as_bytes())).map(Value::Table)
    })?;
    add(lua, &table, "status_reply", |lua, args: MultiValue| {
        let [Value::String(text)] = args.as_slices().0 else { return error_value(lua, WRONG_ARGUMENTS) };
        one_field(lua, "ok", text.as_bytes()).map(Value::Table)
    })?;
    table.set("log", lua.create_function(|lua, args: MultiValue| log(lua, &args))?)?;
    builtin::add(lua, &table, "setresp", setresp)?;
    builtin::add(lua, &table, "set_repl", set_repl)?;
    add(lua, &table, "breakpoint", |_, _: MultiValue| Ok(Value::Boolean(false)))?;
    builtin::add(lua, &table, "debug", |_| 0)?;
    add(lua, &table, "replicate_commands", |_, _: MultiValue| Ok(Value::Boolean(true)))?;
    Ok(table)
}

fn setresp(frame: &Frame) -> c_int {
    if frame.top() != 1 {
        call::raise(frame, "ERR redis.setresp() requires one argument.");
    }
    if !frame.bridge().is_inside() {
        call::raise(frame, "ERR redis.setresp can only be called inside a script invocation");
    }
    match frame.number(1).map_or(0, builtin::truncate) {
        version @ (2 | 3) => frame.bridge().resp3.set(version == 3),
        _ => call::raise(frame, "ERR RESP version must be 2 or 3."),
    }
    0
}

fn set_repl(frame: &Frame) -> c_int {
    if frame.top() != 1 {
        call::raise(frame, "ERR redis.set_repl() requires one argument.");
    }
    if !frame.bridge().is_inside() {
        call::raise(frame, "ERR redis.set_repl can only be called inside a script invocation");
    }
    match frame.number(1).map_or(0, builtin::truncate) {
        flags @ 0..=3 => frame.bridge().replicate.set(flags as u8),
        _ => call::raise(frame, "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE."),
    }
    0
}

const WRONG_ARGUMENTS: &str = "wrong number or type of arguments";

/// Creates an error table for a native function to return rather than raise.
fn error_value(lua: &Lua, text: &str) -> Result<Value> {
    one_field(lua, "err", format!("ERR {text}")).map(Value::Table)
}

/// Normalizes the text of an error reply: strips a leading dash, and line breaks around the message. A text without a space
/// gets the code `ERR`.
fn error_text(text: &[u8]) -> Vec<u8> {
    let text = builtin::until_nul(text.strip_prefix(b"-").unwrap_or(text));
    let (code, mut message) = memchr::memchr(b' ', text).map_or((&b"ERR "[..], text), |space| text.split_at(space + 1));
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = message {
        message = rest;
    }
    [code, message].concat()
}

/// Creates the `os` table, whose only function is `os.clock`. That function returns monotonic time, because the process's CPU
/// time would include the work of other cores.
fn os(lua: &Lua, clock: fn() -> u64) -> Result<Table> {
    let table = lua.create_table()?;
    add(lua, &table, "clock", move |_, _: MultiValue| Ok(Value::Number(clock() as f64 / 1e9)))?;
    Ok(table)
}

fn constants(lua: &Lua) -> Result<Table> {
    const VERSION_NUM: i32 = 0x0007_0400;
    let table = lua.create_table()?;
    for (name, value) in [
        ("LOG_DEBUG", 0),
        ("LOG_VERBOSE", 1),
        ("LOG_NOTICE", 2),
        ("LOG_WARNING", 3),
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", 3),
        ("REDIS_VERSION_NUM", VERSION_NUM),
        ("VALKEY_VERSION_NUM", VERSION_NUM),
    ] {
        table.set(name, value)?;
    }
    table.set("REDIS_VERSION", limits::REDIS_VERSION)?;
    // Valkey's constants report the same identity as HELLO.
    table.set("VALKEY_VERSION", limits::REDIS_VERSION)?;
    table.set("SERVER_NAME", "redis")?;
    Ok(table)
}

/// Implements `redis.log(level, text ...)`.
fn log(lua: &Lua, args: &MultiValue) -> Result<()> {
    let [level, texts @ ..] = args.as_slices().0 else {
        return failure("redis.log() requires two arguments or more.");
    };
    if texts.is_empty() {
        return failure("redis.log() requires two arguments or more.");
    }
    let Some(level) = lua.coerce_number(level.clone())? else {
        return failure("First argument must be a number (log level).");
    };
    let level = match builtin::truncate(level) {
        0 => log::Level::Trace,
        1 => log::Level::Debug,
        2 => log::Level::Info,
        3 => log::Level::Warn,
        _ => return failure("Invalid log level."),
    };
    if log::log_enabled!(level) {
        let texts: Vec<String> = texts
            .iter()
            .filter_map(|text| lua.coerce_string(text.clone()).ok().flatten())
            .map(|text| text.to_string_lossy())
            .collect();
        log::log!(level, "{}", texts.join(" "));
    }
    Ok(())
}

/// Creates `math.random` and `math.randomseed`. They use Redis's generator, so a seed gives the same numbers as in Redis.
fn random(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    builtin::add(lua, &table, "random", |frame| {
        let state = frame.bridge().ambient.draw(&frame.bridge().random);
        let max = i32::MAX as u64;
        let ratio = ((state >> 17) % max) as f64 / max as f64;
        let bound = |index| frame.integer_argument(index, "random") as i32;
        let between = |lower: i32, upper: i32| match lower <= upper {
            true => (ratio * f64::from(upper.wrapping_sub(lower).wrapping_add(1))).floor() + f64::from(lower),
            // Redis fails if the conversion to 32 bits empties the interval. Scripts for earlier releases of coreslot use such bounds.
            false => {
                let exact = |index| frame.number_argument(index, "random").trunc();
                let lower = if frame.top() == 1 { 1.0 } else { exact(1) };
                let width = exact(frame.top()) - lower + 1.0;
                if !(1.0..f64::INFINITY).contains(&width) {
                    frame.reject(frame.top(), "random", "interval is empty");
                }
                (ratio * width).floor() + lower
            }
        };
        frame.push_number(match frame.top() {
            0 => ratio,
            1 => between(1, bound(1)),
            2 => between(bound(1), bound(2)),
            _ => frame.fail("wrong number of arguments"),
        });
        1
    })?;
    builtin::add(lua, &table, "randomseed", |frame| {
        frame.bridge().seed_random(frame.integer_argument(1, "randomseed") as u32);
        0
    })?;
    Ok(table)
}
