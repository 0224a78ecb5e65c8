//! `coreslot cluster rebalance`: spreads the slots evenly over the primaries.

mod measure;
mod planner;

use super::capacity::{Watch, data_size, memory_shortfall, slot_sizes};
use super::compatibility::serving_problems;
use super::formats::check_values;
use super::member::{Access, Member};
use super::shard::{self, Staying};
use super::survey::{Node, Survey};
use super::{Result, any_node, force, option, refuse, seconds, value};
use crate::base::limits::SLOTS;
use crate::node::simple_client::Reply;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use crate::tools::guard::Permit;
use crate::tools::progress::{Progress, print, wait_until, wait_while};
use clap::{Arg, ArgMatches, Command, value_parser};
use indexmap::{IndexMap, IndexSet};
use planner::{Load, Move, Plan};
use std::time::{Duration, Instant};

/// The delay before each survey, which gives a newly added node time to become known to its peers.
const JOIN_DELAY: Duration = Duration::from_millis(300);
const MIGRATION_POLL: Duration = Duration::from_millis(20);
const MAX_HOT_SLOTS: usize = 5;

pub fn command() -> Command {
    Command::new("rebalance")
        .about("Spread the slots evenly over the primaries, including empty ones, while clients keep working")
        .after_help("Slots move atomically (CLUSTER MIGRATESLOTS). With passwords, the nodes need masterauth.")
        .arg(any_node())
        .arg(option("without", "HOST:PORT", "Move all slots off these nodes").num_args(1..))
        .args(tuning())
        .arg(force())
}

/// Returns the options shared by all subcommands that move slots.
pub fn tuning() -> [Arg; 6] {
    let rate = |text: &str| text.parse::<f64>().ok().filter(|rate| *rate > 0.0).ok_or("expected a number above 0");
    [
        option("by", "METRIC", "What to balance; time needs cluster-slot-stats-enabled")
            .default_value("slots")
            .value_parser(["slots", "keys", "time"]),
        option("threshold", "PERCENT", "Ignore a smaller gain; 10 with --by time")
            .default_value("2")
            .default_value_if("by", "time", "10")
            .value_parser(value_parser!(f64)),
        seconds("measure", "5", "How long --by time measures the load"),
        option("at-once", "SLOTS", "Slots per migration").default_value("1024").value_parser(value_parser!(usize)),
        seconds("rest", "0", "Pause between migrations"),
        option("rate", "KEYS", "Move at most this many keys per second").default_value("inf").value_parser(rate),
    ]
    .map(|argument| argument.help_heading("Moving slots"))
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let entry = access.member(&value::<String>(options, "cluster"))?;
    super::group::reject(&entry, "there is nothing to rebalance")?;
    let cluster = survey(&entry)?;
    let names = options.get_many::<String>("without").into_iter().flatten();
    let leaving = names.map(|name| cluster.find(name, &entry)).collect::<Result<Vec<_>>>()?;
    for node in leaving.iter().filter(|node| node.row.slots.is_empty()) {
        let hint =
            cluster.primary_of(node).map(|it| format!(". It replicates {it}: to empty that shard, use --without {it}"));
        print(format!("{node} has no slots{}", hint.unwrap_or_default()));
    }
    if !leaving.is_empty() && leaving.iter().all(|node| !is_live_primary(node)) {
        // None of the --without nodes is a live primary, possibly because they failed over while being drained. Stop, because
        // rebalancing would move slots back to their shards.
        print("nothing is to be moved");
        return Ok(());
    }
    let rebalance = Rebalance::plan(options, &cluster, |node| leaving.iter().any(|other| other.row.id == node.row.id))?;
    rebalance.outcome.warn(&cluster)?;
    refuse(options, [rebalance.problems()?, rebalance.outcome.missing_acknowledgers(&cluster)].concat())?;
    if options.get_flag("dry-run") { Ok(()) } else { rebalance.run() }
}

fn is_live_primary(node: &Node) -> bool {
    node.row.primary.is_none() && node.member.is_some()
}

/// A plan for moving slots between primaries.
pub struct Rebalance<'a> {
    options: &'a ArgMatches,
    primaries: Vec<Member>,
    /// Sources and targets are indexes in `primaries`.
    moves: Vec<Move>,
    /// The approximate number of keys in each slot of the sources.
    keys: Vec<f64>,
    /// The estimated size of each slot in bytes.
    bytes: Vec<f64>,
    outcome: Survey,
}

impl<'a> Rebalance<'a> {
    /// Plans the slot moves and prints them. The primaries that match `is_leaving` give up all of their slots.
    pub fn plan(
        options: &'a ArgMatches,
        cluster: &Survey,
        is_leaving: impl Fn(&Node) -> bool,
    ) -> Result<Rebalance<'a>> {
        let nodes = Vec::from_iter(cluster.nodes().iter().filter(|node| is_live_primary(node)));
        nodes.iter().try_for_each(|node| node.row.check())?;
        let primaries = Vec::from_iter(nodes.iter().filter_map(|node| node.member.clone()));
        let leaving = Vec::from_iter(nodes.iter().map(|node| is_leaving(node)));
        if !leaving.contains(&false) {
            return Err("no primary would be left: list fewer nodes".into());
        }
        let owned = Vec::from_iter(nodes.iter().map(|node| Vec::from_iter(node.row.slots.iter())));
        let metric = value::<String>(options, "by");
        let load = measure::load(&primaries, &owned, &metric, value(options, "measure"))?;
        let plan = planner::plan(&owned, &load, &leaving, value(options, "threshold"));
        describe(&plan, &primaries, &owned, &load, &metric);
        let (moves, slots) = (plan.moves, plan.owned.into_iter().map(SlotSet::from_iter));
        let routes = IndexSet::<_>::from_iter(moves.iter().map(|step| (step.source, step.target)));
        let involved = IndexSet::<usize>::from_iter(routes.iter().flat_map(|route| [route.0, route.1]));
        for node in involved.into_iter().map(|node| &primaries[node]) {
            let remedy = "Without coreslot or Valkey 9, move slots with redis-cli --cluster";
            node.call("CLUSTER GETSLOTMIGRATIONS").map_err(|error| format!("{error}. {remedy}"))?;
        }
        let sources = (0..primaries.len()).filter(|node| routes.iter().any(|route| route.0 == *node));
        let keys = measure::slot_stats(&Vec::from_iter(sources.map(|node| &primaries[node])), "key-count")?;
        let keys = Vec::from_iter(keys.into_iter().map(|count| count as f64));
        let (infos, mut bytes, mut outcome) =
            (primaries.iter().map(Member::info).collect::<Result<Vec<_>>>()?, vec![0.0; SLOTS], cluster.clone());
        // Measuring the size of each slot requires a scan of all keys. Do so only if a target could not hold the entire datasets
        // of its sources, and otherwise estimate the sizes from the key counts.
        let is_tight = |target: usize| {
            let max_bytes =
                routes.iter().filter(|route| route.1 == target).map(|route| data_size(&infos[route.0])).sum::<u64>();
            !options.get_flag("force")
                && memory_shortfall(&primaries[target], &infos[target], max_bytes as i64).is_some()
        };
        for (index, own) in owned.iter().enumerate() {
            let measured =
                routes.iter().any(|route| route.0 == index && is_tight(route.1)).then(|| slot_sizes(&primaries[index]));
            let measured = measured.transpose().map_err(|error| format!("{error}. Allow that, or use --force"))?;
            let shares = measured.as_ref().unwrap_or(&keys);
            let scale =
                data_size(&infos[index]) as f64 / own.iter().map(|slot| shares[slot.index()]).sum::<f64>().max(1.0);
            own.iter().for_each(|slot| bytes[slot.index()] = scale * shares[slot.index()]);
        }
        nodes.into_iter().zip(slots).for_each(|(node, slots)| outcome.plan(node.clone(), None, slots));
        Ok(Rebalance { options, primaries, moves, keys, bytes, outcome })
    }

    /// Returns the planned state of the cluster after rebalancing.
    pub fn outcome(&self) -> &Survey {
        &self.outcome
    }

    /// Returns the problems that would keep the targets or their replicas from serving their new slots.
    pub fn problems(&self) -> Result<Vec<String>> {
        let (mut problems, mut gains) = (Vec::new(), IndexMap::<usize, i64>::new());
        let mut routes = IndexMap::<_, SlotSet>::new();
        for Move { source, target, slots } in &self.moves {
            routes.entry((*source, *target)).or_default().extend(slots.iter().copied());
        }
        let mut progress = Progress::start();
        for (done, (&(source, target), moved)) in routes.iter().enumerate() {
            progress.report(&format!("checked {done} of {} pairs of nodes", routes.len()));
            check_values(&self.primaries[source], &self.primaries[target], |slot| moved.has(slot))?;
            problems.extend(serving_problems(&self.primaries[source], &self.primaries[target])?);
            let [own, other] = [source, target].map(|node| self.primaries[node].libraries().unwrap_or_default());
            for (name, _) in own.iter().filter(|(name, code)| other.get(*name).is_some_and(|other| other != *code)) {
                let (source, target) = (&self.primaries[source], &self.primaries[target]);
                problems
                    .push(format!("library {name} differs between {source} and {target}: use FUNCTION LOAD REPLACE"));
            }
            *gains.entry(target).or_default() += self.size(moved.iter());
        }
        for (target, more) in gains.into_iter().map(|(target, more)| (&self.primaries[target], more)) {
            for node in self.outcome.replicas(&target.id).into_iter().flat_map(|node| &node.member).chain([target]) {
                problems.extend(memory_shortfall(node, &node.info()?, more));
            }
        }
        Ok(problems)
    }

    fn size(&self, slots: impl Iterator<Item = Slot>) -> i64 {
        slots.map(|slot| self.bytes[slot.index()]).sum::<f64>() as i64
    }

    pub fn run(&self) -> Result {
        let (rate, max_slots): (f64, usize) = (value(self.options, "rate"), value(self.options, "at-once"));
        let (total, mut done, mut pause) =
            (self.moves.iter().map(|step| step.slots.len()).sum::<usize>(), 0, Duration::ZERO);
        for Move { source, target, mut slots } in self.moves.clone() {
            let (source, target, is_forced) =
                (&self.primaries[source], &self.primaries[target], self.options.get_flag("force"));
            match source.libraries() {
                Ok(libraries) => libraries.values().try_for_each(|code| target.load_library(code, false))?,
                Err(error) => print(format!("warning: function libraries were not copied: {error}")),
            }
            // The source may have just received some of the slots.
            wait_until(&format!("{target} knows the slots of {source}"), || {
                let row = target.row_of(&source.id)?.filter(|row| row.primary.is_none());
                let row = row.ok_or_else(|| format!("{source} is no longer a primary: run the command again"))?;
                Ok(slots.iter().all(|slot| row.slots.has(*slot)))
            })?;
            slots.sort_by_key(|slot| std::cmp::Reverse(slot.index()));
            while !slots.is_empty() {
                let (mut batch, mut count) = (SlotSet::default(), 0.0);
                while let Some(slot) = slots.pop_if(|slot| {
                    batch.is_empty() || batch.len() < max_slots && count + self.keys[slot.index()] <= rate
                }) {
                    batch.insert(slot);
                    count += self.keys[slot.index()];
                }
                std::thread::sleep(pause);
                let shortfall = memory_shortfall(target, &target.info()?, self.size(batch.iter()));
                refuse(self.options, Vec::from_iter(shortfall.filter(|_| !is_forced)))?;
                let staying = Staying::of(self.outcome.shard_members(&target.id));
                let permit = shard::may_move_slots(source, target, &staying, is_forced)?;
                let start = Instant::now();
                let mut watch = Watch::start(std::slice::from_ref(target), is_forced)?;
                let result = migrate(&permit, source, target, &batch, &mut watch);
                watch.finish().and(result)?;
                done += batch.len();
                let seconds = start.elapsed().as_secs_f64();
                print(format!("{done} of {total} slots moved, the last {} in {seconds:.2} s", batch.len()));
                let budget = Duration::try_from_secs_f64(count / rate).unwrap_or(Duration::MAX);
                pause = budget.saturating_sub(start.elapsed()).max(value(self.options, "rest"));
            }
        }
        Ok(())
    }
}

/// Surveys the cluster once all live primaries know each other and no migration is running.
fn survey(entry: &Member) -> Result<Survey> {
    let mut cluster = Survey::default();
    wait_while(|| {
        std::thread::sleep(JOIN_DELAY);
        cluster = Survey::take(entry)?;
        cluster.primaries().try_for_each(|primary| primary.live().map(drop))?;
        let primaries =
            Vec::from_iter(cluster.nodes().iter().filter(|it| is_live_primary(it)).flat_map(|it| &it.member));
        for primary in &primaries {
            let rows = primary.rows()?;
            let is_known = |other: &&Member| rows.iter().any(|row| row.id == other.id && row.is("master"));
            if !primaries.iter().all(is_known)
                || rows.iter().any(|row| !row.is_down() && cluster.get(&row.id).is_none())
            {
                return Ok(Some("waiting until all primaries know each other".into()));
            }
            if !primary.is_cluster_ok()? {
                return Ok(Some(match primary.myself()?.slots.is_empty() {
                    true => format!("waiting until {primary} has finished joining the cluster"),
                    false => format!("waiting until {primary} reports cluster_state:ok: see CLUSTER INFO"),
                }));
            }
        }
        cluster.running_migration()
    })?;
    Ok(cluster)
}

/// Prints the moves of a plan, its effect on the busiest node, and the slots that prevent a better one.
fn describe(plan: &Plan, primaries: &[Member], owned: &[Vec<Slot>], load: &Load, metric: &str) {
    for Move { source, target, slots } in &plan.moves {
        print(format!("{} -> {}: {} slots", primaries[*source], primaries[*target], slots.len()));
    }
    let peak = |owned: &[Vec<Slot>]| owned.iter().map(|slots| load.percent(slots)).fold(0.0, f64::max);
    if metric != "slots"
        && let before = peak(owned)
        && before > 0.0
    {
        print(format!("the busiest primary has {before:.2}% of the {metric}, and will have {:.2}%", peak(&plan.owned)));
    }
    for &(node, slot) in plan.hot.iter().take(MAX_HOT_SLOTS) {
        let (node, percent, slot) = (&primaries[node], load.percent(&[slot]), slot.number());
        let excess = if metric == "time" { "hot" } else { "large" };
        print(format!("warning: slot {slot} of {node} is too {excess} to balance, with {percent:.1}% of the {metric}"));
        print(format!("  fix: split its keys or hash tags. To list them: CLUSTER GETKEYSINSLOT {slot} 10"));
    }
    if plan.moves.is_empty() {
        print("nothing is to be moved");
    }
}

/// Runs one migration and waits for its outcome. No timeout is needed here, because the source aborts a migration that stalls.
fn migrate(permit: &Permit, source: &Member, target: &Member, slots: &SlotSet, watch: &mut Watch) -> Result {
    let ranges: String =
        slots.ranges().iter().map(|(first, last)| format!("{} {} ", first.number(), last.number())).collect();
    source.call_permitted(permit, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {ranges}NODE {}", target.id))?;
    let text = |job: &Reply, name: &str| job.field(name).map(Reply::text).unwrap_or_default();
    let (mut name, mut progress) = (None, Progress::start());
    loop {
        std::thread::sleep(MIGRATION_POLL);
        let jobs = source.call("CLUSTER GETSLOTMIGRATIONS")?;
        // The newest job is listed first, so take our job's name from the first reply, and find the job by that name afterwards.
        let job = jobs.list().iter().find(|job| *name.get_or_insert_with(|| text(job, "name")) == text(job, "name"));
        let job = job.ok_or_else(|| format!("{source} no longer lists the migration: run the command again"))?;
        match text(job, "state").as_str() {
            "success" => return Ok(()),
            state @ ("failed" | "cancelled") => {
                return Err(format!("slots from {source} to {target}: {state}: {}", text(job, "message")));
            }
            state => progress.report(&format!("{source} -> {target}: {state}")),
        }
        if let Err(error) = watch.poll() {
            // Cancelling is unsafe if the target is unreachable, because it may own the slots already.
            if target.info().is_ok_and(|info| info.text("role") == "master") {
                _ = source.call("CLUSTER CANCELSLOTMIGRATIONS");
            }
            return Err(error);
        }
    }
}
