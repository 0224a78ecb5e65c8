//! Large values with TTLs, which fill buffers and get evicted. Also checks that multi-key commands and scripts are atomic.

use super::{Session, script, transaction};
use crate::nodes::client::{Lost, args};
use crate::nodes::grammar::Args;
use crate::nodes::round::TAGS;
use crate::nodes::value::Value;

/// A TTL, in seconds, that outlasts any simulation, including its clock jumps.
const TTL: u64 = 1_000_000;

pub fn run(session: &mut Session<'_>) -> Result<(), Lost> {
    let largest = session.chance.pick(&[200, 3000, 20_000]);
    while session.next_request() {
        let commands: Vec<Args> = (0..session.chance.within(1..=4)).flat_map(|_| generate(session, largest)).collect();
        for (command, reply) in commands.iter().zip(session.pipeline(&commands)?) {
            check(command, &reply);
        }
    }
    Ok(())
}

fn generate(session: &mut Session<'_>, largest: u64) -> Vec<Args> {
    let tag = session.tag();
    let (key, other) = (format!("{{{}}}cache:{}", TAGS[tag], session.chance.below(6)), TAGS[session.tag_with(tag)]);
    let [first, second] = if session.round.fleet.plan.is_cluster { [TAGS[tag]; 2] } else { [TAGS[0], TAGS[4]] };
    let (letter, length) = (char::from(b'a' + session.chance.below(26) as u8), session.chance.within(1..=largest));
    let value = format!("{length}:{}", letter.to_string().repeat(length as usize));
    let [first, second] =
        [(first, 0), (second, 1)].map(|(tag, it)| format!("{{{tag}}}pair{}:{it}", session.round.number));
    let command = match session.chance.below(11) {
        0..=2 => format!("SET {key} {value} EX {TTL}"),
        3 | 4 => format!("GET {key}"),
        5 => format!("MSET {first} {length} {second} {length}"),
        6 => format!("MGET {first} {second}"),
        8 => format!("{} {first} {second}", session.chance.pick(&["EXISTS", "TOUCH", "DEL", "UNLINK"])),
        7 => {
            let (kind, fields) = (session.chance.pick(&["HSET", "RPUSH", "SADD"]), 0..session.chance.within(1..=40));
            let items: String = fields.map(|field| format!(" {letter}{field} {value:.60}")).collect();
            let key = format!("{{{}}}{kind}", TAGS[tag]);
            let clear = if session.chance.once_in(5) { format!("UNLINK {key}") } else { format!("TOUCH {key}") };
            return transaction(
                [clear, format!("{kind} {key}{items}"), format!("EXPIRE {key} {TTL}")].map(|it| args(&it)).into(),
            );
        }
        _ => {
            // Neither eviction nor expiry may remove a key while a script is using it.
            let (work, ttl) = (script::work(&mut session.chance), session.chance.pick(&[1, 1000 * TTL]));
            let text = format!(
                "for i=1,#KEYS do redis.call('set',KEYS[i],ARGV[1],'px',{ttl}) end {work}{work}\
                 if redis.call('exists',KEYS[1],KEYS[2])~=2 then return redis.error_reply('the script is broken: a key vanished') end"
            );
            return vec![vec!["EVAL".into(), text, "2".into(), key, format!("{{{other}}}cache:6"), value]];
        }
    };
    vec![args(&command)]
}

fn check(command: &Args, reply: &Value) {
    match (command[0].as_str(), reply.kind()) {
        ("GET", '$') => {
            let (length, letters) = reply.text().split_once(':').expect("a length");
            let is_intact =
                length.parse() == Ok(letters.len()) && letters.trim_matches(letters.as_bytes()[0] as char).is_empty();
            assert!(is_intact, "{command:?} returned a value that was never written: {reply:?}");
        }
        ("MGET", '*') => {
            assert_eq!(reply.items()[0], reply.items()[1], "{command:?} saw half of an MSET");
        }
        ("EXISTS" | "TOUCH" | "DEL" | "UNLINK", ':') => assert_ne!(reply.text(), "1", "{command:?} saw half of a pair"),
        _ => {}
    }
}
