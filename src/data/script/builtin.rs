//! What the functions that work directly on the Lua stack have in common: their registration, arguments, errors and output.
//!
//! **Invariant:** a Lua error leaks nothing, and a finalizer that calls such a function changes nothing under another call. An
//! [`Output`] therefore gives its bytes to the bridge before Lua allocates. `exploits.rs` checks this.

use crate::bridge::Bridge;
use crate::stack::{Frame, Kind, Stack};
use coreslot_base::simulation::Threshold;
use mlua::{IntoLuaMulti, Lua, Result, Table};
use std::ffi::c_int;
use std::fmt;
use std::io::Write;
use std::mem::{ManuallyDrop, take};
use std::ops::{Deref, DerefMut};
use std::rc::Rc;

/// Adds a function to a table. See [`Stack::native`].
pub(crate) fn add(lua: &Lua, table: &Table, name: &str, function: impl Fn(&Frame) -> c_int + Copy) -> Result<()> {
    add_with(lua, table, name, (), function)
}

/// Like `add`, for a function with upvalues.
pub(crate) fn add_with(
    lua: &Lua,
    table: &Table,
    name: &str,
    upvalues: impl IntoLuaMulti,
    function: impl Fn(&Frame) -> c_int + Copy,
) -> Result<()> {
    table.set(name, Stack::native(lua, Rc::as_ptr(&bridge_of(lua)), upvalues, function)?)
}

/// Returns an interpreter's bridge, which is created if it has none.
pub(crate) fn bridge_of(lua: &Lua) -> Rc<Bridge> {
    let known = lua.app_data_ref::<Rc<Bridge>>().as_deref().cloned();
    known.unwrap_or_else(|| {
        let bridge = Rc::new(Bridge::new(|| 0));
        lua.set_app_data(bridge.clone());
        bridge
    })
}

/// Converts a number as C does on x86-64, where NaN and numbers out of range become `i64::MIN`.
#[inline]
pub(crate) fn truncate(number: f64) -> i64 {
    if number < i64::MAX as f64 { number as i64 } else { i64::MIN }
}

/// Returns the part of a string that a C function would read.
#[inline]
pub(crate) fn until_nul(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

impl Frame {
    /// Raises a string with the caller's position, as Lua's own functions do.
    #[cold]
    #[inline(never)]
    pub(crate) fn fail(&self, message: impl fmt::Display + Copy) -> ! {
        let mut text = self.bridge().buffer();
        write!(text, "{message}").expect("a vector accepts all writes");
        let text = self.bridge().lend(text);
        self.reserve(4);
        self.push(text.bytes);
        self.bridge().give_back(text);
        self.raise_with_position()
    }

    /// Pushes an empty table with the capacity to which `length` appends would grow it. Once it has holes, `#` depends on that.
    pub(crate) fn push_array(&self, length: usize) {
        self.push_table(if length == 0 { 0 } else { length.next_power_of_two() }, 0);
    }

    /// Raises the error for an invalid argument of `function`.
    #[cold]
    pub(crate) fn reject(&self, index: c_int, function: &str, reason: impl fmt::Display + Copy) -> ! {
        self.fail(format_args!("bad argument #{index} to '{function}' ({reason})"))
    }

    #[cold]
    fn reject_type(&self, index: c_int, function: &str, expected: &str) -> ! {
        self.reject(index, function, format_args!("{expected} expected, got {}", self.type_name(index)))
    }

    #[inline]
    pub(crate) fn number_argument(&self, index: c_int, function: &str) -> f64 {
        self.number(index).unwrap_or_else(|| self.reject_type(index, function, "number"))
    }

    #[inline]
    pub(crate) fn integer_argument(&self, index: c_int, function: &str) -> i64 {
        truncate(self.number_argument(index, function))
    }

    /// Returns `None` if the argument is nil or missing.
    #[inline]
    pub(crate) fn optional_integer(&self, index: c_int, function: &str) -> Option<i64> {
        (self.kind(index) != Kind::Nil).then(|| self.integer_argument(index, function))
    }

    #[inline]
    pub(crate) fn text_argument(&self, index: c_int, function: &str) -> &[u8] {
        self.text(index).unwrap_or_else(|| self.reject_type(index, function, "string"))
    }
}

/// A string that is being built. Until it is finished, nothing may allocate in Lua, except through these methods.
pub(crate) struct Output<'f> {
    frame: &'f Frame,
    bytes: ManuallyDrop<Vec<u8>>,
}

impl<'f> Output<'f> {
    pub fn new(frame: &'f Frame) -> Output<'f> {
        Output { frame, bytes: ManuallyDrop::new(frame.bridge().buffer()) }
    }

    /// Reserves stack slots. That can fail, but runs no finalizer.
    pub fn reserve_slots(&mut self, slots: c_int) {
        let bridge = self.frame.bridge();
        bridge.exchange_spare(&mut self.bytes);
        self.frame.reserve(slots);
        bridge.exchange_spare(&mut self.bytes);
    }

    /// Fails if the output has grown too large. Tables that reference each other repeatedly can expand exponentially, and Lua's
    /// memory limit does not apply to the output until it is complete.
    #[inline]
    pub fn check_size(&mut self) {
        if self.bytes.len() > Threshold::ScriptOutput.get() {
            self.fail("not enough memory");
        }
    }

    /// Discards the output, and raises an error.
    #[cold]
    pub fn fail(&mut self, message: impl fmt::Display + Copy) -> ! {
        self.frame.bridge().recycle(take(&mut self.bytes));
        self.frame.fail(message)
    }

    /// Pushes the string.
    pub fn finish(self) {
        let bridge = self.frame.bridge();
        let text = bridge.lend(ManuallyDrop::into_inner(self.bytes));
        self.frame.push(text.bytes);
        bridge.give_back(text);
    }
}

impl Deref for Output<'_> {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.bytes
    }
}

impl DerefMut for Output<'_> {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }
}
