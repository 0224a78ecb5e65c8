//! Function libraries: loading them for FUNCTION LOAD, and looking up functions for FCALL.
//!
//! A library's top-level code runs once, at load time, with access to only `redis.register_function`, `redis.log` and constants
//! such as the version. The registered functions later run in the normal script environment.

use super::engine::{Engine, Stateful};
use crate::native::LIBRARY_SOURCE;
use crate::reach::state::is_stateful;
use crate::registration::{BAD_NAME, Defined, is_name};
use coreslot_base::bytes::to_lower;
use coreslot_base::hash::HashMap;
use coreslot_resp::{Error, inline};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

/// One library.
#[derive(Clone)]
pub struct Library {
    /// Its source code, including the shebang line.
    pub code: Arc<[u8]>,
    /// The names of its functions, in the order in which they were registered.
    pub functions: Vec<Vec<u8>>,
}

#[derive(Clone)]
struct Entry {
    defined: Rc<Defined>,
    stateful: Option<Rc<Stateful>>,
}

/// All libraries of a core.
#[derive(Clone, Default)]
pub struct Libraries {
    /// The libraries, by name.
    pub libraries: BTreeMap<Vec<u8>, Library>,
    /// The functions of all libraries. The keys are lowercase names, because function names are case-insensitive.
    functions: HashMap<Vec<u8>, Entry>,
    code_bytes: usize,
}

/// How FUNCTION RESTORE treats existing libraries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// Deletes them first.
    Flush,
    /// Keeps them, and fails on a name collision.
    Append,
    /// Replaces libraries of the same name.
    Replace,
}

impl Libraries {
    /// Looks up a function, ignoring case.
    pub fn function(&self, name: &[u8]) -> Option<&Rc<Defined>> {
        self.entry(name).map(|entry| &entry.defined)
    }

    /// Returns a function's library, if calls may change its variables.
    #[doc(hidden)]
    pub fn stateful(&self, function: &[u8]) -> Option<&Stateful> {
        self.entry(function)?.stateful.as_deref()
    }

    fn entry(&self, name: &[u8]) -> Option<&Entry> {
        self.functions.get(name).or_else(|| self.functions.get(&*to_lower(name)))
    }

    /// Returns how many functions there are.
    pub fn count(&self) -> usize {
        self.functions.len()
    }

    /// Returns the approximate memory that the libraries use outside the Lua heap, in bytes.
    pub fn bytes(&self) -> usize {
        const PER_FUNCTION: usize = 256;
        self.code_bytes + self.count() * PER_FUNCTION
    }

    /// Loads a library, and returns its name.
    ///
    /// # Errors
    /// If the library is invalid or a name is taken. Nothing is changed in that case.
    pub fn load(&mut self, engine: &Engine, code: &[u8], replace: bool) -> Result<Vec<u8>, Error> {
        let (name, start) = metadata(code)?;
        if !is_name(&name) {
            return Err(Error::new(format!("ERR Library {BAD_NAME}")));
        }
        if self.libraries.contains_key(&name) && !replace {
            return Err(Error::Bytes([b"ERR Library '", &*name, b"' already exists"].concat()));
        }
        let defined = engine.load_library(&code[start..])?;
        if defined.is_empty() {
            return Err(Error::new("ERR No functions registered"));
        }
        let is_replaced = |function: &[u8]| {
            let old = self.libraries.get(&name);
            old.is_some_and(|old| old.functions.iter().any(|name| name.eq_ignore_ascii_case(function)))
        };
        if let Some(known) = defined.iter().find(|one| self.function(&one.name).is_some() && !is_replaced(&one.name)) {
            return Err(Error::Bytes([b"ERR Function ", &*known.name, b" already exists"].concat()));
        }
        let has_state = is_stateful(&engine.lua, code, &defined).map_err(|error| Error::new(format!("ERR {error}")))?;
        let code = Arc::<[u8]>::from(code);
        let stateful = has_state.then(|| Rc::new(Stateful { name: name.clone(), code: code.clone(), start }));
        self.delete(&name);
        self.code_bytes += code.len();
        let functions = defined.iter().map(|function| function.name.clone()).collect();
        self.libraries.insert(name.clone(), Library { code, functions });
        for defined in defined.into_iter().map(Rc::new) {
            self.functions.insert(defined.name.to_ascii_lowercase(), Entry { defined, stateful: stateful.clone() });
        }
        Ok(name)
    }

    /// Deletes a library, and returns whether it existed.
    pub fn delete(&mut self, name: &[u8]) -> bool {
        let Some(library) = self.libraries.remove(name) else { return false };
        self.code_bytes -= library.code.len();
        library.functions.iter().for_each(|function| drop(self.functions.remove(&function.to_ascii_lowercase())));
        true
    }

    /// Loads the libraries of a dump atomically.
    ///
    /// # Errors
    /// If any library fails to load.
    pub fn restore(&mut self, engine: &Engine, codes: &[Vec<u8>], policy: Policy) -> Result<(), Error> {
        let mut restored = if policy == Policy::Flush { Libraries::default() } else { self.clone() };
        for code in codes {
            let (name, _) = metadata(code)?;
            if policy != Policy::Replace && restored.libraries.contains_key(&name) {
                return Err(Error::Bytes([b"ERR Library ", &*name, b" already exists"].concat()));
            }
            restored.load(engine, code, policy == Policy::Replace)?;
        }
        *self = restored;
        Ok(())
    }
}

/// Returns the name in a library's shebang line.
#[doc(hidden)]
pub fn name_of(code: &[u8]) -> Option<Vec<u8>> {
    metadata(code).ok().map(|(name, _)| name)
}

/// Parses a library's shebang line. Returns the name and the offset of the Lua code.
fn metadata(code: &[u8]) -> Result<(Vec<u8>, usize), Error> {
    if !code.starts_with(b"#!") {
        return Err(Error::new("ERR Missing library metadata"));
    }
    let end = memchr::memchr(b'\n', code).ok_or(Error::new("ERR Invalid library metadata"))?;
    let args = inline::split_args(&code[..end]).filter(|args| !args.is_empty());
    let args = args.ok_or(Error::new("ERR Invalid library metadata"))?;
    let engine = &args[0][2..];
    let mut name = None;
    for arg in &args[1..] {
        match arg.get(..5).filter(|start| start.eq_ignore_ascii_case(b"name=")) {
            Some(_) if name.is_some() => {
                return Err(Error::new("ERR Invalid metadata value, name argument was given multiple times"));
            }
            Some(_) => name = Some(arg[5..].to_vec()),
            None => return Err(Error::Bytes([b"ERR Invalid metadata value given: ", &**arg].concat())),
        }
    }
    let name = name.ok_or(Error::new("ERR Library name was not given"))?;
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(Error::Bytes([b"ERR Engine '", engine, b"' not found"].concat()));
    }
    Ok((name, end))
}

impl Engine {
    /// Compiles and runs a library, and returns the functions that it registers.
    pub(crate) fn load_library(&self, text: &[u8]) -> Result<Vec<Defined>, Error> {
        let failed = |what: &[u8], problem: &[u8]| Error::Bytes([b"ERR ", what, b": ", problem].concat());
        let library =
            self.compile(text, LIBRARY_SOURCE).map_err(|problem| failed(b"Error compiling function", &problem))?;
        let (result, defined) = self.run_library(library);
        match result {
            Ok(()) => Ok(defined),
            Err(problem) => Err(failed(b"Error registering functions", &problem)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registration::Flags;

    fn loaded(code: &str) -> Result<(Vec<u8>, Libraries), String> {
        let engine = Engine::new(|| 0, false).unwrap();
        let mut libraries = Libraries::default();
        let name = libraries.load(&engine, code.as_bytes(), false).map_err(|error| error.to_string())?;
        Ok((name, libraries))
    }

    #[test]
    fn a_library_registers_functions_with_their_flags() {
        let code = "#!lua name=lib\nredis.register_function('f', function() return 1 end)\n\
                    redis.register_function{function_name='g', callback=function() end, flags={'no-writes'}}";
        let (name, libraries) = loaded(code).unwrap();
        assert_eq!(name, b"lib");
        assert_eq!(libraries.function(b"g").unwrap().flags, Flags::NO_WRITES);
        assert_eq!((libraries.count(), libraries.libraries[&b"lib"[..]].functions.len()), (2, 2));
    }

    #[test]
    fn invalid_libraries_are_reported() {
        for (code, expected) in [
            ("return 1", "ERR Missing library metadata"),
            ("#!lua name=x", "ERR Invalid library metadata"),
            ("#!lua\n", "ERR Library name was not given"),
            ("#!js name=x\n", "ERR Engine 'js' not found"),
            ("#!lua name=a-b\n", "ERR Library names can only contain"),
            ("#!lua name=x\nreturn 1", "ERR No functions registered"),
            ("#!lua name=x\nreturn {", "ERR Error compiling function: @user_function:2:"),
            ("#!lua name=x\nredis.call('get', 'x')", "nonexistent global variable 'call'"),
            ("#!lua name=x\nreturn math.random()", "nonexistent global variable 'math'"),
            ("#!lua name=x\na = 1", "Attempt to modify a readonly table"),
        ] {
            let error = loaded(code).map(|_| ()).unwrap_err();
            assert!(error.contains(expected.trim_start_matches("ERR Error compiling function: @")), "{code}: {error}");
        }
    }

    #[test]
    fn failed_restore_changes_nothing() {
        let (_, mut libraries) = loaded("#!lua name=a\nredis.register_function('f', function() end)").unwrap();
        let engine = Engine::new(|| 0, false).unwrap();
        let same = b"#!lua name=b\nredis.register_function('f', function() end)".to_vec();
        let new = b"#!lua name=c\nredis.register_function('h', function() end)".to_vec();
        assert!(libraries.restore(&engine, &[new.clone(), same.clone()], Policy::Append).is_err());
        assert_eq!(libraries.libraries.len(), 1);
        assert!(libraries.restore(&engine, &[new, same], Policy::Flush).is_ok());
        assert_eq!(libraries.libraries.len(), 2);
    }
}
