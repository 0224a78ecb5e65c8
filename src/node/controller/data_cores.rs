//! Moves slots for `CONFIG SET data-cores`, the layout of the core ports, and the load balancer. Slots move between cores during a
//! *halt*, a short pause of all data cores ([`reassign`](coreslot_plane::reassign)).
//!
//! When `data-cores` is lowered, each surplus core gives up its slots and accepts no new clients. Its thread keeps serving its
//! existing clients.

pub mod starter;
mod state;

pub use state::CoreResizer;

use super::Controller;
use crate::controller::windows::router;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_plane::message::ThreadId;
use coreslot_plane::message::reassign::Step;
use coreslot_plane::reassign::halt::Progress;
use coreslot_slot::owner::OwnerMap;

impl Controller {
    /// Plans the slot moves for the configured number of cores.
    pub(super) fn resize_cores(&mut self) {
        let cores = self.resizer.wanted_cores(&self.config);
        let goal = self.cluster().and_then(|cluster| cluster.core_owners(cores));
        self.resizer
            .resize_cores(goal.unwrap_or_else(|| OwnerMap::new(cores, self.config.has_core_ports())), &self.owners);
    }

    /// Plans the slot moves that give each core the slots which its port is announced for.
    pub(super) fn follow_core_layout(&mut self) {
        if let Some(goal) = self.cluster().and_then(|it| it.core_owners(self.resizer.wanted_cores(&self.config))) {
            self.resizer.set_goal(goal, &self.owners);
        }
    }

    pub(super) fn halt_if_due(&mut self, outgoing: &mut Outgoing) {
        if self.resizer.try_halt(self.may_halt(), self.cores.count(), outgoing) {
            self.replication.halt();
        }
    }

    /// Returns whether a halt is allowed. It is not allowed during long-running operations that depend on which core owns a slot.
    pub(super) fn may_halt(&self) -> bool {
        !self.is_snapshotting()
            && !self.loading.is_loading()
            && !self.full_sync.is_active()
            && self.migrations.is_idle()
            && !self.applies_backpressure()
            && !self.shutdown.is_active()
    }

    pub(super) fn on_halt_step(&mut self, from: ThreadId, step: Step, outgoing: &mut Outgoing) {
        let cores = self.cores.count();
        match self.resizer.record(from, step, &self.owners, outgoing) {
            Progress::Waiting => return,
            Progress::Aborted => {}
            Progress::Halted(mut halted) => {
                match halted.take_initial_state() {
                    _ if !self.may_halt() => {}
                    Some(initial_state) => {
                        // If file descriptors are exhausted, the next halt retries.
                        if let Some(share) = self.listeners.shares().ok().and_then(|all| all.into_iter().nth(cores)) {
                            self.resizer.add_core(&mut halted.owners, initial_state, share, outgoing);
                            self.cores.add_core();
                        }
                    }
                    None if self.resizer.lacks_cores(cores) => {}
                    None => self.resizer.move_slots(cores, &mut halted),
                }
                self.owners = halted.resume(&mut outgoing.messages);
            }
        }
        if let Some(cores) = self.resizer.end_halt(&self.owners) {
            log::info!("Now running with {cores} data cores");
            self.reconfigure_cluster(outgoing);
        }
        let router = router(self.registry, self.owners.clone());
        self.with_replication(outgoing, |replication| replication.end_halt(router));
    }
}
