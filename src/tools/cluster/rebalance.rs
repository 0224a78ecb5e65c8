//! `coreslot cluster rebalance`.

use super::member::{Access, Member};
use super::progress::{Progress, print, wait_while};
use super::{Result, any_node, option, seconds, value};
use crate::base::limits::SLOTS;
use crate::node::simple_client::Reply;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use clap::{ArgMatches, Command, value_parser};
use indexmap::IndexMap;
use std::time::{Duration, Instant};

/// How long a node that was just added may take to become known.
const JOIN_DELAY: Duration = Duration::from_millis(300);
const MIGRATION_POLL: Duration = Duration::from_millis(20);

pub fn command() -> Command {
    let rate = |text: &str| text.parse::<f64>().ok().filter(|rate| *rate > 0.0).ok_or("expected a number above 0");
    Command::new("rebalance")
        .about("Spread the slots evenly over the primaries, including empty ones, while clients keep working")
        .after_help("Slots move atomically (CLUSTER MIGRATESLOTS). With passwords, the nodes need masterauth.")
        .arg(any_node())
        .arg(
            option("by", "METRIC", "What to balance; time needs cluster-slot-stats-enabled")
                .default_value("slots")
                .value_parser(["slots", "keys", "time"]),
        )
        .arg(option("without", "HOST:PORT", "Move all slots off these nodes").num_args(1..))
        .arg(
            option("threshold", "PERCENT", "Ignore a smaller imbalance")
                .default_value("2")
                .value_parser(value_parser!(f64)),
        )
        .arg(option("at-once", "SLOTS", "Slots per migration").default_value("1024").value_parser(value_parser!(usize)))
        .arg(seconds("rest", "0", "Pause between migrations"))
        .arg(option("rate", "KEYS", "Move at most this many keys per second").default_value("inf").value_parser(rate))
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let primaries = survey(&access.member(&value::<String>(options, "cluster"))?, access)?;
    let mut leaving = vec![false; primaries.len()];
    for member in access.members(options, "without")? {
        let index = primaries.iter().position(|primary| primary.id == member.id);
        leaving[index.ok_or_else(|| format!("{member} is not a primary of this cluster: see CLUSTER NODES"))?] = true;
    }
    if !leaving.contains(&false) {
        return Err("no primary would be left: list fewer nodes after --without".into());
    }
    let owned =
        primaries.iter().map(|primary| Ok(primary.myself()?.slots.iter().collect())).collect::<Result<Vec<_>>>()?;
    let moves =
        plan(&owned, &weights(&primaries, &value::<String>(options, "by"))?, &leaving, value(options, "threshold"));
    for (&(source, target), slots) in &moves {
        print(format!("{} -> {}: {} slots", primaries[source], primaries[target], slots.len()));
    }
    if moves.is_empty() {
        print("nothing is to be moved");
    }
    if options.get_flag("dry-run") {
        return Ok(());
    }
    let (rate, at_once): (f64, usize) = (value(options, "rate"), value(options, "at-once"));
    let keys = weights(&primaries, if rate.is_finite() { "keys" } else { "slots" })?;
    let (total, mut done, mut pause) = (moves.values().map(Vec::len).sum::<usize>(), 0, Duration::ZERO);
    for ((source, target), mut slots) in moves {
        while !slots.is_empty() {
            let (mut batch, mut count) = (SlotSet::default(), 0.0);
            while let Some(slot) =
                slots.pop_if(|slot| batch.is_empty() || batch.len() < at_once && count + keys[slot.index()] <= rate)
            {
                batch.insert(slot);
                count += keys[slot.index()];
            }
            std::thread::sleep(pause);
            let start = Instant::now();
            migrate(&primaries[source], &primaries[target], &batch)?;
            done += batch.len();
            print(format!(
                "{done} of {total} slots moved, the last {} in {:.2} s",
                batch.len(),
                start.elapsed().as_secs_f64()
            ));
            let budget = Duration::try_from_secs_f64(count / rate).unwrap_or(Duration::MAX);
            pause = budget.saturating_sub(start.elapsed()).max(value(options, "rest"));
        }
    }
    Ok(())
}

/// Returns the primaries, once they agree on who they are.
fn survey(entry: &Member, access: &Access) -> Result<Vec<Member>> {
    let mut primaries: Vec<Member> = Vec::new();
    wait_while(|| {
        std::thread::sleep(JOIN_DELAY);
        let rows = entry.rows()?.into_iter().filter(|row| row.is("master"));
        primaries = rows.map(|row| row.check().and_then(|()| access.member(&row.address))).collect::<Result<_>>()?;
        for primary in &primaries {
            primary.myself()?.check()?;
            let known: Vec<_> =
                primary.rows()?.into_iter().filter(|row| row.is("master") || row.is("handshake")).collect();
            let agrees = known.len() == primaries.len()
                && known.iter().all(|row| primaries.iter().any(|other| other.id == row.id));
            if !agrees {
                return Ok(Some("waiting until all primaries know each other".into()));
            }
            if !primary.is_cluster_ok()? {
                return Ok(Some(match primary.myself()?.slots.is_empty() {
                    true => format!("waiting until {primary} has finished joining the cluster"),
                    false => format!("waiting until {primary} reports cluster_state:ok: see CLUSTER INFO"),
                }));
            }
        }
        Ok(None)
    })?;
    Ok(primaries)
}

/// Returns the weight of each slot. Unused slots weigh a little, so that they are spread too.
fn weights(primaries: &[Member], metric: &str) -> Result<Vec<f64>> {
    let field = match metric {
        "keys" => "key-count",
        "time" => "cpu-usec",
        _ => return Ok(vec![1.0; SLOTS]),
    };
    let mut weights = vec![0.0; SLOTS];
    for primary in primaries {
        for entry in primary.call(&format!("CLUSTER SLOT-STATS SLOTSRANGE 0 {}", SLOTS - 1))?.list() {
            if let [Reply::Number(slot), stats] = entry.list()
                && let (Some(weight), Some(Reply::Number(count))) =
                    (weights.get_mut(*slot as usize), stats.field(field))
            {
                *weight = *count as f64;
            } else {
                return Err(format!("{primary} does not report {field} per slot: set cluster-slot-stats-enabled yes"));
            }
        }
    }
    let least = weights.iter().sum::<f64>().max(1.0) / SLOTS as f64 / 100.0;
    Ok(weights.into_iter().map(|weight| weight + least).collect())
}

/// Moves the last slots of overloaded nodes to underloaded ones. Returns the slots by source and target.
fn plan(owned: &[Vec<Slot>], weights: &[f64], leaving: &[bool], threshold: f64) -> IndexMap<(usize, usize), Vec<Slot>> {
    let weight = |slot: &Slot| weights[slot.index()];
    let mut loads: Vec<f64> = owned.iter().map(|slots| slots.iter().map(weight).sum()).collect();
    let mut targets: Vec<usize> = (0..owned.len()).filter(|node| !leaving[*node]).collect();
    let (share, mut moves) = (loads.iter().sum::<f64>() / targets.len() as f64, IndexMap::<_, Vec<Slot>>::new());
    if !leaving.contains(&true) && loads.iter().all(|load| (share - load).abs() <= share * threshold / 100.0) {
        return moves;
    }
    let mut surplus = Vec::new();
    for (node, slots) in owned.iter().enumerate() {
        for slot in slots.iter().rev() {
            if !leaving[node] && loads[node] - weight(slot) / 2.0 < share {
                break;
            }
            surplus.push((node, *slot));
            loads[node] -= weight(slot);
        }
    }
    targets.retain(|node| surplus.iter().all(|(source, _)| source != node));
    targets.sort_by(|one, other| loads[*one].total_cmp(&loads[*other]));
    for (source, slot) in surplus {
        while targets.len() > 1 && loads[targets[0]] + weight(&slot) / 2.0 > share {
            targets.remove(0);
        }
        let Some(&target) = targets.first() else { break };
        loads[target] += weight(&slot);
        moves.entry((source, target)).or_default().push(slot);
    }
    moves
}

/// Runs one migration. The source fails it if it stalls.
fn migrate(source: &Member, target: &Member, slots: &SlotSet) -> Result {
    let ranges: String =
        slots.ranges().iter().map(|(first, last)| format!("{} {} ", first.number(), last.number())).collect();
    source.call(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {ranges}NODE {}", target.id))?;
    let text = |job: &Reply, name: &str| job.field(name).map(Reply::text).unwrap_or_default();
    let (mut name, mut progress) = (None, Progress::start());
    loop {
        std::thread::sleep(MIGRATION_POLL);
        let jobs = source.call("CLUSTER GETSLOTMIGRATIONS")?;
        // The newest job is listed first.
        let job = jobs.list().iter().find(|job| *name.get_or_insert_with(|| text(job, "name")) == text(job, "name"));
        let job = job.ok_or_else(|| format!("{source} no longer lists the migration: run the command again"))?;
        match text(job, "state").as_str() {
            "success" => return Ok(()),
            state @ ("failed" | "cancelled") => {
                return Err(format!("slots from {source} to {target}: {state}: {}", text(job, "message")));
            }
            state => progress.report(&format!("{source} -> {target}: {state}")),
        }
    }
}
