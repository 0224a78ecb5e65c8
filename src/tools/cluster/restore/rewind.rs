//! Chooses the state to restore from each AOF, and checks that these states form one state of the cluster.

use crate::slot::set::SlotSet;
use crate::tools::Result;
use crate::tools::archive::cut::Aof;
use crate::tools::archive::file::DataFile;
use crate::tools::archive::flushes::{Choice, Cut, mismatch};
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

    /// Prints the time that each AOF reaches, and returns the doubts about it. The `ignored` slots are not restored.
    pub fn check_times(&self, target: &Router, ignored: &SlotSet, allows_idle: bool) -> Vec<String> {
        let (mut doubts, mut live) = (Vec::new(), None);
        // An AOF may end before the first write to a selected slot, so all slots of that slot's shard count.
        let selected = target.shards().map(|(_, slots)| slots).filter(|slots| !slots.without(ignored).is_empty());
        let relevant = SlotSet::from_iter(selected.flat_map(|slots| Vec::from_iter(slots.iter())));
        let needs_all = ignored.is_empty() || !self.uncovered(target, ignored).is_empty();
        for Shard { aof, .. } in self.0.iter().filter(|shard| needs_all || shard.aof.used_slots().overlaps(&relevant)) {
            if let Some(reached) = aof.clock.reached() {
                print(format!("{}: reached {}", aof.name(), time(reached)));
            }
            if let Some((last, next)) = aof.clock.gap() {
                let (name, last, next) = (aof.name(), time(last), time(next));
                print(format!(
                    "warning: {name} has no timestamps between {last} and {next}. If they were turned off on coreslot 0.2.0 or \
                     another server, the writes of that whole period are restored"
                ));
            }
            let mut is_current = || {
                let (size, used) = (aof.files.iter().map(DataFile::size).sum::<u64>(), aof.used_slots());
                let live = live.get_or_insert_with(|| live_aofs(target));
                live.iter().any(|(bytes, slots)| *bytes == size && (used.is_empty() || used.overlaps(slots)))
            };
            if let Some(warning) = aof.clock.early_end().filter(|_| !allows_idle && !is_current()) {
                print(format!("warning: {}: {warning}", aof.name()));
            }
            doubts.extend(aof.clock.doubt().map(|doubt| format!("{}: {doubt}", aof.name())));
        }
        doubts
    }

    /// Returns the primaries that own selected slots, but none for which an AOF has had keys.
    fn uncovered(&self, target: &Router, ignored: &SlotSet) -> Vec<String> {
        let mut used = SlotSet::default();
        self.0.iter().for_each(|shard| used.extend(shard.aof.used_slots().iter()));
        let shards = target.shards().filter(|(_, slots)| !slots.overlaps(&used) && !slots.without(ignored).is_empty());
        shards.map(|(node, _)| node.to_string()).collect()
    }

    /// Warns about shards whose AOF may have been forgotten.
    pub fn report_uncovered(&self, target: &Router, ignored: &SlotSet) {
        let nodes = self.uncovered(target, ignored).join(", ");
        if !nodes.is_empty() {
            print(format!("warning: no AOF has keys for {nodes}. If these shards lost data too, list their AOFs"));
        }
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
        let shards = Vec::from_iter(self.0.iter().map(|shard| &shard.aof.flushes));
        let guess = numbers.is_empty().then(|| Choice::last(&shards));
        if let Some(last) = &guess
            && let Some(earlier) = last.earlier(&shards)
        {
            doubts.push(format!(
                "the last flush may have repeated an earlier one. If so, use {earlier}, which leaves out what was written \
                 between them. To undo only the last flush, use {last}"
            ));
        }
        let numbers = guess.as_ref().map_or(numbers, |last| &last.numbers);
        for (index, Shard { aof, cuts, .. }) in self.0.iter_mut().enumerate() {
            let (name, flushes, number) = (aof.name(), &aof.flushes, *numbers.get(index).unwrap_or(&numbers[0]));
            *cuts = flushes.cuts(number);
            if number == 0 {
                continue;
            }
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
        if let Some((one, other)) = mismatch(&chosen) {
            let doubt = format!("the {one} and the {other} seem unrelated");
            match guess {
                Some(_) => {
                    doubts.push(format!("{doubt}: list one number per AOF, with 0 if its shard was not flushed"))
                }
                None => print(format!("warning: {doubt}")),
            }
        }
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
