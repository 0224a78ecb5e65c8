//! Commands of every type, generated from `COMMAND DOCS`, in pipelines, transactions and scripts.
//!
//! The replies are not checked here, because the differential tests cover them. Afterwards, `checkpoint.rs` verifies that the
//! resulting data is the same on the primary, on its replicas and in the files.

use super::script::{self, Style};
use super::{Session, transaction};
use crate::nodes::client::{Lost, args};
use crate::nodes::grammar::{Args, Command, Generator};
use crate::nodes::round::TAGS;
use crate::nodes::samples::Keys;
use coreslot::base::random::Random;

const GROUPS: [&str; 12] = [
    "string",
    "bitmap",
    "list",
    "set",
    "hash",
    "sorted-set",
    "geo",
    "hyperloglog",
    "stream",
    "json",
    "bloom",
    "generic",
];

/// Lua calls that go beyond a script's declared keys. A script makes one of these calls only on its second run, so at first it
/// appears to be confined to its keys. `ARGV[1]` is a key that may be in another slot.
const DETOURS: [&str; 5] = [
    "redis.pcall('dbsize')",
    "redis.call('cluster','keyslot','a')",
    "redis.call('keys','none')",
    "redis.call('exists',ARGV[1])",
    "local k=KEYS[1] local x=1. k=ARGV[1] redis.call('exists',k)",
];

pub fn run(session: &mut Session<'_>) -> Result<(), Lost> {
    let fleet = &*session.round.fleet;
    let is_suited = |it: &&Command| {
        it.has_keys && GROUPS.contains(&it.group.as_str()) && !["migrate", "pfdebug"].contains(&it.name.as_str())
    };
    let all: Vec<&Command> = fleet.grammar.values().filter(is_suited).collect();
    let mut random = Random::new(session.chance.below(u64::MAX));
    if !fleet.plan.is_cluster && session.chance.once_in(4) {
        session.set_up("SELECT 1")?;
    }
    while session.next_request() {
        let (group, tag) = (session.chance.pick(&GROUPS), session.tag());
        let commands: Vec<&Command> =
            all.iter().copied().filter(|it| it.group == group || it.group == "generic").collect();
        // Choose among only a few sets of keys, so that different clients use the same keys.
        let number = session.chance.below(4);
        let scope = if fleet.plan.is_cluster { format!("{{{}}}", TAGS[tag]) } else { TAGS[tag].to_owned() };
        let keys = Keys::with_prefix(format!("{scope}k{number}:"));
        let mut pipeline = Vec::new();
        if session.chance.once_in(2) {
            pipeline.push([args("UNLINK"), (0..2).map(|_| keys.pick(&mut random)).collect()].concat());
            pipeline.extend(keys.fixture(session.chance.pick(&commands), &mut random));
        }
        for _ in 0..session.chance.within(1..=4) {
            let mut generate = |session: &mut Session<'_>, may_block: bool| {
                let command = session.chance.pick(&commands);
                match session.chance.below(12) {
                    0 => args(&format!("PEXPIRE {} {}", keys.pick(&mut random), session.chance.within(1..=30))),
                    1 => args(&format!(
                        "HPEXPIRE {} {} FIELDS 1 a",
                        keys.pick(&mut random),
                        session.chance.within(1..=30)
                    )),
                    _ if command.blocks && may_block => args(&format!("BZPOPMIN {} 0.01", keys.pick(&mut random))),
                    _ => avoid_negative_zero(Generator::new(command, &keys, &mut random).generate(0)),
                }
            };
            let mut script = |session: &mut Session<'_>| {
                let calls: Vec<Args> = (0..session.chance.within(1..=4)).map(|_| generate(session, false)).collect();
                let style = session.chance.pick(&[Style::Declared, Style::Flagged, Style::Undeclared]);
                script::eval(&calls, |arg| !Keys::named_by(arg).is_empty(), style, "pcall", &mut session.chance)
            };
            match session.chance.below(6) {
                0 => pipeline.push(script(session)),
                1 => {
                    let (script, command) = (script(session), generate(session, false));
                    pipeline.extend(session.chance.once_in(3).then(|| args(&format!("WATCH {}", command[1]))));
                    pipeline.extend(transaction(vec![command, script, generate(session, false)]));
                }
                2 => pipeline.extend(transaction((0..3).map(|_| generate(session, false)).collect())),
                3 if fleet.plan.is_cluster => pipeline.extend(detour(session, tag)),
                _ => pipeline.push(generate(session, true)),
            }
        }
        session.pipeline(&pipeline)?;
    }
    Ok(())
}

/// Changes the scores and weights that could give a score of -0. As in Redis, only one of the sorted set encodings keeps the sign
/// of zero, so nodes that encode the same set differently could have different data.
fn avoid_negative_zero(mut command: Args) -> Args {
    let (has_scores, mut is_weight) = (command[0].starts_with(['z', 'Z']), false);
    for argument in command.iter_mut().filter(|_| has_scores) {
        is_weight |= argument.eq_ignore_ascii_case("weights");
        let is_risky = |number: f64| if is_weight { number < 1e-9 } else { number == 0.0 && number.is_sign_negative() };
        if argument.parse().is_ok_and(is_risky) {
            *argument = "2".into();
        }
    }
    command
}

/// Returns two EVAL commands for the same new script. Only the second makes a call from `DETOURS`, between the script's two
/// writes.
fn detour(session: &mut Session<'_>, tag: usize) -> [Args; 2] {
    let (detour, other) = (session.chance.pick(&DETOURS), session.tag());
    let header = if detour.contains("ARGV") || session.chance.once_in(2) { "" } else { "#!lua\n" };
    let (work, nonce) = (script::work(&mut session.chance), session.chance.below(1000));
    let text = format!(
        "{header}redis.call('incr',KEYS[1]) {work}if ARGV[2]=='1' then {detour} end return redis.call('incr',KEYS[1])+{nonce}"
    );
    [0, 1].map(|takes_detour| {
        let arguments = args(&format!("1 {{{}}}counter {{{}}}counter {takes_detour}", TAGS[tag], TAGS[other]));
        [vec!["EVAL".into(), text.clone()], arguments].concat()
    })
}
