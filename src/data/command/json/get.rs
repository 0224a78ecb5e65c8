//! JSON.GET and JSON.MGET, and the formats in which values are returned.

use super::{Done, NO_PATH, check_reply_size, read, write_text};
use crate::exec::Exec;
use coreslot_resp::{Error, Proto, Reply};
use coreslot_storage::types::json::Node;
use coreslot_storage::types::json::path::{self, is_legacy};
use coreslot_storage::types::json::print::Layout;
use coreslot_storage::types::json::scalar::{Number, put_string, unescape};
use coreslot_storage::types::json::select::Selector;
use smallvec::SmallVec;
use std::collections::BTreeSet;

/// How a value is returned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// As JSON text.
    Text,
    /// `FORMAT EXPAND1`: numbers, booleans and null as RESP3 types, and other values as text.
    Scalars,
    /// `FORMAT EXPAND`: as RESP3 types throughout.
    Expanded,
    /// As in JSON.RESP, where a JSON array or object becomes a RESP array whose first element is `[` or `{`.
    Bracketed,
}

impl Format {
    /// Parses the argument of FORMAT. `text` is the keyword that selects `Format::Text`, which differs between commands.
    pub fn parse(name: &[u8], text: &str, proto: Proto) -> Done<Format> {
        let formats = [(text, Format::Text), ("expand1", Format::Scalars), ("expand", Format::Expanded)];
        match formats.into_iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes())) {
            _ if proto == Proto::Resp2 => Err(Error::new("ERR FORMAT argument is not supported on RESP2")),
            Some((_, format)) => Ok(format),
            None => Err(Error::new("ERR wrong reply format")),
        }
    }

    pub fn write(self, reply: &mut Reply<'_>, value: Node<'_>) {
        match (self, value.first_byte()) {
            (Format::Text, _) | (Format::Scalars, b'[' | b'{' | b'"') => return write_text(reply, value),
            (Format::Expanded, b'[') => reply.array(value.count()),
            (Format::Expanded, b'{') => reply.map(value.count()),
            (Format::Bracketed, b'[' | b'{') => {
                reply.array(1 + value.count() * if value.is_array() { 1 } else { 2 });
                reply.simple(if value.is_array() { "[" } else { "{" });
            }
            (Format::Bracketed, first @ (b't' | b'f')) => reply.simple(if first == b't' { "true" } else { "false" }),
            (_, first @ (b't' | b'f')) => reply.bool(first == b't'),
            (_, b'"') => reply.bulk_or_null(value.as_string().as_deref()),
            _ => write_number(reply, value.as_number()),
        }
        for member in value.members() {
            if value.is_object() {
                reply.bulk(&unescape(member.name()));
            }
            self.write(reply, member.value);
        }
    }
}

pub fn write_number(reply: &mut Reply<'_>, number: Option<Number>) {
    match number {
        Some(Number::Integer(value)) => reply.int(value),
        Some(Number::Float(value)) => reply.double(value),
        None => reply.null(),
    }
}

/// Returns the length of the text that `put_array` writes.
fn array_size(values: &[Node<'_>]) -> usize {
    values.iter().map(|value| value.size() + 1).sum::<usize>().max(1) + 1
}

fn put_array(values: &[Node<'_>], put: &mut impl FnMut(&[u8])) {
    put(b"[");
    for (index, value) in values.iter().enumerate() {
        if index > 0 {
            put(b",");
        }
        value.for_each_piece(put);
    }
    put(b"]");
}

/// Replies with the minified result of one path. An error leaves the reply unchanged.
fn write_path(reply: &mut Reply<'_>, root: Node<'_>, path: &[u8]) -> Done {
    let values = Selector::new(root).values(&path::steps_in(root, path)?)?;
    if is_legacy(path) {
        return values.first().map(|value| write_text(reply, *value)).ok_or_else(|| Error::new(NO_PATH));
    }
    let size = array_size(&values);
    check_reply_size(size)?;
    reply.bulk_head(size);
    put_array(&values, &mut |piece| reply.raw(piece));
    reply.raw(b"\r\n");
    Ok(())
}

/// Evaluates one of several paths that share the budget of `selector`.
fn select_next<'d>(selector: &mut Selector<'d>, root: Node<'d>, path: &[u8]) -> Done<SmallVec<[Node<'d>; 2]>> {
    // Parsing a name with a `~` can scan the whole document.
    if memchr::memchr_iter(b'~', path).any(|at| !path[..at].ends_with(b"=")) {
        selector.charge(root.size())?;
    }
    Ok(selector.values(&path::steps_in(root, path)?)?)
}

/// Returns the values that `paths` select, as minified JSON text. With several paths, the result is an object keyed by path, and
/// paths with a syntax error are omitted.
fn text_of_paths(root: Node<'_>, paths: &[&[u8]]) -> Done<Vec<u8>> {
    let (is_object, is_legacy) = (paths.len() > 1, paths.iter().all(|path| is_legacy(path)));
    let (mut selector, mut seen, mut results) = (Selector::new(root), BTreeSet::new(), Vec::new());
    for path in paths.iter().filter(|path| seen.insert(**path)) {
        if is_object && path::steps(path).is_err() {
            continue;
        }
        let mut values = select_next(&mut selector, root, path)?;
        values.truncate(if is_legacy { 1 } else { usize::MAX });
        results.push((path, values));
    }
    check_reply_size(results.iter().map(|(_, values)| array_size(values)).sum())?;
    let mut out = Vec::from_iter(is_object.then_some(b'{'));
    for (path, values) in results {
        if is_object {
            out.extend((out.len() > 1).then_some(b','));
            put_string(&mut out, &String::from_utf8_lossy(path));
            out.push(b':');
        }
        match is_legacy {
            true => values.first().ok_or_else(|| Error::new(NO_PATH))?.write(&mut out),
            false => put_array(&values, &mut |piece| out.extend_from_slice(piece)),
        }
    }
    out.extend(is_object.then_some(b'}'));
    Ok(out)
}

fn write_with_layout(reply: &mut Reply<'_>, text: &[u8], layout: &Layout<'_>) -> Done {
    if *layout == Layout::default() {
        reply.bulk(text);
        return Ok(());
    }
    let mut size = 0_usize;
    layout.print(text, |piece, times| size = size.saturating_add(piece.len() * times));
    check_reply_size(size)?;
    reply.bulk_head(size);
    layout.print(text, |piece, times| (0..times).for_each(|_| reply.raw(piece)));
    reply.raw(b"\r\n");
    Ok(())
}

/// Replies with an array of matches for each path.
fn write_expanded(reply: &mut Reply<'_>, root: Node<'_>, paths: &[&[u8]], format: Format) -> Done {
    let mut selector = Selector::new(root);
    let results = paths.iter().map(|path| match path::steps(path) {
        Err(_) => Ok(SmallVec::new()),
        Ok(_) => select_next(&mut selector, root, path),
    });
    let results = results.collect::<Done<Vec<_>>>()?;
    check_reply_size(results.iter().map(|values| array_size(values)).sum())?;
    reply.array(paths.len());
    for values in results {
        reply.array(values.len());
        values.into_iter().for_each(|value| format.write(reply, value));
    }
    Ok(())
}

/// `JSON.GET key [INDENT text] [NEWLINE text] [SPACE text] [FORMAT format] [path ...]`
pub fn get(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let exists = match args[2..] {
        [] | [[b'$' | b'.', ..]] => {
            read(exec, args[1], |reply, json| write_path(reply, json.root(), super::path_at(args, 2)))?
        }
        _ => get_with_options(exec, args)?,
    };
    if !exists {
        exec.reply.null();
    }
    Ok(())
}

fn get_with_options(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done<bool> {
    let (mut layout, mut format, mut paths, mut rest) = (Layout::default(), Format::Text, Vec::new(), args[2..].iter());
    while let Some(argument) = rest.next() {
        let mut operand = || rest.next().copied().ok_or_else(|| Error::Arity("json.get".into()));
        match argument.to_ascii_lowercase().as_slice() {
            b"indent" => layout.indent = operand()?,
            b"newline" => layout.newline = operand()?,
            b"space" => layout.space = operand()?,
            b"format" => format = Format::parse(operand()?, "string", exec.reply.proto())?,
            b"noescape" => {}
            _ => paths.push(*argument),
        }
    }
    paths.extend(paths.is_empty().then_some(&b"."[..]));
    read(exec, args[1], |reply, json| match format {
        Format::Text => write_with_layout(reply, &text_of_paths(json.root(), &paths)?, &layout),
        _ => write_expanded(reply, json.root(), &paths, format),
    })
}

/// `JSON.MGET key [key ...] path`
pub fn mget(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let (keys, path) = (&args[1..args.len() - 1], args[args.len() - 1]);
    let is_valid = path::steps(path).is_ok();
    exec.reply.array(keys.len());
    for key in keys {
        match read(exec, key, |reply, json| write_path(reply, json.root(), path)) {
            Ok(true) => {}
            // Fail the whole command if a limit was exceeded, because a null reply would look like a missing value.
            Err(error) if is_valid && error != Error::new(NO_PATH) && error != Error::WrongType => {
                return Err(error);
            }
            Ok(false) | Err(_) => exec.reply.null(),
        }
    }
    Ok(())
}
