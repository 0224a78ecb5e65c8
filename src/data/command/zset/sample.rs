//! ZRANDMEMBER and ZSCAN.

use super::{Shape, write_pair};
use crate::collection::{read, write_entry};
use crate::exec::Exec;
use crate::sample::{Wanted, draw_none, sample};
use crate::scan::{scan, without};
use coreslot_base::double;
use coreslot_resp::Error;
use coreslot_storage::types::zset::Zset;

/// `ZRANDMEMBER key [count [WITHSCORES]]`
pub fn zrandmember(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let wanted = Wanted::parse_in_pairs(&args[2..], "WITHSCORES")?;
    let end = wanted.map_or(Ok(usize::MAX), |(wanted, _)| wanted.end_of_reply(exec));
    let mut random = exec.store(key.slot).fork_random();
    match (read::<Zset>(exec.stores, exec.db, &key, exec.now)?, wanted) {
        (Some(zset), Some((wanted, with_scores))) => {
            let (shape, end) = (Shape::of(with_scores, &exec.reply), end?);
            shape.begin(&mut exec.reply, wanted.of(zset.len()));
            sample(zset, wanted, &mut random, |pair| {
                write_pair(&mut exec.reply, shape, pair);
                exec.reply.position() < end
            });
        }
        (Some(zset), None) => {
            if let Some((member, _)) = zset.nth(random.index(zset.len())) {
                write_entry(&mut exec.reply, member);
            }
        }
        (None, wanted) => draw_none(exec, &key, wanted.is_some()),
    }
    Ok(())
}

/// `ZSCAN key cursor [MATCH pattern] [COUNT count]`
pub fn zscan(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let scan_args = without(args, b"NOSCORES");
    let with_scores = scan_args.len() == args.len();
    scan(exec, &scan_args, |zset: &Zset, cursor, visit| match zset.listpack() {
        // As in Redis, scores are returned exactly as the listpack stores them.
        Some(listpack) => {
            let mut entries = listpack.iter();
            while let (Some(member), Some(score)) = (entries.next(), entries.next()) {
                visit(
                    member.text(&mut itoa::Buffer::new()),
                    with_scores.then_some(score.text(&mut itoa::Buffer::new())),
                );
            }
            0
        }
        None => zset.scan(cursor, 1, |(member, score)| {
            visit(member.text(&mut itoa::Buffer::new()), with_scores.then_some(double::Buffer::new().format(score)));
        }),
    })
}
