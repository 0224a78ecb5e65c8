//! Determines whether a library is *stateful*: whether a call could change what a later call sees.
//!
//! Globals are read-only, so state can only be in the variables that the registered functions have captured. The loaded library
//! shows which those are, and how deeply their tables nest. It is stateless if no function assigns to them or their fields, and
//! every use indexes past the last table, so that no table gets another name. Scopes are ignored, which can only overestimate.

use super::{Token, enclosed, split, targets};
use crate::bridge::debug_library;
use crate::native::LIBRARY_SOURCE;
use crate::registration::Defined;
use mlua::{Function, Lua, RegistryKey, Table, Value};
use std::collections::{HashMap, HashSet};
use std::ffi::c_void;

/// A library with deeper tables or more captured values is assumed to be stateful.
const MAX_DEPTH: usize = 8;
const MAX_VALUES: usize = 100_000;

/// For each captured variable, the number of levels of tables in its value.
type Depths = HashMap<Vec<u8>, usize>;

/// Returns whether a library that has just been loaded is stateful. Every core gets the same result.
pub(crate) fn is_stateful(lua: &Lua, code: &[u8], functions: &[Defined]) -> mlua::Result<bool> {
    let upvalue: Function = debug_library(lua)?.get("getupvalue")?;
    let mut walk =
        Walk { lua, pending: Vec::new(), seen: HashSet::new(), tables: HashMap::new(), values: 0, gave_up: false };
    for defined in functions {
        walk.depth_of(lua.registry_value(&defined.function)?, 0)?;
    }
    let mut depths = Depths::new();
    while let Some(key) = walk.pending.pop() {
        let function: Function = lua.registry_value(&key)?;
        for index in 1.. {
            let (Some(name), value) = upvalue.call::<(Option<String>, Value)>((&function, index))? else { break };
            let depth = depths.entry(name.into_bytes()).or_default();
            *depth = walk.depth_of(value, 0)?.max(*depth);
        }
    }
    Ok(walk.gave_up || may_change(&split(code), &depths))
}

/// A traversal of the values that the registered functions can reach.
struct Walk<'l> {
    lua: &'l Lua,
    /// The functions whose variables are yet to be visited.
    pending: Vec<RegistryKey>,
    seen: HashSet<*const c_void>,
    /// The depth of each visited table.
    tables: HashMap<*const c_void, usize>,
    values: usize,
    gave_up: bool,
}

impl Walk<'_> {
    /// Visits a value that is inside `level` tables.
    fn depth_of(&mut self, value: Value, level: usize) -> mlua::Result<usize> {
        self.values += 1;
        self.gave_up |= self.values > MAX_VALUES || level > MAX_DEPTH;
        match value {
            _ if self.gave_up => {}
            Value::Nil | Value::Boolean(_) | Value::Integer(_) | Value::Number(_) | Value::String(_) => {}
            Value::Table(table) if table.metatable().is_none() => return self.depth_of_table(&table, level),
            Value::Function(function) if function.info().source.as_deref() == Some(LIBRARY_SOURCE) => {
                if self.seen.insert(function.to_pointer()) {
                    self.pending.push(self.lua.create_registry_value(function)?);
                }
            }
            // A built-in function can have hidden state, as the iterator of `gmatch` does.
            _ => self.gave_up = true,
        }
        Ok(0)
    }

    fn depth_of_table(&mut self, table: &Table, level: usize) -> mlua::Result<usize> {
        if let Some(depth) = self.tables.get(&table.to_pointer()) {
            return Ok(*depth);
        }
        let mut depth = 1;
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            depth = depth.max(1 + self.depth_of(key, level + 1)?).max(1 + self.depth_of(value, level + 1)?);
            self.gave_up |= depth > MAX_DEPTH;
            if self.gave_up {
                break;
            }
        }
        self.tables.insert(table.to_pointer(), depth);
        Ok(depth)
    }
}

/// Returns whether the code inside any function may change a captured variable.
fn may_change(tokens: &[Token<'_>], depths: &Depths) -> bool {
    let is_iterator = |token: Token<'_>| matches!(token, b"pairs" | b"ipairs");
    let has_builtin_iterators = tokens.windows(2).all(|pair| !is_iterator(pair[1]) || pair[0] == b"in");
    let mut open: Vec<Token<'_>> = Vec::new();
    tokens.iter().enumerate().any(|(at, token)| {
        match *token {
            b"function" | b"do" | b"if" | b"{" => open.push(token),
            b"end" | b"}" => _ = open.pop(),
            _ => {}
        }
        let is_in_table = matches!(open[..], [.., b"{"]);
        match (&tokens[..at], *token, &tokens[at + 1..]) {
            _ if !open.contains(&&b"function"[..]) => false,
            ([.., b"." | b":"], ..) => false,
            // With `lua-enable-deprecated-api`, these can replace a function's globals.
            (_, b"setfenv" | b"getfenv" | b"_G", _) => true,
            ([.., b"local", _], b"=", _) | ([.., b"local"] | [.., b"local", b"function"], ..) => false,
            (before, b"=", _) => !is_in_table && targets(before).0.iter().any(|name| depths.contains_key(*name)),
            (_, name, _) if !depths.contains_key(name) => false,
            ([.., b"function"], ..) => open.iter().filter(|it| **it == b"function").count() > 1,
            (_, _, [b"=", ..]) => false,
            (before, name, after) => match (before, skip_indexes(after)) {
                ([.., b"#"], (_, rest)) if !matches!(rest, [b":" | b"^", ..]) => false,
                ([.., b"in", iterator, b"("], (count, [b")", b"do", ..])) if is_iterator(iterator) => {
                    count + usize::from(has_builtin_iterators) < depths[name]
                }
                // A call passes on only its arguments.
                (_, (_, [b"(", ..])) => false,
                (_, (count, _)) => count < depths[name],
            },
        }
    })
}

/// Returns the number of `.name` and `[..]` at the start of `tokens`, and the tokens after them.
fn skip_indexes<'t, 'a>(mut tokens: &'t [Token<'a>]) -> (usize, &'t [Token<'a>]) {
    let mut count = 0;
    loop {
        tokens = match tokens {
            [b".", _, rest @ ..] => rest,
            [b"[", ..] => enclosed(tokens).map_or(&[], |(_, rest)| rest),
            _ => return (count, tokens),
        };
        count += 1;
    }
}

#[cfg(test)]
mod tests {
    use crate::Engine;
    use crate::functions::Libraries;

    fn is_stateful((top, body): (&str, &str)) -> bool {
        let code = format!("#!lua name=l\n{top} redis.register_function('f', function(keys, args) {body} end)");
        let engine = Engine::new(|| 0, false).unwrap();
        let mut libraries = Libraries::default();
        libraries.load(&engine, code.as_bytes(), false).unwrap();
        libraries.stateful(b"f").is_some()
    }

    #[test]
    fn constants_and_helpers_are_not_state() {
        for library in [
            ("", "local n = 0 local function add() n = n + 1 end add() return n"),
            ("local limit = 5 limit = 6", "return {limit = limit}"),
            ("local function g(n) if n > 0 then return g(n - 1) end end", "return pcall(g, 3)"),
            ("local t = {a = 1}", "local own = {} own[t.a] = t[args[1]] return #t"),
            ("local t = {a = {1}}", "for _, n in ipairs(t.a) do return n + t.a[1] end"),
            ("local M = {t = {1}} function M.g() return M.t[1] end", "return M.g()"),
        ] {
            assert!(!is_stateful(library), "{library:?}");
        }
    }

    #[test]
    fn every_way_to_change_a_variable_is_found() {
        for library in [
            ("local n", "n = 1"),
            ("local n", "local x n, args[1], x = 1, 2"),
            ("local n", "return {function() repeat n = 1 until true end}"),
            ("local n", "function n() end"),
            ("local n local M = {g = function() n = 1 end}", "M.g()"),
            ("local function make(n) return function() n = n + 1 end end local g = make(0)", "g()"),
            ("local t = {}", "t[args[1]] = 1"),
            ("local t = {}", "t = nil"),
            ("local t = {}", "(t).x = 1"),
            ("local t = {}", "function t.g() end"),
            ("local t = {}", "table.insert(t, 1)"),
            ("local t = {}", "local t = t rawset(t, 1, 1)"),
            ("local t = {{}}", "local inner = t[1] inner.x = 1"),
            ("local t = {[{}] = 1}", "for inner in pairs(t) do inner.x = 1 end"),
            ("local t = {} local function pairs(u) u.x = 1 end", "for _ in pairs(t) do end"),
            ("local t = {} function t:set() self.x = 1 end", "return #t:set()"),
            ("local t = {} t.t = t", "local u = t.t.t u.x = 1"),
            ("local word = ('a b'):gmatch('%a')", "return word()"),
            ("", "setfenv(1, {})"),
        ] {
            assert!(is_stateful(library), "{library:?}");
        }
    }
}
