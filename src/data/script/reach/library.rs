//! Rewrites a library so that the analysis of scripts applies to it.
//!
//! A function gets its keys as its first parameter, which is renamed to `KEYS`. That is sound if only the server calls the
//! function, and no key name outlives the call. A variable of the library or a closure could keep one.

use super::{Token, enclosed, find_variables};

/// Returns the rewritten tokens, or `None` if the library could pass other keys to a function.
pub(super) fn as_script(mut tokens: Vec<Token<'_>>) -> Option<Vec<Token<'_>>> {
    let (mut outside, mut at) = (Vec::new(), 0);
    while let Some(token) = tokens.get(at).copied() {
        if token != b"function" {
            outside.push(token);
            at += 1;
            continue;
        }
        let (end, is_callback) = (at + length(&tokens[at..])?, is_callback(&tokens, at));
        let open = at + tokens[at..end].iter().position(|token| *token == b"(")?;
        let parameter = Some(tokens[open + 1]).filter(|name| is_callback && !matches!(*name, b")" | b"..."));
        for token in &mut tokens[open + 1..end] {
            if Some(*token) == parameter {
                *token = b"KEYS";
            } else if matches!(*token, b"KEYS") {
                return None;
            }
        }
        if parameter.is_some() {
            tokens[open + 1] = b"...";
        }
        at = end;
    }
    let variables = find_variables(&tokens);
    let is_risky = |name: &Token<'_>| *name == b"KEYS" || variables.get(name) == Some(&true);
    (!outside.iter().any(is_risky)).then_some(tokens)
}

/// Returns the number of tokens of the function that these begin with, or `None` if it contains another function.
fn length(tokens: &[Token<'_>]) -> Option<usize> {
    let mut depth = 1;
    for (at, token) in tokens.iter().enumerate().skip(1) {
        match *token {
            b"function" => return None,
            b"do" | b"if" => depth += 1,
            b"end" if depth == 1 => return Some(at + 1),
            b"end" => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Returns whether the function that begins at `at` is used only to register it.
fn is_callback(tokens: &[Token<'_>], at: usize) -> bool {
    let is_passed =
        |start: usize, end: usize| is_registration(tokens, start) && matches!(tokens[end..], [b")" | b"," | b"}", ..]);
    match (&tokens[..at], &tokens[at + 1..]) {
        ([.., b"local"], [name, b"(", ..]) if tokens[at + 2..].contains(name) => {
            (0..tokens.len()).all(|other| tokens[other] != *name || other == at + 1 || is_passed(other, other + 1))
        }
        (_, [b"(", ..]) => length(&tokens[at..]).is_some_and(|length| is_passed(at, at + length)),
        _ => false,
    }
}

/// Returns whether the expression at `start` is the callback of `redis.register_function`.
fn is_registration(tokens: &[Token<'_>], start: usize) -> bool {
    let rest = match &tokens[..start] {
        [rest @ .., b"(", _, b","] => rest,
        [fields @ .., b"callback", b"="] => {
            let mut depth = 0;
            let open = fields.iter().rposition(|token| {
                depth += super::nesting(token);
                depth > 0
            });
            match (&fields[..open.unwrap_or(0)], enclosed(&tokens[open.unwrap_or(0)..])) {
                ([rest @ .., b"("], Some((_, [b")", ..]))) | (rest, _) => rest,
            }
        }
        _ => return false,
    };
    matches!(rest, [start @ .., b"redis" | b"server", b".", b"register_function"] if !matches!(start, [.., b"."]))
}

#[cfg(test)]
mod tests {
    use crate::reach::library_keeps_to_keys;

    #[test]
    fn a_function_keeps_to_its_keys_if_only_the_server_calls_it() {
        let body = "(keys, args) local key = keys[1] if args[1] then return redis.call('get', key) end end";
        for (code, is_proven) in [
            ("redis.register_function('f', function BODY)", true),
            ("local function f BODY redis.register_function('f', f)", true),
            ("local function f BODY redis.register_function{flags={'no-writes'}, callback=f, function_name='f'}", true),
            ("local function twice(n) return 2 * n end redis.register_function('f', function BODY)", true),
            ("local function f BODY redis.register_function('g', function(_, args) f(args) end)", false),
            ("redis.register_function({function_name='f', callback=function BODY})", true),
            ("local t = {callback = function BODY} redis.register_function(t)", false),
            ("local key redis.register_function('f', function(keys) redis.call('get', key) key = keys[1] end)", false),
            (
                "local g redis.register_function('f', function(k) g() g = function() redis.call('get', k[1]) end end)",
                false,
            ),
            ("redis.register_function('f', function(keys, keys) redis.call('get', keys[1]) end)", false),
            ("redis.register_function('f', function(keys, KEYS) redis.call('get', KEYS[1]) end)", false),
            ("redis.register_function('f', function(keys, args) keys = args redis.call('get', keys[1]) end)", false),
        ] {
            let code = format!("#!lua name=l\n{}", code.replace("BODY", body));
            assert_eq!(library_keeps_to_keys(code.as_bytes()), is_proven, "{code}");
            (0..code.len()).for_each(|end| _ = library_keeps_to_keys(&code.as_bytes()[..end]));
        }
    }
}
