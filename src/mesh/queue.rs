//! A bounded single-producer single-consumer queue, as an adapter over an [`Intake`]. The node does not use it.
#![allow(deprecated, reason = "the module's items refer to each other")]

use crate::intake::Intake;
use crate::sync::Arc;
use std::collections::VecDeque;

/// Creates a queue that holds `capacity` messages, rounded up to a power of two.
pub fn queue<T: Send>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let intake = Arc::new(Intake::default());
    let receiver = Receiver { intake: intake.clone(), received: VecDeque::new() };
    (Sender { intake, staged: Vec::new(), pushed: 0, capacity: capacity.next_power_of_two() }, receiver)
}

/// The sending end. Dropping it flushes.
pub struct Sender<T> {
    /// Holds one batch per flush. Its tickets count the consumed messages.
    intake: Arc<Intake<Vec<T>>>,
    staged: Vec<T>,
    pushed: u64,
    capacity: usize,
}

impl<T> Sender<T> {
    /// Stages `message` for the next flush. Returns it if the queue is full.
    pub fn push(&mut self, message: T) -> Result<(), T> {
        if !self.has_room(1) {
            return Err(message);
        }
        self.staged.push(message);
        self.pushed += 1;
        Ok(())
    }

    /// Makes all staged messages visible to the receiver. Returns whether there were any.
    pub fn flush(&mut self) -> bool {
        let has_staged = self.has_staged();
        if has_staged {
            self.intake.push(std::mem::take(&mut self.staged));
        }
        has_staged
    }

    /// Returns whether messages were pushed since the last flush.
    pub fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Returns how many messages the queue can hold.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Returns whether the next `count` pushes will succeed.
    pub fn has_room(&mut self, count: usize) -> bool {
        count <= self.capacity - (self.pushed - self.intake.last_ticket()) as usize
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.flush();
    }
}

/// The receiving end.
pub struct Receiver<T> {
    intake: Arc<Intake<Vec<T>>>,
    received: VecDeque<T>,
}

impl<T> Receiver<T> {
    /// Takes the oldest message.
    pub fn pop(&mut self) -> Option<T> {
        let message = self.refill().pop_front()?;
        self.intake.take_ticket();
        Some(message)
    }

    /// Returns the oldest message without removing it.
    pub fn peek(&mut self) -> Option<&T> {
        self.refill().front()
    }

    /// Like `peek`, for modifying the message in place.
    pub fn peek_mut(&mut self) -> Option<&mut T> {
        self.refill().front_mut()
    }

    /// Returns whether `pop` would return a message.
    pub fn has_messages(&mut self) -> bool {
        !self.refill().is_empty()
    }

    fn refill(&mut self) -> &mut VecDeque<T> {
        if self.received.is_empty() {
            self.received.extend(self.intake.take().flatten());
        }
        &mut self.received
    }
}
