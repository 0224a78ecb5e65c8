//! Score, rank and count queries: ZCARD, ZSCORE, ZMSCORE, ZRANK, ZREVRANK, ZCOUNT and ZLEXCOUNT.

use super::bounds::Bounds;
use crate::collection::{missed, read};
use crate::exec::Exec;
use coreslot_resp::{Error, Reply};
use coreslot_storage::types::zset::Zset;

/// `ZCARD key`
pub fn zcard(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let zset = read::<Zset>(exec.stores, exec.db, &key, exec.now)?;
    exec.reply.int(zset.map_or(0, |zset| zset.len() as i64));
    if zset.is_none() {
        missed(exec, &key);
    }
    Ok(())
}

/// `ZSCORE key member`
pub fn zscore(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let zset = read::<Zset>(exec.stores, exec.db, &key, exec.now)?;
    match zset.and_then(|zset| zset.score(args[2])) {
        Some(score) => exec.reply.double(score),
        None => exec.reply.null(),
    }
    if zset.is_none() {
        missed(exec, &key);
    }
    Ok(())
}

/// `ZMSCORE key member [member ...]`
pub fn zmscore(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    each_score(exec, args, |reply, score| match score {
        Some(score) => reply.double(score),
        None => reply.null(),
    })
}

/// Replies with an array, calling `write` with the score of each member in `args[2..]`.
pub fn each_score(
    exec: &mut Exec<'_>,
    args: &[&[u8]],
    write: impl Fn(&mut Reply<'_>, Option<f64>),
) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let zset = read::<Zset>(exec.stores, exec.db, &key, exec.now)?;
    exec.reply.array(args.len() - 2);
    for member in &args[2..] {
        write(&mut exec.reply, zset.and_then(|zset| zset.score(member)));
    }
    if zset.is_none() {
        missed(exec, &key);
    }
    Ok(())
}

/// `ZRANK key member [WITHSCORE]`
pub fn zrank(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    rank(exec, args, false)
}

/// `ZREVRANK key member [WITHSCORE]`
pub fn zrevrank(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    rank(exec, args, true)
}

fn rank(exec: &mut Exec<'_>, args: &[&[u8]], reverse: bool) -> Result<(), Error> {
    let with_score = match args[3..] {
        [] => false,
        [option] if option.eq_ignore_ascii_case(b"WITHSCORE") => true,
        [_] => return Err(Error::Syntax),
        _ => return Err(Error::Arity(if reverse { "zrevrank" } else { "zrank" }.into())),
    };
    let key = exec.key(args[1]);
    let zset = read::<Zset>(exec.stores, exec.db, &key, exec.now)?;
    let rank = zset.and_then(|zset| zset.rank(args[2]).map(|rank| if reverse { zset.len() - 1 - rank } else { rank }));
    match rank {
        Some(rank) if with_score => {
            exec.reply.array(2);
            exec.reply.int(rank as i64);
            exec.reply.double(zset.and_then(|zset| zset.score(args[2])).unwrap_or_default());
        }
        Some(rank) => exec.reply.int(rank as i64),
        None if with_score => exec.reply.null_array(),
        None => exec.reply.null(),
    }
    if zset.is_none() {
        missed(exec, &key);
    }
    Ok(())
}

/// `ZCOUNT key min max`
pub fn zcount(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    count(exec, args, Bounds::scores(args[2], args[3])?)
}

/// `ZLEXCOUNT key min max`
pub fn zlexcount(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    count(exec, args, Bounds::members(args[2], args[3])?)
}

fn count(exec: &mut Exec<'_>, args: &[&[u8]], bounds: Bounds<'_>) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let zset = read::<Zset>(exec.stores, exec.db, &key, exec.now)?;
    exec.reply.int(zset.map_or(0, |zset| bounds.range(zset, false).len() as i64));
    if zset.is_none() {
        missed(exec, &key);
    }
    Ok(())
}
