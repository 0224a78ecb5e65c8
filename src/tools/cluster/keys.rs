//! `coreslot cluster keys`: lists the hottest and the largest keys.
//!
//! HOTKEYS and SCAN ignore key permissions, so a name is shown only if the node also accepts a command on that key.

use super::member::{Access, Member, keyed};
use super::roster::Roster;
use super::{Result, any_node, json, option, print_json, switch, value};
use crate::base::escape;
use crate::node::simple_client::Reply;
use crate::slot::Slot;
use crate::tools::progress::{self, Progress, print};
use clap::{ArgMatches, Command, value_parser};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::time::{Duration, Instant};

/// The most keys that HOTKEYS reports.
const MAX_COUNT: i64 = 64;
const HOT_NAME_BYTES: usize = 1024;
const MAX_SHOWN_BYTES: usize = 200;
/// Quoting characters, and those that change the direction of text.
const ESCAPED: [char; 6] = ['"', '\\', '\u{202b}', '\u{202d}', '\u{202e}', '\u{2067}'];
const SCAN_BATCH: u32 = 200;

/// One list of the report: its name in JSON, its title, the name of its amount in JSON, and the text of an amount.
type List = (&'static str, &'static str, &'static str, fn(u64) -> String);

const LISTS: [List; 3] = [
    ("by_cpu", "hottest by CPU", "usec_per_second", |usec| format!("{:.2} %", usec as f64 / 1e4)),
    ("by_traffic", "hottest by traffic", "bytes_per_second", |bytes| format!("{}/s", size(bytes))),
    ("by_size", "largest", "bytes", size),
];

#[derive(Default)]
struct Key {
    name: Vec<u8>,
    amount: u64,
    node: String,
    /// HOTKEYS does not tell the database, nor therefore the type.
    db: Option<u32>,
    kind: Option<String>,
    core: Option<u64>,
}

pub fn command() -> Command {
    let number = |name, unit, default, most: i64, help| {
        option(name, unit, help).default_value(default).value_parser(value_parser!(u32).range(1..=most))
    };
    Command::new("keys")
        .about("List the hottest and largest keys, with their slot, node and core")
        .arg(any_node())
        .arg(number("count", "N", "10", MAX_COUNT, "The length of each list"))
        .arg(number("duration", "SECONDS", "5", 3600, "How long to watch for hot keys"))
        .arg(number("rate", "KEYS", "10000", 10_000_000, "The most keys per second to measure on each primary"))
        .args([switch("hot", "Only the hottest keys"), switch("large", "Only the largest keys"), json()])
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    Progress::redirect_to_stderr();
    let [count, seconds, rate] = ["count", "duration", "rate"].map(|name| value::<u32>(options, name));
    let [hot, large] =
        [("hot", "large"), ("large", "hot")].map(|(own, other)| options.get_flag(own) || !options.get_flag(other));
    let (mut roster, mut lists) =
        (Roster::connect(&access.entry(options)?)?.without_witness(), <[Vec<Key>; 3]>::default());
    if options.get_flag("dry-run") {
        let plans = [
            (hot, format!("watch each node for {seconds} s")),
            (large, format!("scan each primary at {rate} keys per second")),
        ];
        plans.iter().filter(|(applies, _)| *applies).for_each(|(_, plan)| print(format!("would {plan}")));
        return roster.finish("these nodes would be left out");
    }
    // The scan comes second, because it would make its keys look hot.
    if hot && !roster.each(|node| start_tracking(node, seconds))?.is_empty() {
        eprintln!("watching {} nodes for {seconds} s", roster.members().len());
        std::thread::sleep(Duration::from_secs(seconds.into()));
        for found in roster.each(hottest)? {
            lists.iter_mut().zip(found).for_each(|(list, keys)| list.extend(keys));
        }
    }
    if large {
        lists[2].extend(roster.each(|node| largest(node, count, rate))?.into_iter().flatten());
    }
    lists.iter_mut().for_each(|list| keep_top(list, count));
    let lists =
        LISTS.iter().zip(&lists).zip([hot, hot, large]).filter_map(|(list, is_wanted)| is_wanted.then_some(list));
    if options.get_flag("json") {
        let mut report = json!({ "failed": roster.failures_as_json() });
        lists.for_each(|((name, _, unit, _), keys)| report[name] = keys.iter().map(|key| key.to_json(unit)).collect());
        print_json(&report)?;
    } else {
        lists.for_each(|(list, keys)| print_list(list, keys));
    }
    roster.finish("these nodes are missing from the report")
}

/// Starts a HOTKEYS session that ends by itself. A session that is already running is left alone, and read instead.
fn start_tracking(node: &Member, seconds: u32) -> Result {
    match node.call(&format!("HOTKEYS START METRICS 2 CPU NET COUNT {MAX_COUNT} DURATION {seconds}")) {
        Err(error) if error.contains("in progress") => {
            eprintln!(
                "warning: {} reports a session that is already running: end it with HOTKEYS STOP",
                escape::line(&node.to_string())
            );
            Ok(())
        }
        result => result.map(drop).map_err(|error| format!("{error}. Without HOTKEYS, use --large")),
    }
}

fn hottest(node: &Member) -> Result<[Vec<Key>; 2]> {
    let reply = node.call("HOTKEYS GET")?;
    let session = reply.list().first().ok_or("its HOTKEYS session was reset")?;
    let [ratio, ms] =
        ["sample-ratio", "collection-duration-ms"].map(|name| session.field(name).and_then(number).unwrap_or(1).max(1));
    let read = |metric| {
        let pairs = session.field(metric).map_or(&[][..], Reply::list).as_chunks::<2>().0.iter();
        let rate = |total| number(total).unwrap_or(0).saturating_mul(1000).saturating_mul(ratio).div_ceil(ms);
        describe(
            node,
            pairs
                .map(|[name, total]| Key { name: name.bytes().into(), amount: rate(total), ..Key::default() })
                .collect(),
        )
    };
    Ok([read("by-cpu-time-us")?, read("by-net-bytes")?])
}

fn largest(node: &Member, count: u32, rate: u32) -> Result<Vec<Key>> {
    let (info, mut top, mut done, mut progress, mut last) =
        (node.info()?, Vec::new(), 0, Progress::start(), Instant::now());
    for (db, _) in info.databases().filter(|_| !node.is_cluster() || info.text("role") == "master") {
        node.scan(db, |names| {
            for names in names.chunks(rate.min(SCAN_BATCH) as usize) {
                let sizes =
                    node.pipeline_in(db, &Vec::from_iter(names.iter().map(|name| keyed("MEMORY USAGE", name, ""))))?;
                for (name, reply) in names.iter().zip(sizes) {
                    is_permitted(&reply)?;
                    top.extend(number(&reply).map(|amount| Key {
                        name: name.to_vec(),
                        amount,
                        db: Some(db),
                        ..Key::default()
                    }));
                }
                keep_top(&mut top, count);
                done += names.len();
                progress.report(&format!("measured {done} of {} keys on {node}", info.keys()));
                std::thread::sleep((Duration::from_secs(names.len() as u64) / rate).saturating_sub(last.elapsed()));
                last = Instant::now();
            }
            Ok(())
        })?;
    }
    describe(node, top)
}

/// Keeps the `count` highest amounts. SCAN can return a key twice.
fn keep_top(keys: &mut Vec<Key>, count: u32) {
    keys.sort_by_key(|key| Reverse(key.amount));
    let mut seen = std::collections::BTreeSet::new();
    keys.retain(|key| seen.len() < count as usize && seen.insert((key.node.clone(), key.db, key.name.clone())));
}

/// Adds the node, core and type, and drops the keys that the user may not access.
fn describe(node: &Member, keys: Vec<Key>) -> Result<Vec<Key>> {
    let slots = String::from_iter(keys.iter().map(|key| format!(" {}", key.slot())));
    let cores = (!keys.is_empty()).then(|| node.call(&format!("HOTKEYS CORES{slots}")).ok()).flatten();
    let mut permitted = Vec::new();
    for (index, key) in keys.into_iter().enumerate() {
        let reply = node.pipeline_in(key.db.unwrap_or(0), &[keyed("TYPE", &key.name, "")])?.remove(0);
        let core = cores.as_ref().and_then(|cores| number(cores.list().get(index)?));
        if is_permitted(&reply)? {
            permitted.push(Key { node: node.to_string(), kind: key.db.map(|_| reply.text()), core, ..key });
        }
    }
    Ok(permitted)
}

/// Returns whether a reply shows that the user may access the key. Permissions are checked before redirects.
fn is_permitted(reply: &Reply) -> Result<bool> {
    match reply {
        Reply::Error(error) if error.starts_with("NOPERM") && !error.contains("permissions to run") => Ok(false),
        Reply::Error(error) if !["MOVED", "ASK", "TRYAGAIN"].iter().any(|code| error.starts_with(code)) => {
            Err(error.clone())
        }
        _ => Ok(true),
    }
}

fn size(bytes: u64) -> String {
    if bytes < 1024 { format!("{bytes} B") } else { progress::size(bytes) }
}

fn number(reply: &Reply) -> Option<u64> {
    reply.text().parse().ok()
}

impl Key {
    fn slot(&self) -> u16 {
        // The HOTKEYS of coreslot cuts a long name, and appends `...SLOT:HASH`.
        let suffix = self.name.get(HOT_NAME_BYTES..).filter(|_| self.db.is_none());
        let stated =
            suffix.and_then(|it| str::from_utf8(it).ok()?.strip_prefix("...")?.split_once(':')?.0.parse().ok());
        stated.unwrap_or_else(|| Slot::of_key(&self.name).number())
    }

    fn to_json(&self, unit: &str) -> Value {
        let Key { name, amount, node, db, kind, core } = self;
        let (key, hex) =
            (String::from_utf8_lossy(name), String::from_iter(name.iter().map(|byte| format!("{byte:02x}"))));
        json!({
            "key": key, "key_hex": hex, unit: amount, "db": db, "type": kind,
            "slot": self.slot(), "node": node, "core": core,
        })
    }
}

fn print_list((_, title, _, show): &List, keys: &[Key]) {
    let width = keys.iter().map(|key| key.node.len()).max().unwrap_or(0);
    print(format!("{title:<18}  {:>5}  {:<width$}  core  key", "slot", "node"));
    for key in keys {
        let (start, rest) = key.name.split_at(key.name.len().min(MAX_SHOWN_BYTES));
        let name = format!("\"{}\"{}", escape::field(start, &ESCAPED), if rest.is_empty() { "" } else { "..." });
        let db = key.db.filter(|db| *db > 0).map_or(String::new(), |db| format!(" in database {db}"));
        let (kind, core) =
            (key.kind.as_deref().unwrap_or_default(), key.core.map_or("-".into(), |core| core.to_string()));
        print(
            format!("{:>18}  {:>5}  {:<width$}  {core:>4}  {name} {kind}{db}", show(key.amount), key.slot(), key.node)
                .trim_end(),
        );
    }
    print("");
}
