//! The read-only commands that report a property, such as the type or length, of each value that a path matches.

use super::get::Format;
use super::{Done, NO_ARRAY, NO_KEY, NO_PATH, NOT_A_STRING, check_reply_size, integer, parse_value, path_at, read};
use crate::exec::Exec;
use coreslot_resp::{Error, Proto, Reply};
use coreslot_storage::types::json::path::{self, is_legacy};
use coreslot_storage::types::json::scalar::unescape;
use coreslot_storage::types::json::select::Selector;
use coreslot_storage::types::json::{Json, Node};
use smallvec::SmallVec;

const NO_OBJECT: &str = "ERR Path does not exist or not an object";

/// The error message that a command returns in each failure case. `None` means that the command replies with null instead.
#[derive(Default)]
struct Errors {
    /// The key is missing, and the path is a JSONPath.
    no_key: Option<&'static str>,
    /// The key is missing, and the path is a legacy path.
    legacy_no_key: Option<&'static str>,
    /// A legacy path matches nothing.
    no_match: Option<&'static str>,
    /// The first match of a legacy path has the wrong type.
    wrong_type: Option<&'static str>,
}

fn fail(reply: &mut Reply<'_>, error: Option<&'static str>) -> Done {
    reply.null();
    error.map_or(Ok(()), |error| Err(Error::new(error)))
}

/// Replies with a property of each match or, for a legacy path, of the first match. `write` writes the property of one value. If
/// the value has the wrong type, `write` must write nothing and return `None`.
fn inspect(
    exec: &mut Exec<'_>,
    args: &[&[u8]],
    errors: Errors,
    write: &dyn Fn(&mut Reply<'_>, Node<'_>) -> Option<()>,
) -> Done {
    inspect_with(exec, args, errors, |_, _, _| (), &|reply, value, ()| write(reply, value))
}

/// Like `inspect`, but `write` also gets what `measure` returns for the document, a match's address and its value.
fn inspect_with<T>(
    exec: &mut Exec<'_>,
    args: &[&[u8]],
    errors: Errors,
    measure: fn(&Json, &[u32], Node<'_>) -> T,
    write: &dyn Fn(&mut Reply<'_>, Node<'_>, T) -> Option<()>,
) -> Done {
    let path = path_at(args, 2);
    let exists = read(exec, args[1], |reply, json| {
        let mut matches = SmallVec::<[_; 2]>::new();
        Selector::new(json.root()).visit(&path::steps_in(json.root(), path)?, |address, value| {
            matches.push((value, measure(json, address, value)));
        })?;
        if is_legacy(path) {
            let Some((value, measured)) = matches.into_iter().next() else { return fail(reply, errors.no_match) };
            return write(reply, value, measured).map_or_else(|| fail(reply, errors.wrong_type), Ok);
        }
        check_reply_size(matches.iter().map(|(value, _)| value.size()).sum())?;
        reply.array(matches.len());
        for (value, measured) in matches {
            write(reply, value, measured).unwrap_or_else(|| reply.null());
        }
        Ok(())
    })?;
    if exists {
        Ok(())
    } else {
        fail(&mut exec.reply, if is_legacy(path) { errors.legacy_no_key } else { errors.no_key })
    }
}

/// `JSON.TYPE key [path]`
pub fn type_of(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    if exec.reply.proto() == Proto::Resp3 {
        exec.reply.array(1);
    }
    inspect(exec, args, Errors::default(), &|reply, value| {
        reply.bulk(value.type_name().as_bytes());
        Some(())
    })
}

/// `JSON.RESP key [path]`
pub fn resp(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    inspect(exec, args, Errors { no_match: Some(NO_PATH), ..Errors::default() }, &|reply, value| {
        Format::Bracketed.write(reply, value);
        Some(())
    })
}

/// `JSON.STRLEN key [path]`
pub fn strlen(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let errors =
        Errors { no_key: Some(NO_KEY), legacy_no_key: None, no_match: Some(NO_PATH), wrong_type: Some(NOT_A_STRING) };
    inspect_with(exec, args, errors, Json::string_len_at, &|reply, _, length| length.map(|it| reply.int(it as i64)))
}

/// `JSON.ARRLEN key [path]`
pub fn arrlen(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let errors =
        Errors { no_key: Some(NO_KEY), legacy_no_key: None, no_match: Some(NO_PATH), wrong_type: Some(NO_ARRAY) };
    inspect(exec, args, errors, &|reply, value| value.is_array().then(|| reply.int(value.count() as i64)))
}

/// `JSON.OBJLEN key [path]`
pub fn objlen(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let wrong_type = Some("WRONGTYPE wrong type of path value - expected object");
    let errors = Errors { no_key: Some(NO_OBJECT), wrong_type, ..Errors::default() };
    inspect(exec, args, errors, &|reply, value| value.is_object().then(|| reply.int(value.count() as i64)))
}

/// `JSON.OBJKEYS key [path]`
pub fn objkeys(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let errors = Errors { no_key: Some(NO_KEY), wrong_type: Some(NO_OBJECT), ..Errors::default() };
    inspect(exec, args, errors, &|reply, value| {
        value.is_object().then(|| {
            reply.array(value.count());
            value.members().for_each(|member| reply.bulk(&unescape(member.name())));
        })
    })
}

/// `JSON.ARRINDEX key path value [start [end]]`. `end` is exclusive, and 0 means the end of the array.
pub fn arrindex(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    if args.len() > 6 {
        return Err(Error::Arity("json.arrindex".into()));
    }
    let bound = |index: usize| args.get(index).map_or(Ok(0), |text| integer(text));
    let (start, end, wanted) = (bound(4)?, bound(5)?, Json::new(parse_value(args[3], None)?.node()));
    let wrong_type = Some("WRONGTYPE wrong type of path value - expected array");
    let errors = Errors { no_key: Some(NO_PATH), legacy_no_key: Some(NO_PATH), no_match: Some(NO_PATH), wrong_type };
    inspect(exec, args, errors, &|reply, value| {
        let count = value.is_array().then(|| value.count() as i64)?;
        let start = if start < 0 { count + start } else { start.min(count - 1) }.max(0);
        let end = if end <= 0 { (count + end).max(0) } else { end };
        let found = value.range(start as usize..end as usize).position(|member| member.value.equals(wanted.root()));
        reply.int(found.map_or(-1, |offset| start + offset as i64));
        Some(())
    })
}

/// `JSON.DEBUG MEMORY key [path]`
pub fn debug_memory(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    if exec.kind_of(exec.db, &exec.key(args[2])).is_none() {
        if is_legacy(path_at(args, 3)) {
            exec.reply.int(0)
        } else {
            exec.reply.array(0)
        }
        return Ok(());
    }
    inspect(exec, &args[1..], Errors { no_match: Some(NO_PATH), ..Errors::default() }, &|reply, value| {
        reply.int(Json::new(value).heap_bytes() as i64);
        Some(())
    })
}

/// `JSON.DEBUG HELP`
pub fn debug_help(exec: &mut Exec<'_>, _: &[&[u8]]) -> Done {
    exec.reply.bulks([
        "MEMORY <key> [path] - Return the size of a value in bytes.",
        "HELP                - Print this help.",
    ]);
    Ok(())
}
