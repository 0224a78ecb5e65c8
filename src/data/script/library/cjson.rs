//! `cjson`: JSON with the results and error messages of Redis's lua-cjson 2.1. A Rust JSON library would not be compatible,
//! because lua-cjson treats strings as bytes, chooses between array and object by a table's keys, and prints numbers with 14
//! significant digits.

mod decode;
mod encode;

use crate::json_options::Options;
use crate::{builtin, native};
use mlua::{Lua, MultiValue, Result, Table, Value};
use std::cell::Cell;
use std::rc::Rc;

/// The metatable field that makes a table encode as an array, even if it is empty. It is upvalue 1 of `encode` and `decode`.
const ARRAY_MARK: &str = "__is_cjson_array";

/// Creates the table of `cjson` functions.
pub fn functions(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    let options = builtin::bridge_of(lua).json.clone();
    builtin::add_with(lua, &table, "encode", ARRAY_MARK, encode::encode)?;
    builtin::add_with(lua, &table, "decode", ARRAY_MARK, decode::decode)?;
    setting(lua, &table, "encode_max_depth", &options, |options| &mut options.encode_depth, 1, i32::MAX as usize)?;
    setting(lua, &table, "decode_max_depth", &options, |options| &mut options.decode_depth, 1, i32::MAX as usize)?;
    setting(lua, &table, "encode_number_precision", &options, |options| &mut options.precision, 1, 14)?;
    let shared = options.clone();
    native::add(lua, &table, "encode_sparse_array", move |lua, args: MultiValue| {
        let mut options = shared.get();
        if let Some(Value::Boolean(convert)) = args.front() {
            options.sparse.0 = *convert;
        }
        let number = |index: usize| args.get(index).and_then(|value| lua.coerce_number(value.clone()).ok().flatten());
        options.sparse.1 = number(1).unwrap_or(options.sparse.1).max(0.0);
        options.sparse.2 = number(2).unwrap_or(options.sparse.2).max(0.0);
        shared.set(options);
        Ok(Value::Boolean(options.sparse.0))
    })?;
    switch(lua, &table, "encode_invalid_numbers", &options, |options| &mut options.invalid_numbers)?;
    switch(lua, &table, "decode_array_with_array_mt", &options, |options| &mut options.marks_arrays)?;
    native::add(lua, &table, "decode_invalid_numbers", |_, _: MultiValue| Ok(Value::Boolean(true)))?;
    native::add(lua, &table, "encode_keep_buffer", |_, _: MultiValue| Ok(Value::Boolean(true)))?;
    Ok(table)
}

/// Adds a Lua function that returns a boolean option, after setting the option to its argument if one is given.
fn switch(
    lua: &Lua,
    table: &Table,
    name: &'static str,
    options: &Rc<Cell<Options>>,
    field: fn(&mut Options) -> &mut bool,
) -> Result<()> {
    let shared = options.clone();
    native::add(lua, table, name, move |_, args: MultiValue| {
        let mut options = shared.get();
        if let Some(Value::Boolean(on)) = args.front() {
            *field(&mut options) = *on;
        }
        shared.set(options);
        Ok(Value::Boolean(*field(&mut options)))
    })
}

/// Creates the table of `cjson` constants.
pub fn values(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    table.set("null", Value::NULL)?;
    table.set("_NAME", "cjson")?;
    table.set("_VERSION", "2.1.0")?;
    Ok(table)
}

/// Adds a Lua function that returns an integer option, after setting the option to its argument if one is given.
fn setting(
    lua: &Lua,
    table: &Table,
    name: &'static str,
    options: &Rc<Cell<Options>>,
    field: fn(&mut Options) -> &mut usize,
    min: usize,
    max: usize,
) -> Result<()> {
    let shared = options.clone();
    native::add(lua, table, name, move |lua, args: MultiValue| {
        let mut options = shared.get();
        if let Some(value) = args.front().filter(|value| !value.is_nil()) {
            let number = lua.coerce_number(value.clone()).ok().flatten().unwrap_or(-1.0);
            if !(min as f64..=max as f64).contains(&number) {
                return native::failure(format!(
                    "bad argument #1 to '{name}' (expected integer between {min} and {max})"
                ));
            }
            *field(&mut options) = number as usize;
            shared.set(options);
        }
        Ok(Value::Number(*field(&mut options) as f64))
    })
}
