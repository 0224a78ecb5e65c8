//! The wire protocol of one MIGRATE, independent of stores and sockets.

use super::args::MigrateArgs;
use coreslot_base::simulation::Threshold;
use coreslot_resp::{Error, Proto, Reply};
use std::collections::VecDeque;

/// The maximum length of a reply line.
const MAX_LINE_LEN: usize = 1024;

/// A key to send.
#[derive(Clone, Copy)]
pub(super) struct Item {
    /// The key's index in `MigrateArgs::keys`.
    pub key: usize,
    /// Whether to use the alternative payload format, because the target rejected the default one. Redis and Valkey encode some
    /// values differently.
    pub in_other_format: bool,
}

/// A command awaiting its reply.
enum Expected {
    /// AUTH or SELECT.
    Prelude,
    /// A RESTORE: the key's index, and whether another payload format can be tried.
    Key(usize, bool),
}

/// A reply exceeded the line length limit.
pub(super) struct ReplyTooLong;

/// The protocol state of one MIGRATE.
#[derive(Default)]
pub(super) struct Transfer {
    /// Keys that are not in the output yet.
    pub unsent: VecDeque<Item>,
    output: Vec<u8>,
    /// The number of bytes at the start of `output` that `take_chunk` has already returned.
    taken: usize,
    expected: VecDeque<Expected>,
    input: Vec<u8>,
    /// The indexes of the keys that the target acknowledged.
    pub acknowledged: Vec<usize>,
    /// The target's first error reply.
    pub error: Option<Error>,
    is_prelude_refused: bool,
    /// The number of replies received.
    pub replies: usize,
}

impl Transfer {
    /// Queues AUTH if given, and SELECT unless the database is already `selected`.
    pub fn add_prelude(&mut self, args: &MigrateArgs, selected: Option<i64>) {
        let db = args.db.to_string();
        let auth = [&b"AUTH"[..]].into_iter().chain(args.auth.iter().map(Vec::as_slice)).collect::<Vec<_>>();
        let select = [b"SELECT", db.as_bytes()];
        for (arguments, is_due) in [(&auth[..], auth.len() > 1), (&select, selected != Some(args.db))] {
            if is_due {
                self.add(arguments, Expected::Prelude);
            }
        }
    }

    /// Adds the RESTORE of a key.
    pub fn add_key(&mut self, arguments: &[&[u8]], key: usize, has_other_format: bool) {
        self.add(arguments, Expected::Key(key, has_other_format));
    }

    fn add(&mut self, arguments: &[&[u8]], expected: Expected) {
        let mut command = Reply::new(&mut self.output, Proto::Resp2);
        command.bulks(arguments);
        self.expected.push_back(expected);
    }

    /// Returns whether less than one chunk of output is buffered.
    pub fn has_room(&self) -> bool {
        self.output.len() < Threshold::MigratePiece.get()
    }

    /// Returns whether something is still to be sent.
    pub fn has_more(&self) -> bool {
        !self.output.is_empty() || !self.unsent.is_empty()
    }

    /// Returns whether all commands have been sent and answered.
    pub fn is_done(&self) -> bool {
        self.expected.is_empty() && self.unsent.is_empty()
    }

    /// Takes the next output chunk. Large values are split, because the timeout applies to each send.
    pub fn take_chunk(&mut self) -> Vec<u8> {
        let start = self.taken;
        if self.output.len() - start > 2 * Threshold::MigratePiece.get() {
            self.taken += Threshold::MigratePiece.get();
            return self.output[start..self.taken].to_vec();
        }
        self.taken = 0;
        let mut rest = std::mem::take(&mut self.output);
        if start == 0 { rest } else { rest.split_off(start) }
    }

    /// Parses replies from the target.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<(), ReplyTooLong> {
        let mut input = std::mem::take(&mut self.input);
        input.extend_from_slice(bytes);
        let mut start = 0;
        for end in memchr::memchr_iter(b'\n', &input) {
            self.take_reply(input[start..end].trim_ascii_end());
            start = end + 1;
        }
        input.drain(..start);
        self.input = input;
        if self.input.len() < MAX_LINE_LEN { Ok(()) } else { Err(ReplyTooLong) }
    }

    fn take_reply(&mut self, line: &[u8]) {
        let Some(expected) = self.expected.pop_front() else { return };
        self.replies += 1;
        match (expected, line.strip_prefix(b"-").map(String::from_utf8_lossy)) {
            // After a failed AUTH or SELECT, the key may be in the wrong database, so it does not count as transferred.
            (Expected::Key(key, _), None) if !self.is_prelude_refused => self.acknowledged.push(key),
            (_, None) => {}
            (Expected::Key(key, true), Some(text)) if is_format_error(&text) => {
                self.unsent.push_back(Item { key, in_other_format: true });
            }
            (expected, Some(text)) => {
                self.is_prelude_refused |= matches!(expected, Expected::Prelude);
                self.error.get_or_insert_with(|| Error::new(format!("ERR Target instance replied with error: {text}")));
            }
        }
    }
}

/// Returns whether a RESTORE was refused because of its payload's format.
fn is_format_error(error: &str) -> bool {
    error.contains("DUMP payload version") || error.contains("Bad data format")
}
