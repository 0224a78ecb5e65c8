//! Splits a command stream into *frames*: sequences of complete commands and transactions.
//!
//! Framing runs on the thread that reads the stream. It is the only step of applying a stream that must scan all commands
//! sequentially, so it is kept cheap and stores nothing per command.

use bytes::Bytes;
use coreslot_base::ids::Db;
use coreslot_resp::parse::{self, Args, Limits, ParseState, Parsed, Span};

/// The maximum capacity that the input buffer retains after a frame is removed from it, in bytes.
const MAX_RETAINED: usize = 64 * 1024;

/// A part of the stream that consists of complete commands and transactions.
#[derive(Debug, Default)]
pub struct Frame {
    /// The commands, in RESP.
    pub bytes: Bytes,
    /// The database that is selected at its start.
    pub db: Db,
    /// The approximate numbers of commands and arguments.
    pub size: (usize, usize),
    /// Whether the primary has asked for an acknowledgement.
    pub wants_ack: bool,
    /// The protocol error that follows this frame, if any.
    pub error: Option<String>,
}

/// The stream state that carries over from one command to the next.
#[derive(Clone, Copy, Default)]
pub(super) struct Context {
    pub db: Db,
    pub in_transaction: bool,
    wants_ack: bool,
}

impl Context {
    pub fn new(db: Db) -> Context {
        Context { db, ..Context::default() }
    }

    /// Updates the state for a command. Returns false for SELECT, MULTI, EXEC, PING and REPLCONF, which no data core executes.
    #[inline(always)]
    pub fn take(&mut self, input: &[u8], args: &[Span]) -> bool {
        let is = |index: usize, name: &[u8]| args[index].of(input).eq_ignore_ascii_case(name);
        match args[0].len {
            6 if args.len() == 2 && is(0, b"SELECT") => {
                let number = std::str::from_utf8(args[1].of(input)).ok().and_then(|text| text.parse().ok());
                self.db = number.map_or(self.db, Db);
            }
            5 if is(0, b"MULTI") => self.in_transaction = true,
            4 if is(0, b"EXEC") => self.in_transaction = false,
            8 if is(0, b"REPLCONF") => self.wants_ack |= args.len() > 1 && is(1, b"GETACK"),
            4 if is(0, b"PING") => {}
            _ => return true,
        }
        false
    }
}

/// Buffers input until it forms a frame.
#[derive(Default)]
pub struct Framer {
    bytes: Vec<u8>,
    state: ParseState,
    context: Context,
    /// The database that is selected at the start of the input.
    db: Db,
    /// The offset in `bytes` after the last complete command.
    parsed: usize,
    /// The offset in `bytes` after the last complete command that leaves no transaction open, and the database that is selected
    /// there.
    frame_end: (usize, Db),
    size: (usize, usize),
    has_failed: bool,
}

impl Framer {
    /// Starts a stream with database `db` selected.
    pub fn new(db: Db) -> Framer {
        Framer { context: Context::new(db), db, frame_end: (0, db), ..Framer::default() }
    }

    /// Returns the buffer to which input is appended.
    pub fn input(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Returns a frame with all complete commands and transactions. After an error, input is discarded.
    pub fn next_frame(&mut self) -> Option<Frame> {
        if self.has_failed {
            self.bytes.clear();
            return None;
        }
        let error = self.parse().err();
        self.has_failed = error.is_some();
        let length = Some(std::mem::take(&mut self.frame_end.0)).filter(|length| *length > 0 || self.has_failed)?;
        self.parsed -= length;
        Some(Frame {
            bytes: self.take_front(length).into(),
            db: std::mem::replace(&mut self.db, self.frame_end.1),
            size: std::mem::take(&mut self.size),
            wants_ack: std::mem::take(&mut self.context.wants_ack),
            error,
        })
    }

    fn parse(&mut self) -> Result<(), String> {
        let (mut args, limits) = (Args::new(), Limits::primary());
        loop {
            let input = &self.bytes[self.parsed..];
            args.clear();
            match parse::parse(input, &mut self.state, &limits, &mut args) {
                Parsed::Command { consumed } => {
                    self.context.take(input, &args);
                    (self.parsed, self.size) = (self.parsed + consumed, (self.size.0 + 1, self.size.1 + args.len()));
                }
                Parsed::Empty { consumed } => self.parsed += consumed,
                Parsed::Incomplete { .. } => return Ok(()),
                Parsed::Inline { args, .. } => {
                    let arg_texts: Vec<_> = args.iter().map(|arg| String::from_utf8_lossy(arg)).collect();
                    return Err(format!("an inline command: {}", arg_texts.join(" ")));
                }
                Parsed::Error(error) => return Err(error.to_string()),
            }
            if !self.context.in_transaction {
                self.frame_end = (self.parsed, self.context.db);
            }
        }
    }

    /// Removes and returns the first `count` bytes. They are copied if both `count` and the buffer are small. Otherwise the
    /// buffer itself is returned, and the remaining input moves to a new buffer.
    fn take_front(&mut self, count: usize) -> Vec<u8> {
        if count <= MAX_RETAINED / 2 && self.bytes.capacity() <= MAX_RETAINED {
            return self.bytes.drain(..count).collect();
        }
        let rest = self.bytes.split_off(count);
        let mut front = std::mem::replace(&mut self.bytes, rest);
        if front.capacity() > count + count / 4 {
            // Release the spare capacity, because the backlog would keep the whole allocation alive.
            front.shrink_to_fit();
        }
        front
    }
}
