//! ZADD and ZINCRBY.

use super::current;
use crate::collection::edit_or_create;
use crate::exec::Exec;
use coreslot_base::double;
use coreslot_base::limits::MAX_ZSET_MEMBERS;
use coreslot_base::notify::Class;
use coreslot_contract::settings::EncodingLimits;
use coreslot_resp::Error;
use coreslot_storage::types::zset::Zset;

/// `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]`
pub fn zadd(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    add(exec, args, Options::default())
}

/// `ZINCRBY key increment member`
pub fn zincrby(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    add(exec, args, Options { increment: true, ..Options::default() })
}

#[derive(Clone, Copy, Default)]
struct Options {
    only_new: bool,
    only_existing: bool,
    only_greater: bool,
    only_less: bool,
    count_changed: bool,
    increment: bool,
}

impl Options {
    /// Sets the flag that `arg` names. Returns false if it is not an option.
    fn set_flag(&mut self, arg: &[u8]) -> bool {
        let flag = match arg {
            [b'n' | b'N', b'x' | b'X'] => &mut self.only_new,
            [b'x' | b'X', b'x' | b'X'] => &mut self.only_existing,
            [b'g' | b'G', b't' | b'T'] => &mut self.only_greater,
            [b'l' | b'L', b't' | b'T'] => &mut self.only_less,
            [b'c' | b'C', b'h' | b'H'] => &mut self.count_changed,
            _ if arg.eq_ignore_ascii_case(b"incr") => &mut self.increment,
            _ => return false,
        };
        *flag = true;
        true
    }

    fn check(self, pairs: usize) -> Result<(), Error> {
        if self.only_new && self.only_existing {
            return Err(Error::new("ERR XX and NX options at the same time are not compatible"));
        }
        if [self.only_greater, self.only_less, self.only_new].into_iter().filter(|&set| set).count() > 1 {
            return Err(Error::new("ERR GT, LT, and/or NX options at the same time are not compatible"));
        }
        if self.increment && pairs > 1 {
            return Err(Error::new("ERR INCR option supports a single increment-element pair"));
        }
        Ok(())
    }
}

/// The error for a sorted set that has reached its maximum size.
pub const TOO_MANY: &str = "ERR a sorted set can have at most 4294967295 members";

/// The result of adding the score-member pairs.
#[derive(Default)]
struct Outcome {
    added: u64,
    updated: u64,
    /// The last score that was set, or `None` if the options prevented every update.
    score: Option<f64>,
    /// Whether INCR, which takes one pair, gave no number.
    is_nan: bool,
}

fn add(exec: &mut Exec<'_>, args: &[&[u8]], mut options: Options) -> Result<(), Error> {
    // ZINCRBY shares this parser, so an option in place of its increment results in a syntax error.
    let first = 2 + args[2..].iter().take_while(|arg| options.set_flag(arg)).count();
    let pairs = &args[first..];
    if pairs.is_empty() || !pairs.len().is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    options.check(pairs.len() / 2)?;
    let scores = exec.scratch.alloc_slice_fill_copy(pairs.len() / 2, 0.0);
    for (score, pair) in scores.iter_mut().zip(pairs.chunks(2)) {
        *score = double::parse(pair[0]).ok_or_else(|| Error::NotAFloat)?;
    }
    let members = || scores.iter().zip(pairs.chunks(2)).map(|(score, pair)| (pair[1], *score));

    let key = exec.key(args[1]);
    let settings = exec.settings;
    let limits = &settings.encodings;
    let outcome = if options.only_existing && current(exec.stores, exec.db, &key, exec.now)?.is_none() {
        Outcome::default()
    } else {
        edit_or_create(exec, &key, |zset: &mut Zset| {
            if zset.len() + scores.len() > MAX_ZSET_MEMBERS {
                return (Err(Error::new(TOO_MANY)), false);
            }
            let outcome = add_all(zset, members(), options, limits);
            let changed = outcome.as_ref().is_ok_and(|outcome| outcome.added + outcome.updated > 0);
            (outcome, changed)
        })??
    };

    match (options.increment, outcome.score) {
        (true, Some(score)) => exec.reply.double(score),
        (true, None) => exec.reply.null(),
        (false, _) if options.count_changed => exec.reply.int((outcome.added + outcome.updated) as i64),
        (false, _) => exec.reply.int(outcome.added as i64),
    }
    if outcome.added + outcome.updated > 0 {
        exec.changed(outcome.added + outcome.updated);
        exec.notify(Class::ZSET, if options.increment { "zincr" } else { "zadd" }, &key);
        exec.signal_ready(&key);
    }
    Ok(())
}

fn add_all<'m>(
    zset: &mut Zset,
    pairs: impl Iterator<Item = (&'m [u8], f64)>,
    options: Options,
    limits: &EncodingLimits,
) -> Result<Outcome, Error> {
    let mut outcome = Outcome::default();
    for (member, score) in pairs {
        zset.update(member, limits, |old| outcome.decide(old, score, options));
    }
    if outcome.is_nan { Err(Error::new("ERR resulting score is not a number (NaN)")) } else { Ok(outcome) }
}

impl Outcome {
    /// Records the effect of one pair on a member with the score `old`. Returns its new score, if that differs.
    fn decide(&mut self, old: Option<f64>, score: f64, options: Options) -> Option<f64> {
        let score = match old {
            Some(old) if options.increment => old + score,
            _ => score,
        };
        let is_allowed = match old {
            Some(old) => {
                !(options.only_new || options.only_less && score >= old || options.only_greater && score <= old)
            }
            None => !options.only_existing,
        };
        self.is_nan = is_allowed && score.is_nan();
        if !is_allowed || self.is_nan {
            return None;
        }
        self.score = Some(score);
        match old {
            None => self.added += 1,
            Some(old) if old != score => self.updated += 1,
            Some(_) => return None,
        }
        Some(score)
    }
}
