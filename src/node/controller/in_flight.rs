//! Tracks the windows of commands that the data cores are executing.

use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::{Message, ThreadId};
use std::collections::HashMap;

/// Set in the numbers of windows that come from the AOF.
pub(crate) const FROM_DISK: u64 = 1 << 63;

/// For each window, the number of cores that have not finished it.
#[derive(Default)]
pub struct InFlightWindows(HashMap<u64, usize>);

impl InFlightWindows {
    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn contains(&self, window: u64) -> bool {
        self.0.contains_key(&window)
    }

    pub fn send(&mut self, window: u64, messages: Vec<(ThreadId, Message)>, outgoing: &mut Outgoing) {
        self.0.extend((!messages.is_empty()).then_some((window, messages.len())));
        outgoing.messages.extend(messages);
    }

    /// Records that one core has finished `window`. Returns whether it was the last.
    pub fn complete(&mut self, window: u64) -> bool {
        debug_assert!(self.contains(window));
        let Some(missing) = self.0.get_mut(&window) else { return false };
        *missing -= 1;
        *missing == 0 && self.0.remove(&window).is_some()
    }
}
