//! Direct access to the Lua stack for the hot paths: KEYS and ARGV, command arguments, replies and the script's result. mlua
//! would register and release a handle for each value, and ten handles take longer than running a short script.
//!
//! Invariants: a [`Stack`] exists only inside a protected Lua call. An error, such as a failed allocation or an invalid argument,
//! returns to that call by `longjmp`. The frames in between must therefore own nothing with a destructor while they use a stack.
//! They keep such data in the [`Bridge`](super::bridge::Bridge).

#![allow(unsafe_code)] // Calls the Lua C API on a raw state pointer; see the invariants.

use super::bridge::Bridge;
use mlua::ffi;
use mlua::{Function, Lua, RegistryKey, Result, Table, Value};
use std::ffi::c_int;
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

/// A Lua function implemented in Rust. It reads its arguments from the stack, and pushes one result.
pub type Native = fn(&Stack, &Bridge);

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

    /// Creates a Lua function that calls `N`. `bridge` must outlive the interpreter.
    ///
    /// # Errors
    /// When there is not enough memory.
    pub fn native<N: IsNative>(lua: &Lua, bridge: *const Bridge) -> Result<Function> {
        Stack::protected(lua, (), |stack| {
            // SAFETY: this uses one of the 20 stack slots that Lua guarantees. The upvalue is the bridge, as `enter` expects.
            unsafe {
                ffi::lua_pushlightuserdata(stack.0, bridge.cast_mut().cast());
                ffi::lua_pushcclosure(stack.0, enter::<N>, 1);
            }
        })
    }

    /// Reserves `slots` more stack slots.
    pub fn reserve(&self, slots: c_int) {
        // SAFETY: the state is valid. Lua raises an error if the stack cannot grow.
        unsafe { ffi::luaL_checkstack(self.0, slots, c"too deep".as_ptr()) }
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
        // SAFETY: callers have pushed a table and a value.
        unsafe { ffi::lua_rawseti(self.0, -2, index as i64) }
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
        // SAFETY: `stack_index` holds a table, and the key to pop was just pushed.
        unsafe { ffi::lua_rawget(self.0, stack_index) };
        self.kind(-1)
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

    /// Returns the string at `stack_index`, or an empty slice for other types. The slice is valid while the string is on the
    /// stack.
    pub fn bytes(&self, stack_index: c_int) -> &[u8] {
        if self.kind(stack_index) != Kind::Text {
            return &[];
        }
        let mut length = 0;
        // SAFETY: the value is a string, so Lua returns its pointer and length without allocating. Lua strings never move.
        unsafe { slice::from_raw_parts(ffi::lua_tolstring(self.0, stack_index, &raw mut length).cast(), length) }
    }

    /// Calls the function that is below the top `inputs` values, and replaces the function and those arguments with one result.
    /// `handler` is the stack index of the error handler. Returns false if the call failed, in which case the result is the
    /// error.
    pub fn call(&self, inputs: c_int, handler: c_int) -> bool {
        // SAFETY: callers have pushed a function and `inputs` values, and `handler` is the index of a function.
        unsafe { ffi::lua_pcall(self.0, inputs, 1, handler) == ffi::LUA_OK }
    }

    /// Raises the top value as an error.
    pub fn raise(&self) -> ! {
        // SAFETY: the stack is not empty, and no frame between here and the protected call has a pending destructor.
        unsafe { ffi::lua_error(self.0) }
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

/// A [`Native`] function as a type, so that a C function can be instantiated for it.
pub trait IsNative {
    /// The function.
    const CALL: Native;
}

/// The C function through which Lua calls `N`.
unsafe extern "C-unwind" fn enter<N: IsNative>(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua calls C functions in protected mode with a valid state. `Stack::native` set the first upvalue to the bridge,
    // which outlives the interpreter.
    let (stack, bridge) =
        unsafe { (Stack(state), &*ffi::lua_touserdata(state, ffi::lua_upvalueindex(1)).cast::<Bridge>()) };
    (N::CALL)(&stack, bridge);
    1
}
