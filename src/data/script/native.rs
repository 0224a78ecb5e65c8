//! Helpers for Lua functions implemented in Rust: registration and errors.

use mlua::{FromLuaMulti, Lua, Result, Table, Value};

/// The chunk name of scripts, as shown in error messages.
pub const SCRIPT_SOURCE: &str = "@user_script";
/// Like [`SCRIPT_SOURCE`], for function libraries.
pub const LIBRARY_SOURCE: &str = "@user_function";

/// The field that marks an error as already counted in the error statistics.
pub(crate) const COUNTED: &str = "ignore_error_stats_update";

/// An error raised by a native function.
#[derive(Debug, thiserror::Error)]
#[error("{}", String::from_utf8_lossy(.text))]
pub struct Failure {
    /// The message, including its error code.
    pub text: Vec<u8>,
}

/// Returns a native function error with the code ERR.
pub fn failure<T>(text: impl std::fmt::Display) -> Result<T> {
    Err(mlua::Error::external(Failure { text: format!("ERR {text}").into_bytes() }))
}

/// Returns a numeric value as a float. Lua 5.1 has one number type, but mlua has two.
pub fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// Adds a function to a table.
pub fn add<A, F>(lua: &Lua, table: &Table, name: &str, function: F) -> Result<()>
where
    A: FromLuaMulti,
    F: Fn(&Lua, A) -> Result<Value> + 'static,
{
    table.set(name, lua.create_function(function)?)
}

/// Returns the first line of an mlua error. The rest is a traceback of internal code.
pub(crate) fn message(error: &mlua::Error) -> String {
    let text = match error {
        mlua::Error::RuntimeError(text) | mlua::Error::MemoryError(text) => text.clone(),
        mlua::Error::CallbackError { cause, .. } => message(cause),
        other => other.to_string(),
    };
    text.lines().next().unwrap_or_default().to_owned()
}
