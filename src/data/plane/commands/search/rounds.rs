//! Searches this node's stores. The client's core carries the rounds of a search to them, and serves other clients in between.
//!
//! A search always has a query in flight, so no halt can move slots between its stores.

use super::coverage::Coverage;
use super::job::Job;
use crate::Plane;
use crate::cross_core::query::Next;
use crate::message::ThreadId;
use crate::request::Done;
use crate::shard::Shard;
use coreslot_base::ids::{ClientSlot, CoreId};
use coreslot_base::simulation::SearchPath;
use coreslot_resp::Error;
use coreslot_search::{Output, Round, Search};
use coreslot_slot::Slot;
use std::sync::Arc;

/// The slots that a search answers for.
#[derive(Clone)]
pub(super) enum Extent {
    All,
    Some(Arc<Coverage>),
    /// The node has ceased to have all slots, so the search was given up.
    Lost,
}

/// A search in progress.
pub(super) struct Running {
    pub search: Search,
    pub job: Job,
    pub extent: Extent,
    /// Whether its last round used up its budget.
    is_suspended: bool,
}

/// What a store returns, and the slots that its keys may have left.
type Step = (Output, Vec<Slot>);

impl Running {
    pub fn new(search: Search, job: Job, extent: Extent) -> Running {
        Running { search, job, extent, is_suspended: false }
    }

    fn absorb(&mut self, steps: Vec<Step>) -> Result<(), Error> {
        let (outputs, disturbed): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
        for slots in disturbed.iter().filter(|slots| !slots.is_empty()) {
            match &mut self.extent {
                Extent::Some(coverage) => Arc::make_mut(coverage).disturb(slots),
                extent => *extent = Extent::Lost,
            }
        }
        self.is_suspended = outputs.iter().any(Output::is_suspended);
        self.search.absorb(outputs)
    }
}

/// Runs rounds until one has to wait, and `next` after the last.
pub(super) fn advance(plane: &mut Plane, at: ClientSlot, mut running: Running, next: Next<Running>) -> Done {
    loop {
        // Both can change between rounds.
        plane.routes.check_readable(&plane.topology)?;
        if plane.role.state().loading && !plane.role.state().loading_beside {
            return Err(Error::Loading);
        }
        let round = if matches!(running.extent, Extent::Lost) { None } else { running.search.next_round() };
        let Some(round) = round else { return next(plane, running) };
        running.is_suspended |= running.search.is_suspended();
        plane.catalogue.indexes.touch(running.search.index_name(), plane.now.mono_ns / 1_000_000);
        if running.is_suspended {
            running.job.check_time(plane.options.clock)?;
        }
        let cores = Vec::from_iter(round.stores().map(|store| CoreId(store as u8)));
        let is_local = cores == [plane.core()] && !running.is_suspended && plane.can_ask_stores(at);
        let extent = running.extent.clone();
        if !is_local && !plane.transacting(at) {
            if running.is_suspended {
                running.job.suspend(running.search.bytes(), &mut plane.clients[at], &mut plane.memory.clients)?;
                SearchPath::Suspended.reached();
            }
            return plane.on_shards_later(
                at,
                cores.into_iter().map(ThreadId::from),
                move |shard| run(&round, &extent, shard),
                move |plane, steps| {
                    running.absorb(steps)?;
                    advance(plane, at, running, next)
                },
            );
        }
        let run_here = |core: &CoreId| run(&round, &extent, plane.shard(*core).expect("this core holds the store"));
        running.absorb(cores.iter().map(run_here).collect())?;
    }
}

fn run(round: &Round, extent: &Extent, shard: Shard<'_>) -> Step {
    let disturbed = match extent {
        Extent::Some(coverage) => coverage.disturbed_in(shard.topology),
        _ if shard.routes.has_whole_keyspace(shard.topology) => Vec::new(),
        _ => Slot::all().collect(),
    };
    (round.run(shard.core.index(), shard.store, shard.now), disturbed)
}
