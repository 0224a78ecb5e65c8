//! `bit`: operations on 32-bit integers, compatible with LuaBitOp.

use crate::builtin::add;
use crate::stack::{Frame, Kind};
use mlua::{Lua, Result, Table};
use std::ffi::c_int;

/// Creates the table of `bit` functions.
pub fn functions(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    add(lua, &table, "tobit", |frame| push(frame, bits(frame, 1, "tobit")))?;
    add(lua, &table, "band", |frame| fold(frame, "band", |a, b| a & b))?;
    add(lua, &table, "bor", |frame| fold(frame, "bor", |a, b| a | b))?;
    add(lua, &table, "bxor", |frame| fold(frame, "bxor", |a, b| a ^ b))?;
    add(lua, &table, "lshift", |frame| shift(frame, "lshift", |a, n| a << n))?;
    add(lua, &table, "rshift", |frame| shift(frame, "rshift", |a, n| a >> n))?;
    add(lua, &table, "arshift", |frame| shift(frame, "arshift", |a, n| (a as i32 >> n) as u32))?;
    add(lua, &table, "rol", |frame| shift(frame, "rol", u32::rotate_left))?;
    add(lua, &table, "ror", |frame| shift(frame, "ror", u32::rotate_right))?;
    add(lua, &table, "bnot", |frame| push(frame, !bits(frame, 1, "bnot")))?;
    add(lua, &table, "bswap", |frame| push(frame, bits(frame, 1, "bswap").swap_bytes()))?;
    add(lua, &table, "tohex", tohex)?;
    Ok(table)
}

#[inline]
fn bits(frame: &Frame, index: c_int, name: &str) -> u32 {
    wrap(frame.number_argument(index, name))
}

/// Converts a number as LuaBitOp does: up to ±2^51, it is rounded to the nearest integer, modulo 2^32.
#[inline]
fn wrap(number: f64) -> u32 {
    // The sum has a fixed exponent, at which the last bit of the mantissa is worth 1.
    (number + (3_u64 << 51) as f64).to_bits() as u32
}

#[inline]
fn push(frame: &Frame, bits: u32) -> c_int {
    frame.push_number(f64::from(bits as i32));
    1
}

#[inline]
fn fold(frame: &Frame, name: &str, operation: impl Fn(u32, u32) -> u32) -> c_int {
    let first = bits(frame, 1, name);
    push(frame, (2..frame.top() + 1).map(|index| bits(frame, index, name)).fold(first, operation))
}

#[inline]
fn shift(frame: &Frame, name: &str, operation: impl Fn(u32, u32) -> u32) -> c_int {
    push(frame, operation(bits(frame, 1, name), bits(frame, 2, name) & 31))
}

/// Implements `tohex(x [, n])`, which returns the last `n` hex digits of `x` (8 by default). A negative `n` selects uppercase.
fn tohex(frame: &Frame) -> c_int {
    let value = bits(frame, 1, "tohex");
    let wanted = if frame.kind(2) == Kind::Nil { 8 } else { bits(frame, 2, "tohex") as i32 };
    let digits = if wanted < 0 { b"0123456789ABCDEF" } else { b"0123456789abcdef" };
    let text: [u8; 8] = std::array::from_fn(|index| digits[(value >> (28 - 4 * index)) as usize & 15]);
    frame.push(&text[8 - wanted.unsigned_abs().min(8) as usize..]);
    1
}
