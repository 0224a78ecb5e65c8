//! Static analysis that determines which shards a script may access, whichever branches it takes.
//!
//! The analysis is conservative. Overestimating what a script accesses only makes it slower, whereas underestimating could make
//! it fail after it has already written.

mod footprint;
mod library;
pub(crate) mod state;

use coreslot_base::simulation::Threshold;
use coreslot_command::spec::{self, Spec, acl};
use footprint::Argument;
#[doc(hidden)]
pub use footprint::Footprint;
use std::collections::{HashMap, HashSet};

/// A name, a number, a string with its quotes, or an operator.
type Token<'a> = &'a [u8];

/// For each variable, whether it is only ever assigned a declared key.
type Variables<'a> = HashMap<Token<'a>, bool>;

/// Placeholders for arguments that are not literals. No literal can be mistaken for one, because literals that contain a
/// backslash are treated as unknown.
const KEY: &[u8] = b"\\key";
const UNKNOWN: &[u8] = b"\\";

/// Returns whether a script uses only its declared keys: every call has a literal command name, and every key argument is
/// `KEYS[..]` or a variable that is never assigned anything else.
pub fn keeps_to_keys(body: &[u8]) -> bool {
    Footprint::of_script(body).is_some_and(|footprint| footprint.is_declared())
}

/// Like [`keeps_to_keys`], for all functions of a library.
pub fn library_keeps_to_keys(code: &[u8]) -> bool {
    Footprint::of_library(code).is_some_and(|footprint| footprint.is_declared())
}

fn footprint(tokens: &[Token<'_>]) -> Option<Footprint> {
    let variables = find_variables(tokens);
    let is_builtin = |name: Token<'_>| !variables.contains_key(name);
    let only_reads = |at: usize| match (&tokens[..at], &tokens[at + 1..]) {
        (_, [b"[", ..]) | ([.., b"#"], _) => true,
        ([.., b"in", name @ (b"ipairs" | b"pairs"), b"("], [b")", b"do", ..]) => is_builtin(name),
        ([.., before, b"table", b".", b"getn", b"("], _) => is_builtin(b"table") && *before != b".",
        ([.., before, b"unpack", b"("], _) => is_builtin(b"unpack") && !matches!(*before, b"." | b":"),
        _ => false,
    };
    // Reject scripts that assign to `KEYS` or `_VERSION`. `_VERSION` is the only predefined global whose value is a valid key
    // name. A script could use that value as an undeclared key, and hide this by assigning a declared key to `_VERSION` later.
    let is_constant =
        |table: Token<'_>| is_builtin(table) && (0..tokens.len()).filter(|at| tokens[*at] == table).all(only_reads);
    let has_constant_argv = is_constant(b"ARGV");
    let mut footprint = Footprint::default();
    let adds = |call: &[Token<'_>]| arguments(call, &variables, has_constant_argv).is_some_and(|it| footprint.add(it));
    (is_constant(b"KEYS") && is_builtin(b"_VERSION") && all_calls(tokens, adds)).then_some(footprint)
}

/// Returns whether a script or library calls no command that [`concerns_all_keys`].
pub fn avoids_whole_keyspace(body: &[u8]) -> bool {
    let is_narrow = |args: Vec<&[u8]>| spec::lookup(&args).is_some_and(|spec| !concerns_all_keys(spec));
    body.len() <= Threshold::JudgedScript.get() * LIBRARY_FACTOR
        && all_calls(&split(body), |call| command_name(call).is_some_and(is_narrow))
}

/// The factor by which [`avoids_whole_keyspace`] raises the size limit for analyzed code. It can afford larger inputs than
/// `keeps_to_keys` because it runs in linear time.
const LIBRARY_FACTOR: usize = 16;

/// Returns whether a command without keys depends on all keys of the node.
pub fn concerns_all_keys(spec: &Spec) -> bool {
    match spec.full_name().strip_prefix("cluster|") {
        Some("keyslot" | "myid" | "myshardid" | "info" | "nodes" | "slots" | "shards" | "links" | "help") => false,
        Some(_) => true,
        None => spec.categories() & (acl::KEYSPACE | acl::SEARCH) != 0 && !spec.has_keys(),
    }
}

/// Returns whether `accepts` returns true for every use of `redis.call`, `redis.pcall` or a local alias of them. `accepts`
/// receives the tokens after the function name. Returns false if the script could reach these functions in another way.
fn all_calls<'a>(tokens: &[Token<'a>], mut accepts: impl FnMut(&[Token<'a>]) -> bool) -> bool {
    let (mut aliases, mut rest) = (HashSet::new(), tokens);
    loop {
        rest = match rest {
            [] => return true,
            [b"local", alias, b"=", b"redis" | b"server", b".", b"call" | b"pcall", after @ ..]
                if ends_expression(after) =>
            {
                aliases.insert(*alias);
                after
            }
            [b"redis" | b"server", b".", b"call" | b"pcall", after @ ..] if !accepts(after) => return false,
            [b"redis" | b"server", b".", _, after @ ..] => after,
            [b"redis" | b"server" | b"_G" | b"load" | b"loadstring" | b"getfenv" | b"setfenv", ..] => return false,
            [name, after @ ..] if aliases.contains(name) && !accepts(after) => return false,
            [_, after @ ..] => after,
        };
    }
}

/// Returns the value of a number, or of a string without escapes.
fn literal(token: Token<'_>) -> Option<&[u8]> {
    match token {
        [b'\'' | b'"', text @ .., _] if !text.contains(&b'\\') => Some(text),
        _ => token.iter().all(u8::is_ascii_digit).then_some(token),
    }
}

/// Returns the command name and the possible subcommand name from the argument list at the start of `tokens`.
fn command_name<'a>(tokens: &[Token<'a>]) -> Option<Vec<&'a [u8]>> {
    match tokens {
        [b"(", name, b",", second, b"," | b")", ..] => Some(vec![literal(name)?, literal(second).unwrap_or(UNKNOWN)]),
        [b"(", name, b"," | b")", ..] => Some(vec![literal(name)?, UNKNOWN]),
        _ => None,
    }
}

/// Parses the argument list at the start of `tokens`.
fn arguments(tokens: &[Token<'_>], variables: &Variables<'_>, has_constant_argv: bool) -> Option<Vec<Argument>> {
    let (inside, _) = enclosed(tokens).filter(|_| tokens[0] == b"(")?;
    let mut depth = 0;
    let is_separator = |token: &Token<'_>| {
        depth += nesting(token);
        depth == 0 && *token == b","
    };
    let mut args: Vec<Argument> = (inside.split(is_separator))
        .map(|argument| match argument {
            [name] if variables.get(name) == Some(&true) => Argument::Key,
            [token] => literal(token).map_or(Argument::Unknown, |text| Argument::Literal(text.into())),
            [b"ARGV", b"[", index, b"]"] if has_constant_argv => {
                let index = str::from_utf8(index).ok().and_then(|index| index.parse::<u16>().ok()?.checked_sub(1));
                index.map_or(Argument::Unknown, |index| Argument::Given(index.into()))
            }
            [b"unpack", b"(", b"KEYS", b")" | b",", ..]
                if enclosed(&argument[1..]).is_some_and(|(_, rest)| rest.is_empty()) =>
            {
                Argument::Key
            }
            _ if skip_key(argument).is_some_and(<[_]>::is_empty) => Argument::Key,
            _ => Argument::Unknown,
        })
        .collect();
    // A call or `...` in the last position can yield any number of arguments, so model it by repeating the last argument.
    if matches!(inside, [.., b")" | b"}" | b"..."])
        || matches!(inside, [.., before, last] if is_string(last) && !matches!(*before, b"," | b".."))
    {
        args.extend(std::iter::repeat_n(args.last()?.clone(), 4));
    }
    Some(args)
}

/// Finds all assignments: by `=`, by a loop, or to a parameter. Scopes are ignored.
fn find_variables<'a>(tokens: &[Token<'a>]) -> Variables<'a> {
    let mut variables = Variables::new();
    let mut assign = |name: Token<'a>, is_key: bool| *variables.entry(name).or_insert(true) &= is_key;
    for at in 0..tokens.len() {
        match &tokens[at..] {
            [b"=", values @ ..] => {
                let (names, are_plain) = targets(&tokens[..at]);
                // Never treat a numeric `for` variable as a declared key: it has the assigned value only in the first iteration.
                let mut values = (are_plain && !matches!(tokens[..at], [.., b"for", _])).then_some(values);
                for name in names {
                    let rest = values.and_then(skip_key);
                    assign(name, rest.is_some());
                    values = rest.and_then(|rest| rest.strip_prefix(&[&b","[..]]));
                }
            }
            [b"in", source @ ..] => {
                let iterates_keys = matches!(source, [b"ipairs" | b"pairs", b"(", b"KEYS", b")", b"do", ..]);
                (0..)
                    .zip(targets(&tokens[..at]).0)
                    .for_each(|(position, name)| assign(name, iterates_keys && position == 1));
            }
            [b"function", head @ ..] => {
                head.iter().take_while(|token| **token != b")").for_each(|name| assign(name, false));
                assign(b"self", false);
            }
            _ => {}
        }
    }
    variables
}

/// Returns the variables assigned by the `=` or `in` that follows these tokens; for `a[1]` and `a.b` that is `a`. Also returns
/// whether all targets are plain names. If they are not, the list may include variables that are not assigned.
fn targets<'a>(tokens: &[Token<'a>]) -> (Vec<Token<'a>>, bool) {
    let (mut names, mut depth, mut are_plain) = (Vec::new(), 0, true);
    for (at, token) in tokens.iter().enumerate().rev() {
        depth += nesting(token);
        if depth > 0 || depth == 0 && *token == b"=" {
            break;
        }
        are_plain &= is_name_byte(&token[0]) || *token == b",";
        if depth == 0 && is_name_byte(&token[0]) && !matches!(tokens[..at], [.., b"." | b":"]) {
            names.push(*token);
            if !matches!(tokens[..at], [.., b","]) {
                break;
            }
        }
    }
    names.reverse();
    (names, are_plain)
}

/// If `tokens` starts with an expression that is exactly `KEYS[..]`, returns the tokens after that expression.
fn skip_key<'t, 'a>(tokens: &'t [Token<'a>]) -> Option<&'t [Token<'a>]> {
    let (_, rest) = enclosed(tokens.strip_prefix(&[&b"KEYS"[..]])?)?;
    ends_expression(rest).then_some(rest)
}

/// Returns whether these tokens cannot continue the expression before them.
fn ends_expression(tokens: &[Token<'_>]) -> bool {
    match tokens {
        [] | [b"," | b";", ..] => true,
        [b"and" | b"or", ..] => false,
        [next, ..] => is_name_byte(&next[0]),
    }
}

fn is_string(token: Token<'_>) -> bool {
    matches!(token, [b'\'' | b'"', ..] | [b'[', _, ..])
}

/// Given tokens that start with an opening bracket, returns the tokens inside the brackets and the tokens after them.
fn enclosed<'t, 'a>(tokens: &'t [Token<'a>]) -> Option<(&'t [Token<'a>], &'t [Token<'a>])> {
    let mut depth = 0;
    let end = tokens.iter().position(|token| {
        depth += nesting(token);
        depth <= 0
    })?;
    Some((tokens.get(1..end)?, &tokens[end + 1..]))
}

fn nesting(token: Token<'_>) -> i32 {
    match token {
        b"(" | b"[" | b"{" => 1,
        b")" | b"]" | b"}" => -1,
        _ => 0,
    }
}

fn is_name_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_'
}

/// Splits Lua source code into tokens, skipping comments and the `#!` line.
fn split(mut text: &[u8]) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    if text.starts_with(b"#!") {
        text = &text[memchr::memchr(b'\n', text).unwrap_or(text.len())..];
    }
    loop {
        // Unlike Rust, Lua counts the vertical tab as white space.
        text = &text[text.iter().take_while(|byte| byte.is_ascii_whitespace() || **byte == 0x0b).count()..];
        let len = match text {
            [] => return tokens,
            [b'-', b'-', rest @ ..] => {
                2 + long_string_len(rest).or_else(|| memchr::memchr2(b'\n', b'\r', rest)).unwrap_or(rest.len())
            }
            [quote @ (b'\'' | b'"'), ..] => {
                let mut end = 1;
                while let Some(byte) = text.get(end).filter(|byte| *byte != quote) {
                    end += 1 + usize::from(*byte == b'\\');
                }
                text.len().min(end + 1)
            }
            [b'.', b'.', b'.', ..] => 3,
            [b'=' | b'~' | b'<' | b'>', b'=', ..] | [b'.', b'.', ..] => 2,
            [b'0'..=b'9', ..] => {
                let digits = text.iter().take_while(|byte| matches!(byte, b'0'..=b'9' | b'.')).count();
                digits + text[digits..].iter().take_while(|byte| is_name_byte(byte)).count()
            }
            _ => long_string_len(text)
                .unwrap_or_else(|| text.iter().take_while(|byte| is_name_byte(byte)).count().max(1)),
        };
        tokens.extend(Some(&text[..len]).filter(|token| !token.starts_with(b"--")));
        text = &text[len..];
    }
}

/// Returns the length of the Lua long string (`[[..]]` or `[==[..]==]`) at the start of `text`, if there is one.
fn long_string_len(text: &[u8]) -> Option<usize> {
    let level = text.strip_prefix(b"[")?.iter().take_while(|byte| **byte == b'=').count();
    text.get(level + 1).filter(|byte| **byte == b'[')?;
    let end = [b"]", &text[1..=level], b"]"].concat();
    Some(memchr::memmem::find(text, &end).map_or(text.len(), |at| at + end.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_scripts_use_only_declared_keys() {
        for script in [
            "return 1",
            "local call = redis.call call('incr', KEYS[1]) call('spublish', 'c', call('cluster', 'keyslot', ARGV[1]))",
            "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call(\"DEL\", KEYS[1]) end",
            "local key, now = KEYS[1], ARGV[1]\nlocal due = redis.call('zrange', key, '-inf', now, 'byscore')\nredis.call('zrem', key, due[1])",
            "local a = KEYS[1] local b = KEYS[#KEYS]; if a ~= b then server.pcall('lmove', a, b, 'left', 'right') end",
            "for i, key in ipairs(KEYS) do redis.call('set', key, ARGV[i], 'px', tonumber(ARGV[1])) end",
            "redis.call('hset', KEYS[1], unpack(ARGV)) redis.call('del', unpack(KEYS)) return redis.status_reply('OK')",
            "redis.call('zunionstore', KEYS[1], 2, KEYS[2], KEYS[3]) redis.call('publish', 'c' .. ARGV[1], redis.call('time')[1])",
            "-- redis.call('get', 'a')\n--[==[ ]] \n redis.call(x) ]==] return 'it\\'s redis' .. [[KEYS]]",
        ] {
            assert!(keeps_to_keys(script.as_bytes()), "{script}");
        }
    }

    #[test]
    fn keyspace_wide_commands_are_found_in_any_branch() {
        for (script, avoids) in [
            ("redis.call('del', keys[1] .. 'x') redis.call('xgroup', 'create', keys[1], args[1], '$')", true),
            ("local call = redis.call call('time') call('cluster', 'keyslot', 'a')", true),
            ("if args[1] then redis.pcall('DBSIZE') end", false),
            ("local call = redis.call call('scan', 0)", false),
            ("redis.call('cluster', args[1], 1)", false),
            ("redis.call('get' and 'keys', '*')", false),
            ("redis.call(args[1])", false),
        ] {
            assert_eq!(avoids_whole_keyspace(script.as_bytes()), avoids, "{script}");
        }
    }

    #[test]
    fn undeclared_keys_are_found_in_any_branch() {
        for script in [
            "redis.call('incr', KEYS[1]) if ARGV[1] then redis.call('incr', ARGV[1]) end",
            "redis.call('incr', 'total')",
            "redis.call('incr', KEYS[1] .. ':count')",
            "redis.call('rename', KEYS[1], ARGV[1])",
            "redis.call('mset', KEYS[1], unpack(ARGV))",
            "redis.call('zunionstore', KEYS[1], ARGV[1], KEYS[2], ARGV[2])",
            "redis.call(ARGV[1], KEYS[1])",
            "redis.call('zunionstore', KEYS[1], KEYS[2], 'a')",
            "redis.call('sort', KEYS[1], KEYS[2], 'a')",
            "redis.call('sort_ro', KEYS[1], 'by', KEYS[2])",
            "redis.call('sort_ro', KEYS[1], ARGV[1], 'a*')",
            "redis.call('dbsize')",
            "redis.call 'flushall'",
            "local call = redis.call call('get', 'a')",
            "local r = redis r.call('get', 'a')",
            "local key = KEYS[1] or 'a' redis.call('get', key)",
            "local key = KEYS[1] if ARGV[1] then t[1], key = KEYS[1], ARGV[1] end redis.call('get', key)",
            "local key = KEYS[1] local function f(key) redis.call('get', key) end",
            "local key = KEYS[1] for _, key in ipairs(ARGV) do redis.call('get', key) end",
            "for key in ipairs(KEYS) do redis.call('get', key) end",
            "KEYS[2] = 'a' redis.call('get', KEYS[2])",
            "table.insert(KEYS, 'a') redis.call('get', KEYS[2])",
            "loadstring(ARGV[1])()",
            "local k,x=KEYS[1] k,\x0bx=ARGV[1],1 redis.call('incr',k)",
            "local k=KEYS[1] local x=1. k=ARGV[1] redis.call('get', k)",
            "local k = KEYS[1] local x = ... k = ARGV[1] redis.call('get', k)",
            "local k = KEYS[1] k, t:f().x = ARGV[1], 1 redis.call('get', k)",
            "(t).x, k = KEYS[1], ARGV[1] redis.call('get', k)",
            "for k = KEYS[1], 9 do redis.call('get', k) end",
            "local _, keys = ipairs(KEYS) keys[1] = 'a' redis.call('get', KEYS[1])",
            "local function unpack() return 'a' end redis.call('get', unpack(KEYS))",
            "redis.call('mset', KEYS[1], unpack{1, 'a', 2})",
            "redis.call('sort', KEYS[1], 'st\\111re', 'a')",
            "local call = redis.call pcall(call, 'get', 'a')",
        ] {
            assert!(!keeps_to_keys(script.as_bytes()), "{script}");
            // Truncated input must not panic.
            (0..script.len()).for_each(|end| _ = keeps_to_keys(&script.as_bytes()[..end]));
        }
    }
}
