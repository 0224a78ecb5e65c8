//! Encodes the commands that recreate a value.

use coreslot_resp::{Proto, Reply};

/// The maximum number of elements that one command adds. Source: Redis 7.0 `AOF_REWRITE_ITEMS_PER_CMD`.
const MAX_ELEMENTS_PER_COMMAND: usize = 64;

/// Writes one command.
pub fn command(out: &mut Vec<u8>, args: &[&[u8]]) {
    let mut reply = Reply::new(out, Proto::Resp2);
    reply.array(args.len());
    args.iter().for_each(|arg| reply.bulk(arg));
}

/// Groups the elements of one value into commands.
pub struct Batch<'a> {
    out: &'a mut Vec<u8>,
    key: &'a [u8],
    /// The output length at which the batch is full: the initial length of `out` plus the byte budget.
    limit: usize,
    name: &'static [u8],
    /// The encoded arguments that follow the key in the command being built. `count` is the number of these arguments.
    arguments: Vec<u8>,
    count: usize,
    /// Commands to write after the one that is being built.
    followers: Vec<u8>,
}

impl<'a> Batch<'a> {
    /// Creates a batch that appends about `budget` bytes of commands for `key` to `out`. The caller must call
    /// [`flush`](Self::flush) after the last element.
    pub fn new(out: &'a mut Vec<u8>, key: &'a [u8], budget: usize) -> Batch<'a> {
        let limit = out.len().saturating_add(budget);
        Batch { out, key, limit, name: b"", arguments: Vec::new(), count: 0, followers: Vec::new() }
    }

    pub fn key(&self) -> &'a [u8] {
        self.key
    }

    /// Returns the output length at which the batch has used up its byte budget.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Returns whether the written and pending commands have used up the byte budget.
    pub fn is_full(&self) -> bool {
        self.out.len() + self.arguments.len() + self.followers.len() >= self.limit
    }

    /// Flushes the command being built and returns the output buffer, so that the caller can append complete commands.
    pub fn output(&mut self) -> &mut Vec<u8> {
        self.flush();
        self.out
    }

    /// Writes a whole command.
    pub fn command(&mut self, args: &[&[u8]]) {
        command(self.output(), args);
    }

    /// Queues a command to be written after the command that will contain the next pushed element.
    pub fn follow_with(&mut self, args: &[&[u8]]) {
        command(&mut self.followers, args);
    }

    /// Adds the arguments of one element to a command of the form `name key element...`.
    pub fn push(&mut self, name: &'static [u8], arguments: &[&[u8]]) {
        let mut encoder = Reply::new(&mut self.arguments, Proto::Resp2);
        arguments.iter().for_each(|argument| encoder.bulk(argument));
        (self.name, self.count) = (name, self.count + arguments.len());
        if self.count == MAX_ELEMENTS_PER_COMMAND * arguments.len() {
            self.flush();
        }
    }

    /// Writes the command being built to the output, followed by the commands queued with `follow_with`.
    pub fn flush(&mut self) {
        if self.count > 0 {
            let mut encoder = Reply::new(self.out, Proto::Resp2);
            encoder.array(2 + std::mem::take(&mut self.count));
            encoder.bulk(self.name);
            encoder.bulk(self.key);
            self.out.append(&mut self.arguments);
            self.out.append(&mut self.followers);
        }
    }
}
