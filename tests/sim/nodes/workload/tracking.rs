//! A client that uses CLIENT TRACKING to cache the keys that the `ledger` workload appends to. Whenever a cached key changes, the
//! client must receive an invalidation.

use super::{Session, ledger};
use crate::nodes::client::{Lost, args};
use crate::nodes::grammar::Args;
use crate::nodes::history::Key;
use crate::nodes::value::Value;
use std::collections::BTreeMap;

type Cache = BTreeMap<String, Value>;

pub fn run(session: &mut Session<'_>) -> Result<(), Lost> {
    session.set_up("HELLO 3")?;
    session.set_up("CLIENT TRACKING ON")?;
    let mut cache = Cache::new();
    while session.next_request() {
        let key = Key { tag: session.tag(), index: session.chance.below(2) as usize };
        let value = call(session, &mut cache, ledger::command(session.round.number, (key, None)))?;
        if value.is_error() {
            // End the session and drop the cache: as in Redis, the keys of a slot that moves away are not always invalidated.
            return Ok(());
        }
        let name = ledger::name(session.round.number, key);
        if let Some(cached) = cache.insert(name.clone(), value.clone()).filter(|cached| *cached != value) {
            // The invalidation may arrive after the reply that showed the new value, so make one more round trip to receive it.
            call(session, &mut cache, args("PING"))?;
            assert!(!cache.contains_key(&name), "{name} changed from {cached:?} to {value:?} without an invalidation");
        }
    }
    Ok(())
}

/// Runs a command, and applies the invalidations that precede its reply.
fn call(session: &mut Session<'_>, cache: &mut Cache, command: Args) -> Result<Value, Lost> {
    session.client.send(&[command])?;
    loop {
        let reply = session.reply()?;
        match reply.items() {
            [_, keys] if keys.kind() == '_' => cache.clear(),
            [_, keys] => keys.texts().for_each(|key| _ = cache.remove(&key)),
            _ => return Ok(reply),
        }
    }
}
