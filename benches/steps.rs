//! Measures the longest single step while a large value is grown, snapshotted, modified and freed.
//!
//! `cargo bench --bench steps` runs a data core's incremental work for each type, and records each step's CPU time. Values have
//! a million 100-byte elements (fewer under `cargo test`). The same steps run in several fresh processes, and each step's
//! minimum is kept, to exclude interrupts and steal time. The median, 99.9th percentile and maximum are reported for each kind
//! of step.
//!
//! `cargo bench --bench steps -- hash,set` selects types. `STEPS_ELEMENTS` and `STEPS_ROUNDS` override the defaults.

use coreslot::base::ids::Db;
use coreslot::contract::settings::EncodingLimits;
use coreslot::cores::clock::thread_cpu_ns;
use coreslot::data::key::{Key, KeyHasher};
use coreslot::data::rdb::write::Style;
use coreslot::data::store::{Collection, Deadline, Progress, Store, StoreOptions};
use coreslot::data::types::EncodingConfig;
use coreslot::data::types::hash::Hash;
use coreslot::data::types::list::{End, LARGE, Limits, List};
use coreslot::data::types::set::Set;
use coreslot::data::types::stream::{NodeLimits, Stream};
use coreslot::data::types::zset::Zset;
use std::collections::BTreeMap;
use std::hint::black_box;
use std::io::Write;
use std::process::{Command, Stdio};

const TYPES: [&str; 6] = ["hash", "set", "zset", "list", "stream", "string"];
const VALUE: [u8; 90] = [b'v'; 90];
/// The size budget of one snapshot step.
const PART: usize = coreslot::base::limits::SNAPSHOT_PART;
const NOW: u64 = 1_700_000_000_000;
/// This environment variable is set in child processes. Its value is the data type to measure.
const ROUND: &str = "STEPS_ROUND_OF";

fn main() {
    if let Ok(kind) = std::env::var(ROUND) {
        // Run on a spawned thread, as a data core does, because the allocator uses a different arena for the main thread.
        return std::thread::spawn(move || round(&kind)).join().expect("the round does not panic");
    }
    // cargo bench passes --bench, cargo test does not.
    let is_test = !std::env::args().any(|argument| argument == "--bench");
    let types = std::env::args().skip(1).find(|argument| !argument.starts_with('-'));
    let types = types.unwrap_or_else(|| TYPES.join(","));
    let (elements, rounds) = if is_test { ("1000", 1) } else { ("1000000", setting("STEPS_ROUNDS", 5)) };
    let elements = std::env::var("STEPS_ELEMENTS").unwrap_or_else(|_| elements.to_owned());
    println!("{elements} elements; minimum of {rounds} rounds, in us");
    println!("{:8} {:24} {:>9} {:>9} {:>9} {:>9}", "type", "step", "steps", "median", "p99.9", "max");
    for kind in types.split(',') {
        let mut minimums = BTreeMap::new();
        (0..rounds).for_each(|_| merge(&mut minimums, &run(kind, &elements)));
        for (step, mut times) in minimums {
            let longest = (0..times.len()).max_by_key(|&at| times[at]).unwrap_or(0);
            times.sort_unstable();
            let at = |part: f64| f64::from(times[((times.len() - 1) as f64 * part) as usize]) / 1000.0;
            let (median, p999, maximum) = (at(0.5), at(0.999), at(1.0));
            println!("{kind:8} {step:24} {:9} {median:9.1} {p999:9.1} {maximum:9.1}  at {longest}", times.len());
        }
    }
}

fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Runs one round in a child process. Returns the step durations, grouped by kind of step.
fn run(kind: &str, elements: &str) -> BTreeMap<String, Vec<u32>> {
    let program = std::env::current_exe().expect("the executable's path is available");
    let mut command = Command::new(program);
    let output = command.env(ROUND, kind).env("STEPS_ELEMENTS", elements).stderr(Stdio::inherit()).output();
    let output = output.expect("a round can be started");
    assert!(output.status.success(), "a round of {kind} failed");
    let text = String::from_utf8(output.stdout).expect("a round writes text");
    let line = |line: &str| {
        let (step, times) = line.split_once('\t')?;
        Some((step.to_owned(), times.split(' ').filter_map(|time| time.parse().ok()).collect()))
    };
    text.lines().filter_map(line).collect()
}

fn merge(minimums: &mut BTreeMap<String, Vec<u32>>, round: &BTreeMap<String, Vec<u32>>) {
    for (step, times) in round {
        let known = minimums.entry(step.clone()).or_insert_with(|| times.clone());
        known.truncate(times.len());
        known.iter_mut().zip(times).for_each(|(minimum, time)| *minimum = (*minimum).min(*time));
    }
}

/// The step durations measured in this process, in nanoseconds.
#[derive(Default)]
struct Times(BTreeMap<&'static str, Vec<u32>>);

impl Times {
    fn of<R>(&mut self, step: &'static str, work: impl FnOnce() -> R) -> R {
        let times = self.0.entry(step).or_insert_with(|| Vec::with_capacity(1 << 21));
        let began = thread_cpu_ns();
        let result = work();
        times.push((thread_cpu_ns() - began) as u32);
        result
    }
}

fn round(kind: &str) {
    let (elements, mut times) = (setting("STEPS_ELEMENTS", 1000), Times::default());
    // Build a value on this thread, snapshot it while modifying it, and delete it.
    let mut big = Big::new(kind);
    (0..elements).for_each(|number| times.of("1 grow", || big.add(number)));
    big.save(elements, &mut times);
    big.delete_and_free(&mut times, ["6 delete", "7 free", "7 allocate after that"]);
    // Build a value on a loader thread, as a replica does, and delete it on this thread.
    let name = kind.to_owned();
    let loader = std::thread::spawn(move || {
        let mut big = Big::new(&name);
        (0..elements).for_each(|number| big.add(number));
        big
    });
    let mut loaded = loader.join().expect("the loader does not panic");
    loaded.delete_and_free(&mut times, ["8 delete what was loaded", "9 free what was loaded", "9 allocate after that"]);
    let mut out = std::io::stdout().lock();
    for (step, times) in times.0 {
        let times: Vec<String> = times.iter().map(u32::to_string).collect();
        writeln!(out, "{step}\t{}", times.join(" ")).expect("the parent reads");
    }
}

/// A store with a large value.
struct Big {
    kind: String,
    store: Store,
    key: Key<'static>,
    limits: EncodingLimits,
    hasher: KeyHasher,
}

impl Big {
    fn new(kind: &str) -> Big {
        let hasher = KeyHasher::new(1);
        let mut store = Store::new(StoreOptions { databases: 1, hasher, seed: 1 });
        let key = hasher.key(b"big");
        match kind {
            "hash" => _ = store.set_object(Db(0), &key, Hash::new().into_object(), Deadline::Clear, NOW),
            "set" => _ = store.set_object(Db(0), &key, Set::new().into_object(), Deadline::Clear, NOW),
            "zset" => _ = store.set_object(Db(0), &key, Zset::default().into_object(), Deadline::Clear, NOW),
            "list" => _ = store.set_object(Db(0), &key, List::default().into_object(), Deadline::Clear, NOW),
            "stream" => _ = store.set_object(Db(0), &key, Stream::default().into_object(), Deadline::Clear, NOW),
            _ => {}
        }
        Big { kind: kind.to_owned(), store, key, limits: EncodingLimits::default(), hasher }
    }

    fn edit<C: Collection>(&mut self, change: impl FnOnce(&mut C, EncodingConfig<'_>)) {
        let encoding = EncodingConfig { limits: &self.limits, hasher: self.hasher };
        let edited = self.store.edit(Db(0), &self.key, NOW, |collection: &mut C| {
            change(collection, encoding);
            ((), true)
        });
        assert_eq!(edited, Ok(Some(())));
    }

    /// Adds a unique element.
    fn add(&mut self, number: usize) {
        let name = format!("{number:09}");
        let text = [name.as_bytes(), &VALUE].concat();
        match self.kind.as_str() {
            "hash" => self.edit(|hash: &mut Hash, encoding| _ = hash.set(name.as_bytes(), &VALUE, encoding)),
            "set" => self.edit(|set: &mut Set, encoding| _ = set.insert(&text, encoding)),
            "zset" => self.edit(|zset: &mut Zset, encoding| _ = zset.set(&text, number as f64, encoding.limits)),
            "list" => self.edit(|list: &mut List, encoding| list.push(End::Tail, &text, &limits(encoding))),
            "stream" => self.edit(|stream: &mut Stream, encoding| {
                let limits = NodeLimits {
                    bytes: encoding.limits.stream_node_bytes,
                    entries: encoding.limits.stream_node_entries,
                };
                stream.push(stream.last_id.next().expect("stream IDs are not exhausted"), &[b"field", &VALUE], limits);
            }),
            // A string has no elements, so create it at full size in one step.
            _ if number == 0 => {
                let bytes = vec![b'v'; VALUE.len() * setting("STEPS_ELEMENTS", 1000)];
                self.store.set_string_owned(Db(0), &self.key, bytes, Deadline::Clear, NOW);
            }
            _ => {}
        }
    }

    /// Modifies the value, without growing it if the type allows.
    fn touch(&mut self, number: usize, elements: usize) {
        let text = [format!("{number:09}").as_bytes(), &VALUE].concat();
        match self.kind.as_str() {
            "hash" | "string" => self.add(number),
            "zset" => self.edit(|zset: &mut Zset, encoding| _ = zset.set(&text, (number + 1) as f64, encoding.limits)),
            "list" => self.edit(|list: &mut List, encoding| {
                list.pop(End::Head, |_| ());
                list.push(End::Tail, &text, &limits(encoding));
            }),
            _ => self.add(elements + number),
        }
    }

    /// Takes a snapshot, and modifies the value before each snapshot step.
    fn save(&mut self, elements: usize, times: &mut Times) {
        self.store.snapshot_begin(1, Style { compressed: true, ..Style::default() }, NOW);
        let mut number = 0;
        loop {
            let step = if number == 0 { "2 freeze and change" } else { "3 change what is frozen" };
            number += 1;
            times.of(step, || self.touch(number * 7919 % elements, elements));
            let mut out = Vec::new();
            if times.of("4 part", || self.store.snapshot_step(PART, &mut out)).progress != Progress::More {
                break;
            }
            black_box(out);
        }
        while times.of("5 free the copy", || self.store.reclaim(1)) {}
    }

    /// Deletes the value and frees it incrementally. Allocates a few buffers between the steps, to simulate client activity.
    fn delete_and_free(&mut self, times: &mut Times, [delete, free, allocate]: [&'static str; 3]) {
        times.of(delete, || self.store.remove(Db(0), &self.key, NOW));
        while times.of(free, || self.store.reclaim(1)) {
            times.of(allocate, || drop(black_box([100, 2000, 20_000].map(Vec::<u8>::with_capacity))));
        }
    }
}

fn limits(encoding: EncodingConfig<'_>) -> Limits {
    Limits { fill: encoding.limits.list_size, large: LARGE, depth: encoding.limits.list_compress_depth }
}
