//! Clients that vanish while their commands are in flight. The checkpoint verifies that they leave nothing behind.

use super::Session;
use crate::kernel::{self, MS, US};
use crate::nodes::client::{Lost, args};
use crate::nodes::round::TAGS;

/// Pipelines that leave state on other cores. `@` and `&` are keys that never exist.
const PIPELINES: [&str; 14] = [
    "BLPOP @ 0",
    "BLPOP @ 0",
    "BZPOPMIN @ & 0",
    "XREAD BLOCK 0 STREAMS @ $",
    "MIGRATE 10.0.1.100 6379 @ 0 100",
    "EVAL redis.call('del',KEYS[2]) 2 @ &",
    "RENAME @ &",
    "DEL @|DEL &|DBSIZE",
    "BLMOVE @ & LEFT LEFT 0",
    "CLIENT TRACKING ON|MGET @ &",
    "WATCH @ &",
    "WATCH @|MULTI|DEL &|EXEC",
    "DEL @ &|WAIT 9 0",
    "SSUBSCRIBE @|SUBSCRIBE &",
];

pub fn run(session: &mut Session<'_>) -> Result<(), Lost> {
    let tag = session.tag();
    let [key, other] = [0, 1].map(|index| format!("{{{}}}absent{index}", TAGS[session.tag_with(tag)]));
    let pipeline = session.chance.pick(&PIPELINES).replace('@', &key).replace('&', &other);
    let pipeline = Vec::from_iter(pipeline.split('|').map(args));
    if session.chance.once_in(12) {
        return leave_crowd(session, &format!("RENAME {key} {other}"));
    }
    if session.chance.once_in(2) {
        let mut killer = Session::connect(session.round, session.node, false, session.chance.split())?;
        let id = session.pipeline(&[args("CLIENT ID")])?.remove(0);
        session.client.send(&pipeline)?;
        // After a restart, the ID would be another client's.
        if killer.server == session.server && id.kind() == ':' {
            killer.pipeline(&[args(&format!("CLIENT KILL ID {}", id.text()))])?;
        }
    } else {
        // Closing with an unread reply resets the connection.
        session.client.send(&[args("PING")])?;
        kernel::sleep(session.chance.pick(&[0, MS]));
        session.client.send(&pipeline)?;
        kernel::sleep(session.chance.below(50 * US));
    }
    Ok(())
}

/// Several clients send a command at once, so that they share its locks. Some vanish, and the others must get their replies.
fn leave_crowd(session: &mut Session<'_>, line: &str) -> Result<(), Lost> {
    let connect = |_| Session::connect(session.round, session.node, false, session.chance.split());
    let mut crowd = (0..12).map(connect).collect::<Result<Vec<_>, _>>()?;
    for (line, pause) in [("PING", MS), (line, session.chance.below(30 * US))] {
        crowd.iter_mut().try_for_each(|member| member.client.send(&[args(line)]))?;
        kernel::sleep(pause);
    }
    crowd.retain(|_| session.chance.once_in(2));
    crowd.iter_mut().try_for_each(|member| member.reply().and_then(|_| member.reply()).map(drop))
}
