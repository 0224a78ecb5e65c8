//! Decides whether a running script may call a command.

use crate::admission::Admission;
use crate::request::{Command, Request, Run, slots_of};
use crate::scripts::job::Job;
use coreslot_command::route::SlotAccess;
use coreslot_command::spec::flag;
use coreslot_resp::Error;
use coreslot_script::reach::concerns_all_keys;
use coreslot_slot::Slot;

pub(super) const NOT_FROM_SCRIPT: &str = "ERR This Redis command is not allowed from script";

const NOT_LOCAL: &str = "ERR Script attempted to access a non local key in a cluster node";

const WHOLE_KEYSPACE: &str = "ERR Script attempted to access all slots, but cluster-confine-scripts is on. Call it without \
                              keys, or give it the flag allow-cross-slot-keys";

pub(super) struct CallRules<'p> {
    pub job: &'p mut Job,
    pub node: Admission<'p>,
    pub allows_noscript: bool,
    /// Whether the script comes from the primary or the AOF.
    pub is_applying: bool,
}

impl CallRules<'_> {
    /// Checks that a script may call this command now. The errors and their order match Redis (`script.c`, `scriptCall`).
    #[inline(always)]
    pub fn check(&mut self, request: &Request<'_>) -> Result<&'static Command, Error> {
        let Some(command) = request.command else {
            return Err(Error::new("ERR Unknown Redis command called from script"));
        };
        if !command.spec.arity_fits(request.args.len()) {
            return Err(Error::new("ERR Wrong number of args calling Redis command from script"));
        }
        if command.spec.is(flag::NOSCRIPT) && !self.allows_noscript {
            return Err(Error::new(NOT_FROM_SCRIPT));
        }
        if self.job.write_checks.is_stale && !command.spec.is(flag::STALE) {
            return Err(Error::new("ERR Can not execute the command on a stale replica"));
        }
        let job = &*self.job;
        if let Some(run_as) = &job.run_as {
            self.node.access.admit_in_script(run_as, job.db, (command, request.args), *self.node.now)?;
        }
        let has_written = job.progress.wrote;
        self.job.admit(command, self.node.role.is_read_only())?;
        self.check_keys(request, command, has_written)?;
        Ok(command)
    }

    /// Checks that the script may access the slots of a command's keys.
    #[inline(always)]
    fn check_keys(&mut self, request: &Request<'_>, command: &Command, has_written: bool) -> Result<(), Error> {
        let is_standalone = !self.node.settings.cluster_enabled;
        if is_standalone && self.job.slot.is_none() || self.is_applying {
            return Ok(());
        }
        if !command.spec.has_keys() {
            let job = &mut *self.job;
            let crosses_slots =
                job.script.declares_keys && matches!(command.run, Run::Node(_)) && concerns_all_keys(command.spec);
            return if crosses_slots && !job.record_cross_slot_access() {
                Err(Error::new(WHOLE_KEYSPACE))
            } else {
                Ok(())
            };
        }
        let slots = slots_of(request, command);
        if slots.first().is_some_and(|slot| self.node.routes.core(*slot).is_none()) {
            self.check_open_slot(request, command, slots[0], has_written)?;
        }
        let job = &mut *self.job;
        let crosses_slots = slots.into_iter().any(|slot| *job.slot.get_or_insert(slot) != slot)
            || is_standalone && command.spec.reaches_any_key(request.args);
        if crosses_slots && !((is_standalone || job.may_cross_slots()) && job.record_cross_slot_access()) {
            return Err(Error::new("ERR Script attempted to access keys that do not hash to the same slot"));
        }
        Ok(())
    }

    /// Checks a script's command on a slot that needs the full routing checks, for example because it is migrating or belongs to
    /// another node.
    #[cold]
    fn check_open_slot(
        &mut self,
        request: &Request<'_>,
        command: &Command,
        slot: Slot,
        has_written: bool,
    ) -> Result<(), Error> {
        let Job { slot_access, db, .. } = *self.job;
        let slot_access = SlotAccess { write: command.spec.is(flag::WRITE), ..slot_access };
        let keys = command.spec.keys_in(request.args);
        let down = !self.node.topology.cluster_ok() && self.node.topology.owner(slot).is_some();
        let served = self.node.routes.service(slot, slot_access, self.node.topology);
        if slot_access.write
            && !has_written
            && !down
            && self.node.topology.is_mine(slot)
            && self.node.topology.is_held(slot)
        {
            // Writes to this slot are rejected, because another node may already own it. The script got this far only because it
            // was routed as a read. It has not written yet, so return the routing error, on which clients retry, instead of one
            // of the script errors below.
            served.clone()?;
        }
        let here = served.and_then(|service| self.node.check_keys(service, db, &keys));
        here.map_err(|_| {
            Error::new(match (down, self.node.settings.cluster_allow_reads_when_down) {
                (true, true) if slot_access.write => {
                    "ERR Script attempted to execute a write command while the cluster is down and readonly"
                }
                (true, false) => "ERR Script attempted to execute a command while the cluster is down",
                _ => NOT_LOCAL,
            })
        })
    }
}
