//! Running the handler of a keyed command: the one place where its surroundings are put together.

use super::Plane;
use super::request::Command;
use crate::base::ids::{CoreId, Db};
use crate::contract::settings::Settings;
use crate::data::command::spec::flag;
use crate::data::exec::{Effects, Exec, Handler};
use crate::data::key::{Key, KeyHasher};
use crate::data::store::Stores;
use crate::resp::{Error, Proto, Reply};
use bumpalo::Bump;

/// What one call of a handler has of its own.
pub(crate) struct Call<'c> {
    /// The command whose handler runs.
    #[cfg_attr(not(debug_assertions), expect(dead_code, reason = "only assertions read it"))]
    pub command: Option<&'c Command>,
    /// The selected database.
    pub db: Db,
    /// The time by which it goes: Unix time in milliseconds.
    pub now: u64,
    /// How to write the reply.
    pub proto: Proto,
    /// The command's first key if routing has hashed it already.
    pub key: Option<&'c Key<'c>>,
    /// Memory that lives until the end of the turn.
    pub bump: &'c Bump,
    /// Whether the command may leave its client waiting.
    pub may_block: bool,
    /// The key whose readiness made a waiting command run again.
    pub woken: Option<&'c [u8]>,
    /// Whether it deletes the expired keys that it meets, also where a store keeps them: see [`Plane::deletes_expired`].
    pub deletes_expired: bool,
}

/// What all calls of a core share: parts of its [`Plane`].
pub(crate) struct Surroundings<'p> {
    /// The stores that are here.
    pub stores: &'p mut Stores,
    /// What the command changes, for those who must know.
    pub effects: &'p mut Effects,
    /// The settings of this turn.
    pub settings: &'p Settings,
    /// The process's key hash.
    pub hasher: KeyHasher,
}

impl Surroundings<'_> {
    /// Runs a handler, whose reply goes to the end of `out`. An error takes the place of what it has written.
    #[inline(always)]
    pub fn run(self, handler: Handler, args: &[&[u8]], call: Call<'_>, out: &mut Vec<u8>) -> Result<(), Error> {
        let start = out.len();
        let mut exec = Exec {
            stores: self.stores,
            db: call.db,
            now: call.now,
            reply: Reply::new(out, call.proto),
            settings: self.settings,
            hasher: self.hasher,
            effects: self.effects,
            scratch: call.bump,
            may_block: call.may_block,
            woken: call.woken,
            routed: call.key,
            #[cfg(debug_assertions)]
            assert_declared: &crate::data::command::declared_keys::assertion(
                call.command.expect("a handler has a command").spec,
                args,
            ),
        };
        let result = if call.deletes_expired && exec.stores.keeps_expired() {
            run_deleting_expired(handler, &mut exec, args)
        } else {
            handler(&mut exec, args)
        };
        if let Err(error) = &result {
            exec.reply.truncate(start);
            exec.reply.error(error);
        }
        result
    }
}

/// Runs a handler while no store keeps expired keys.
#[inline(never)]
fn run_deleting_expired(handler: Handler, exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let stores = exec.stores.iter_mut();
    let keeping: Vec<CoreId> =
        stores.filter_map(|(core, store)| std::mem::take(&mut store.policy.keep_expired).then_some(core)).collect();
    let result = handler(exec, args);
    for core in keeping {
        exec.stores.at(core).into_iter().for_each(|store| store.policy.keep_expired = true);
    }
    result
}

impl Plane {
    /// Returns whether this is a primary's write that may meet a store which keeps expired keys. Cores begin and end a pause one
    /// after the other, so writes do reach paused stores. Replicas would apply them to keys that count as absent here.
    #[inline(always)]
    pub(crate) fn deletes_expired(&self, command: &Command) -> bool {
        (!self.holds.is_empty() || self.stores.has_lent())
            && command.spec.flags() & (flag::WRITE | flag::MAY_REPLICATE) != 0
            && !self.replication.state.replica
    }

    /// Runs a handler on the stores that are here, as [`Surroundings::run`] does.
    #[inline(always)]
    pub(crate) fn run_handler(
        &mut self,
        handler: Handler,
        args: &[&[u8]],
        call: Call<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let Plane { stores, effects, settings, options, .. } = self;
        Surroundings { stores, effects, settings, hasher: options.hasher }.run(handler, args, call, out)
    }
}
