//! `cjson`: JSON with the results and error messages of Redis's lua-cjson 2.1. A Rust JSON library would not be compatible,
//! because lua-cjson treats strings as bytes, chooses between array and object by a table's keys, and prints numbers with 14
//! significant digits.

mod decode;
mod encode;

use crate::builtin::{self, add_with};
use crate::json_options::{AS_NULL, OFF, ON, Options, Setting};
use crate::stack::{Frame, Kind};
use mlua::{Lua, Result, Table, Value};
use std::ffi::c_int;
use std::ops::RangeInclusive;

/// The metatable field that makes a table encode as an array, even if it is empty. It is upvalue 1 of each function.
const ARRAY_MARK: &str = "__is_cjson_array";
/// The upvalue that holds the options of a module from `cjson.new`, as an array. It is nil in `cjson` itself.
const OWN_OPTIONS: c_int = 2;

/// Creates the table of `cjson` functions.
pub fn functions(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    add_functions(lua, &table, None)?;
    Ok(table)
}

/// Creates the table of `cjson` constants.
pub fn values(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    table.set("null", Value::NULL)?;
    table.set("_NAME", "cjson")?;
    table.set("_VERSION", "2.1.0")?;
    Ok(table)
}

/// Implements `cjson.new`, which returns a copy of the module with default options of its own.
fn new(lua: &Lua, (): ()) -> Result<Table> {
    let table = values(lua)?;
    add_functions(lua, &table, Some(&lua.create_sequence_from(Options::default().0)?))?;
    Ok(table)
}

fn add_functions(lua: &Lua, table: &Table, own_options: Option<&Table>) -> Result<()> {
    let upvalues = (ARRAY_MARK, own_options);
    table.set("new", lua.create_function(new)?)?;
    add_with(lua, table, "encode", upvalues, encode::encode)?;
    add_with(lua, table, "decode", upvalues, decode::decode)?;
    macro_rules! add_options {
        ($($name:literal: $($setting:ident),+;)+) => {
            $(add_with(lua, table, $name, upvalues, |frame| configure(frame, $name, &[$(Setting::$setting),+]))?;)+
        };
    }
    add_options! {
        "encode_max_depth": EncodeDepth;
        "decode_max_depth": DecodeDepth;
        "encode_number_precision": Precision;
        "encode_sparse_array": ConvertSparse, SparseRatio, SparseSafe;
        "encode_invalid_numbers": EncodeInvalid;
        "decode_invalid_numbers": DecodeInvalid;
        "encode_keep_buffer": KeepBuffer;
        "decode_array_with_array_mt": MarkArrays;
    }
    Ok(())
}

/// Returns the options of the module that the running function belongs to.
#[inline]
fn options(frame: &Frame) -> Options {
    let mut options = frame.bridge().json.get();
    let table = frame.top() + 1;
    frame.push_upvalue(OWN_OPTIONS);
    if frame.kind(table) == Kind::Table {
        for (index, value) in options.0.iter_mut().enumerate() {
            frame.element(table, index + 1);
            *value = frame.number(-1).expect("scripts cannot reach the array") as i32;
            frame.truncate(table);
        }
    }
    frame.truncate(table - 1);
    options
}

fn store(frame: &Frame, setting: Setting, value: i32) {
    frame.push_upvalue(OWN_OPTIONS);
    if frame.kind(-1) == Kind::Table {
        frame.push_number(value.into());
        frame.set_element(setting as usize + 1);
    } else {
        let mut options = frame.bridge().json.get();
        options[setting] = value;
        frame.bridge().json.set(options);
    }
    frame.truncate(frame.top() - 1);
}

/// Returns the values that an integer setting can have, or `None` for a switch.
fn range(setting: Setting) -> Option<RangeInclusive<i32>> {
    match setting {
        Setting::EncodeDepth | Setting::DecodeDepth => Some(1..=i32::MAX),
        Setting::Precision => Some(1..=14),
        Setting::SparseRatio | Setting::SparseSafe => Some(0..=i32::MAX),
        _ => None,
    }
}

/// Sets each of `settings` to its argument unless that is nil, and returns their values.
fn configure(frame: &Frame, name: &str, settings: &[Setting]) -> c_int {
    let count = settings.len() as c_int;
    if frame.top() > count {
        frame.reject(count + 1, name, "found too many arguments");
    }
    for (index, setting) in (1..).zip(settings) {
        if frame.kind(index) != Kind::Nil {
            store(frame, *setting, read_value(frame, index, name, *setting));
        }
    }
    let options = options(frame);
    for setting in settings {
        match options[*setting] {
            value if range(*setting).is_some() => frame.push_number(value.into()),
            AS_NULL => frame.push(b"null"),
            value => frame.push_boolean(value == ON),
        }
    }
    count
}

fn read_value(frame: &Frame, index: c_int, name: &str, setting: Setting) -> i32 {
    if let Some(range) = range(setting) {
        let value = frame.integer_argument(index, name) as i32;
        if !range.contains(&value) {
            // Redis rejects these, but scripts for earlier releases of coreslot use them to lift a limit.
            if matches!(setting, Setting::SparseRatio | Setting::SparseSafe) {
                return (frame.number_argument(index, name) as i32).max(0);
            }
            frame.reject(index, name, format_args!("expected integer between {} and {}", range.start(), range.end()));
        }
        return value;
    }
    if let Kind::Boolean(is_on) = frame.kind(index) {
        return if is_on { ON } else { OFF };
    }
    match builtin::until_nul(frame.text_argument(index, name)) {
        b"off" => OFF,
        b"on" => ON,
        b"null" if matches!(setting, Setting::EncodeInvalid) => AS_NULL,
        other => frame.reject(index, name, format_args!("invalid option '{}'", other.escape_ascii())),
    }
}
