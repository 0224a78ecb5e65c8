//! Transactions with long arguments and replies. A reply is whole, unless it exceeds the output limit and closes its client. The oracle
//! checks that the transaction completes either way.

use super::{Session, transaction};
use crate::nodes::client::{Lost, args};
use crate::nodes::oracle::{UNIT_BEGINS, UNIT_ENDS};
use crate::nodes::round::TAGS;

const VALUE_BYTES: usize = 2100;
const LIMIT: usize = 4 << 20;

pub fn run(session: &mut Session<'_>) -> Result<(), Lost> {
    let limits = session.pipeline(&[args("CONFIG GET client-output-buffer-limit")])?.remove(0);
    let is_limited = limits.items().last().is_some_and(|it| it.text().starts_with(&format!("normal {LIMIT} ")));
    while session.next_request() {
        let tag = session.tag();
        let one = format!("{{{}}}l", TAGS[tag]);
        let other = format!("{{{}}}m", TAGS[session.tag_with(tag)]);
        let exceeds = is_limited && session.chance.once_in(8);
        let count = if exceeds { LIMIT / VALUE_BYTES + 1 } else { 2 };
        let value = (100 + session.chance.below(900)).to_string().repeat(VALUE_BYTES / 3);
        let commands = [
            format!("SET {other} {UNIT_BEGINS}"),
            format!("SET {one} {value}"),
            format!("MGET{}", format!(" {one}").repeat(count)),
            format!("GET {other}"),
            format!("SET {one} {UNIT_ENDS}"),
        ];
        let replies = session.pipeline(&transaction(commands.iter().map(|line| args(line)).collect()))?;
        if let [_, _, values, mark, _] = replies.last().expect("EXEC has a reply").items() {
            assert!(!exceeds, "a reply passed the output limit");
            assert_eq!(Vec::from_iter(values.items().iter().map(|it| it.text())), [&value; 2]);
            assert_eq!(mark.text(), UNIT_BEGINS);
        }
        session.pause_across_event();
    }
    Ok(())
}
