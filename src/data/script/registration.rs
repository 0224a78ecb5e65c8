//! `redis.register_function`, and the flags of scripts and functions.

use super::native;
use mlua::{Function, Lua, MultiValue, RegistryKey, Result as LuaResult, Table, Value};
use std::cell::RefCell;
use std::rc::Rc;

/// A compiled function in the Lua registry. Once dropped, it is freed by a later garbage collection.
pub type Kept = Rc<RegistryKey>;

/// The declared flags of a script (`flags=` in the shebang line) or function (`flags`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(pub u8);

impl Flags {
    /// The script does not write.
    pub const NO_WRITES: Flags = Flags(1);
    /// The script may run above `maxmemory`.
    pub const ALLOW_OOM: Flags = Flags(2);
    /// The script may run on a replica that has lost its primary.
    pub const ALLOW_STALE: Flags = Flags(4);
    /// The script cannot run in cluster mode.
    pub const NO_CLUSTER: Flags = Flags(8);
    /// The script may access keys in several slots.
    pub const ALLOW_CROSS_SLOT: Flags = Flags(16);
    /// The script has no shebang line. It declares no flags, so each command is checked when the script calls it.
    pub const COMPATIBLE: Flags = Flags(32);

    /// The flags that can be declared, with their names, in the order in which Redis lists them.
    pub const NAMES: [(&str, Flags); 5] = [
        ("no-writes", Flags::NO_WRITES),
        ("allow-oom", Flags::ALLOW_OOM),
        ("allow-stale", Flags::ALLOW_STALE),
        ("no-cluster", Flags::NO_CLUSTER),
        ("allow-cross-slot-keys", Flags::ALLOW_CROSS_SLOT),
    ];

    /// Returns whether any of the flags in `other` is set.
    pub fn any(self, other: Flags) -> bool {
        self.0 & other.0 != 0
    }

    /// Looks up a flag by name.
    pub fn named(name: &[u8]) -> Option<Flags> {
        Flags::NAMES.iter().find(|(known, _)| known.as_bytes() == name).map(|(_, flag)| *flag)
    }
}

/// A function that a library has registered.
#[derive(Clone)]
pub struct Defined {
    /// Its name.
    pub name: Vec<u8>,
    /// Its compiled Lua function.
    pub function: Kept,
    /// Its declared flags.
    pub flags: Flags,
    /// Its human-readable description.
    pub description: Option<Vec<u8>>,
}

/// The functions registered by the library being loaded, or `None` outside a load.
pub type Registering = Rc<RefCell<Option<Vec<Defined>>>>;

pub(crate) const BAD_NAME: &str =
    "names can only contain letters, numbers, or underscores(_) and must be at least one character long";

/// Returns whether a library or function may have this name.
pub(crate) fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// Stores a function in the Lua registry until the returned key is dropped. Keeping the [`Function`] itself would not scale,
/// because it is an mlua handle, and only a few thousand handles can exist at a time.
pub(crate) fn keep(lua: &Lua, function: &Function) -> mlua::Result<Kept> {
    lua.create_registry_value(function).map(Rc::new)
}

/// Executes `redis.register_function`.
pub fn register(lua: &Lua, registering: &Registering, args: &MultiValue) -> LuaResult<Value> {
    let mut registering = registering.borrow_mut();
    let Some(functions) = registering.as_mut() else {
        return native::failure("redis.register_function can only be called on FUNCTION LOAD command");
    };
    let defined = match args.as_slices().0 {
        [Value::Table(named)] => from_table(lua, named)?,
        [_] => {
            return native::failure(
                "calling redis.register_function with a single argument is only applicable to Lua table \
                 (representing named arguments).",
            );
        }
        [name, function] => {
            let Ok(Some(name)) = lua.coerce_string(name.clone()) else {
                return native::failure("first argument to redis.register_function must be a string");
            };
            let Value::Function(function) = function else {
                return native::failure("second argument to redis.register_function must be a function");
            };
            let (name, function) = (name.as_bytes().to_vec(), keep(lua, function)?);
            Defined { name, function, flags: Flags::default(), description: None }
        }
        _ => return native::failure("wrong number of arguments to redis.register_function"),
    };
    if !is_name(&defined.name) {
        return native::failure(format!("Library {BAD_NAME}"));
    }
    if functions.iter().any(|known| known.name.eq_ignore_ascii_case(&defined.name)) {
        return native::failure("Function already exists in the library");
    }
    functions.push(defined);
    Ok(Value::Nil)
}

fn from_table(lua: &Lua, named: &Table) -> LuaResult<Defined> {
    let (mut name, mut function, mut flags, mut description) = (None, None, Flags::default(), None);
    for pair in named.pairs::<Value, Value>() {
        let (key, value) = pair?;
        let Value::String(key) = key else {
            return native::failure("named argument key given to redis.register_function is not a string");
        };
        let text = || match &value {
            Value::String(text) => Some(text.as_bytes().to_vec()),
            Value::Integer(_) | Value::Number(_) => {
                lua.coerce_string(value.clone()).ok().flatten().map(|text| text.as_bytes().to_vec())
            }
            _ => None,
        };
        match (key.as_bytes().to_ascii_lowercase().as_slice(), &value) {
            (b"function_name", _) => match text() {
                Some(text) => name = Some(text),
                None => {
                    return native::failure("function_name argument given to redis.register_function must be a string");
                }
            },
            (b"description", _) => match text() {
                Some(text) => description = Some(text),
                None => {
                    return native::failure("description argument given to redis.register_function must be a string");
                }
            },
            (b"callback", Value::Function(callback)) => function = Some(keep(lua, callback)?),
            (b"callback", _) => {
                return native::failure("callback argument given to redis.register_function must be a function");
            }
            (b"flags", Value::Table(names)) => {
                for value in names.sequence_values::<Value>() {
                    let flag = match value? {
                        Value::String(name) => Flags::named(&name.as_bytes()),
                        _ => None,
                    };
                    match flag {
                        Some(flag) => flags.0 |= flag.0,
                        None => return native::failure("unknown flag given"),
                    }
                }
            }
            (b"flags", _) => {
                return native::failure(
                    "flags argument to redis.register_function must be a table representing function flags",
                );
            }
            _ => return native::failure("unknown argument given to redis.register_function"),
        }
    }
    match (name, function) {
        (None, _) => native::failure("redis.register_function must get a function name argument"),
        (_, None) => native::failure("redis.register_function must get a callback argument"),
        (Some(name), Some(function)) => Ok(Defined { name, function, flags, description }),
    }
}
