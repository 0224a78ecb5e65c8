//! Commands that span the keyspace, and scripts that are called by name.

use super::{Session, is_rejection, transaction};
use crate::nodes::client::{Lost, args, binary};
use crate::nodes::operator::Operation;
use crate::nodes::round::TAGS;
use std::collections::BTreeSet;

/// Checks that DBSIZE, KEYS and RANDOMKEY see one state, and that SCAN returns every key that exists throughout.
pub fn scan(session: &mut Session<'_>) -> Result<(), Lost> {
    let round = session.round;
    // Ledger keys are never deleted.
    let replies = session.pipeline(&transaction(["KEYS *ledger*", "DBSIZE", "RANDOMKEY"].map(args).into()))?;
    let [keys, size, random] = replies[4].items() else { return Ok(()) };
    let mut missing: BTreeSet<String> = keys.texts().collect();
    assert_eq!(missing.len(), keys.items().len(), "KEYS repeats a key");
    assert!(size.text().parse::<usize>().unwrap() >= missing.len(), "DBSIZE is {size:?}, and KEYS {keys:?}");
    assert!(missing.is_empty() || random.kind() == '$', "RANDOMKEY finds no key");
    let mut cursor = "0".to_owned();
    while session.next_request() {
        // The page that counts may be fetched together with an unrelated one.
        let mut scans = vec![args("SCAN 0 MATCH none COUNT 1"); session.chance.pick(&[0, 1, 2])];
        scans.push(args(&format!("SCAN {cursor} MATCH *ledger* COUNT 20")));
        let reply = session.pipeline(&scans)?.pop().expect("the last reply");
        let [next, keys] = reply.items() else { break };
        keys.texts().for_each(|key| _ = missing.remove(&key));
        cursor = next.text().into();
        if cursor == "0" {
            // As in Redis, a cursor does not survive a load.
            let may_load = round.has_operation(Operation::Reload)
                || round.has_operation(Operation::Failover)
                || !round.layout.primaries.contains(&session.node);
            let may_miss =
                may_load || !round.risks().is_lossless() || (0..TAGS.len()).any(|it| round.risks().has_moved(it));
            assert!(missing.is_empty() || may_miss, "SCAN has missed {missing:?}");
            break;
        }
    }
    Ok(())
}

/// Loads, calls, deletes and restores functions and cached scripts.
pub fn call_by_name(session: &mut Session<'_>) -> Result<(), Lost> {
    let (name, version, tag) = (session.chance.pick(&["one", "two", "three"]), session.id % 1000, TAGS[session.tag()]);
    let body = format!("redis.call('incrby',KEYS[1],{version}) return {version}");
    let library = format!("#!lua name={name}\nredis.register_function('{name}',function(KEYS) {body} end)");
    let replies = session.pipeline(&[
        args("FUNCTION DUMP"),
        [args("SCRIPT LOAD"), vec![body]].concat(),
        [args("FUNCTION LOAD REPLACE"), vec![library]].concat(),
    ])?;
    while replies.iter().all(|reply| !reply.is_error()) && session.next_request() {
        let policy = session.chance.pick(&["FLUSH", "REPLACE"]).to_owned();
        let command = match session.chance.below(30) {
            0 => args("FUNCTION FLUSH"),
            1 => args(&format!("FUNCTION DELETE {name}")),
            2 => [args("FUNCTION RESTORE"), vec![binary(&replies[0]), policy]].concat(),
            3..15 => args(&format!("FCALL {name} 1 {{{tag}}}called")),
            _ => args(&format!("EVALSHA {} 1 {{{tag}}}called", replies[1].text())),
        };
        let reply = session.pipeline(std::slice::from_ref(&command))?.remove(0);
        let is_flushed = reply.text().starts_with("NOSCRIPT") && session.round.has_operation(Operation::FlushScripts);
        match command[0].as_str() {
            "FUNCTION" => break,
            "EVALSHA" if !is_flushed && !is_rejection(&reply) && !reply.text().starts_with("UNCONFIRMED") => {
                assert_eq!(reply.text(), version.to_string(), "EVALSHA ran another script")
            }
            _ => {}
        }
    }
    Ok(())
}
