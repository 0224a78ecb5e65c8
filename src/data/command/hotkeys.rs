//! HOTKEYS: finds the keys that account for the most CPU time and network traffic.
//!
//! Each core tracks the commands it executes, and the results are merged on request. A core tracks at most [`KEPT`] keys, and
//! evicts the colder half when it reaches that limit. An evicted key loses its accumulated cost, so the total reported for it can
//! be too low.

use super::help;
use coreslot_base::hash::HashMap;
use coreslot_base::number::parse_i64;
use coreslot_base::random::Random;
use coreslot_resp::{Error, Reply};
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use std::borrow::Cow;
use std::sync::Arc;

/// The maximum number of keys that a core tracks per metric.
pub const KEPT: usize = 2048;
/// The maximum value of COUNT.
const MAX_COUNT: usize = 64;
/// Longer names are cut, and get the suffix `...SLOT:HASH`, which keeps them apart.
const MAX_KEY_LEN: usize = 1024;

/// The cost of a command: CPU time in nanoseconds, and network bytes.
pub type Cost = [u64; 2];

/// The options of HOTKEYS START.
pub struct Plan {
    /// Whether the CPU and NET metrics are enabled.
    metrics: [bool; 2],
    count: usize,
    /// One in `ratio` commands is sampled.
    ratio: usize,
    /// The slots to track, or `None` for all.
    pub slots: Option<SlotSet>,
    /// The start and end of tracking, in Unix milliseconds.
    start_ms: u64,
    end_ms: u64,
}

/// A request to change the tracking state.
#[derive(Clone)]
pub enum Order {
    /// Start a new tracking session.
    Start(Arc<Plan>),
    /// Stop tracking.
    Stop,
    /// Discard the results.
    Reset,
}

fn tracked_name(key: &[u8]) -> Cow<'_, [u8]> {
    if key.len() <= MAX_KEY_LEN {
        return key.into();
    }
    let suffix = format!("...{}:{:016x}", Slot::of_key(key).number(), xxhash_rust::xxh3::xxh3_64(key));
    [&key[..MAX_KEY_LEN], suffix.as_bytes()].concat().into()
}

fn parse_positive(text: &[u8], max: usize, message: &'static str) -> Result<usize, Error> {
    parse_i64(text)
        .map(|number| number as usize)
        .filter(|number| (1..=max).contains(number))
        .ok_or_else(|| Error::new(message))
}

impl Plan {
    /// Parses `METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS count slot ...]`.
    pub fn parse(args: &[&[u8]], in_cluster: bool, now: u64) -> Result<Plan, Error> {
        let mut plan = Plan { metrics: [false; 2], count: 10, ratio: 1, slots: None, start_ms: now, end_ms: u64::MAX };
        let mut args = plan.read_metrics(args)?;
        while let [option, value, rest @ ..] = args {
            args = rest;
            match option.to_ascii_lowercase().as_slice() {
                b"count" => plan.count = parse_positive(value, MAX_COUNT, "ERR COUNT must be between 1 and 64")?,
                b"sample" => {
                    plan.ratio = parse_positive(value, i32::MAX as usize, "ERR SAMPLE ratio must be positive")?
                }
                b"duration" => {
                    plan.end_ms = now
                        + 1000 * parse_positive(value, 1_000_000, "ERR DURATION must be between 1 and 1000000")? as u64;
                }
                b"slots" if !in_cluster => {
                    return Err(Error::new("ERR SLOTS parameter cannot be used in non-cluster mode"));
                }
                b"slots" if plan.slots.is_some() => return Err(Error::new("ERR SLOTS parameter already specified")),
                b"slots" => args = plan.read_slots(value, rest)?,
                _ => return Err(Error::Syntax),
            }
        }
        if args.is_empty() { Ok(plan) } else { Err(Error::Syntax) }
    }

    fn read_metrics<'a, 'b>(&mut self, args: &'a [&'b [u8]]) -> Result<&'a [&'b [u8]], Error> {
        let (count, rest) = match args {
            [option, count, rest @ ..] if option.eq_ignore_ascii_case(b"METRICS") => (count, rest),
            _ => return Err(Error::new("ERR METRICS parameter is required")),
        };
        let split = rest.split_at_checked(parse_positive(count, 2, "ERR METRICS count must be > 0 and <= 2")?);
        let (names, rest) =
            split.ok_or_else(|| Error::new("ERR METRICS count does not match number of metric types provided"))?;
        for (wanted, metric) in self.metrics.iter_mut().zip(["CPU", "NET"]) {
            match names.iter().filter(|name| name.eq_ignore_ascii_case(metric.as_bytes())).count() {
                2.. => return Err(Error::new(format!("ERR METRICS {metric} defined more than once!"))),
                times => *wanted = times == 1,
            }
        }
        self.metrics
            .contains(&true)
            .then_some(rest)
            .ok_or_else(|| Error::new("ERR METRICS no valid metrics passed. Supported: CPU|NET"))
    }

    fn read_slots<'a, 'b>(&mut self, count: &[u8], args: &'a [&'b [u8]]) -> Result<&'a [&'b [u8]], Error> {
        let split = args.split_at_checked(parse_positive(count, 16384, "ERR SLOTS count must be between 1 and 16384")?);
        let (numbers, rest) = split.ok_or_else(|| Error::new("ERR not enough slot numbers provided"))?;
        for number in numbers {
            if !self.slots.get_or_insert_default().insert(super::keyspace::parse_slot(number)?) {
                return Err(Error::new("ERR duplicate slot number"));
            }
        }
        Ok(rest)
    }
}

/// The hot key statistics of one core, or of several after merging.
pub struct Tracker {
    /// The tracking options.
    pub plan: Arc<Plan>,
    /// Whether tracking is still running.
    pub is_active: bool,
    /// The end of the period tracked so far, in Unix milliseconds.
    until: u64,
    /// The core's CPU time at the start of tracking, and the CPU time used since.
    cpu_ns: (u64, u64),
    /// The total costs of the sampled commands, of the commands in the selected slots, and of all commands.
    sums: [Cost; 3],
    keys: [HashMap<Box<[u8]>, u64>; 2],
    random: Random,
}

impl Tracker {
    /// Starts tracking. `cpu_ns` is the core's current CPU time.
    pub fn new(plan: Arc<Plan>, cpu_ns: u64) -> Tracker {
        let (sums, keys) = Default::default();
        Tracker {
            is_active: true,
            until: plan.start_ms,
            cpu_ns: (cpu_ns, 0),
            sums,
            keys,
            random: Random::new(cpu_ns),
            plan,
        }
    }

    /// Updates the elapsed and CPU times, and stops tracking once DURATION has passed.
    pub fn pass(&mut self, now: u64, cpu_clock: fn() -> u64) {
        if self.is_active {
            (self.until, self.cpu_ns.1) = (now.min(self.plan.end_ms), cpu_clock().saturating_sub(self.cpu_ns.0));
            self.is_active = now < self.plan.end_ms;
        }
    }

    /// Records the cost of a command. If the command is sampled, its cost is divided equally among `keys`.
    pub fn note(&mut self, slot: Slot, keys: &[&[u8]], cost: Cost) {
        let is_selected = self.plan.slots.as_ref().is_none_or(|slots| slots.has(slot));
        let is_sampled = is_selected && self.random.index(self.plan.ratio) == 0;
        for (metric, amount) in cost.into_iter().enumerate() {
            for (sum, counts) in self.sums.iter_mut().zip([is_sampled, is_selected, true]) {
                sum[metric] += if counts { amount } else { 0 };
            }
            let counted = &mut self.keys[metric];
            for key in keys.iter().filter(|_| is_sampled && self.plan.metrics[metric]) {
                let name = &*tracked_name(key);
                let share = amount / keys.len() as u64;
                if let Some(sum) = counted.get_mut(name) {
                    *sum += share;
                    continue;
                }
                if counted.len() == KEPT {
                    let mut all: Vec<_> = counted.drain().collect();
                    all.select_nth_unstable_by_key(KEPT / 2, |(_, sum)| *sum);
                    counted.extend(all.drain(KEPT / 2..));
                }
                counted.insert(name.into(), share);
            }
        }
    }

    /// Returns a copy with only the hottest keys, for merging into the node-wide result.
    pub fn summary(&self) -> Tracker {
        let keys = [0, 1].map(|metric| {
            self.hottest(metric, 4 * MAX_COUNT).into_iter().map(|(key, sum)| (key.into(), sum)).collect()
        });
        Tracker { plan: self.plan.clone(), keys, random: Random::new(0), ..*self }
    }

    fn hottest(&self, metric: usize, count: usize) -> Vec<(&[u8], u64)> {
        let mut keys: Vec<(&[u8], u64)> = self.keys[metric].iter().map(|(key, sum)| (&**key, *sum)).collect();
        keys.sort_unstable_by_key(|(key, sum)| (std::cmp::Reverse(*sum), *key));
        keys.truncate(count);
        keys
    }

    /// Adds another core's statistics.
    pub fn merge(mut self, other: Tracker) -> Tracker {
        self.cpu_ns.1 += other.cpu_ns.1;
        self.sums.as_flattened_mut().iter_mut().zip(other.sums.as_flattened()).for_each(|(sum, more)| *sum += more);
        for (keys, others) in self.keys.iter_mut().zip(other.keys) {
            others.into_iter().for_each(|(key, more)| *keys.entry(key).or_default() += more);
        }
        self
    }

    /// Writes the reply to HOTKEYS GET. `served` is the set of slots that the node serves, which is reported if SLOTS was not
    /// given.
    pub fn write(&self, served: &SlotSet, reply: &mut Reply<'_>) {
        let (plan, [sampled, selected, all]) = (&*self.plan, self.sums);
        let ([cpu, net], has_slots) = (plan.metrics, plan.slots.is_some());
        let fields = [
            ("tracking-active", u64::from(self.is_active), true),
            ("sample-ratio", plan.ratio as u64, true),
            ("sampled-commands-selected-slots-us", sampled[0] / 1000, has_slots && plan.ratio > 1),
            ("all-commands-selected-slots-us", selected[0] / 1000, has_slots),
            ("all-commands-all-slots-us", all[0] / 1000, true),
            ("net-bytes-sampled-commands-selected-slots", sampled[1], has_slots && plan.ratio > 1),
            ("net-bytes-all-commands-selected-slots", selected[1], has_slots),
            ("net-bytes-all-commands-all-slots", all[1], true),
            ("collection-start-time-unix-ms", plan.start_ms, true),
            ("collection-duration-ms", self.until.saturating_sub(plan.start_ms), true),
            // The per-core CPU clock does not distinguish user time from system time, so report all of it as user time.
            ("total-cpu-time-user-ms", self.cpu_ns.1 / 1_000_000, cpu),
            ("total-cpu-time-sys-ms", 0, cpu),
            ("total-net-bytes", sampled[1], net),
        ];
        let fields = fields.into_iter().filter(|(.., is_shown)| *is_shown);
        reply.array(1);
        reply.map(fields.clone().count() + 1 + usize::from(cpu) + usize::from(net));
        for (name, value, _) in fields {
            reply.bulk(name.as_bytes());
            reply.int(value as i64);
            if name == "sample-ratio" {
                write_slots(plan.slots.as_ref().unwrap_or(served), reply);
            }
        }
        let lists = [(0, "by-cpu-time-us", 1000), (1, "by-net-bytes", 1)];
        for (metric, name, unit) in lists.into_iter().filter(|(metric, ..)| plan.metrics[*metric]) {
            let hottest = self.hottest(metric, plan.count);
            reply.bulk(name.as_bytes());
            reply.array(2 * hottest.len());
            for (key, sum) in hottest {
                reply.bulk(key);
                reply.int(sum.div_ceil(unit) as i64);
            }
        }
    }
}

fn write_slots(slots: &SlotSet, reply: &mut Reply<'_>) {
    let ranges = slots.ranges();
    reply.bulk(b"selected-slots");
    reply.array(ranges.len());
    for (first, last) in ranges {
        let bounds = &[first, last][usize::from(first == last)..];
        reply.array(bounds.len());
        bounds.iter().for_each(|slot| reply.int(slot.number().into()));
    }
}

/// Writes HOTKEYS HELP's reply.
pub fn write_help(reply: &mut Reply<'_>) {
    const HELP: &[&str] = &[
        "START METRICS <count> [CPU] [NET] [COUNT <k>] [DURATION <seconds>] [SAMPLE <ratio>] [SLOTS <n> <slot> ...]",
        "    Start tracking CPU time or network bytes per key, sampling one in <ratio> commands.",
        "GET",
        "    Return the <k> hottest keys so far (default: 10).",
        "CORES <slot> [<slot> ...]",
        "    Return the data core of each slot.",
        "STOP",
        "    Stop tracking.",
        "RESET",
        "    Discard the collected data.",
    ];
    help::write(reply, "HOTKEYS", HELP);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hot_key_survives_eviction() {
        let mut tracker = Tracker::new(Plan::parse(&[b"METRICS", b"1", b"NET"], false, 0).unwrap().into(), 0);
        for number in 0..20_000 {
            let key = if number % 100 == 99 { "hot".to_owned() } else { number.to_string() };
            tracker.note(Slot::of_key(b""), &[key.as_bytes()], [1, 10]);
        }
        assert!(tracker.keys[0].is_empty() && tracker.keys[1].len() <= KEPT);
        assert_eq!(tracker.hottest(1, 1), [(&b"hot"[..], 2000)]);
    }
}
