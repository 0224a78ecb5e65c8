//! Whom this node copies: how it begins to, where it goes on from, and how it becomes a primary.

use super::{State, Upstream};
use crate::base::ids::Db;
use crate::replication::apply_queue::ApplyQueue;
use crate::replication::router::Router;
use crate::replication::{Action, Replication, SnapshotFacts};
use std::sync::Arc;

impl Replication {
    /// Has INFO and ROLE tell of this primary while the node loads its data: redis-sentinel and load balancers go by them.
    pub fn foretell(&mut self, primary: Option<(String, u16)>) {
        self.first_upstream = primary.map(|(host, port)| Upstream::new(host, port, self.now));
    }

    /// Copies the node at this address from now on, or nobody.
    pub fn follow(&mut self, primary: Option<(String, u16)>) {
        self.first_upstream = None;
        let mut before = self.upstream.take();
        // A snapshot that is given up so late may have taken the place of the data already.
        if let Some(before) = before.as_mut().filter(|before| before.may_be_replaced()) {
            before.consistent = false;
        }
        let was_primary = before.is_none();
        self.upstream = match (before, primary) {
            (None, None) => return,
            (Some(before), None) if before.is_up() => {
                if !before.leaving {
                    self.actions.extend(before.link.map(Action::HearOut));
                }
                Some(Upstream { leaving: true, ..before })
            }
            (Some(before), None) => {
                self.drop_link(&before);
                Some(Upstream { leaving: true, state: State::Idle, link: None, ..before })
            }
            (None, Some((host, port))) => Some(Upstream::new(host, port, self.now)),
            // What is under way belongs to the data that the new primary is asked to go on from.
            (Some(before), Some((host, port))) => {
                self.drop_link(&before);
                Some(Upstream {
                    consistent: before.consistent,
                    emptied: before.emptied,
                    under_way: before.under_way,
                    windows: before.windows,
                    db: before.db,
                    ..Upstream::new(host, port, self.now)
                })
            }
        };
        self.log().set_copy(true);
        if let Some(upstream) = self.upstream() {
            if was_primary {
                log::info!(
                    "Before turning into a replica, using my own master parameters to synthesize a cached master: I may \
                     be able to synchronize with the new master with just a partial transfer."
                );
            }
            log::info!("Connecting to MASTER {}:{}", upstream.host, upstream.port);
        }
        self.dispatch();
        self.leave_upstream();
        self.stand();
        self.advance();
    }

    /// Has all keys deleted behind the last command of the former primary, which is not heard out.
    pub fn discard_data(&mut self) {
        let Some(before) = self.upstream.take() else { return self.flush_all() };
        self.drop_link(&before);
        self.upstream = Some(Upstream {
            leaving: true,
            discards: true,
            consistent: false,
            state: State::Idle,
            link: None,
            queue: ApplyQueue::default(),
            ..before
        });
        self.dispatch();
        self.leave_upstream();
    }

    fn flush_all(&mut self) {
        // Cores that still go by the former role keep it out of the stream.
        self.history.forget_former();
        self.actions.push(Action::FlushAll);
    }

    /// Gives the data cores nothing to execute until [`end_halt`](Self::end_halt): their slots are about to change.
    pub fn halt(&mut self) {
        self.halted = true;
    }

    /// Continues with the data cores and slot owners of `router`.
    pub fn end_halt(&mut self, router: Router) {
        (self.halted, self.router) = (false, Arc::new(router));
        self.reframe();
        self.dispatch();
        self.leave_upstream();
    }

    /// The data, if there is any, is of no history: this node started as a replica, and no file says where to go on from.
    pub fn start_anew(&mut self) {
        if let Some(upstream) = &mut self.upstream {
            upstream.consistent = false;
        }
    }

    /// The data is that of this place in a stream: it was loaded when the node started. A replica goes on from there; the
    /// replicas that a primary had can do so. `expired`: keys that died before they were loaded, which those have still.
    pub fn resume(&mut self, place: SnapshotFacts, replica: bool, expired: &[(Db, Vec<u8>)]) {
        if replica && !expired.is_empty() {
            // It began to load as a primary. The stream may prolong the lives of these keys, and would not bring them again.
            return log::info!(
                "{} expired keys were not loaded, so a full resynchronization is required.",
                expired.len()
            );
        }
        let SnapshotFacts { db, id, offset, diverged } = place;
        debug_assert!(!diverged, "an incomplete snapshot has no position in the stream");
        self.log().restart(offset);
        if replica {
            self.history.id = id;
            self.history.forget_former();
            if let Some(upstream) = &mut self.upstream {
                upstream.db = Db(u32::try_from(db).unwrap_or(0));
            }
            return;
        }
        self.history.follow_on(id, offset);
        self.log().activate();
        self.alone_since = self.now;
        for (db, key) in expired {
            let mut command = format!("*2\r\n$3\r\nDEL\r\n${}\r\n", key.len()).into_bytes();
            command.extend_from_slice(key);
            command.extend_from_slice(b"\r\n");
            self.log().append_on(*db, &command.into());
        }
        self.trim();
        self.stand();
    }

    /// Starts a primary's new history above `offset`, which its AOF records. Replicas of the old history can be further ahead
    /// than that, and must never outrank the new one.
    pub fn continue_after(&mut self, offset: u64) {
        /// More than a power loss can take from an AOF.
        const GAP: u64 = 1 << 36;
        debug_assert!(!self.is_replica() && !self.has_backlog());
        self.log().restart(offset + GAP);
    }

    /// Becomes a primary when all is done that the former one has sent.
    pub(super) fn leave_upstream(&mut self) {
        let Some(before) = self.upstream.take_if(|upstream| upstream.leaving && upstream.is_drained()) else { return };
        self.log().set_copy(false);
        let id = self.history.random_name();
        self.history.fork(id, self.offset());
        if !before.consistent || self.divergence.is_diverged() {
            // Who has that history has other data.
            self.history.forget_former();
        }
        if self.divergence.is_diverged() {
            log::warn!("Promoting a diverged replica: the writes that it could not apply are lost.");
            self.divergence.clear(self.now);
        }
        log::info!(
            "MASTER MODE enabled. Setting secondary replication ID to {}, valid up to offset: {}. New replication ID is {}",
            self.history.former,
            self.history.second_offset,
            self.history.id
        );
        // They must hear of the new name; they can go on from where they are.
        self.disconnect_replicas("the replication ID changed");
        self.alone_since = self.now;
        self.stand();
        if before.discards {
            self.flush_all();
        }
        if before.emptied {
            self.actions.push(Action::RestartLog);
        }
    }

    /// Returns whether this node is to be a primary once what its former one has sent is executed.
    pub fn is_leaving(&self) -> bool {
        self.upstream.as_ref().is_some_and(|upstream| upstream.leaving)
    }

    /// Returns whether what was asked of the data cores and of the primary's last words is done.
    pub fn is_calm(&self) -> bool {
        self.is_settled() && !self.is_leaving()
    }

    fn drop_link(&mut self, upstream: &Upstream) {
        if upstream.is_synchronising() {
            self.actions.push(Action::AbortLoad);
        }
        if let Some(link) = upstream.link {
            self.actions.push(Action::Close(link));
        }
    }
}
