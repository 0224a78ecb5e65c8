//! Direct access to the Lua stack for the hot paths: KEYS and ARGV, command arguments, replies, the script's result and the
//! libraries. mlua would register and release a handle for each value, and ten handles take longer than running a short script.
//!
//! Invariants: a [`Stack`] exists only inside a protected Lua call. An error, such as a failed allocation or an invalid argument,
//! returns to that call by `longjmp`. The frames in between must therefore own nothing with a destructor while they use a stack.
//! They keep such data in the [`Bridge`](super::bridge::Bridge).

#![allow(unsafe_code)] // Calls the Lua C API on a raw state pointer; see the invariants.

use super::bridge::Bridge;
use mlua::ffi;
use mlua::{Function, Lua, RegistryKey, Result, Table, Value};
use std::ffi::{CStr, CString, c_char, c_int};
use std::ops::Deref;
use std::slice;

/// The stack of the running Lua function.
pub struct Stack(*mut ffi::lua_State);

/// The type of the value at a stack index.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    /// Nil, or no value.
    Nil,
    /// A boolean.
    Boolean(bool),
    /// A number.
    Number(f64),
    /// A string ([`Stack::bytes`]).
    Text,
    /// A table.
    Table,
    /// A type with no RESP equivalent.
    Other,
}

/// The stack of a function from [`Stack::native`].
pub struct Frame(Stack);

// These are in `patches.h`.
unsafe extern "C-unwind" {
    fn coreslot_reserve(state: *mut ffi::lua_State, slots: c_int) -> c_int;
    fn coreslot_push_below_handler(state: *mut ffi::lua_State);
    fn coreslot_make_readonly(state: *mut ffi::lua_State, stack_index: c_int);
    fn coreslot_set_in_readonly(state: *mut ffi::lua_State, stack_index: c_int);
}

unsafe extern "C" {
    fn strtod(text: *const c_char, end: *mut *mut c_char) -> f64;
}

/// Parses the longest prefix of `text` that C accepts as a number, and returns its length too.
#[cold]
pub(crate) fn parse_c_number(text: &[u8]) -> Option<(f64, usize)> {
    let text = CString::new(text).ok()?;
    let mut end = std::ptr::null_mut();
    // SAFETY: the text ends in NUL, and `end` is writable.
    let number = unsafe { strtod(text.as_ptr(), &raw mut end) };
    let length = end.addr() - text.as_ptr().addr();
    (length > 0).then_some((number, length))
}

impl Stack {
    /// Runs `work` in protected mode, with `inputs` on the stack from index 1. Returns the values that remain on the stack.
    ///
    /// # Errors
    /// Any Lua error raised in `work`.
    pub fn protected<R: mlua::FromLuaMulti>(
        lua: &Lua,
        inputs: impl mlua::IntoLuaMulti,
        work: impl FnOnce(&Stack),
    ) -> Result<R> {
        // SAFETY: `exec_raw` calls `work` in protected mode with a valid state, and pops whatever it leaves.
        unsafe { lua.exec_raw(inputs, |state| work(&Stack(state))) }
    }

    /// Creates a Lua function that calls `F`, which reads its arguments from the stack and returns the number of results that it has
    /// pushed. It can use the `upvalues`, from number 1. `bridge` must outlive the interpreter.
    ///
    /// # Errors
    /// When there is not enough memory.
    pub fn native<F: Fn(&Frame) -> c_int + Copy>(
        lua: &Lua,
        bridge: *const Bridge,
        upvalues: impl mlua::IntoLuaMulti,
        _: F,
    ) -> Result<Function> {
        const { assert!(size_of::<F>() == 0, "the function cannot capture anything") };
        Stack::protected(lua, upvalues, |stack| {
            stack.reserve(1);
            // SAFETY: the slot is reserved. The first upvalue is the bridge, as `Frame::bridge` expects.
            unsafe {
                ffi::lua_pushlightuserdata(stack.0, bridge.cast_mut().cast());
                ffi::lua_insert(stack.0, 1);
                ffi::lua_pushcclosure(stack.0, enter::<F>, stack.top());
            }
        })
    }

    /// Reserves `slots` more stack slots.
    pub fn reserve(&self, slots: c_int) {
        // SAFETY: the state is valid. Lua raises an error if the stack cannot grow.
        if unsafe { coreslot_reserve(self.0, slots + ffi::LUA_MINSTACK) } == 0 {
            self.raise_text(c"stack overflow (too deep)");
        }
    }

    /// Returns the index of the top value, which is also the number of values.
    pub fn top(&self) -> c_int {
        // SAFETY: the state is valid.
        unsafe { ffi::lua_gettop(self.0) }
    }

    /// Truncates the stack to `count` values.
    pub fn truncate(&self, count: c_int) {
        debug_assert!((0..=self.top()).contains(&count));
        // SAFETY: the stack has at least `count` values.
        unsafe { ffi::lua_settop(self.0, count) }
    }

    /// Pushes a copy of the value at `stack_index`.
    pub fn copy(&self, stack_index: c_int) {
        // SAFETY: the state is valid, and callers pass a valid index.
        unsafe { ffi::lua_pushvalue(self.0, stack_index) }
    }

    /// Pushes a string.
    pub fn push(&self, bytes: &[u8]) {
        let start = if bytes.is_empty() { c"".as_ptr() } else { bytes.as_ptr().cast() };
        // SAFETY: `bytes` outlives the copy, and the pointer is valid even for an empty slice.
        unsafe { ffi::lua_pushlstring_(self.0, start, bytes.len()) }
    }

    /// Pushes a number.
    pub fn push_number(&self, number: f64) {
        // SAFETY: the state is valid.
        unsafe { ffi::lua_pushnumber(self.0, number) }
    }

    /// Pushes a boolean.
    pub fn push_boolean(&self, value: bool) {
        // SAFETY: the state is valid.
        unsafe { ffi::lua_pushboolean(self.0, value.into()) }
    }

    /// Pushes nil.
    pub fn push_nil(&self) {
        // SAFETY: the state is valid.
        unsafe { ffi::lua_pushnil(self.0) }
    }

    /// Pushes `cjson.null`.
    pub fn push_null(&self) {
        // SAFETY: the state is valid.
        unsafe { ffi::lua_pushlightuserdata(self.0, std::ptr::null_mut()) }
    }

    /// Pops a value, and inserts it at `stack_index`.
    pub fn insert(&self, stack_index: c_int) {
        debug_assert!((1..=self.top()).contains(&stack_index));
        // SAFETY: the index is valid.
        unsafe { ffi::lua_insert(self.0, stack_index) }
    }

    /// Pushes an empty table, with capacity hints for its array and hash parts.
    pub fn push_table(&self, elements: usize, fields: usize) {
        const MAX_SIZE_HINT: usize = 1 << 16;
        // SAFETY: the state is valid, and both sizes fit in an int.
        unsafe {
            ffi::lua_createtable(self.0, elements.min(MAX_SIZE_HINT) as c_int, fields.min(MAX_SIZE_HINT) as c_int)
        }
    }

    /// Pops a value, and stores it as element `index` of the table below it.
    pub fn set_element(&self, index: usize) {
        self.set_element_of(-2, index);
    }

    /// Pops a value, and stores it as element `index` of the table at `stack_index`.
    pub fn set_element_of(&self, stack_index: c_int, index: usize) {
        // SAFETY: callers have pushed a table and a value.
        unsafe { ffi::lua_rawseti(self.0, stack_index, index as i64) }
    }

    /// Pops a value and the key below it, and stores the pair in a table. The key must not be nil. `stack_index` is the table's
    /// position before they are popped.
    pub fn set(&self, stack_index: c_int) {
        // SAFETY: callers have pushed a table, a key and a value.
        unsafe { ffi::lua_rawset(self.0, stack_index) }
    }

    /// Pushes the element `index` of the table at `stack_index`, and returns the element's type.
    pub fn element(&self, stack_index: c_int, index: usize) -> Kind {
        debug_assert_eq!(self.kind(stack_index), Kind::Table);
        // SAFETY: `stack_index` holds a table.
        unsafe { ffi::lua_rawgeti(self.0, stack_index, index as i64) };
        self.kind(-1)
    }

    /// Pushes a field of the table at `stack_index`, and returns the field's type. `stack_index` must be an absolute index.
    pub fn field(&self, stack_index: c_int, name: &str) -> Kind {
        debug_assert_eq!(self.kind(stack_index), Kind::Table);
        self.push(name.as_bytes());
        self.get(stack_index)
    }

    /// Like `field`, but calls an `__index` metamethod.
    pub(crate) fn look_up(&self, stack_index: c_int, name: &CStr) -> Kind {
        // SAFETY: the state is valid, and callers pass a valid index. Errors are as for `raise`.
        unsafe { ffi::lua_getfield(self.0, stack_index, name.as_ptr()) };
        self.kind(-1)
    }

    /// Replaces the key on top with its value in the table at `stack_index`, and returns that value's type.
    pub fn get(&self, stack_index: c_int) -> Kind {
        debug_assert_eq!(self.kind(stack_index), Kind::Table);
        // SAFETY: `stack_index` holds a table, and callers have pushed a key.
        unsafe { ffi::lua_rawget(self.0, stack_index) };
        self.kind(-1)
    }

    /// Returns the result of `#` for the table at `stack_index`.
    pub fn length(&self, stack_index: c_int) -> usize {
        debug_assert_eq!(self.kind(stack_index), Kind::Table);
        // SAFETY: `stack_index` holds a table.
        unsafe { ffi::lua_objlen(self.0, stack_index) }
    }

    /// Pushes the metatable of the value at `stack_index`. Returns false if it has none.
    pub fn metatable(&self, stack_index: c_int) -> bool {
        // SAFETY: the state is valid, and callers pass a valid index.
        unsafe { ffi::lua_getmetatable(self.0, stack_index) != 0 }
    }

    /// Pops a table, and makes it the metatable of the table below it.
    pub fn set_metatable(&self) {
        // SAFETY: callers have pushed two tables.
        unsafe { ffi::lua_setmetatable(self.0, -2) };
    }

    /// Makes every later change to the table at `stack_index` raise an error.
    pub fn make_readonly(&self, stack_index: c_int) {
        // SAFETY: the state is valid, and the function ignores other types and unused indexes.
        unsafe { coreslot_make_readonly(self.0, stack_index) }
    }

    /// Like `set`, but also changes a read-only table.
    pub fn set_in_readonly(&self, stack_index: c_int) {
        assert!(self.kind(stack_index) == Kind::Table && self.top() >= 2);
        // SAFETY: the stack has a table, a key and a value.
        unsafe { coreslot_set_in_readonly(self.0, stack_index) }
    }

    /// Pops a key (nil to start), and pushes the next key and value of the table at `stack_index`. Returns false at the end.
    pub fn next(&self, stack_index: c_int) -> bool {
        debug_assert_eq!(self.kind(stack_index), Kind::Table);
        // SAFETY: `stack_index` holds a table, and the top value is nil or one of its keys.
        unsafe { ffi::lua_next(self.0, stack_index) != 0 }
    }

    /// Returns the type of the value at `stack_index`.
    pub fn kind(&self, stack_index: c_int) -> Kind {
        // SAFETY: an unused index has the type `LUA_TNONE`, and a value is read only after its type is checked.
        unsafe {
            match ffi::lua_type(self.0, stack_index) {
                ffi::LUA_TNIL | ffi::LUA_TNONE => Kind::Nil,
                ffi::LUA_TBOOLEAN => Kind::Boolean(ffi::lua_toboolean(self.0, stack_index) != 0),
                ffi::LUA_TNUMBER => Kind::Number(ffi::lua_tonumber(self.0, stack_index)),
                ffi::LUA_TSTRING => Kind::Text,
                ffi::LUA_TTABLE => Kind::Table,
                _ => Kind::Other,
            }
        }
    }

    /// Returns Lua's name for the type of the value at `stack_index`.
    pub fn type_name(&self, stack_index: c_int) -> &'static str {
        // SAFETY: the state is valid, and Lua returns a constant string.
        unsafe { CStr::from_ptr(ffi::luaL_typename(self.0, stack_index)) }.to_str().unwrap_or_default()
    }

    /// Returns whether the value at `stack_index` is `cjson.null`.
    pub fn is_null(&self, stack_index: c_int) -> bool {
        // SAFETY: the state is valid, and both functions accept any type.
        unsafe {
            ffi::lua_type(self.0, stack_index) == ffi::LUA_TLIGHTUSERDATA
                && ffi::lua_touserdata(self.0, stack_index).is_null()
        }
    }

    /// Returns the number, or the string that Lua converts to a number, at `stack_index`.
    #[inline]
    pub fn number(&self, stack_index: c_int) -> Option<f64> {
        // SAFETY: the state is valid, and both functions accept any type and unused indexes.
        unsafe {
            let number = ffi::lua_tonumber(self.0, stack_index);
            (number != 0.0 || ffi::lua_isnumber(self.0, stack_index) != 0).then_some(number)
        }
    }

    /// Returns the string at `stack_index`, as `bytes` does. A number is first replaced with its text, which can run finalizers.
    #[inline]
    pub fn text(&self, stack_index: c_int) -> Option<&[u8]> {
        let mut length = 0;
        // SAFETY: Lua returns null, or the address and length of a string on the stack. Lua strings never move.
        unsafe {
            let start = ffi::lua_tolstring(self.0, stack_index, &raw mut length);
            (!start.is_null()).then(|| slice::from_raw_parts(start.cast(), length))
        }
    }

    /// Returns the string at `stack_index`, or an empty slice for other types. The slice is valid while the string is on the
    /// stack.
    pub fn bytes(&self, stack_index: c_int) -> &[u8] {
        // SAFETY: the state is valid, and an unused index has the type `LUA_TNONE`.
        let is_text = unsafe { ffi::lua_type(self.0, stack_index) } == ffi::LUA_TSTRING;
        if is_text { self.text(stack_index).unwrap_or_default() } else { &[] }
    }

    /// Calls the function that is below the top `inputs` values, and replaces the function and those arguments with one result.
    /// `handler` is the stack index of the error handler. Returns false if the call failed, in which case the result is the
    /// error.
    pub fn call(&self, inputs: c_int, handler: c_int) -> bool {
        // SAFETY: callers have pushed a function and `inputs` values, and `handler` is the index of a function.
        unsafe { ffi::lua_pcall(self.0, inputs, 1, handler) == ffi::LUA_OK }
    }

    /// Calls the function at `stack_index` with the values above it, and replaces them all with its results. Returns false if the
    /// call failed, in which case the only result is the error.
    pub fn call_from(&self, stack_index: c_int) -> bool {
        assert!((1..=self.top()).contains(&stack_index));
        // SAFETY: the stack has the function and that many values. Lua raises an error if the former cannot be called.
        unsafe { ffi::lua_pcall(self.0, self.top() - stack_index, ffi::LUA_MULTRET, 0) == ffi::LUA_OK }
    }

    /// Like `call_from`, for the top value without arguments. `handler` is the stack index of the error handler.
    pub(crate) fn call_with_handler(&self, handler: c_int) -> bool {
        assert!((1..self.top()).contains(&handler));
        // SAFETY: the stack has the handler and the function. Lua raises an error if the latter cannot be called.
        unsafe { ffi::lua_pcall(self.0, 0, ffi::LUA_MULTRET, handler) == ffi::LUA_OK }
    }

    /// Pushes the value below the error handler of the innermost protected call, or nil if that call has no handler.
    pub(crate) fn push_below_handler(&self) {
        // SAFETY: the state is valid. Below every handler is at least the function whose frame holds it.
        unsafe { coreslot_push_below_handler(self.0) }
    }

    /// Like `call_unprotected`, but leaves exactly one result.
    pub(crate) fn call_for_one_result(&self) {
        assert!(self.top() > 0);
        // SAFETY: the stack has the function and that many values. Errors are as for `raise`.
        unsafe { ffi::lua_call(self.0, self.top() - 1, 1) }
    }

    /// Calls the first value on the stack with the others, and replaces them all with its results.
    pub fn call_unprotected(&self) {
        assert!(self.top() > 0);
        // SAFETY: the stack has the function and that many values. Errors are as for `raise`.
        unsafe { ffi::lua_call(self.0, self.top() - 1, ffi::LUA_MULTRET) }
    }

    /// Raises the top value as an error.
    pub fn raise(&self) -> ! {
        // SAFETY: the stack is not empty, and no frame between here and the protected call has a pending destructor.
        unsafe { ffi::lua_error(self.0) }
    }

    /// Like `raise_text`, for the string on top. Needs one stack slot.
    pub(crate) fn raise_with_position(&self) -> ! {
        // SAFETY: callers have pushed a string, and reserved the slot.
        unsafe {
            ffi::luaL_where(self.0, 1);
            ffi::lua_insert(self.0, -2);
            ffi::lua_concat(self.0, 2);
        }
        self.raise()
    }

    /// Raises a string with the caller's position, as Lua's own functions do.
    pub fn raise_text(&self, text: &CStr) -> ! {
        // SAFETY: as for `raise`. The format takes one string.
        unsafe { ffi::luaL_error(self.0, c"%s".as_ptr(), text.as_ptr()) };
        unreachable!("an error does not return")
    }
}

impl Frame {
    /// Returns the interpreter's bridge.
    pub fn bridge(&self) -> &Bridge {
        // SAFETY: `Stack::native` set the first upvalue to the bridge, which outlives the interpreter.
        unsafe { &*ffi::lua_touserdata(self.0.0, ffi::lua_upvalueindex(1)).cast() }
    }

    /// Pushes an upvalue.
    pub fn push_upvalue(&self, number: c_int) {
        self.copy(ffi::lua_upvalueindex(1 + number));
    }

    /// Runs an upvalue in this frame, and returns its number of results. It must be a function of Lua's standard library that has
    /// no upvalues of its own.
    pub fn delegate(&self, number: c_int) -> c_int {
        // SAFETY: Lua returns null for other types. Such a function checks its arguments, and needs only a frame of a C function.
        unsafe { ffi::lua_tocfunction(self.0.0, ffi::lua_upvalueindex(1 + number)).expect("a C function")(self.0.0) }
    }
}

impl Deref for Frame {
    type Target = Stack;

    fn deref(&self) -> &Stack {
        &self.0
    }
}

/// The entry point for running scripts: a protected call that avoids mlua's handles.
pub struct EntryPoint {
    /// The interpreter's main thread, which lives as long as `_lua`.
    state: *mut ffi::lua_State,
    _lua: Lua,
    /// [`do_work`], as a Lua function.
    worker: RegistryKey,
    /// A one-element table that receives the last error, and its registry key.
    last_error: (Table, RegistryKey),
}

/// The work that [`EntryPoint::run`] does in protected mode.
type Work<'w> = &'w mut dyn FnMut(&Stack);

impl EntryPoint {
    /// Creates the entry point of an interpreter, which must be idle.
    ///
    /// # Errors
    /// When there is not enough memory.
    pub fn new(lua: &Lua) -> Result<EntryPoint> {
        let mut state = std::ptr::null_mut();
        let worker: Function = Stack::protected(lua, (), |stack| {
            state = stack.0;
            // SAFETY: this uses one of the 20 stack slots that Lua guarantees.
            unsafe { ffi::lua_pushcclosure(stack.0, do_work, 0) }
        })?;
        let table = lua.create_sequence_from([false])?;
        let last_error = (table.clone(), lua.create_registry_value(table)?);
        Ok(EntryPoint { state, _lua: lua.clone(), worker: lua.create_registry_value(worker)?, last_error })
    }

    /// Runs `work` in protected mode, with `inputs` on the stack from index 1. The interpreter must be idle.
    ///
    /// # Errors
    /// Any Lua error raised in `work`.
    pub fn run(&self, inputs: [&RegistryKey; 3], mut work: Work<'_>) -> std::result::Result<(), Value> {
        let state = self.state;
        // SAFETY:
        // - the state is valid, and this uses five of the 20 stack slots that Lua guarantees;
        // - only the protected call allocates, so nothing else can raise an error (the table's element already exists);
        // - the last argument of `do_work` is the address of `work`, which outlives the call.
        let succeeded = unsafe {
            let fetch = |key: &RegistryKey| ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, key.id().into());
            fetch(&self.worker);
            inputs.into_iter().for_each(|input| _ = fetch(input));
            ffi::lua_pushlightuserdata(state, (&raw mut work).cast());
            let succeeded = ffi::lua_pcall(state, inputs.len() as c_int + 1, 0, 0) == ffi::LUA_OK;
            if !succeeded {
                fetch(&self.last_error.1);
                ffi::lua_insert(state, -2);
                ffi::lua_rawseti(state, -2, 1);
                ffi::lua_pop(state, 1);
            }
            succeeded
        };
        if succeeded {
            return Ok(());
        }
        let problem = self.last_error.0.raw_get(1).unwrap_or_else(|error| Value::Error(error.into()));
        // Release the error, which may be large. If this fails, the next error replaces it.
        let _ = self.last_error.0.raw_set(1, false);
        Err(problem)
    }
}

/// The C function that [`EntryPoint::run`] calls.
unsafe extern "C-unwind" fn do_work(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: only `EntryPoint::run` calls this function, and it passes the address of its `Work` as the last argument.
    unsafe {
        let work = &mut *ffi::lua_touserdata(state, -1).cast::<Work<'_>>();
        ffi::lua_pop(state, 1);
        work(&Stack(state));
    }
    0
}

/// The C function through which Lua calls `F`.
unsafe extern "C-unwind" fn enter<F: Fn(&Frame) -> c_int + Copy>(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: `F` has no bytes and is `Copy`, so this is a copy of the value that `Stack::native` was given.
    let function: F = unsafe { std::mem::zeroed() };
    function(&Frame(Stack(state)))
}
