//! The additional Lua libraries, compatible with those of Redis 7.0: `cjson`, `cmsgpack`, `struct` and `bit`.

pub mod bit;
pub mod cjson;
pub mod cmsgpack;
pub mod structs;

use crate::native;
use coreslot_base::simulation::Threshold;
use mlua::{Lua, Result, Table};

/// Adds each library's functions to `functions` and its constants to `values`. Both tables are keyed by library name.
pub fn add(lua: &Lua, functions: &Table, values: &Table) -> Result<()> {
    functions.set("bit", bit::functions(lua)?)?;
    functions.set("cjson", cjson::functions(lua)?)?;
    values.set("cjson", cjson::values(lua)?)?;
    functions.set("cmsgpack", cmsgpack::functions(lua)?)?;
    values.set("cmsgpack", cmsgpack::values(lua)?)?;
    functions.set("struct", structs::functions(lua)?)
}

/// Fails if an encoder's output has grown too large. Tables that reference each other repeatedly can expand exponentially, and
/// Lua's memory limit does not apply to the output until it is complete.
fn check_output(out: &[u8]) -> Result<()> {
    if out.len() > Threshold::ScriptOutput.get() { native::failure("not enough memory") } else { Ok(()) }
}
