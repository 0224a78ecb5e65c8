//! Limits bulk input per turn, so that heavy senders do not starve other clients.
//!
//! Only full receive buffers count. Above the limit, all completions of their sockets are deferred to the next turn, in
//! order.

use crate::base::limits;
use crate::ring::{Completion, Socket};
use std::collections::VecDeque;

/// The current turn's bulk input and deferred completions.
#[derive(Default)]
pub struct InputBudget {
    /// Bytes in full buffers.
    bulk: usize,
    sockets: Vec<Socket>,
    later: Vec<Completion>,
}

impl InputBudget {
    /// Returns the completion, or defers it. A buffer is full at `buffer_size` bytes.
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

    /// Prepends the deferred completions to the next turn's.
    #[inline(always)]
    pub fn end_turn(&mut self, completions: &mut VecDeque<Completion>) {
        if std::mem::take(&mut self.bulk) >= limits::BULK_INPUT_PER_TURN {
            self.sockets.clear();
            self.later.drain(..).rev().for_each(|completion| completions.push_front(completion));
        }
    }
}
