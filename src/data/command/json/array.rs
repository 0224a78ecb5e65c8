//! The commands that change arrays.

use super::get::Format;
use super::write::{Rules, Update, value_at, write_length};
use super::{Done, NO_ARRAY, integer, parse_value, path_at};
use crate::exec::Exec;
use coreslot_resp::Error;
use coreslot_storage::types::json::path::is_legacy;
use coreslot_storage::types::json::{Edit, Json, Member};
use smallvec::SmallVec;

/// Returns the length of the value at `address`, if it is an array.
fn length_at(json: &Json, address: &[u32]) -> Option<usize> {
    let value = value_at(json, address);
    value.is_array().then(|| value.count())
}

/// Converts a negative index, which is relative to the end of the array, to an offset from the start.
fn from_start(index: i64, length: usize) -> i64 {
    if index < 0 { index + length as i64 } else { index }
}

/// `JSON.ARRAPPEND key path value [value ...]`
pub fn append(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    add(exec, Update::new("json.arrappend", args), None, &args[3..])
}

/// `JSON.ARRINSERT key path index value [value ...]`
pub fn insert(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    add(
        exec,
        Update { moves_members: true, ..Update::new("json.arrinsert", args) },
        Some(integer(args[3])?),
        &args[4..],
    )
}

fn add(exec: &mut Exec<'_>, update: Update<'_>, index: Option<i64>, texts: &[&[u8]]) -> Done {
    let values = texts.iter().map(|text| parse_value(text, None)).collect::<Done<SmallVec<[_; 2]>>>()?;
    let elements: SmallVec<[_; 2]> = values.iter().map(|value| Member::element(value.node())).collect();
    let (rules, growth) = (Rules::of(exec), elements.iter().map(|element| element.value.size() + 1).sum());
    let results = Update { growth, ..update }.run(exec, &|json, address| {
        let Some(length) = length_at(json, address) else { return Ok(None) };
        // Valkey ignores the index for an empty array.
        let index = index.filter(|_| length > 0 || !rules.is_valkey());
        let index = index.map_or(Some(length), |index| usize::try_from(from_start(index, length)).ok());
        let index = index.filter(|index| *index <= length).ok_or_else(|| Error::new("ERR index out of bounds"))?;
        values.iter().try_for_each(|value| rules.check_depth(address.len() + 1, value))?;
        json.edit(
            address,
            &if index == length { Edit::Append(&elements) } else { Edit::Splice(index..index, &elements) },
        );
        Ok(Some(length + elements.len()))
    })?;
    results.reply(&mut exec.reply, NO_ARRAY, write_length)
}

/// `JSON.ARRPOP key [FORMAT format] [path [index]]`. An index out of range selects the nearest element.
pub fn pop(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let (format, rest) = match &args[2..] {
        // Ignore FORMAT in a replicated command. The option is valid only in RESP3, but a replica does not know which protocol
        // the client used, and it discards the reply anyway.
        [option, _, rest @ ..] if option.eq_ignore_ascii_case(b"format") && exec.is_applying() => (Format::Text, rest),
        [option, name, rest @ ..] if option.eq_ignore_ascii_case(b"format") => {
            (Format::parse(name, "strings", exec.reply.proto())?, rest)
        }
        rest => (Format::Text, rest),
    };
    let (path, index) = (path_at(rest, 0), rest.get(1).and_then(|index| integer(index).ok()).unwrap_or(-1));
    if format != Format::Text && is_legacy(path) {
        return Err(Error::new("Legacy paths are supported only with FORMAT STRINGS"));
    }
    let results =
        Update { path, moves_members: true, ..Update::new("json.arrpop", args) }.run(exec, &|json, address| {
            let length = match length_at(json, address) {
                None => return Ok(None),
                Some(0) => return Ok(is_legacy(path).then_some(None)),
                Some(length) => length,
            };
            let index = from_start(index, length).clamp(0, length as i64 - 1) as usize;
            let popped = value_at(json, address).member(index).map(|member| Json::new(member.value));
            json.edit(address, &Edit::Splice(index..index + 1, &[]));
            Ok(Some(popped))
        })?;
    if rest.len() < args.len() - 2 && exec.effects.changed > 0 {
        exec.replicate_as(&[&args[..2], rest].concat());
    }
    results.reply(&mut exec.reply, NO_ARRAY, |reply, popped| match popped {
        Some(value) => format.write(reply, value.root()),
        None => reply.null(),
    })
}

/// `JSON.ARRTRIM key path first last`
pub fn trim(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let (first, last, rules) = (integer(args[3])?, integer(args[4])?, Rules::of(exec));
    let results = Update { moves_members: true, ..Update::new("json.arrtrim", args) }.run(exec, &|json, address| {
        let Some(length) = length_at(json, address) else { return Ok(None) };
        // In Valkey, a negative index does not count from the end.
        let [first, last] =
            [first, last].map(|index| if rules.is_valkey() { index } else { from_start(index, length).max(0) });
        let end = last.saturating_add(1).clamp(0, length as i64);
        let kept = first.clamp(0, end) as usize..end as usize;
        for removed in [kept.end..length, 0..kept.start].into_iter().filter(|range| !range.is_empty()) {
            json.edit(address, &Edit::Splice(removed, &[]));
        }
        Ok(Some(kept.len()))
    })?;
    results.reply(&mut exec.reply, NO_ARRAY, write_length)
}
