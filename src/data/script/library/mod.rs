//! The additional Lua libraries, compatible with those of Redis 7.4 and later: `cjson`, `cmsgpack`, `struct` and `bit`.

pub mod bit;
pub mod cjson;
pub mod cmsgpack;
pub mod structs;

use crate::stack::{Kind, Stack};
use mlua::{Lua, Result, Table};
use std::ffi::c_int;

/// Adds each library's functions to `functions` and its constants to `values`. Both tables are keyed by library name.
pub fn add(lua: &Lua, functions: &Table, values: &Table) -> Result<()> {
    functions.set("bit", bit::functions(lua)?)?;
    functions.set("cjson", cjson::functions(lua)?)?;
    values.set("cjson", cjson::values(lua)?)?;
    functions.set("cmsgpack", cmsgpack::functions(lua)?)?;
    values.set("cmsgpack", cmsgpack::values(lua)?)?;
    functions.set("struct", structs::functions(lua)?)
}

/// If all keys of a table are positive integers, returns their number and the greatest. Needs two stack slots.
fn indexes(stack: &Stack, table: c_int) -> Option<(usize, f64)> {
    let top = stack.top();
    let mut count = 0;
    let mut greatest = 0.0_f64;
    stack.push_nil();
    while stack.next(table) {
        count += 1;
        match stack.kind(top + 1) {
            Kind::Number(key) if key == count as f64 || key >= 1.0 && key.trunc() == key => {
                greatest = greatest.max(key)
            }
            _ => {
                stack.truncate(top);
                return None;
            }
        }
        stack.truncate(top + 1);
    }
    Some((count, greatest))
}
