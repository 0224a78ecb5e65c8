//! A client blocks on keys of its own, often across a fault or an operation, and another connection then ends its wait. No other
//! traffic uses those keys, so a lost wake-up or element cannot be hidden by a later one.

use super::{Session, transaction};
use crate::kernel::{self, SECOND, US};
use crate::nodes::client::{Lost, args};
use crate::nodes::faults::Fault;
use crate::nodes::round::TAGS;
use crate::nodes::value::Value;

/// A command that blocks on `@`, and one that adds the element `job` to `@`. `&` is a second key, and `%` a timeout.
const PAIRS: [(&str, &str); 7] = [
    ("BLPOP @ %", "RPUSH @ job"),
    ("BLPOP & @ %", "RPUSH @ job"),
    ("BLMPOP % 2 @ & LEFT", "LPUSH @ job"),
    ("BLMOVE @ & LEFT LEFT %", "RPUSH @ job"),
    ("BZPOPMIN @ & %", "ZADD @ 1 job"),
    ("XREAD BLOCK 0 STREAMS @ 0", "XADD @ * job 1"),
    ("XREAD BLOCK 0 STREAMS & @ 0 0", "XADD @ * job 1"),
];

fn has_job(reply: &Value) -> bool {
    reply.text() == "job" || reply.items().iter().any(has_job)
}

fn has_error(reply: &Value) -> bool {
    reply.is_error() || reply.items().iter().any(has_error)
}

/// Checks that a client does not stay blocked on a key that its node no longer serves.
fn expect_redirect(waiter: &mut Session<'_>, other: &mut Session<'_>, key: &str) -> Result<(), Lost> {
    let mut has_moved = || Ok(other.pipeline(&[args(&format!("EXISTS {key}"))])?[0].text().starts_with("MOVED"));
    let is_stuck = has_moved()? && waiter.reply_within(5 * SECOND) == Err(Lost::Timeout) && has_moved()?;
    assert!(
        !is_stuck || waiter.round.has_fault(|it| it != Fault::SlowLink),
        "a client stays blocked on {key}, which has moved"
    );
    Ok(())
}

pub fn run(session: &mut Session<'_>) -> Result<(), Lost> {
    let round = session.round;
    let mut other = Session::connect(round, session.node, false, session.chance.split())?;
    let mut rival = Session::connect(round, session.node, false, session.chance.split())?;
    let id = session.pipeline(&[args("CLIENT ID")])?.remove(0);
    while other.server == session.server && session.next_request() {
        let (tag, owner) = (session.tag(), session.id);
        let [key, second, third] = [0, 1, 2].map(|it| format!("{{{}}}waited{owner}.{it}", TAGS[session.tag_with(tag)]));
        let ((block, add), timeout) = (session.chance.pick(&PAIRS), session.chance.pick(&["0", "0", "0.002", "0.1"]));
        let expand = |line: &str, key: &str| args(&line.replace('@', key).replace('&', &second).replace('%', timeout));
        // As in Redis, timeouts follow the wall clock.
        if session.chance.once_in(4) && !round.has_fault(|it| it == Fault::ClockJump) {
            // A waiter that has timed out must not take the element.
            rival.pipeline(&[args(&format!("BLPOP {key} {second} 0.001"))])?;
        }
        let mut commands = match session.chance.below(6) {
            0 => transaction(vec![expand(add, &key), args(&format!("DEL {third}"))]),
            1 => vec![expand(add, &third), args(&format!("RENAME {third} {key}"))],
            2 => vec![[args(&format!("EVAL redis.call(unpack(ARGV)) 1 {key}")), expand(add, &key)].concat()],
            _ => vec![expand(add, &key)],
        };
        if session.chance.once_in(6) {
            // This makes the key ready, and leaves nothing to take.
            commands.splice(..0, transaction(vec![expand(add, &key), args(&format!("DEL {key}"))]));
        }
        if session.chance.once_in(6) {
            commands.insert(0, args(&format!("CLIENT UNBLOCK {}", id.text())));
        }
        if session.chance.once_in(2) {
            // The write is in flight while the client begins to wait.
            other.client.send(&commands)?;
            kernel::sleep(session.chance.below(40 * US));
            session.client.send(&[expand(block, &key)])?;
        } else {
            session.client.send(&[expand(block, &key)])?;
            session.pause_across_event();
            other.client.send(&commands)?;
        }
        let replies = commands.iter().map(|_| other.reply()).collect::<Result<Vec<_>, _>>()?;
        if replies.iter().any(has_error) {
            return expect_redirect(session, &mut other, &key);
        }
        let reply = session.reply()?;
        let left = other.pipeline(&[&key, &second].map(|key| args(&format!("DEL {key}"))))?;
        if reply.is_error() || left.iter().any(has_error) {
            break;
        }
        let is_taken = has_job(&reply) && !block.starts_with("XREAD");
        let expected = [!is_taken, is_taken && block.starts_with("BLMOVE")];
        let is_kept = [0, 1].map(|it| left[it].text() == "1") == expected || !round.risks().is_lossless();
        assert!(is_kept, "{block} on {key} returned {reply:?}, and left {left:?}");
    }
    Ok(())
}
