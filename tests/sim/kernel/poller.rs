//! One epoll instance, with Linux's level-triggered, edge-triggered and one-shot semantics.

use super::{Errno, Object};
use libc::{EEXIST, ENOENT, EPOLL_CTL_ADD, EPOLL_CTL_DEL, EPOLLERR, EPOLLET, EPOLLHUP, EPOLLONESHOT};
use std::collections::{BTreeMap, VecDeque};

/// A set of `EPOLL*` flags.
pub type Events = i32;

/// Identifies a registration by an object and its descriptor number. As in Linux, the registration lasts until the object's last
/// descriptor is closed.
type Key = (Object, i32);

#[derive(Default)]
pub struct Poller {
    interests: BTreeMap<Key, (Events, u64)>,
    /// Registrations that may be ready.
    candidates: VecDeque<Key>,
}

impl Poller {
    pub fn control(&mut self, operation: i32, key: Key, events: Events, data: u64) -> Result<(), Errno> {
        match (operation == EPOLL_CTL_ADD, self.interests.contains_key(&key)) {
            (true, true) => return Err(EEXIST),
            (false, false) => return Err(ENOENT),
            _ => {}
        }
        self.candidates.retain(|other| *other != key);
        if operation == EPOLL_CTL_DEL {
            self.interests.remove(&key);
        } else {
            self.interests.insert(key, (events | EPOLLERR | EPOLLHUP, data));
            self.candidates.push_back(key);
        }
        Ok(())
    }

    /// Records a readiness change. Returns whether any registration is interested in it.
    pub fn notify(&mut self, object: Object, events: Events) -> bool {
        let mut is_interested = false;
        for (key, _) in self.interests.range((object, 0)..=(object, i32::MAX)).filter(|(_, it)| it.0 & events != 0) {
            is_interested = true;
            if !self.candidates.contains(key) {
                self.candidates.push_back(*key);
            }
        }
        is_interested
    }

    pub fn forget(&mut self, object: Object) {
        self.interests.retain(|key, _| key.0 != object);
        self.candidates.retain(|key| key.0 != object);
    }

    pub fn has_events(&self, readiness: impl Fn(Object) -> Events) -> bool {
        self.candidates.iter().any(|key| self.interests[key].0 & readiness(key.0) != 0)
    }

    /// Returns up to `limit` events, each with the user data of its registration.
    pub fn collect(&mut self, limit: usize, readiness: impl Fn(Object) -> Events) -> Vec<(Events, u64)> {
        let mut found = Vec::new();
        for _ in 0..self.candidates.len() {
            let Some(key) = self.candidates.pop_front_if(|_| found.len() < limit) else { break };
            let (interest, data) = self.interests.get_mut(&key).expect("candidates are registered");
            let events = *interest & readiness(key.0);
            if events == 0 {
                continue;
            }
            found.push((events, *data));
            if *interest & EPOLLONESHOT != 0 {
                *interest = 0;
            } else if *interest & EPOLLET == 0 {
                self.candidates.push_back(key);
            }
        }
        found
    }
}
