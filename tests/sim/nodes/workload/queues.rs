//! Producers, and consumers that block. A consumer must not stay blocked on a queue that has jobs.

use super::{Session, transaction};
use crate::kernel::{self, MS, SECOND};
use crate::nodes::client::{Lost, args};
use crate::nodes::grammar::Args;
use crate::nodes::round::TAGS;
use std::collections::BTreeMap;

/// The maximum time that a consumer may stay blocked on a non-empty queue once the faults have been removed.
const WAKE_TIMEOUT: u64 = 30 * SECOND;

fn queue(session: &mut Session<'_>, tag: usize) -> String {
    format!("{{{}}}queue:{}", TAGS[tag], session.chance.below(2))
}

pub fn produce(session: &mut Session<'_>) -> Result<(), Lost> {
    let mut number = 0;
    while session.next_request() {
        let tag = session.tag();
        let count = session.chance.within(1..=3);
        let push = |_| {
            let tag = session.tag_with(tag);
            number += 1;
            args(&format!("RPUSH {} {}:{number}", queue(session, tag), session.id))
        };
        let pushes: Vec<Args> = (0..count).map(push).collect();
        let commands = if session.chance.once_in(3) { transaction(pushes) } else { pushes };
        session.pipeline(&commands)?;
    }
    Ok(())
}

pub fn consume(session: &mut Session<'_>) -> Result<(), Lost> {
    // The number of the last job received, for each queue and producer.
    let mut last: BTreeMap<(String, String), u64> = BTreeMap::new();
    while session.next_request() {
        let tag = session.tag();
        let other = session.tag_with(tag);
        let (first, second, timeout) =
            (queue(session, tag), queue(session, other), session.chance.pick(&["0", "0.02", "0.5"]));
        let (command, queues) = match session.chance.below(3) {
            0 => (format!("BLMOVE {first} {{{}}}done LEFT RIGHT {timeout}", TAGS[other]), first.clone()),
            _ => (format!("BLPOP {first} {second} {timeout}"), format!("{first} {second}")),
        };
        session.client.send(&[args(&command)])?;
        let reply = loop {
            match session.reply_within(200 * MS) {
                Err(Lost::Timeout) if session.round.is_stopping() => break disconnect_when_drained(session, &queues)?,
                Err(Lost::Timeout) => {}
                reply => break reply?,
            }
        };
        let (queue, job) =
            if let [queue, job] = reply.items() { (queue.text(), job) } else { (first.as_str(), &reply) };
        if let Some((producer, number)) = job.text().split_once(':').filter(|_| job.kind() == '$') {
            let number = number.parse().expect("a job number");
            let previous = last.insert((queue.to_owned(), producer.to_owned()), number);
            // Jobs may repeat after data loss, which can undo a pop. Always allow repeats for a proxied client, because it stays
            // connected across a failover that loses data.
            let may_repeat = session.is_proxied || !session.round.risks().is_lossless();
            assert!(may_repeat || previous < Some(number), "{queue} delivered job {number} after {previous:?}");
        }
    }
    Ok(())
}

/// Disconnects a blocked consumer once its queues are empty, unless it gets a job first.
fn disconnect_when_drained(session: &mut Session<'_>, queues: &str) -> Result<crate::nodes::value::Value, Lost> {
    let deadline = kernel::now() + WAKE_TIMEOUT;
    while session.round.fleet.run(session.node, &format!("EXISTS {queues}")).is_ok_and(|count| count.text() != "0") {
        match session.reply_within(SECOND) {
            Err(Lost::Timeout) => {
                assert!(kernel::now() < deadline, "a consumer stays blocked on {queues}, which has jobs")
            }
            reply => return reply,
        }
    }
    Err(Lost::Closed)
}
