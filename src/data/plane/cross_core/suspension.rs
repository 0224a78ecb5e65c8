//! Scripts and transactions that continue in a later turn.
//!
//! Suspended work keeps its stores and its log unit (the writes that it will log atomically). Eviction, other clients and message
//! handlers cannot access those stores, as if another core had locked them. As a result, nothing can modify the stores or log a
//! write in the middle of the work.

use crate::Plane;
use crate::client::SCRIPT_CLIENT;
use crate::client::table::Clients;
use crate::scripts::Scripts;
use crate::write_log::Unit;
use coreslot_base::ids::ClientSlot;
use coreslot_storage::store::Withdrawn;

impl Plane {
    /// Runs a step of a client's asynchronous command, with the stores and the log unit of its script or transaction, if any.
    pub(crate) fn on_behalf_of<R>(&mut self, at: ClientSlot, step: impl FnOnce(&mut Plane) -> R) -> R {
        let Some((stores, unit)) = suspended(&mut self.scripts, &mut self.clients, at) else { return step(self) };
        let cores = stores.cores();
        self.replication.log.resume(std::mem::take(unit));
        self.restore_stores(at);
        let result = step(self);
        let (stores, unit) = suspended(&mut self.scripts, &mut self.clients, at).expect("the work is still suspended");
        *unit = self.replication.log.suspend();
        self.stores.withdraw(cores, stores);
        result
    }

    /// Restores the stores of a client's script or transaction, and applies settings that changed while it was suspended.
    pub(crate) fn restore_stores(&mut self, at: ClientSlot) {
        if suspended(&mut self.scripts, &mut self.clients, at).is_some_and(|(stores, _)| self.stores.restore(stores)) {
            self.sync_store();
            let prefixes = self.push.invalidations.every_prefix();
            self.stores.iter_mut().for_each(|(_, store)| store.set_heard_prefixes(prefixes));
        }
    }
}

fn suspended<'a>(
    scripts: &'a mut Scripts,
    clients: &'a mut Clients,
    at: ClientSlot,
) -> Option<(&'a mut Withdrawn, &'a mut Unit)> {
    if at == SCRIPT_CLIENT {
        let job = scripts.job.as_deref_mut()?;
        return Some((&mut job.stores, job.unit.as_mut()?));
    }
    let transaction = clients.at_mut(at).filter(|client| client.is_in_exec())?.transaction();
    Some((&mut transaction.stores, &mut transaction.unit))
}
