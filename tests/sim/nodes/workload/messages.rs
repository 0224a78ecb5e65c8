//! Publishers and subscribers. On the publisher's node, one connection's messages and keyspace events must keep their order.

use super::script::{self, Style};
use super::{Session, transaction};
use crate::kernel::MS;
use crate::nodes::client::{Lost, args};
use crate::nodes::grammar::Args;
use crate::nodes::operator::Operation;
use crate::nodes::round::TAGS;
use std::collections::BTreeMap;

pub fn publish(session: &mut Session<'_>) -> Result<(), Lost> {
    let mut number = 0;
    while session.next_request() {
        let mut pipeline: Vec<Args> = Vec::new();
        for _ in 0..session.chance.within(1..=8) {
            number += 1;
            let (tag, label) = (TAGS[session.tag()], format!("{}/{}/{number}", session.server, session.id));
            let (publish, write) = (args(&format!("PUBLISH news {label}")), args(&format!("DEL {{{tag}}}none")));
            match session.chance.below(5) {
                0 => pipeline.push(publish),
                1 => pipeline.push(args(&format!("SET {{{tag}}}event:{label} 1 PX 20"))),
                3 => pipeline.push(args(&format!("SPUBLISH {{{tag}}}news {label}"))),
                2 => pipeline.extend(transaction(vec![write, publish])),
                _ => {
                    let is_key = |arg: &str| arg.starts_with('{');
                    pipeline.push(script::eval(
                        &[write, publish],
                        is_key,
                        Style::Declared,
                        "call",
                        &mut session.chance,
                    ));
                }
            }
        }
        session.pipeline(&pipeline)?;
    }
    Ok(())
}

pub fn subscribe(session: &mut Session<'_>) -> Result<(), Lost> {
    let sharded = args(&format!("SSUBSCRIBE {{{}}}news", TAGS[session.tag()]));
    session.client.send(&[args("SUBSCRIBE news"), sharded, args("PSUBSCRIBE __keyspace@0__:*event:*")])?;
    // The highest sequence number received from each publishing connection.
    let mut last: BTreeMap<String, u64> = BTreeMap::new();
    while !session.round.is_stopping() {
        let message = match session.reply_within(200 * MS) {
            Err(Lost::Timeout) => continue,
            message => message?,
        };
        let label = match message.items() {
            [kind, _, label] if kind.text().ends_with("message") => label.text(),
            [_, _, channel, _] => channel.text().rsplit(':').next().expect("a key"),
            _ => continue,
        };
        let (publisher, number) = label.rsplit_once('/').expect("a label");
        let number = number.parse().expect("a number");
        // Check the order only on the publisher's own node. A replica orders keyspace events only per key, and in a cluster it
        // gets messages through both the bus and the replication stream.
        if publisher.starts_with(&format!("{}/", session.server)) {
            let previous = last.get(publisher).copied();
            last.insert(publisher.to_owned(), previous.unwrap_or(0).max(number));
            // Allow repeated keyspace events if the operator may run DEBUG LOADAOF: as in Redis, replaying an AOF emits them
            // again.
            let is_replayed = message.items().len() == 4 && session.round.has_operation(Operation::Reload);
            assert!(is_replayed || previous < Some(number), "message {label} arrived after number {previous:?}");
        }
    }
    Ok(())
}
