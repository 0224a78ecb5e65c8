//! The commands that are replicated instead of the original command.
//!
//! Part of a data core's [`Effects`](crate::exec::Effects): a handler fills it, and the write log empties it.

use smallvec::SmallVec;
use std::ops::Range;

/// The largest capacity, in bytes or arguments, that is kept for reuse.
const MAX_RETAINED_CAPACITY: usize = 1024;

/// A list of commands in one reusable buffer.
#[derive(Default)]
pub struct Rewritten {
    bytes: Vec<u8>,
    /// Each argument's range in `bytes`.
    args: Vec<Range<usize>>,
    /// Each command's range in `args`.
    commands: Vec<Range<usize>>,
}

impl Rewritten {
    /// Returns the number of commands.
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// Returns whether there are no commands.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Adds a command.
    pub fn push(&mut self, command: &[&[u8]]) {
        self.commands.push(self.args.len()..self.args.len() + command.len());
        self.bytes.reserve(command.iter().map(|arg| arg.len()).sum());
        for arg in command {
            self.args.push(self.bytes.len()..self.bytes.len() + arg.len());
            self.bytes.extend_from_slice(arg);
        }
    }

    /// Returns the commands in order.
    pub fn iter(&self) -> impl Iterator<Item = SmallVec<[&[u8]; 16]>> {
        let read = |args: &Range<usize>| self.args[args.clone()].iter().map(|arg| &self.bytes[arg.clone()]).collect();
        self.commands.iter().map(read)
    }

    /// Removes all commands.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.args.clear();
        self.commands.clear();
        if self.bytes.capacity().max(self.args.capacity()) > MAX_RETAINED_CAPACITY {
            *self = Rewritten::default();
        }
    }
}
