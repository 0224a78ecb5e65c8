//! The native functions of the sandbox: `redis.*`, random numbers, and helpers for `prelude.lua`.
//!
//! Those that use mlua raise a [`Failure`] inside its error value. Wherever a script can catch one, the prelude
//! converts it to a Redis-style error table by calling `native.problem`.

use super::bridge::Bridge;
use super::{builtin, call, guards, library};
use crate::native::{Failure, LIBRARY_SOURCE, SCRIPT_SOURCE, add, failure, message};
use crate::registration;
use crate::registration::Registering;
use coreslot_base::limits;
use mlua::{Lua, MultiValue, Result, Table, Value};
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
    functions.set("redis", redis(lua, bridge)?)?;
    functions.set("math", random(lua, bridge)?)?;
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
fn redis(lua: &Lua, bridge: &Rc<Bridge>) -> Result<Table> {
    let table = lua.create_table()?;
    call::add(lua, &table)?;
    builtin::add(lua, &table, "sha1hex", |frame| {
        if frame.top() != 1 {
            frame.fail("wrong number of arguments");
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
    add(lua, &table, "log", |lua, args: MultiValue| log(lua, &args))?;
    let inner = bridge.clone();
    add(lua, &table, "setresp", move |lua, args: MultiValue| {
        let [value] = args.as_slices().0 else { return failure("redis.setresp() requires one argument.") };
        match lua.coerce_number(value.clone())? {
            _ if !inner.is_inside() => failure("redis.setresp can only be called inside a script invocation"),
            Some(2.0) => {
                inner.resp3.set(false);
                Ok(Value::Nil)
            }
            Some(3.0) => {
                inner.resp3.set(true);
                Ok(Value::Nil)
            }
            _ => failure("RESP version must be 2 or 3."),
        }
    })?;
    let inner = bridge.clone();
    add(lua, &table, "set_repl", move |lua, args: MultiValue| {
        let [value] = args.as_slices().0 else { return failure("redis.set_repl() requires two arguments.") };
        match lua.coerce_number(value.clone())?.unwrap_or(0.0) as i64 {
            _ if !inner.is_inside() => failure("redis.set_repl can only be called inside a script invocation"),
            flags @ 0..=3 => {
                inner.replicate.set(flags as u8);
                Ok(Value::Nil)
            }
            _ => failure("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE."),
        }
    })?;
    add(lua, &table, "breakpoint", |_, _: MultiValue| Ok(Value::Boolean(false)))?;
    add(lua, &table, "debug", |_, _: MultiValue| Ok(Value::Nil))?;
    add(lua, &table, "replicate_commands", |_, _: MultiValue| Ok(Value::Boolean(true)))?;
    Ok(table)
}

const WRONG_ARGUMENTS: &str = "wrong number or type of arguments";

/// Creates an error table for a native function to return rather than raise.
fn error_value(lua: &Lua, text: &str) -> Result<Value> {
    one_field(lua, "err", format!("ERR {text}")).map(Value::Table)
}

/// Normalizes the text of an error reply: strips a leading dash, and prepends `ERR ` if the text contains no space.
fn error_text(text: &[u8]) -> Vec<u8> {
    let text = text.strip_prefix(b"-").unwrap_or(text);
    if memchr::memchr(b' ', text).is_some() { text.to_vec() } else { [b"ERR ", text].concat() }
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
fn log(lua: &Lua, args: &MultiValue) -> Result<Value> {
    let [level, texts @ ..] = args.as_slices().0 else {
        return failure("redis.log() requires two arguments or more.");
    };
    if texts.is_empty() {
        return failure("redis.log() requires two arguments or more.");
    }
    let Some(level) = lua.coerce_number(level.clone())? else {
        return failure("First argument must be a number (log level).");
    };
    let level = match level as i64 {
        0 => log::Level::Trace,
        1 => log::Level::Debug,
        2 => log::Level::Info,
        3 => log::Level::Warn,
        _ => return failure("Invalid debug level."),
    };
    if log::log_enabled!(level) {
        let texts: Vec<String> = texts
            .iter()
            .filter_map(|text| lua.coerce_string(text.clone()).ok().flatten())
            .map(|text| text.to_string_lossy())
            .collect();
        log::log!(level, "{}", texts.join(" "));
    }
    Ok(Value::Nil)
}

/// Creates `math.random` and `math.randomseed`. They use Redis's generator, so a seed gives the same numbers as in Redis.
fn random(lua: &Lua, bridge: &Rc<Bridge>) -> Result<Table> {
    let table = lua.create_table()?;
    builtin::add(lua, &table, "random", |frame| {
        let state = frame.bridge().ambient.draw(&frame.bridge().random);
        let max = i32::MAX as u64;
        let ratio = ((state >> 17) % max) as f64 / max as f64;
        let bound =
            |index| frame.number(index).unwrap_or_else(|| frame.fail("bad argument to 'random' (number expected)"));
        let between = |lower: f64, upper: f64| match lower <= upper {
            true => (ratio * (upper - lower + 1.0)).floor() + lower,
            false => frame.reject(frame.top(), "random", "interval is empty"),
        };
        frame.push_number(match frame.top() {
            0 => ratio,
            1 => between(1.0, bound(1).trunc()),
            2 => between(bound(1).trunc(), bound(2).trunc()),
            _ => frame.fail("wrong number of arguments"),
        });
        1
    })?;
    let inner = bridge.clone();
    add(lua, &table, "randomseed", move |lua, args: MultiValue| {
        let seed = args.front().cloned().map(|seed| lua.coerce_number(seed)).transpose()?.flatten();
        let Some(seed) = seed else {
            return failure("bad argument #1 to 'randomseed' (number expected, got no value)");
        };
        inner.seed_random(seed as i64 as u32);
        Ok(Value::Nil)
    })?;
    Ok(table)
}
