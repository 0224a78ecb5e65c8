//! Queues the input of TLS handshakes, so that connected clients come first.
//!
//! **Invariant:** a session gets all of its input, in order, and each turn advances both queues. `tests/server/cores/slow_commands.rs` checks this.

use super::DataCore;
use super::admission::ADMISSION_NS;
use crate::clock;
use coreslot_base::hash::HashMap;
use coreslot_ring::Socket;
use std::collections::VecDeque;

/// A connection with this much queued input is served out of turn.
const MAX_QUEUED_BYTES: usize = 64 * 1024;

/// The handshakes that have unprocessed input. The queues can also list sockets whose input is gone.
#[derive(Default)]
pub(super) struct Handshakes {
    input: HashMap<Socket, Vec<u8>>,
    new: VecDeque<Socket>,
    started: VecDeque<Socket>,
}

impl Handshakes {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.input.is_empty()
    }

    /// Queues input. Returns whether there is room for more.
    pub fn push(&mut self, socket: Socket, bytes: &[u8], has_started: bool) -> bool {
        let input = self.input.entry(socket).or_insert_with(|| {
            let queue = if has_started { &mut self.started } else { &mut self.new };
            queue.push_back(socket);
            Vec::new()
        });
        input.extend_from_slice(bytes);
        input.len() < MAX_QUEUED_BYTES
    }

    pub fn take(&mut self, socket: Socket) -> Option<Vec<u8>> {
        let input = self.input.remove(&socket)?;
        if self.input.is_empty() {
            *self = Handshakes::default();
        }
        Some(input)
    }

    fn next(&mut self, has_started: bool) -> Option<Socket> {
        let queue = if has_started { &mut self.started } else { &mut self.new };
        std::iter::from_fn(|| queue.pop_front()).find(|socket| self.input.contains_key(socket))
    }
}

impl DataCore {
    /// Spends this turn's budget. Handshakes in progress come first, because they hold the most memory.
    #[cold]
    pub(super) fn run_handshakes(&mut self) {
        let deadline = clock::monotonic_ns() + ADMISSION_NS;
        for (has_started, limit) in
            [(true, usize::MAX), (false, self.state.plane.options.common.admission.handshakes())]
        {
            for _ in 0..limit {
                let Some(socket) = self.secure.handshakes.next(has_started) else { break };
                self.run_handshake(socket);
                if clock::monotonic_ns() > deadline {
                    break;
                }
            }
        }
    }
}
