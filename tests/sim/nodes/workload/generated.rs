//! Commands of every type, generated from `COMMAND DOCS`, in pipelines, transactions and scripts.
//!
//! The replies are not checked here, because the differential tests cover them. The oracle verifies that every copy gets
//! the same data.

use super::script::{self, Style};
use super::{Session, transaction};
use crate::kernel::{self, MS};
use crate::nodes::client::{Lost, args, binary};
use crate::nodes::coverage;
use crate::nodes::grammar::{Args, Command, Generator};
use crate::nodes::plan::DATABASES;
use crate::nodes::round::TAGS;
use crate::nodes::samples::{Keys, PAYLOAD};
use coreslot::base::random::Random;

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
    // MIGRATE is the operator's command.
    let keyed = || fleet.grammar.values().filter(|it| it.has_keys && it.name != "migrate");
    let writes: Vec<&Command> = keyed().filter(|it| it.writes).collect();
    let mut random = Random::new(session.chance.below(u64::MAX));
    if !session.is_proxied {
        let db = session.chance.below(DATABASES);
        session.set_up(&format!("SELECT {db}"))?;
    }
    while session.next_request() {
        // Prefer the commands that have changed data least often.
        let candidates = (0..4).map(|_| session.chance.pick(&writes));
        let main = candidates.min_by_key(|it| coverage::writes_of(&it.name)).expect("four commands");
        let tag = session.tag();
        let commands: Vec<&Command> = keyed().filter(|it| it.group == main.group || it.group == "generic").collect();
        // Choose among only a few sets of keys, so that different clients use the same keys.
        let number = session.chance.below(4);
        let scope = if fleet.plan.is_cluster { format!("{{{}}}", TAGS[tag]) } else { TAGS[tag].to_owned() };
        let keys = Keys::with_prefix(format!("{scope}k{number}:"));
        let mut pipeline = aim(session, main, &keys, &mut random)?;
        for _ in 0..session.chance.below(4) {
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

/// Returns commands with which `command` is likely to change data: keys of its type, and a few attempts.
fn aim(session: &mut Session<'_>, command: &Command, keys: &Keys, random: &mut Random) -> Result<Vec<Args>, Lost> {
    let (key, fixture) = (keys.pick(random), keys.fixture(command, random));
    let clear = [args("UNLINK"), Keys::named_by(&format!("{}*", &key[..key.len() - 1]))].concat();
    let mut attempts: Vec<Args> =
        (0..3).map(|_| avoid_negative_zero(Generator::new(command, keys, random).generate(0))).collect();
    if command.name.starts_with("xgroup|") {
        // Name the fixtures' group.
        attempts[0][3] = "g".into();
    }
    if command.blocks {
        return wake(session, command, clear, attempts.remove(0), fixture).map(|()| Vec::new());
    }
    let setup = [vec![clear], fixture].concat();
    let mut ask = |line: String| {
        session.pipeline(&[setup.clone(), vec![args(&line)]].concat()).map(|mut it| it.remove(setup.len()))
    };
    if attempts[0].iter().any(|arg| arg == PAYLOAD) {
        let payload = binary(&ask(format!("DUMP {key}"))?);
        attempts.iter_mut().flatten().filter(|arg| *arg == PAYLOAD).for_each(|arg| arg.clone_from(&payload));
    } else if command.name == "bf.loadchunk"
        && let [cursor, chunk] = ask(format!("BF.SCANDUMP {key} 0"))?.items()
    {
        attempts =
            vec![args(&format!("DEL {key}")), vec!["BF.LOADCHUNK".into(), key, cursor.text().into(), binary(chunk)]];
    }
    Ok([setup, attempts].concat())
}

/// Sends a blocking command, and then gives it data from another connection.
fn wake(
    session: &mut Session<'_>,
    command: &Command,
    clear: Args,
    mut attempt: Args,
    fixture: Vec<Args>,
) -> Result<(), Lost> {
    let mut other = Session::connect(session.round, session.node, session.is_proxied, session.chance.split())?;
    let mut waiter = Session::connect(session.round, session.node, session.is_proxied, session.chance.split())?;
    let (before, after) = if command.group == "stream" {
        attempt.iter_mut().filter(|arg| *arg == "BLOCK").for_each(|arg| *arg = "COUNT".into());
        attempt.splice(1..1, args("BLOCK 0"));
        let keys = clear[1..].iter().map(|key| args(&format!("XADD {key} * a 1")));
        ([vec![clear.clone()], fixture].concat(), keys.collect())
    } else {
        (vec![clear], fixture)
    };
    other.pipeline(&before)?;
    waiter.client.send(&[attempt])?;
    kernel::sleep(session.chance.below(2 * MS));
    other.pipeline(&if session.chance.once_in(3) { transaction(after) } else { after })?;
    // It may still be blocked, and then disconnects.
    _ = waiter.reply_within(session.chance.pick(&[0, 5 * MS]));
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
