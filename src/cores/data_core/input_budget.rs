//! Limits bulk input per turn, so that heavy senders do not starve other clients.
//!
//! *Bulk input* is input that fills a whole receive buffer. Once the limit is reached, each further full buffer is deferred to
//! the next turn. Later input from the same socket is deferred too, which preserves its order.

use coreslot_base::limits;
use coreslot_ring::{Completion, Socket};
use std::collections::VecDeque;

/// The current turn's bulk input and deferred completions.
#[derive(Default)]
pub struct InputBudget {
    /// The number of bytes of bulk input admitted in this turn.
    bulk: usize,
    deferred_sockets: Vec<Socket>,
    deferred: Vec<Completion>,
}

impl InputBudget {
    /// Returns the completion if it may be handled in this turn. Otherwise defers it and returns `None`. `buffer_size` is the
    /// size of a full receive buffer.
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
                if self.deferred_sockets.contains(&socket) => {}
            Completion::Received(socket, _, length) if length == buffer_size => self.deferred_sockets.push(socket),
            _ => return Some(completion),
        }
        self.deferred.push(completion);
        None
    }

    /// Resets the budget, and moves the deferred completions to the front of `completions` for the next turn.
    #[inline(always)]
    pub fn end_turn(&mut self, completions: &mut VecDeque<Completion>) {
        if std::mem::take(&mut self.bulk) >= limits::BULK_INPUT_PER_TURN {
            self.deferred_sockets.clear();
            self.deferred.drain(..).rev().for_each(|completion| completions.push_front(completion));
        }
    }
}
