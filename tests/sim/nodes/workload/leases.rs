//! Keeps a key and a hash field alive by extending their short TTLs. Neither may disappear before its time.

use super::Session;
use crate::kernel::{self, EPOCH, MS};
use crate::nodes::client::{Lost, args};
use crate::nodes::faults::Fault;
use crate::nodes::operator::Operation;
use crate::nodes::round::TAGS;

pub fn run(session: &mut Session<'_>) -> Result<(), Lost> {
    let (round, ttl) = (session.round, session.chance.pick(&[60, 150]));
    let key = format!("{{{}}}lease{}", TAGS[round.hot_tag], session.id);
    let is_checked = !round.has_fault(|it| it == Fault::ClockJump) && !round.has_operation(Operation::LimitMemory);
    // MIGRATE sends a relative TTL, which extends it.
    let is_exact = !round.has_operation(Operation::MoveKeys);
    let (now_ms, mut previous) = (|| (EPOCH + kernel::now()) / MS, 0);
    session.set_up("CLIENT ACK-POLICY memory")?;
    while !round.is_stopping() {
        let deadline = now_ms() + ttl;
        let lines = [
            format!("PEXPIRETIME {key}"),
            format!("HPEXPIRETIME {key} FIELDS 1 owner"),
            format!("HSETNX {key} owner {deadline}"),
            format!("HPEXPIREAT {key} {deadline} FIELDS 1 owner"),
            format!("PEXPIREAT {key} {deadline}"),
        ];
        let replies = session.pipeline(&lines.map(|line| args(&line)))?;
        if replies.iter().any(|reply| reply.is_error()) {
            return Ok(());
        }
        if is_checked && now_ms() < previous && round.risks().is_lossless() {
            let found = [replies[0].text(), replies[1].items()[0].text()].map(|it| it.parse().unwrap_or(0));
            let is_kept = found == [previous; 2] || !is_exact && found[0] > previous && found[1] == previous;
            assert!(is_kept, "{key} and its field expire at {found:?}, not {previous}");
        }
        previous = if [&replies[3].items()[0], &replies[4]].iter().all(|it| it.text() == "1") { deadline } else { 0 };
        kernel::sleep(ttl * MS * 2 / 3);
    }
    Ok(())
}
