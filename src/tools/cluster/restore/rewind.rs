//! Chooses the state to restore from each AOF, and checks that these states form one state of the cluster.

use crate::slot::set::SlotSet;
use crate::tools::Result;
use crate::tools::archive::cut::Aof;
use crate::tools::archive::file::DataFile;
use crate::tools::archive::flushes::{Cut, likely_numbers, mismatch};
use crate::tools::archive::renames::Renames;
use crate::tools::archive::replay::Replayer;
use crate::tools::cluster::router::Router;
use crate::tools::progress::{print, time};
use std::ops::Range;

struct Shard {
    aof: Aof,
    cuts: Vec<Cut>,
    /// The indexes of its snapshots, once it has been replayed.
    snapshots: Range<usize>,
}

/// The AOFs of a restore. The methods return *doubts*: reasons why the result may not be the requested state.
pub struct Rewind(Vec<Shard>);

impl Rewind {
    pub fn new(aofs: Vec<Aof>) -> Rewind {
        Rewind(aofs.into_iter().map(|aof| Shard { cuts: vec![aof.end()], aof, snapshots: 0..0 }).collect())
    }

    /// Prints the time that each AOF reaches, and returns the doubts about it.
    pub fn check_times(&self, target: &Router) -> Vec<String> {
        let (mut doubts, mut live) = (Vec::new(), None);
        for Shard { aof, .. } in &self.0 {
            if let Some(reached) = aof.clock.reached() {
                print(format!("{}: reached {}", aof.name(), time(reached)));
            }
            let is_current = || {
                let (size, used) = (aof.files.iter().map(DataFile::size).sum::<u64>(), aof.used_slots());
                let live = live.get_or_insert_with(|| live_aofs(target));
                live.iter().any(|(bytes, slots)| *bytes == size && (used.is_empty() || used.overlaps(slots)))
            };
            doubts.extend(aof.clock.doubt(is_current).map(|doubt| format!("{}: {doubt}", aof.name())));
        }
        doubts
    }

    /// Limits the restore to what the last flushes removed. `numbers` counts them, for all AOFs or for each. If it is empty, only
    /// the last flush is undone.
    pub fn undo_flushes(&mut self, numbers: &[usize]) -> Result<Vec<String>> {
        if self.0.iter().all(|shard| shard.aof.flushes.count() == 0) {
            return Err("no FLUSHALL or FLUSHDB was found. If the AOF was rewritten since, try a replica's".into());
        }
        if numbers.len() > 1 && numbers.len() != self.0.len() {
            return Err(format!("--before-flush needs one number, or one for each of the {} AOFs", self.0.len()));
        }
        let (mut doubts, mut chosen) = (Vec::new(), Vec::new());
        let likely = likely_numbers(&Vec::from_iter(self.0.iter().map(|shard| &shard.aof.flushes)));
        if numbers.is_empty() && likely.iter().any(|number| *number > 1) {
            doubts.push(format!(
                "there were several flushes with writes between them, so undoing the last may restore only part of the data. \
                 Use --before-flush={} to undo the earlier ones too, or --before-flush=1 for only the last",
                Vec::from_iter(likely.iter().map(usize::to_string)).join(",")
            ));
        }
        for (index, Shard { aof, cuts, .. }) in self.0.iter_mut().enumerate() {
            let (name, flushes, number) =
                (aof.name(), &aof.flushes, *numbers.get(index).or(numbers.first()).unwrap_or(&1));
            *cuts = flushes.cuts(number);
            if flushes.count() == 0 {
                let remedy = "If it was rewritten since, use a replica's. If its shard was not flushed, omit it";
                doubts.push(format!("{name}: its AOF has no flush. {remedy}"));
                continue;
            }
            let flush = flushes.get(number).map_err(|error| format!("{name}: {error}"))?;
            print(format!("{name}: stopping before the {flush}"));
            if flushes.count() > number {
                print(format!("warning: it follows another flush, which --before-flush={} undoes", number + 1));
            }
            if let Some(db) = cuts.iter().find_map(|cut| flushes.swapped_after(cut)) {
                doubts.push(format!("{name}: SWAPDB has moved other data into database {db} since the flush"));
            }
            chosen.push(flush);
        }
        doubts.extend(mismatch(&chosen).map(|(one, other)| {
            format!("the {one} and the {other} seem unrelated: omit the shards that were not flushed, or list one number per AOF")
        }));
        Ok(doubts)
    }

    /// Converts the AOFs to snapshots, using about `memory` bytes.
    pub fn replay(&mut self, memory: u64, renames: &Renames) -> Result<Vec<DataFile>> {
        let mut files = Vec::new();
        if self.0.is_empty() {
            return Ok(files);
        }
        let mut replayer = Replayer::new(memory, renames)?;
        for Shard { aof, cuts, snapshots } in &mut self.0 {
            let first = files.len();
            for cut in cuts {
                if !cut.importing.is_empty() {
                    print(format!("{}: skipping an unfinished import of {} slots", aof.name(), cut.importing.len()));
                }
                files.extend(replayer.replay(aof, cut)?);
            }
            *snapshots = first..files.len();
        }
        Ok(files)
    }

    /// Returns the doubts about slots that were moving. `populated` has the slots with keys of each snapshot, and `ignored` the
    /// slots that are not restored.
    pub fn check_slots(&self, populated: &[SlotSet], ignored: &SlotSet) -> Vec<String> {
        let held =
            |shard: &Shard| SlotSet::from_iter(populated[shard.snapshots.clone()].iter().flat_map(SlotSet::iter));
        let held = Vec::from_iter(self.0.iter().map(|shard| held(shard).without(ignored)));
        // MIGRATE leaves each key on one of the two nodes, so their keys complement each other.
        let shared = SlotSet::from_iter(self.0.iter().flat_map(|shard| shard.aof.migrated_by_key.iter()));
        let mut doubts = Vec::new();
        for (index, Shard { aof, cuts, .. }) in self.0.iter().enumerate() {
            let (name, own) = (aof.name(), held[index].without(&shared));
            if let Some(other) = held[..index].iter().position(|slots| slots.overlaps(&own)) {
                let slot = own.iter().find(|slot| held[other].has(*slot)).expect("the sets overlap").number();
                doubts.push(format!(
                    "{} and {name} both have keys of slot {slot}, so deleted keys could return. List one AOF per shard. If slots \
                     were migrating, choose another time, or restore each AOF separately with the --slots that its node owned",
                    self.0[other].aof.name()
                ));
            }
            let importing = cuts.iter().flat_map(|cut| cut.importing.iter());
            let skipped = SlotSet::from_iter(importing.filter(|slot| aof.weights[slot.index()] > 0)).without(ignored);
            if !skipped.is_empty() && !held.iter().any(|slots| slots.overlaps(&skipped)) {
                doubts.push(format!(
                    "{name}: no other AOF has keys of the slots that it was importing: list the AOF of their owner, or choose \
                     another time"
                ));
            }
        }
        doubts
    }
}

/// Returns the AOF size and the slots of each primary that writes timestamps.
fn live_aofs(target: &Router) -> Vec<(u64, SlotSet)> {
    let stamping = target.shards().filter(|(node, _)| node.setting("aof-timestamp-enabled").as_deref() == Some("yes"));
    stamping
        .filter_map(|(node, slots)| Some((node.info().ok()?.text("aof_current_size").parse().ok()?, slots)))
        .collect()
}
