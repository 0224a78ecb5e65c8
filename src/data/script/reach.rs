//! Whether the text of a script shows that it uses no keys but those in `KEYS`, whichever of its branches it takes.
//!
//! It does if each call names its command, and has `KEYS[..]` wherever that takes a key, or a variable that is never given
//! anything else. In doubt it does not: that costs such a script time, and nothing else.

use crate::base::limits;
use crate::data::command::spec::{self, Spec, acl};
use std::collections::HashMap;

/// A name, a number, a text with its quotes, or one sign.
type Token<'a> = &'a [u8];

/// For each variable, whether all that it is ever given is a named key.
type Variables<'a> = HashMap<Token<'a>, bool>;

/// Returns whether a script keeps to the keys that it names.
pub fn keeps_to_keys(body: &[u8]) -> bool {
    if body.len() > limits::JUDGED_SCRIPT {
        return false;
    }
    let tokens = split(body);
    let variables = find_variables(&tokens);
    (0..tokens.len()).all(|at| match (&tokens[..at], &tokens[at..]) {
        (_, [b"redis" | b"server", b".", b"call" | b"pcall", rest @ ..]) => names_its_keys(rest, &variables),
        (_, [b"redis" | b"server", b".", ..]) => true,
        (_, [b"KEYS", b"[", ..])
        | ([.., b"#"] | [.., b"ipairs" | b"pairs" | b"unpack" | b"getn", b"("], [b"KEYS", ..]) => {
            !variables.contains_key(&b"KEYS"[..])
        }
        (_, [b"redis" | b"server" | b"KEYS" | b"_G" | b"load" | b"loadstring" | b"getfenv" | b"setfenv", ..]) => false,
        _ => true,
    })
}

/// Returns whether a command without keys depends on all keys of the node.
pub fn concerns_all_keys(spec: &Spec) -> bool {
    spec.categories() & acl::KEYSPACE != 0 || spec.full_name().starts_with("cluster|")
}

/// Returns whether the call whose arguments come next has named keys wherever its command takes one.
fn names_its_keys(tokens: &[Token<'_>], variables: &Variables<'_>) -> bool {
    const KEY: &[u8] = b"\0key";
    const UNKNOWN: &[u8] = b"\0";
    let Some((inside, _)) = enclosed(tokens) else { return false };
    let mut depth = 0;
    let is_separator = |token: &Token<'_>| {
        depth += nesting(token);
        depth == 0 && *token == b","
    };
    let mut words: Vec<&[u8]> = (inside.split(is_separator))
        .map(|argument| match argument {
            [[b'\'' | b'"', text @ .., _]] => text,
            [number @ [b'0'..=b'9', ..]] => *number,
            [name] if variables.get(name) == Some(&true) => KEY,
            [b"unpack", b"(", b"KEYS", b")" | b",", ..]
                if enclosed(&argument[1..]).is_some_and(|(_, rest)| rest.is_empty()) =>
            {
                KEY
            }
            _ if skip_key(argument).is_some_and(<[_]>::is_empty) => KEY,
            _ => UNKNOWN,
        })
        .collect();
    // A call or `...` in the last place is any number of arguments.
    if let ([.., b")" | b"."], Some(last)) = (inside, words.last().copied()) {
        words.extend([last; 4]);
    }
    let Some(spec) = spec::lookup(&words).filter(|spec| !spec.reaches_any_key(&words)) else { return false };
    let keys = spec.key_indexes(&words);
    match keys.is_empty() {
        true => !spec.has_keys() && !concerns_all_keys(spec),
        false => keys.iter().all(|at| words[*at] == KEY) && !(spec.has_movable_keys() && words.contains(&UNKNOWN)),
    }
}

/// Finds all that is given a value: by `=`, by a loop, or as a parameter. Scopes are not told apart.
fn find_variables<'a>(tokens: &[Token<'a>]) -> Variables<'a> {
    let mut variables = Variables::new();
    let mut give = |name: Token<'a>, is_key: bool| *variables.entry(name).or_insert(true) &= is_key;
    for at in 0..tokens.len() {
        match &tokens[at..] {
            [b"=", values @ ..] => {
                let mut values = Some(values);
                for name in targets(&tokens[..at]) {
                    let rest = values.and_then(skip_key);
                    give(name, rest.is_some());
                    values = rest.and_then(|rest| rest.strip_prefix(&[&b","[..]]));
                }
            }
            [b"in", source @ ..] => {
                let of_keys = matches!(source, [b"ipairs" | b"pairs", b"(", b"KEYS", b")", b"do", ..]);
                (0..).zip(targets(&tokens[..at])).for_each(|(place, name)| give(name, of_keys && place == 1));
            }
            [b"function", head @ ..] => {
                head.iter().take_while(|token| **token != b")").for_each(|name| give(name, false))
            }
            _ => {}
        }
    }
    variables
}

/// Returns what is given values by the `=` or `in` that follows these tokens; of `a[1]` and `a.b` that is `a`.
fn targets<'a>(tokens: &[Token<'a>]) -> Vec<Token<'a>> {
    let (mut names, mut depth) = (Vec::new(), 0);
    for (at, token) in tokens.iter().enumerate().rev() {
        depth += nesting(token);
        if depth > 0 || depth == 0 && *token == b"=" {
            break;
        }
        if depth == 0 && is_word(&token[0]) && !matches!(tokens[..at], [.., b"."]) {
            names.push(*token);
            if !matches!(tokens[..at], [.., b","]) {
                break;
            }
        }
    }
    names.reverse();
    names
}

/// Returns what follows, if the expression that comes next is `KEYS[..]` and no more.
fn skip_key<'t, 'a>(tokens: &'t [Token<'a>]) -> Option<&'t [Token<'a>]> {
    let (_, rest) = enclosed(tokens.strip_prefix(&[&b"KEYS"[..]])?)?;
    match rest {
        [] | [b"," | b";", ..] => Some(rest),
        [b"and" | b"or", ..] => None,
        [next, ..] => is_word(&next[0]).then_some(rest),
    }
}

/// Returns what is in the brackets that come next, and what follows them.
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

fn is_word(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_'
}

/// Splits Lua into tokens, and leaves comments out.
fn split(mut text: &[u8]) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    loop {
        text = text.trim_ascii_start();
        let len = match text {
            [] => return tokens,
            [b'-', b'-', rest @ ..] => {
                2 + long_text_len(rest).or_else(|| memchr::memchr2(b'\n', b'\r', rest)).unwrap_or(rest.len())
            }
            [quote @ (b'\'' | b'"'), ..] => {
                let mut end = 1;
                while let Some(byte) = text.get(end).filter(|byte| *byte != quote) {
                    end += 1 + usize::from(*byte == b'\\');
                }
                text.len().min(end + 1)
            }
            [b'=' | b'~' | b'<' | b'>', b'=', ..] => 2,
            _ => long_text_len(text).unwrap_or_else(|| text.iter().take_while(|byte| is_word(byte)).count().max(1)),
        };
        tokens.extend(Some(&text[..len]).filter(|token| !token.starts_with(b"--")));
        text = &text[len..];
    }
}

/// Returns the length of the `[[..]]` or `[==[..]==]` that comes next.
fn long_text_len(text: &[u8]) -> Option<usize> {
    let level = text.strip_prefix(b"[")?.iter().take_while(|byte| **byte == b'=').count();
    text.get(level + 1).filter(|byte| **byte == b'[')?;
    let end = [b"]", &text[1..=level], b"]"].concat();
    Some(memchr::memmem::find(text, &end).map_or(text.len(), |at| at + end.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_queues_and_rate_limits_keep_to_their_keys() {
        for script in [
            "return 1",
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
    fn what_may_use_another_key_in_any_branch_does_not() {
        for script in [
            "redis.call('incr', KEYS[1]) if ARGV[1] then redis.call('incr', ARGV[1]) end",
            "redis.call('incr', 'total')",
            "redis.call('incr', KEYS[1] .. ':count')",
            "redis.call('rename', KEYS[1], ARGV[1])",
            "redis.call('mset', KEYS[1], unpack(ARGV))",
            "redis.call('zunionstore', KEYS[1], ARGV[1], KEYS[2], ARGV[2])",
            "redis.call(ARGV[1], KEYS[1])",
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
        ] {
            assert!(!keeps_to_keys(script.as_bytes()), "{script}");
            // No text ends the node, wherever it breaks off.
            (0..script.len()).for_each(|end| _ = keeps_to_keys(&script.as_bytes()[..end]));
        }
    }
}
