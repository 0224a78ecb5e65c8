//! The request parser, which turns a connection's input into commands. This is the node's hot path.
//!
//! Parsing is incremental: a fragmented command is never reparsed from its start, so the work is linear in the
//! input size. The caller keeps a connection's unconsumed bytes contiguous and calls again when more arrive. A
//! [`ParseState`] records where to resume.
//!
//! Invariants:
//! - A command that is complete in the input needs no allocation: its arguments are appended as [`Span`]s to a list that the
//!   caller reuses for all connections of its core.
//! - Memory usage is proportional to the bytes received, never to declared lengths.
//! - Commands and errors do not depend on how the input is fragmented. (Redis accepts an overlong line if it arrives in one read.
//!   This parser always rejects a line longer than [`MAX_INLINE`] bytes.)
//! - As in Redis, the two bytes after an argument are skipped unchecked, and a line ends at CR plus any one byte.

use super::{Error, inline};
use coreslot_base::limits::MAX_INLINE;
use coreslot_base::simulation::Threshold;

/// The maximum argument count for an unauthenticated client. Source: Redis 7.0 `processMultibulkBuffer`.
const UNAUTHENTICATED_ARGS: i64 = 10;

/// The maximum argument length for an unauthenticated client. Source: Redis 7.0 `processMultibulkBuffer`.
const UNAUTHENTICATED_BULK: u64 = 16 * 1024;

/// The maximum argument count of a command. Source: Redis 7.0 `processMultibulkBuffer` (`INT_MAX`; 1024 * 1024 before 7.0).
const MAX_ARG_COUNT: i64 = i32::MAX as i64;

/// The extra buffer space that [`Parsed::Incomplete`] requests while the input is still short.
const READ_AHEAD: usize = 16 * 1024;

/// The input buffer may grow to this multiple of the bytes received. The factor is large enough to reserve space for a 1 MB value
/// in one step, so that the value is not copied repeatedly while it arrives.
const MAX_GROWTH: usize = 128;

/// The location of an argument in the `input` passed to [`parse`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The offset of its first byte.
    pub start: usize,
    /// Its length.
    pub len: usize,
}

impl Span {
    /// Returns the argument's bytes. `input` must start at the beginning of the command.
    #[inline]
    pub fn of(self, input: &[u8]) -> &[u8] {
        &input[self.start..self.start + self.len]
    }
}

/// The arguments of all commands in a batch, in order.
pub type Args = Vec<Span>;

/// Limits on the argument count and argument lengths that a client may declare.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    args: i64,
    bulk: u64,
    max_bulk: u64,
}

impl Limits {
    /// Returns the limits for a client. `max_bulk` is `proto-max-bulk-len`.
    ///
    /// Unauthenticated clients have much lower limits. The caller must execute AUTH and HELLO before parsing further, or the
    /// parser may reject pipelined commands that are valid after authentication.
    pub fn new(max_bulk: u64, authenticated: bool) -> Self {
        if authenticated {
            Limits { args: MAX_ARG_COUNT, bulk: max_bulk, max_bulk }
        } else {
            Limits { args: UNAUTHENTICATED_ARGS, bulk: max_bulk.min(UNAUTHENTICATED_BULK), max_bulk }
        }
    }

    /// Returns the limits for a replication stream. Lengths are unrestricted, because the primary has already checked them.
    pub fn primary() -> Self {
        Limits::new(i64::MAX as u64, true)
    }
}

/// A connection's parser state between calls. It is small, and allocates only for an incomplete command.
#[derive(Debug, Default)]
pub struct ParseState {
    /// The number of bytes of the incomplete line that are known to contain no terminator.
    searched: usize,
    /// The partially received command.
    partial: Option<Box<Partial>>,
}

impl ParseState {
    /// Returns whether a multibulk command is partially received. Returns false until its `*<count>` line is complete.
    pub fn is_partial(&self) -> bool {
        self.partial.is_some()
    }

    /// Returns the memory used by the argument positions of an incomplete command, in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.partial.as_ref().map_or(0, |partial| size_of_val(&partial.spans[..]))
    }

    /// Continues as if the argument being received were empty, and began at offset `start`.
    #[doc(hidden)]
    pub fn skip_argument(&mut self, start: usize) {
        if let Some(partial) = &mut self.partial {
            partial.cursor = Cursor { at: start, body: Some(0), ..partial.cursor };
        }
    }

    /// Returns the length of the incomplete command, once the length of its last argument is known.
    #[doc(hidden)]
    pub fn command_len(&self) -> Option<usize> {
        match self.partial.as_deref()?.cursor {
            Cursor { at, missing: 1, body: Some(len) } => Some(at + len + 2),
            _ => None,
        }
    }

    /// Returns the span of the argument being received, if it is large.
    pub fn large_argument(&self) -> Option<Span> {
        match self.partial.as_deref()?.cursor {
            Cursor { at, body: Some(len), .. } if len >= Threshold::LongArgument.get() => Some(Span { start: at, len }),
            _ => None,
        }
    }
}

/// A multibulk command with a complete count line but missing arguments.
#[derive(Debug)]
struct Partial {
    cursor: Cursor,
    spans: Args,
}

/// The parser's position in a multibulk command.
#[derive(Clone, Copy, Debug)]
struct Cursor {
    /// The offset of the next byte to parse: an argument's header, or its body if `body` is set.
    at: usize,
    /// The number of remaining arguments.
    missing: usize,
    /// The length of the argument whose header has been read.
    body: Option<usize>,
}

/// The result of [`parse`].
#[derive(Debug, PartialEq, Eq)]
pub enum Parsed {
    /// A command: its arguments were pushed to `out`, relative to the start of `input`.
    Command {
        /// The number of input bytes consumed.
        consumed: usize,
    },
    /// An inline command. It owns its arguments, because unquoting changes their bytes.
    Inline {
        /// The number of input bytes consumed.
        consumed: usize,
        /// At least one argument.
        args: Vec<Vec<u8>>,
    },
    /// An empty request, which gets no reply: `*0`, `*-1` or a blank line.
    Empty {
        /// The number of input bytes consumed.
        consumed: usize,
    },
    /// The command is incomplete. Call again with more input.
    Incomplete {
        /// The suggested size of the input buffer: enough for the current argument, but at most 128 times the bytes received (or
        /// one more read, if that is larger).
        need: usize,
    },
    /// Malformed input. Reply with the error and close the connection, because the start of the next command is unknown.
    Error(ProtocolError),
}

/// A protocol violation by a client. The messages match Redis 7.0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The multibulk count is not a number, or exceeds 2^31 - 1.
    #[error("ERR Protocol error: invalid multibulk length")]
    InvalidMultibulkLength,
    /// The multibulk count line is too long.
    #[error("ERR Protocol error: too big mbulk count string")]
    TooBigMultibulkCount,
    /// An argument does not start with `$`.
    #[error("ERR Protocol error: expected '$', got '{}'", char::from(*.0))]
    ExpectedDollar(u8),
    /// An argument's length is not a number, is negative, or exceeds `proto-max-bulk-len`.
    #[error("ERR Protocol error: invalid bulk length")]
    InvalidBulkLength,
    /// An argument's length line is too long.
    #[error("ERR Protocol error: too big bulk count string")]
    TooBigBulkCount,
    /// An inline command is too long.
    #[error("ERR Protocol error: too big inline request")]
    TooBigInline,
    /// A quote in an inline command is unterminated, or closes in the middle of an argument.
    #[error("ERR Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    /// Too many arguments for a client that has not authenticated.
    #[error("ERR Protocol error: unauthenticated multibulk length")]
    UnauthenticatedMultibulkLength,
    /// Too long an argument for a client that has not authenticated.
    #[error("ERR Protocol error: unauthenticated bulk length")]
    UnauthenticatedBulkLength,
}

impl From<ProtocolError> for Error {
    fn from(error: ProtocolError) -> Error {
        Error::new(error.to_string())
    }
}

/// The reason that parsing stopped.
enum Stop {
    /// More input is needed. Holds the suggested buffer size.
    More(usize),
    Bad(ProtocolError),
}

impl From<Stop> for Parsed {
    fn from(stop: Stop) -> Parsed {
        match stop {
            Stop::More(need) => Parsed::Incomplete { need },
            Stop::Bad(error) => Parsed::Error(error),
        }
    }
}

/// Reads one command from the start of `input`, the unconsumed bytes of one connection, and pushes
/// its arguments to `out`. Unless it returns [`Parsed::Command`], `out` is unchanged.
///
/// `state` belongs to the connection. After [`Parsed::Incomplete`] the next `input` must begin with
/// the same bytes.
#[inline(always)]
pub fn parse(input: &[u8], state: &mut ParseState, limits: &Limits, out: &mut Args) -> Parsed {
    if let Some(partial) = &mut state.partial {
        let parsed = resume(input, partial, &mut state.searched, limits, out);
        if !matches!(parsed, Parsed::Incomplete { .. }) {
            state.partial = None;
        }
        return parsed;
    }
    match input.first() {
        Some(b'*') => multibulk(input, state, limits, out),
        Some(_) => inline_command(input, state),
        None => Parsed::Incomplete { need: READ_AHEAD },
    }
}

/// Parses a multibulk command from its first byte.
#[inline(always)]
fn multibulk(input: &[u8], state: &mut ParseState, limits: &Limits, out: &mut Args) -> Parsed {
    let mut cursor = match count_line(input, &mut state.searched, limits) {
        Ok(cursor) => cursor,
        Err(stop) => return stop.into(),
    };
    if cursor.missing == 0 {
        return Parsed::Empty { consumed: cursor.at };
    }
    let start = out.len();
    short_arguments(input, &mut cursor, limits, out);
    if cursor.missing == 0 {
        return Parsed::Command { consumed: cursor.at };
    }
    rest_of_multibulk(input, cursor, state, limits, start, out)
}

/// Continues at an argument that is long, incomplete or malformed. The command's arguments begin at `out[start]`.
#[inline(never)]
fn rest_of_multibulk(
    input: &[u8],
    mut cursor: Cursor,
    state: &mut ParseState,
    limits: &Limits,
    start: usize,
    out: &mut Args,
) -> Parsed {
    match arguments(input, &mut cursor, &mut state.searched, limits, out) {
        Ok(()) => Parsed::Command { consumed: cursor.at },
        Err(stop) => interrupted(stop, cursor, state, start, out),
    }
}

/// Removes the command's arguments from `out`, and saves them in `state` if more input is needed.
#[cold]
fn interrupted(stop: Stop, cursor: Cursor, state: &mut ParseState, start: usize, out: &mut Args) -> Parsed {
    if matches!(stop, Stop::More(_)) {
        state.partial = Some(Box::new(Partial { cursor, spans: out[start..].to_vec() }));
    }
    out.truncate(start);
    stop.into()
}

/// Resumes parsing an incomplete multibulk command.
#[cold]
fn resume(input: &[u8], partial: &mut Partial, searched: &mut usize, limits: &Limits, out: &mut Args) -> Parsed {
    match arguments(input, &mut partial.cursor, searched, limits, &mut partial.spans) {
        Ok(()) => {
            out.append(&mut partial.spans);
            Parsed::Command { consumed: partial.cursor.at }
        }
        Err(stop) => stop.into(),
    }
}

/// Reads `*<count>`. A count of zero or less means no arguments.
#[inline(always)]
fn count_line(input: &[u8], searched: &mut usize, limits: &Limits) -> Result<Cursor, Stop> {
    if let Some((count, at)) = short_length(input, 0, b'*')
        && count as i64 <= limits.args
    {
        *searched = 0;
        return Ok(Cursor { at, missing: count, body: None });
    }
    long_count_line(input, searched, limits)
}

/// The slow path of [`count_line`], which handles any number of digits and reports errors.
#[inline(never)]
fn long_count_line(input: &[u8], searched: &mut usize, limits: &Limits) -> Result<Cursor, Stop> {
    let (line, at) = line(input, 0, searched, ProtocolError::TooBigMultibulkCount)?;
    let count = decimal(&line[1..])
        .filter(|count| *count <= MAX_ARG_COUNT)
        .ok_or(Stop::Bad(ProtocolError::InvalidMultibulkLength))?;
    if count > limits.args {
        return Err(Stop::Bad(ProtocolError::UnauthenticatedMultibulkLength));
    }
    Ok(Cursor { at, missing: count.max(0) as usize, body: None })
}

/// Reads arguments while they are complete and shorter than 1000 bytes. This is the common case.
#[inline(always)]
fn short_arguments(input: &[u8], cursor: &mut Cursor, limits: &Limits, spans: &mut Args) {
    while cursor.missing > 0
        && let Some((len, start)) = short_length(input, cursor.at, b'$')
        && len as u64 <= limits.bulk
        && start + len + 2 <= input.len()
    {
        spans.push(Span { start, len });
        (cursor.at, cursor.missing) = (start + len + 2, cursor.missing - 1);
    }
}

/// Reads all remaining arguments.
fn arguments(
    input: &[u8],
    cursor: &mut Cursor,
    searched: &mut usize,
    limits: &Limits,
    spans: &mut Args,
) -> Result<(), Stop> {
    while cursor.missing > 0 {
        let len = match cursor.body {
            Some(len) => len,
            None => bulk_length(input, &mut cursor.at, searched, limits)?,
        };
        // No overflow: `decimal` gives no length above 2^63 - 1, and no input is near that long.
        let end = cursor.at + len + 2;
        if end > input.len() {
            cursor.body = Some(len);
            return Err(Stop::More(worth_reserving(end, input.len())));
        }
        spans.push(Span { start: cursor.at, len });
        *cursor = Cursor { at: end, missing: cursor.missing - 1, body: None };
        short_arguments(input, cursor, limits, spans);
    }
    Ok(())
}

/// Reads `$<length>` with any number of digits, and advances `at` past it.
fn bulk_length(input: &[u8], at: &mut usize, searched: &mut usize, limits: &Limits) -> Result<usize, Stop> {
    let (line, next) = line(input, *at, searched, ProtocolError::TooBigBulkCount)?;
    if input[*at] != b'$' {
        return Err(Stop::Bad(ProtocolError::ExpectedDollar(input[*at])));
    }
    let len = decimal(&line[1..])
        .and_then(|len| u64::try_from(len).ok())
        .filter(|len| *len <= limits.max_bulk)
        .ok_or(Stop::Bad(ProtocolError::InvalidBulkLength))?;
    if len > limits.bulk {
        return Err(Stop::Bad(ProtocolError::UnauthenticatedBulkLength));
    }
    *at = next;
    Ok(len as usize)
}

/// Parses `kind`, one to three digits and CRLF at `at`. Returns the number and the offset after the line, or `None` if the line
/// has another form or fewer than six bytes remain.
#[inline(always)]
fn short_length(input: &[u8], at: usize, kind: u8) -> Option<(usize, usize)> {
    let line: &[u8; 6] = input.get(at..)?.first_chunk()?;
    let digit = |index: usize| usize::from(line[index].wrapping_sub(b'0'));
    let line_ends = |index: usize| [line[index], line[index + 1]] == *b"\r\n";
    if line[0] != kind || digit(1) > 9 {
        return None;
    }
    if line_ends(2) {
        return Some((digit(1), at + 4));
    }
    // Leading zeros are invalid.
    if digit(1) == 0 || digit(2) > 9 {
        return None;
    }
    if line_ends(3) {
        return Some((10 * digit(1) + digit(2), at + 5));
    }
    (digit(3) <= 9 && line_ends(4)).then(|| (100 * digit(1) + 10 * digit(2) + digit(3), at + 6))
}

/// Returns the line at `at` without its terminator, and the offset of the next line.
fn line<'i>(
    input: &'i [u8],
    at: usize,
    searched: &mut usize,
    too_long: ProtocolError,
) -> Result<(&'i [u8], usize), Stop> {
    let len = find_line_end(&input[at..], b'\r', searched, too_long)?;
    let next = at + len + 2;
    if next > input.len() {
        return Err(Stop::More(input.len() + READ_AHEAD));
    }
    *searched = 0;
    Ok((&input[at..at + len], next))
}

/// Returns the index of the first `end` in `line`. Resumes at `searched`, so repeated calls do not rescan the line.
fn find_line_end(line: &[u8], end: u8, searched: &mut usize, too_long: ProtocolError) -> Result<usize, Stop> {
    let window = &line[..line.len().min(MAX_INLINE + 1)];
    match memchr::memchr(end, &window[*searched..]) {
        Some(found) => {
            *searched += found;
            Ok(*searched)
        }
        None if window.len() > MAX_INLINE => Err(Stop::Bad(too_long)),
        None => {
            *searched = window.len();
            Err(Stop::More(line.len() + READ_AHEAD))
        }
    }
}

/// Parses an inline command.
#[cold]
fn inline_command(input: &[u8], state: &mut ParseState) -> Parsed {
    let newline = match find_line_end(input, b'\n', &mut state.searched, ProtocolError::TooBigInline) {
        Ok(newline) => newline,
        Err(stop) => return stop.into(),
    };
    state.searched = 0;
    let consumed = newline + 1;
    let line = input[..newline].strip_suffix(b"\r").unwrap_or(&input[..newline]);
    match inline::split_args(line) {
        None => Parsed::Error(ProtocolError::UnbalancedQuotes),
        Some(args) if args.is_empty() => Parsed::Empty { consumed },
        Some(args) => Parsed::Inline { consumed, args },
    }
}

/// Returns the buffer size to reserve when `len` bytes of an expected `end` bytes have arrived. The bytes received bound the
/// result, so a client cannot force a large allocation just by declaring a large length.
pub fn worth_reserving(end: usize, len: usize) -> usize {
    end.min((MAX_GROWTH * len).max(len + READ_AHEAD))
}

/// Parses an integer like Redis's `string2ll`: no plus sign, leading zeros or whitespace.
fn decimal(text: &[u8]) -> Option<i64> {
    match text {
        b"0" => Some(0),
        [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] => str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}

/// Returns the first argument after the command name. Returns `None` if the argument count, the name's length or the argument's
/// length has more than two digits. The input is not validated, so the result is only a hint.
#[inline]
pub fn peek_argument(input: &[u8]) -> Option<&[u8]> {
    fn read_length(input: &[u8]) -> Option<(usize, &[u8])> {
        match input {
            [_, ones, b'\r', _, rest @ ..] => Some((usize::from(ones & 15), rest)),
            [_, tens, ones, b'\r', _, rest @ ..] => Some((usize::from((tens & 15) * 10 + (ones & 15)), rest)),
            _ => None,
        }
    }
    let (_, rest) = read_length(input)?;
    let (name, rest) = read_length(rest)?;
    let (length, rest) = read_length(rest.get(name + 2..)?)?;
    rest.get(..length)
}

#[cfg(test)]
mod tests;
