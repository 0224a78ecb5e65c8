//! How many data cores there are, and which has which slots: `CONFIG SET data-cores` and the balancer, halt by halt
//! ([`reassign`](crate::data::plane::reassign)).
//!
//! A core that is wanted no more gives all its slots away and gets no new clients. Its thread goes on serving those that it has.

pub mod starter;
mod state;

pub use state::DataCores;

use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::ThreadId;
use crate::data::plane::message::reassign::Step;
use crate::data::plane::reassign::halt::Progress;
use crate::node::controller::Controller;
use crate::node::controller::replication::target_by;

impl Controller {
    /// Begins the next halt, if there is something to do and its time has come.
    pub(super) fn halt_if_due(&mut self, outgoing: &mut Outgoing) {
        if self.data_cores.try_halt(self.may_halt(), self.cores.count(), outgoing) {
            self.replication.halt();
        }
    }

    /// Returns whether nothing long is under way that goes by the owners of slots.
    pub(super) fn may_halt(&self) -> bool {
        !self.snapshot_is_made()
            && !self.loading.is_loading()
            && !self.full_sync.makes_stores()
            && self.slot_migrations.is_idle()
            && !self.aof.applies_backpressure()
            && !self.shutdown.is_active()
    }

    /// Takes a data core's answer in a halt.
    pub(super) fn halt_answered(&mut self, from: ThreadId, step: Step, outgoing: &mut Outgoing) {
        let cores = self.cores.count();
        match self.data_cores.record(from, step, &self.owners, outgoing) {
            Progress::Waiting => return,
            Progress::GivenUp => {}
            Progress::Halted(mut halted) => {
                match halted.take_briefing() {
                    _ if !self.may_halt() => {}
                    Some(briefing) => {
                        // If file descriptors are exhausted, the next halt retries.
                        if let Some(share) = self.listeners.shares().ok().and_then(|all| all.into_iter().nth(cores)) {
                            self.data_cores.add_core(cores, &mut halted.owners, briefing, share, outgoing);
                            self.cores.add_core();
                            self.aof.add_core();
                        }
                    }
                    None if self.data_cores.lacks_cores(cores) => {}
                    None => self.data_cores.move_slots(cores, &mut halted),
                }
                self.owners = halted.resume(&mut outgoing.messages);
            }
        }
        if let Some(cores) = self.data_cores.end_halt(&self.owners) {
            log::info!("The node has {cores} data cores now");
            self.reconfigure_cluster(outgoing);
        }
        let (cores, target) = (self.cores.count(), target_by(self.registry, self.owners.clone()));
        self.with_replication(outgoing, |replication| replication.end_halt(cores, target));
    }
}
