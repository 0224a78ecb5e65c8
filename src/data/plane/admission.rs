//! Decides whether work on keys may run, on the core that holds their stores and just before it runs.
//!
//! A command is first checked when it arrives, in Redis's order (`dispatch.rs`). By the time it runs, its slot may have begun to move,
//! the node may be a replica, and memory may be full.
//!
//! **Invariant:** local, forwarded, split, locked and woken commands, transactions and scripts all pass [`Admission::admit`].
//! `tests/tidy` ensures that this module cannot see the plane, and `cross_core/admission_tests.rs` tries every command.

use crate::Now;
use crate::access::Access;
use crate::client::table::Clients;
use crate::message::hop::HopCommand;
use crate::request::{CommandLine, Run};
use crate::role::Role;
use crate::shard::{Shard, check_other_database};
use coreslot_base::ids::{ClientSlot, Db};
use coreslot_base::number::parse_i64;
use coreslot_command::acl::Denied;
use coreslot_command::route::{Routes, SlotAccess, SlotService};
use coreslot_command::spec::flag;
use coreslot_contract::settings::Settings;
use coreslot_contract::topology::Topology;
use coreslot_resp::Error;
use coreslot_slot::Slot;
use coreslot_storage::key::KeyHasher;
use coreslot_storage::store::Stores;
use coreslot_storage::waiter::Grant;
use std::sync::Arc;

/// Work that is about to run.
pub(crate) struct Candidate<'c, Calls> {
    /// Its commands. They are examined only if their slot is migrating or importing.
    pub calls: Calls,
    /// The union of their flags.
    pub flags: u32,
    pub db: Db,
    /// Their slot, unless it is known to be served without conditions.
    pub slot: Option<(Slot, SlotAccess)>,
    pub waited: Waited<'c>,
}

impl<'c> Candidate<'c, [CommandLine<'c>; 1]> {
    /// Describes one command that has waited for nothing but a hop.
    #[inline(always)]
    pub fn command(line: CommandLine<'c>, db: Db, slot: Option<(Slot, SlotAccess)>) -> Self {
        Candidate { calls: [line], flags: line.0.spec.flags(), db, slot, waited: Waited::No }
    }

    #[inline(always)]
    pub fn forwarded(entry: &HopCommand, line: CommandLine<'c>) -> Self {
        Candidate::command(line, entry.db, Some((entry.slot, entry.slot_access)))
    }
}

/// What work has waited for, which decides what else may have changed.
#[derive(Clone, Copy)]
pub(crate) enum Waited<'c> {
    No,
    /// It is a write that must not run on any replica, not even a writable one, and the node is or is about to become one.
    PastDemotion,
    /// For locks, on its client's core. `flags` are those in effect for `line`, such as the queued commands' for EXEC.
    OnItsCore {
        client: ClientSlot,
        line: CommandLine<'c>,
        flags: u32,
        is_busy: bool,
    },
    /// For a key, with this record of its ACL check.
    ForKey {
        grant: Grant,
        line: CommandLine<'c>,
    },
}

/// Why work must not run.
pub(crate) struct Refusal {
    pub error: Error,
    /// For a woken command, the permission that it has lost. Its client's core has yet to log that.
    pub revoked: Option<Denied>,
}

impl From<Error> for Refusal {
    #[cold]
    fn from(error: Error) -> Refusal {
        Refusal { error, revoked: None }
    }
}

/// Borrows what admission needs.
pub(crate) struct Admission<'p> {
    pub routes: &'p Routes,
    pub topology: &'p Arc<Topology>,
    pub settings: &'p Arc<Settings>,
    pub role: &'p Role,
    pub access: &'p mut Access,
    pub clients: &'p mut Clients,
    pub stores: &'p mut Stores,
    pub hasher: &'p KeyHasher,
    pub now: &'p Now,
}

impl Admission<'_> {
    /// Checks the slot, the node's state, the client's permissions and memory, in Redis's order. `is_full` says that memory is
    /// exhausted even after eviction.
    #[inline(always)]
    pub fn admit<'c, Calls>(mut self, work: Candidate<'c, Calls>, is_full: bool) -> Result<(), Refusal>
    where
        Calls: IntoIterator<Item = CommandLine<'c>>,
    {
        if let Some((slot, slot_access)) = work.slot
            && self.routes.core(slot).is_none()
        {
            let service = self.routes.service(slot, slot_access, self.topology)?;
            self.reborrow().check_calls(service, work.db, work.calls)?;
        }
        let state = self.role.state();
        match work.waited {
            Waited::OnItsCore { client, line, flags, is_busy } => {
                self.reborrow().check_client(client, line, flags, is_busy)?
            }
            Waited::PastDemotion => return Err(Error::ReadOnly.into()),
            _ if state.loading && work.flags & flag::LOADING == 0 => return Err(Error::Loading.into()),
            _ if work.flags & flag::WRITE != 0 && self.role.is_read_only() => return Err(Error::ReadOnly.into()),
            Waited::ForKey { grant, line: (command, args) } => {
                let refusal = |denied: Denied| Refusal { error: denied.error(command.spec), revoked: Some(denied) };
                self.access.recheck(grant, command.spec, args).map_err(refusal)?
            }
            Waited::No => {}
        }
        if is_full && work.flags & flag::DENYOOM != 0 { Err(Error::OutOfMemory.into()) } else { Ok(()) }
    }

    /// Returns a copy for a function that is not inlined, so that the fast path never builds an `Admission` in memory.
    #[inline(always)]
    fn reborrow(&mut self) -> Admission<'_> {
        let Admission { routes, topology, settings, role, access, clients, stores, hasher, now } = self;
        Admission { routes, topology, settings, role, access, clients, stores, hasher, now }
    }

    /// Repeats the checks of a command's arrival, because a role or ACL change may have been acknowledged since.
    #[inline(never)]
    fn check_client(self, at: ClientSlot, line: CommandLine<'_>, flags: u32, is_busy: bool) -> Result<(), Error> {
        let ((command, args), client) = (line, &mut self.clients[at]);
        client.session.require_login(command.spec)?;
        if self.role.restricts() {
            self.role.admit_again(&client.session, command, flags, is_busy)?;
        }
        self.access.check(client, command.spec, args, *self.now).map_err(|denied| denied.error(command.spec))?;
        self.access.admit_sort(&client.session, command.spec, args)
    }

    /// Checks commands on a migrating or importing slot. A SELECT among them changes the database.
    #[inline(never)]
    pub fn check_calls<'c>(
        mut self,
        service: SlotService,
        mut db: Db,
        calls: impl IntoIterator<Item = CommandLine<'c>>,
    ) -> Result<(), Error> {
        if service == SlotService::Full {
            return Ok(());
        }
        let mut keys = Vec::new();
        for (command, args) in calls {
            if command.spec.full_name() == "select" {
                self.check_keys(service, db, &keys)?;
                keys.clear();
                db = parse_i64(args[1]).and_then(|index| Db::named(index, self.settings.databases)).unwrap_or(db);
            } else if command.spec.has_keys() && !matches!(command.run, Run::Node(_)) {
                check_other_database(self.settings, command, args)?;
                keys.extend(command.spec.keys_in(args));
            }
        }
        self.check_keys(service, db, &keys)
    }

    /// Checks which keys of a migrating or importing slot exist, if this core holds their store. Otherwise their owner does that later.
    pub fn check_keys(&mut self, service: SlotService, db: Db, keys: &[&[u8]]) -> Result<(), Error> {
        let Some(core) = keys.first().map(|key| self.routes.owners().of(Slot::of_key(key))) else { return Ok(()) };
        let Some(store) = self.stores.at(core) else { return Ok(()) };
        let (settings, routes, topology) = (&**self.settings, self.routes, &**self.topology);
        let (hasher, now) = (*self.hasher, self.now.unix_ms);
        let mut shard =
            Shard { core, store, settings, routes, topology, hasher, slot_costs: &[], now, sees_expired: false };
        shard.check_keys(service, db, keys)
    }
}
