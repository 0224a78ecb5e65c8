//! Reads the commands and annotations of an AOF file.

use super::file::DataFile;
use super::renames::Renames;
use crate::contract::log::{IMPORTS_ANNOTATION, UNTIMED_ANNOTATION};
use crate::data::command::spec;
use crate::node::aof::scan::{Fault, Scan};
use crate::resp::parse::{Args, Limits, ParseState, Parsed, parse};
use crate::tools::progress::{Progress, size};
use crate::tools::{Result, commands};
use std::io::{BufRead, Read};
use std::ops::ControlFlow;

/// The longest annotation that a server loads.
const MAX_ANNOTATION: u64 = 1024;

pub enum Unit<'a> {
    /// A command or a transaction, with the original command names.
    Commands(&'a [u8]),
    /// The time of the following units in Unix seconds, or `None` if timestamps were turned off.
    Time(Option<u64>),
    /// The argument of an [`IMPORTS_ANNOTATION`].
    Imports(&'a str),
}

/// The incomplete unit at the end of a file, if any.
#[derive(Default)]
pub struct Tail {
    pub size: u64,
    /// Why it looks like damage instead of an interrupted write.
    pub damage: Option<String>,
}

/// Calls `visit` with each unit from offset `start`, and with the unit's offset. An incomplete unit at the end of the file is an
/// error unless this is the AOF's last file (`is_last`).
pub fn read(
    file: &DataFile,
    mut start: u64,
    is_last: bool,
    renames: &Renames,
    mut visit: impl FnMut(Unit<'_>, u64) -> Result<ControlFlow<()>>,
) -> Result<Tail> {
    let (mut input, mut bytes, mut progress) = (file.reader(start)?, Vec::new(), Progress::start());
    loop {
        bytes.clear();
        let (end, inner_time) = match next(&mut input, start, renames, &mut bytes) {
            Ok(Some(found)) => found,
            Ok(None) => return Ok(Tail::default()),
            Err(fault @ (Fault::Short | Fault::Unfinished)) if is_last => {
                let size = file.size() - start;
                let damage = (matches!(fault, Fault::Short) && hides_commands(&bytes)).then(|| {
                    format!(
                        "a length after byte {start} exceeds the file, although more commands follow. A server would discard the \
                         last {size} bytes. Unless they are one value that contains commands, use another copy or correct the length"
                    )
                });
                return Ok(Tail { size, damage });
            }
            Err(fault) => return Err(explain(fault, start)),
        };
        if inner_time.is_some() && visit(Unit::Time(inner_time), start)?.is_break() {
            return Ok(Tail::default());
        }
        let flow = match bytes[0] {
            b'#' => annotation(&bytes).map_or(Ok(ControlFlow::Continue(())), |unit| visit(unit, start))?,
            _ => visit(Unit::Commands(&renames.undo(&bytes)?), start)?,
        };
        if flow.is_break() {
            return Ok(Tail::default());
        }
        if start >> 20 != end >> 20 {
            progress.report(&format!("reading {}: {} of {}", file.name(), size(start), size(file.size())));
        }
        start = end;
    }
}

/// Reads an annotation, a command or a transaction into `bytes`. Returns its end offset, and any timestamp inside a transaction.
fn next(
    input: &mut impl BufRead,
    start: u64,
    renames: &Renames,
    bytes: &mut Vec<u8>,
) -> std::result::Result<Option<(u64, Option<u64>)>, Fault> {
    if input.fill_buf()?.starts_with(b"#") {
        return match input.take(MAX_ANNOTATION).read_until(b'\n', bytes)? as u64 {
            length if bytes.ends_with(b"\n") => Ok(Some((start + length, None))),
            MAX_ANNOTATION => Err(Fault::Format),
            _ => Err(Fault::Short),
        };
    }
    let mut scan = Scan::new(input, start);
    Ok(scan.next(bytes, |args| renames.resolve(args))?.then(|| (scan.valid(), scan.timestamp())))
}

fn annotation(line: &[u8]) -> Option<Unit<'_>> {
    match str::from_utf8(line).ok()?.trim_end() {
        UNTIMED_ANNOTATION => Some(Unit::Time(None)),
        line if let Some(time) = line.strip_prefix("#TS:") => Some(Unit::Time(time.parse().ok())),
        line => line.strip_prefix(IMPORTS_ANNOTATION).map(Unit::Imports),
    }
}

/// Returns whether the incomplete command at the end of `tail` contains a whole command. A crash cuts off only the last command,
/// so this indicates a damaged length.
fn hides_commands(tail: &[u8]) -> bool {
    let mut complete = 0;
    // Ignore errors: the parser may reject the damaged length.
    _ = commands::for_each(tail, |command| {
        complete = command.end;
        Ok(())
    });
    memchr::memmem::find_iter(&tail[complete..], b"\r\n*").any(|at| {
        let (rest, mut spans) = (&tail[complete + at + 2..], Args::new());
        matches!(parse(rest, &mut ParseState::default(), &Limits::primary(), &mut spans), Parsed::Command { .. })
            && spec::find(spans[0].of(rest)).is_some()
    })
}

fn explain(fault: Fault, start: u64) -> String {
    match fault {
        Fault::Short | Fault::Unfinished => format!("truncated inside a command, after byte {start}"),
        Fault::Unknown(name, why) => {
            let hint = ", which coreslot does not have. If the server renamed it, add --rename-command COMMAND NAME";
            let (name, why) = (String::from_utf8_lossy(&name), if why.is_empty() { hint } else { &why });
            format!("unknown command '{}' after byte {start}{why}", name.escape_debug())
        }
        Fault::Format => format!("invalid data after byte {start}"),
        Fault::Unreadable(error) => error.to_string(),
    }
}
