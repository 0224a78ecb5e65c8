//! Long-lived keys of every type, in several databases and many slots. Their writes are not idempotent, so a lost or repeated one
//! leaves a trace. The client reacts to each snapshot of its node with bursts of such writes.

use super::{Session, transaction};
use crate::chance::Chance;
use crate::kernel::{self, HostId, MS, US};
use crate::nodes::checkpoint::Layout;
use crate::nodes::client::{Lost, args};
use crate::nodes::fleet::Fleet;
use crate::nodes::grammar::Args;
use crate::nodes::plan::{DATABASES, SMALL_ARENA};
use crate::nodes::round::{SLOTS_PER_TAG, TAGS, hash_tag, slots_of};
use coreslot::base::simulation::Threshold;
use std::ops::Range;
use std::sync::Mutex;
use std::thread::{self, Thread};
use std::time::Duration;

/// For each type, the commands that create a key, and those that change it. `@` is the key, `&` another key of its type and slot,
/// `#` a large random number, `%` a small one and `~` random padding. What follows `...` is repeated in large values.
const TYPES: [(&str, &str); 10] = [
    ("SETRANGE @ %% #", "APPEND @ #~|SETRANGE @ %% #|SETBIT @ %%% 1|BITFIELD @ INCRBY u8 %% 1|BITOP XOR @ @ &"),
    ("SET @ # PX 9#000", "INCRBY @ #|SET @ # KEEPTTL|MSET @ # & #|GETEX @ PX 9#000|INCRBYFLOAT @ %"),
    (
        "RPUSH @ a b... #~",
        "RPUSH @ #~|LPUSH @ # a|LSET @ 1 #|LPOP @|LMOVE @ & RIGHT LEFT|LINSERT @ AFTER b #|LREM @ 1 a",
    ),
    ("SADD @ 1 2... % #", "SADD @ # %|SADD @ #~|SPOP @|SMOVE @ & %|SREM @ % %"),
    ("ZADD @ 1 a... % #~", "ZINCRBY @ # m%|ZADD @ % #~|ZPOPMIN @|ZREMRANGEBYRANK @ 1 1"),
    (
        "HSET @ a 1 b 2... # ~1",
        "HINCRBY @ a #|HSET @ f% #~ b %|HDEL @ b f%|HPEXPIRE @ 9#000 FIELDS 2 a f%|HPERSIST @ FIELDS 1 a|\
         HPEXPIRE @ 1% FIELDS 1 b|HSETEX @ PX % FIELDS 3 x 1 y 2 z 3|HINCRBY @ y #",
    ),
    (
        "XADD @ 1-* a #... b ~1|XADD @ 1-* a #|XADD @ 1-* a #|XGROUP CREATE @ g 0|XREADGROUP GROUP g a COUNT 2 STREAMS @ >",
        "XADD @ 1-* a #~|XADD @ 1-* b #|XREADGROUP GROUP g c% COUNT 1 STREAMS @ >|XACK @ g 1-0 1-%|XDEL @ 1-1 1-%|\
         XAUTOCLAIM @ g c% 0 0 COUNT 1|XGROUP CREATE @ g% $|XGROUP DELCONSUMER @ g a",
    ),
    (
        r#"JSON.SET @ $ {"n":1,"s":"a","t":true,"a":[]}|JSON.ARRAPPEND @ $.a 1... {"k":"~"}"#,
        r#"JSON.NUMINCRBY @ $.n #|JSON.ARRAPPEND @ $.a #|JSON.STRAPPEND @ $.s "%"|JSON.TOGGLE @ $.t|JSON.ARRPOP @ $.a 0|JSON.SET @ $.k% #"#,
    ),
    ("BF.INSERT @ CAPACITY 1% ITEMS #... #", "BF.ADD @ #|BF.MADD @ # #"),
    ("PFADD @ #... #", "PFADD @ #|PFCOUNT @|PFMERGE @ &"),
];

/// Changes that apply to any type.
const GENERIC: &str = "PEXPIRE @ 9#000|PEXPIRE @ 9#000|PERSIST @|PEXPIRE @ 1%|DEL @|UNLINK @|RENAME @ &|COPY @ & REPLACE|\
    COPY @ @ DB 2 REPLACE|MOVE @ 1";

/// Commands for which a transaction waits for other threads.
const NODE_WIDE: [&str; 4] = ["CONFIG GET hz", "SLOWLOG LEN", "LASTSAVE", "PUBSUB NUMPAT"];

/// The pauses between the bursts after a snapshot's cut. They span a fast save as well as a slow transfer.
const PAUSES: [u64; 10] = [0, 0, 500 * US, 2 * MS, 10 * MS, 40 * MS, 100 * MS, 200 * MS, 400 * MS, 800 * MS];

/// The clients that wait for a snapshot, with the machine that each is connected to.
static WAITING: Mutex<Vec<(HostId, Thread)>> = Mutex::new(Vec::new());

/// Wakes the clients of a machine that has started a snapshot.
pub fn react(host: HostId) {
    let woken: Vec<_> = WAITING.lock().unwrap().extract_if(.., |(other, _)| *other == host).collect();
    woken.iter().for_each(|(_, thread)| thread.unpark());
}

/// Sleeps, and returns whether a snapshot has ended the sleep.
fn await_snapshot(host: HostId, timeout: u64) -> bool {
    let me = thread::current();
    WAITING.lock().unwrap().push((host, me.clone()));
    thread::park_timeout(Duration::from_nanos(timeout));
    WAITING.lock().unwrap().extract_if(.., |(_, other)| other.id() == me.id()).count() == 0
}

fn name(tag: usize, kind: usize, index: u64) -> String {
    format!("{{{}}}record{kind}.{index}", hash_tag(slots_of(tag).nth((tag + kind) % SLOTS_PER_TAG).expect("a slot")))
}

fn expand(template: &str, key: &str, other: &str, chance: &mut Chance) -> Args {
    let piece = |letter| match letter {
        '@' => key.to_owned(),
        '&' => other.to_owned(),
        '#' => chance.within(100_000..=999_999).to_string(),
        '%' => chance.within(1..=30).to_string(),
        '~' => "x".repeat(chance.pick(&[0, 0, 10, 70])),
        _ => letter.to_string(),
    };
    args(&template.chars().map(piece).collect::<String>())
}

/// Creates the keys that are missing.
pub fn populate(fleet: &Fleet, layout: &Layout, chance: &mut Chance) -> Result<(), Lost> {
    for owner in &layout.primaries {
        let mut client = fleet.connect(*owner)?;
        for db in 0..DATABASES {
            client.run(&format!("SELECT {db}"))?;
            let (existing, mut commands) = (Vec::from_iter(client.run("KEYS *record*")?.texts()), Vec::new());
            for tag in (0..TAGS.len()).filter(|tag| layout.owners[*tag] == *owner) {
                for kind in (0..TYPES.len()).filter(|kind| !existing.contains(&name(tag, *kind, 0))) {
                    for template in TYPES[kind].0.split('|') {
                        let (head, tail) = template.split_once("...").unwrap_or((template, ""));
                        let template = head.to_owned() + &tail.repeat(chance.pick(&[1, 1, 1, 3, 3, 10, 10, 70]));
                        commands.push(expand(&template, &name(tag, kind, 0), "", chance));
                    }
                }
            }
            client.send(&commands)?;
            commands.iter().try_for_each(|_| client.read(3000 * MS).map(drop))?;
        }
    }
    Ok(())
}

pub fn run(session: &mut Session<'_>) -> Result<(), Lost> {
    let (round, mut pauses, mut reactions) = (session.round, [].iter(), 0);
    session.set_up("CLIENT ACK-POLICY memory")?;
    session.requests_left = u64::MAX;
    while session.requests_left > 0 && !round.is_stopping() {
        let (pause, think_time) = (pauses.next(), round.think_time(&mut session.chance));
        // Writes can cause snapshots, so react less and less often.
        if await_snapshot(round.fleet.host(session.node), pause.copied().unwrap_or(think_time)) {
            reactions += 1;
            if session.chance.below(reactions) < 3 {
                pauses = PAUSES.iter();
                kernel::sleep(session.chance.below(100 * US));
            }
        }
        let mut commands = burst(session, if pauses.len() > 0 { 20 } else { 6 });
        if round.has_crowd && reactions <= 2 && pauses.len() == PAUSES.len() {
            commands.extend(fragment(session));
        }
        if SMALL_ARENA.contains(&(Threshold::SnapshotBudget.get() as u64)) && reactions <= 2 {
            commands.splice(..0, crowd_arena(session, PAUSES.len() - pauses.len()));
        }
        session.pipeline(&commands)?;
    }
    Ok(())
}

/// Sends single writes in quick succession from the start of each fault and operation, so that some arrive between its steps.
pub fn trickle(session: &mut Session<'_>) -> Result<(), Lost> {
    session.set_up("CLIENT ACK-POLICY memory")?;
    while session.requests_left > 0 {
        let Some(event) = session.round.next_event(kernel::now()) else {
            kernel::sleep(200 * MS);
            break;
        };
        kernel::sleep(event - kernel::now());
        if session.chance.once_in(2) {
            session.round.skip_steps(&mut session.chance);
        }
        let (commands, gap) = (burst(session, 30), session.chance.pick(&[60 * US, 300 * US]));
        for command in commands.chunks(1) {
            kernel::sleep(session.chance.below(gap));
            session.client.send(command)?;
        }
        commands.iter().try_for_each(|_| session.reply().map(drop))?;
    }
    Ok(())
}

fn burst(session: &mut Session<'_>, longest: u64) -> Vec<Args> {
    let mut commands = Vec::new();
    for _ in 0..session.chance.within(1..=longest) {
        let tag = session.tag();
        let (other, chance) = (session.tag_with(tag), &mut session.chance);
        let select = args(&format!("SELECT {}", chance.below(DATABASES)));
        let (kind, index) = (chance.below(TYPES.len() as u64) as usize, u64::from(chance.once_in(8)));
        let mut write = || {
            let choices = Vec::from_iter(if chance.once_in(5) { GENERIC } else { TYPES[kind].1 }.split('|'));
            expand(chance.pick(&choices), &name(tag, kind, index), &name(other, kind, 1 - index), chance)
        };
        let (first, second) = (write(), write());
        commands.extend(match chance.below(20) {
            0 => transaction(vec![first, select, second]),
            1 => vec![select, first],
            4 if chance.once_in(2) => transaction(vec![first, args(chance.pick(&NODE_WIDE)), second]),
            2 | 3 => vec![first, second],
            _ => vec![first],
        });
    }
    if session.round.has_crowd && session.chance.once_in(3) {
        commands.splice(..0, resize_crowd(session));
    }
    if session.round.flushes && session.chance.once_in(12) {
        let all = if session.round.erases_all { "FLUSHALL" } else { "FLUSHDB ASYNC" };
        let lines = ["SELECT 2", session.chance.pick(&["FLUSHDB", "SWAPDB 1 2", "SWAPDB 2 1", all])];
        // In a transaction, the flush cannot run without the SELECT.
        commands.splice(..0, transaction(lines.map(args).into()));
    }
    commands
}

/// Adds or deletes many keys of one slot, so that its hash table grows, splits and shrinks. The first keys are never deleted.
fn resize_crowd(session: &mut Session<'_>) -> Vec<Args> {
    let (tag, value) = (TAGS[session.round.hot_tag], session.chance.below(1000));
    let set =
        |range: Range<u64>| format!("MSET{}", String::from_iter(range.map(|it| format!(" {{{tag}}}{it} {value}"))));
    let line = match session.chance.below(6) {
        0 => set(0..30),
        1 | 2 => set(30..session.chance.pick(&[80, 150, 300])),
        _ => format!("DEL{}", String::from_iter((30..300).map(|it| format!(" {{{tag}}}{it}")))),
    };
    vec![args("SELECT 1"), args(&line)]
}

/// Leaves packed lists in two sparse runs of the arena, and requests a defragmentation. Long keys fill a run with few entries.
fn fragment(session: &Session<'_>) -> Vec<Args> {
    let key = |number: u64| format!("{{{}}}sparse{number:0>1000}", TAGS[session.round.hot_tag]);
    let created = (0..18).map(|number| format!("RPUSH {} {number}", key(number)));
    let deleted = (1..17).map(|number| format!("DEL {}", key(number)));
    let lines = ["SELECT 1".to_owned()].into_iter().chain(created).chain(deleted).chain(["MEMORY PURGE".to_owned()]);
    lines.map(|line| args(&line)).collect()
}

/// Crowds a small arena in the first burst after the start of a snapshot, and frees it in the fifth. Each size takes a run of its own.
fn crowd_arena(session: &Session<'_>, burst: usize) -> Vec<Args> {
    let key = |number: usize| format!("{{{}}}sized{number}", TAGS[session.round.hot_tag]);
    let line = match burst {
        0 => {
            format!("MSET{}", String::from_iter((0..64).map(|it| format!(" {} {}", key(it), "v".repeat(200 + 8 * it)))))
        }
        4 => format!("DEL{}", String::from_iter((0..64).map(|it| format!(" {}", key(it))))),
        _ => return Vec::new(),
    };
    vec![args("SELECT 1"), args(&line)]
}
