//! Checks that a transaction aborts if a watched key has changed, whoever has changed it.

use super::{Session, transaction};
use crate::kernel;
use crate::nodes::client::{Lost, args};
use crate::nodes::round::TAGS;

/// The ways in which another client changes the key `@`. `&` is a second key, and `#` a new value.
const CHANGES: [&str; 10] = [
    "SET @ #",
    "SET @ # PX 5",
    "INCR @",
    "SETRANGE @ 0 #",
    "DEL & @",
    "MSET & 1# @ #",
    "RENAME & @",
    "PEXPIRE @ 9#",
    "EVAL redis.call('incr',KEYS[1]) 1 @",
    "PING",
];

pub fn run(session: &mut Session<'_>) -> Result<(), Lost> {
    let mut other = Session::connect(session.round, session.node, false, session.chance.split())?;
    let select = format!("SELECT {}", session.chance.pick(&[0, 2]));
    session.set_up(&select).and(other.set_up(&select))?;
    while session.next_request() {
        let tag = session.tag();
        let [key, second, third] = [0, 1, 2].map(|it| format!("{{{}}}watched{it}", TAGS[session.tag_with(tag)]));
        let reads = [args(&format!("GET {key}")), args(&format!("PEXPIRETIME {key}"))];
        let watches = session.chance.pick(&["WATCH & @", "WATCH &|WATCH @", "WATCH @|UNWATCH|WATCH @|WATCH @"]);
        let watches = Vec::from_iter(watches.replace('@', &key).replace('&', &second).split('|').map(args));
        let mut before = session.pipeline(&[&watches[..], &reads[..]].concat())?;
        if before.drain(..watches.len() - 1).any(|reply| reply.is_error()) {
            return Ok(());
        }
        kernel::sleep(session.round.think_time(&mut session.chance));
        let change = session.chance.pick(&CHANGES).replace('@', &key).replace('&', &second);
        let change = args(&change.replace('#', &kernel::now().to_string()));
        // The transaction either reads the key itself, or runs on another core after the other client has read it.
        let seen = other.pipeline(&[&[change], &reads[..]].concat())?;
        let mut body = vec![args(&format!("INCR {third}"))];
        body.extend(if session.chance.once_in(2) { reads.to_vec() } else { Vec::new() });
        let result = session.pipeline(&transaction(body))?.pop().expect("the reply to EXEC");
        if before.iter().chain(&seen).chain(result.items()).chain([&result]).any(|reply| reply.is_error()) {
            return Ok(());
        }
        if let [_, inside @ ..] = result.items() {
            let is_unchanged = before[1..] == seen[1..] && (inside.is_empty() || before[1..] == *inside);
            assert!(is_unchanged, "EXEC ran although {key} changed: {before:?}, {seen:?}, {result:?}");
        }
    }
    Ok(())
}
