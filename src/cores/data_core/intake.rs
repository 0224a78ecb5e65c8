//! Bounds what a turn takes from clients that send very much at once, so that others need not wait for all of it.
//!
//! Only full receive buffers count. Beyond the bound, all that comes of their sockets is put off to the next turn, in its order.

use crate::base::limits;
use crate::ring::{Completion, Socket};
use std::collections::VecDeque;

/// What the current turn has taken, and put off.
#[derive(Default)]
pub struct Intake {
    /// Bytes in full buffers.
    bulk: usize,
    sockets: Vec<Socket>,
    later: Vec<Completion>,
}

impl Intake {
    /// Returns a completion that is for this turn, and keeps any other. Buffers are full with `buffer_size` bytes.
    #[inline(always)]
    pub fn admit(&mut self, completion: Completion, buffer_size: usize) -> Option<Completion> {
        if self.bulk >= limits::BULK_INPUT_PER_TURN {
            return self.admit_beyond_bound(completion, buffer_size);
        }
        if matches!(completion, Completion::Received(_, _, length) if length == buffer_size) {
            self.bulk += buffer_size;
        }
        Some(completion)
    }

    #[cold]
    fn admit_beyond_bound(&mut self, completion: Completion, buffer_size: usize) -> Option<Completion> {
        match completion {
            Completion::Received(socket, ..)
            | Completion::ReceiveEnded(socket, _)
            | Completion::Installed(socket, _)
                if self.sockets.contains(&socket) => {}
            Completion::Received(socket, _, length) if length == buffer_size => self.sockets.push(socket),
            _ => return Some(completion),
        }
        self.later.push(completion);
        None
    }

    /// Puts what was kept in front of what is left for the next turn.
    #[inline(always)]
    pub fn end_turn(&mut self, completions: &mut VecDeque<Completion>) {
        if std::mem::take(&mut self.bulk) >= limits::BULK_INPUT_PER_TURN {
            self.sockets.clear();
            self.later.drain(..).rev().for_each(|completion| completions.push_front(completion));
        }
    }
}
