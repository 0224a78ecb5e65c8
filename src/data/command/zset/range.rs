//! ZRANGE, ZRANGESTORE, and the older commands that ZRANGE supersedes, such as ZRANGEBYSCORE.

use super::bounds::{Bounds, Limit, replicate_by_rank};
use super::{Shape, store_result, write_pairs};
use crate::collection::{missed, read, write_entry};
use crate::exec::Exec;
use coreslot_base::bytes::to_lower;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::types::zset::Zset;

#[derive(Clone, Copy, PartialEq)]
enum By {
    Rank,
    Score,
    Member,
}

/// `ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
pub fn zrange(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_range(exec, args, None, None)
}

/// `ZREVRANGE key start stop [WITHSCORES]`
pub fn zrevrange(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_range(exec, args, Some(By::Rank), Some(true))
}

/// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`
pub fn zrangebyscore(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_range(exec, args, Some(By::Score), Some(false))
}

/// `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`
pub fn zrevrangebyscore(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_range(exec, args, Some(By::Score), Some(true))
}

/// `ZRANGEBYLEX key min max [LIMIT offset count]`
pub fn zrangebylex(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_range(exec, args, Some(By::Member), Some(false))
}

/// `ZREVRANGEBYLEX key max min [LIMIT offset count]`
pub fn zrevrangebylex(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_range(exec, args, Some(By::Member), Some(true))
}

/// `ZRANGESTORE dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]`
pub fn zrangestore(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let range = RangeArgs::parse(&args[2..], None, None, true)?;
    let (to, from) = (exec.key(args[1]), exec.key(args[2]));
    let settings = exec.settings;
    let limits = &settings.encodings;
    let source = read::<Zset>(exec.stores, exec.db, &from, exec.now)?;
    let ambiguous = source.filter(|zset| range.bounds.is_ambiguous(zset)).map(|zset| range.ranks(zset));
    let result =
        source.map_or_else(Zset::default, |zset| Zset::from_sorted(zset.range(range.ranks(zset), false), limits));
    exec.reply.int(result.len() as i64);
    if source.is_none() {
        missed(exec, &from);
    }
    if let Some(ranks) = ambiguous {
        replicate_by_rank(exec, &args[..3], &ranks);
    }
    store_result(exec, &to, result, "zrangestore");
    Ok(())
}

/// Replies with a range. `by` and `reverse` are `Some` if the command name implies them; otherwise the options decide.
fn reply_range(exec: &mut Exec<'_>, args: &[&[u8]], by: Option<By>, reverse: Option<bool>) -> Result<(), Error> {
    let range = RangeArgs::parse(&args[1..], by, reverse, false)?;
    let key = exec.key(args[1]);
    match read::<Zset>(exec.stores, exec.db, &key, exec.now)? {
        Some(zset) => {
            let shape = Shape::of(range.with_scores, &exec.reply);
            let elements = zset.range(range.ranks(zset), range.reverse);
            if range.with_scores {
                write_pairs(&mut exec.reply, shape, elements);
            } else {
                exec.reply.array(elements.len());
                elements.for_each_member(|member| write_entry(&mut exec.reply, member));
            }
        }
        None => {
            exec.reply.array(0);
            missed(exec, &key);
        }
    }
    Ok(())
}

/// The parsed arguments of a range command.
struct RangeArgs<'a> {
    bounds: Bounds<'a>,
    limit: Limit,
    reverse: bool,
    with_scores: bool,
}

impl<'a> RangeArgs<'a> {
    /// Parses `key min max [option ...]`.
    fn parse(args: &[&'a [u8]], by: Option<By>, reverse: Option<bool>, is_store: bool) -> Result<RangeArgs<'a>, Error> {
        let (mut chosen_by, mut chosen_reverse) = (by, reverse);
        let (mut limit, mut with_scores) = (Limit::NONE, false);
        let mut options = &args[3..];
        while let [option, rest @ ..] = options {
            options = rest;
            match (to_lower(option).as_slice(), rest) {
                (b"withscores", _) if !is_store => with_scores = true,
                (b"limit", [offset, count, rest @ ..]) => {
                    let number = |text| parse_i64(text).ok_or_else(|| Error::NotAnInteger);
                    limit = Limit { offset: number(offset)?, count: number(count)? };
                    options = rest;
                }
                (b"rev", _) if chosen_reverse.is_none() => chosen_reverse = Some(true),
                (b"bylex", _) if chosen_by.is_none() => chosen_by = Some(By::Member),
                (b"byscore", _) if chosen_by.is_none() => chosen_by = Some(By::Score),
                _ => return Err(Error::Syntax),
            }
        }
        let (by, reverse) = (chosen_by.unwrap_or(By::Rank), chosen_reverse.unwrap_or(false));
        if limit.count != -1 && by == By::Rank {
            return Err(Error::new(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == By::Member {
            return Err(Error::new("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        let bounds = match (by, reverse) {
            (By::Rank, _) => Bounds::ranks(args[1], args[2]),
            (By::Score, false) => Bounds::scores(args[1], args[2]),
            (By::Score, true) => Bounds::scores(args[2], args[1]),
            (By::Member, false) => Bounds::members(args[1], args[2]),
            (By::Member, true) => Bounds::members(args[2], args[1]),
        }?;
        let limit = if by == By::Rank { Limit::NONE } else { limit };
        Ok(RangeArgs { bounds, limit, reverse, with_scores })
    }

    /// Returns the selected ranks, counted from the lowest score.
    fn ranks(&self, zset: &Zset) -> std::ops::Range<usize> {
        self.limit.apply(self.bounds.range(zset, self.reverse), self.reverse)
    }
}
