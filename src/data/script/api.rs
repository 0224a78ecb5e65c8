//! The native functions of the sandbox: `redis.*`, random numbers, and helpers for `prelude.lua`.
//!
//! Those that use mlua raise a [`Failure`] inside its error value. Wherever a script can catch one, the prelude
//! converts it to a Redis-style error table by calling `native.problem`.

use super::bridge::Bridge;
use super::{builtin, call, convert, guards, library};
use crate::builtin::Output;
use crate::native::{Failure, LIBRARY_SOURCE, SCRIPT_SOURCE, add, message};
use crate::registration;
use crate::registration::Registering;
use crate::stack::{Frame, Kind};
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
    let table = lua.create_table_with_capacity(0, 2)?;
    table.raw_set("err", lua.create_string(text)?)?;
    Ok(table)
}

/// Builds the `native` table that `prelude.lua` receives. `bridge` must outlive the interpreter.
pub fn native(lua: &Lua, bridge: &Rc<Bridge>, registering: &Registering, deprecated: bool) -> Result<Table> {
    lua.set_app_data(bridge.clone());
    let native = lua.create_table()?;
    native.set("deprecated", deprecated)?;
    builtin::add(lua, &native, "killed", |frame| {
        frame.push_boolean(frame.bridge().killed.get());
        1
    })?;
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
    builtin::add(lua, &table, "error_reply", error_reply)?;
    builtin::add(lua, &table, "status_reply", |frame| {
        if let Some(text) = reply_argument(frame) {
            convert::push_field(frame, "ok", text);
        }
        1
    })?;
    builtin::add(lua, &table, "log", log)?;
    builtin::add(lua, &table, "setresp", setresp)?;
    builtin::add(lua, &table, "set_repl", set_repl)?;
    builtin::add(lua, &table, "breakpoint", |frame| {
        frame.push_boolean(false);
        1
    })?;
    builtin::add(lua, &table, "debug", |_| 0)?;
    builtin::add(lua, &table, "replicate_commands", |frame| {
        frame.push_boolean(true);
        1
    })?;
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

/// Returns the only argument of `error_reply` or `status_reply`. If that is not a string, pushes an error, which these functions
/// return instead of raising it, as in Redis.
fn reply_argument(frame: &Frame) -> Option<&[u8]> {
    if frame.top() == 1 && frame.kind(1) == Kind::Text {
        return Some(frame.bytes(1));
    }
    convert::push_field(frame, "err", b"ERR wrong number or type of arguments");
    None
}

fn error_reply(frame: &Frame) -> c_int {
    let Some(text) = reply_argument(frame) else { return 1 };
    frame.push_table(0, 2);
    frame.push(b"err");
    let mut out = Output::new(frame);
    put_error_text(&mut out, text);
    out.finish();
    frame.set(-3);
    1
}

/// Normalizes the text of an error reply: strips a leading dash, and line breaks around the message. A text without a space
/// gets the code `ERR`.
fn put_error_text(out: &mut Vec<u8>, text: &[u8]) {
    let text = builtin::until_nul(text.strip_prefix(b"-").unwrap_or(text));
    let (code, mut message) = memchr::memchr(b' ', text).map_or((&b"ERR "[..], text), |space| text.split_at(space + 1));
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = message {
        message = rest;
    }
    out.extend_from_slice(code);
    out.extend_from_slice(message);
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
fn log(frame: &Frame) -> c_int {
    if frame.top() < 2 {
        call::raise(frame, "ERR redis.log() requires two arguments or more.");
    }
    let Some(level) = frame.number(1) else { call::raise(frame, "ERR First argument must be a number (log level).") };
    let level = match builtin::truncate(level) {
        0 => log::Level::Trace,
        1 => log::Level::Debug,
        2 => log::Level::Info,
        3 => log::Level::Warn,
        _ => call::raise(frame, "ERR Invalid log level."),
    };
    if log::log_enabled!(level) {
        // Converting a number can raise an error, which would leak the vector, so convert them all first.
        for index in 2..=frame.top() {
            frame.text(index);
        }
        let texts = Vec::from_iter((2..=frame.top()).filter_map(|index| frame.text(index)));
        log::log!(level, "{}", String::from_utf8_lossy(&texts.join(&b' ')));
    }
    0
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
