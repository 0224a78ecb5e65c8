//! ZUNION, ZINTER, ZDIFF, their STORE variants, and ZINTERCARD. An input may also be a plain set, whose members have score 1.

use super::add::TOO_MANY;
use super::{Shape, store_result, write_pair};
use crate::collection::{missed, read_each};
use crate::exec::Exec;
use bumpalo::Bump;
use coreslot_base::bytes::to_lower;
use coreslot_base::double;
use coreslot_base::hash::{HashMap, HashSet};
use coreslot_base::limits::MAX_ZSET_MEMBERS;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_slot::Slot;
use coreslot_storage::store::{Handle, Stores};
use coreslot_storage::types::listpack::Entry;
use coreslot_storage::types::set::Set;
use coreslot_storage::types::value::Value;
use coreslot_storage::types::zset::Zset;
use std::cmp::Ordering;

/// `ZUNION numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]`
pub fn zunion(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_combined(exec, args, Operation::Union, "zunion")
}

/// `ZINTER numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]`
pub fn zinter(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_combined(exec, args, Operation::Intersection, "zinter")
}

/// `ZDIFF numkeys key [key ...] [WITHSCORES]`
pub fn zdiff(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_combined(exec, args, Operation::Difference, "zdiff")
}

/// `ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM | MIN | MAX | COUNT]`
pub fn zunionstore(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    store_combined(exec, args, Operation::Union, "zunionstore")
}

/// `ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM | MIN | MAX | COUNT]`
pub fn zinterstore(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    store_combined(exec, args, Operation::Intersection, "zinterstore")
}

/// `ZDIFFSTORE destination numkeys key [key ...]`
pub fn zdiffstore(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    store_combined(exec, args, Operation::Difference, "zdiffstore")
}

/// `ZINTERCARD numkeys key [key ...] [LIMIT limit]`
pub fn zintercard(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (sources, mut options) = Sources::find(exec, &args[1..], "zintercard")?;
    let mut limit = 0;
    while let [option, number, rest @ ..] = options {
        if !option.eq_ignore_ascii_case(b"LIMIT") {
            return Err(Error::Syntax);
        }
        let number = parse_i64(number).and_then(|number| usize::try_from(number).ok());
        limit = number.ok_or_else(|| Error::new("ERR LIMIT can't be negative"))?;
        options = rest;
    }
    if !options.is_empty() {
        return Err(Error::Syntax);
    }
    let mut count = 0;
    let weights = vec![1.0; sources.0.len()];
    intersect(&sources.read(exec.stores, &weights), Aggregate::Sum, |_, _| {
        count += 1;
        count != limit
    });
    exec.reply.int(count as i64);
    Ok(())
}

#[derive(Clone, Copy, PartialEq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

/// The AGGREGATE function, which combines a member's scores.
#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// Like `Sum`, but every input score counts as 1 before it is weighted.
    Count,
}

impl Aggregate {
    fn weigh(self, score: f64, weight: f64) -> f64 {
        if matches!(self, Aggregate::Count) { weight } else { score * weight }
    }

    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count => no_nan(one + other),
            Aggregate::Min => {
                if other < one {
                    other
                } else {
                    one
                }
            }
            Aggregate::Max => {
                if other > one {
                    other
                } else {
                    one
                }
            }
        }
    }
}

/// Maps NaN, which results from `inf - inf` or `inf * 0`, to 0.
fn no_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

fn reply_combined(exec: &mut Exec<'_>, args: &[&[u8]], operation: Operation, name: &'static str) -> Result<(), Error> {
    let (sources, rest) = Sources::find(exec, &args[1..], name)?;
    let options = Options::parse(rest, sources.0.len(), operation, true)?;
    let result = combine(&sources.read(exec.stores, &options.weights), operation, options.aggregate, exec.scratch);
    let shape = Shape::of(options.with_scores, &exec.reply);
    shape.begin(&mut exec.reply, result.len());
    for (member, score) in result {
        write_pair(&mut exec.reply, shape, (Entry::Bytes(member), score));
    }
    Ok(())
}

fn store_combined(exec: &mut Exec<'_>, args: &[&[u8]], operation: Operation, name: &'static str) -> Result<(), Error> {
    let (sources, rest) = Sources::find(exec, &args[2..], name)?;
    let options = Options::parse(rest, sources.0.len(), operation, false)?;
    let sources = sources.read(exec.stores, &options.weights);
    let pairs = combine(&sources, operation, options.aggregate, exec.scratch);
    if pairs.len() > MAX_ZSET_MEMBERS {
        return Err(Error::new(TOO_MANY));
    }
    let pairs = pairs.into_iter().map(|(member, score)| (Entry::Bytes(member), score));
    let zset = Zset::from_sorted(pairs, &exec.settings.encodings);
    exec.reply.int(zset.len() as i64);
    let key = exec.key(args[1]);
    if matches!(options.aggregate, Aggregate::Count) {
        super::replicate_result(exec, &key, &zset);
    }
    store_result(exec, &key, zset, name);
    Ok(())
}

/// The options after the keys.
struct Options {
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
}

impl Options {
    fn parse(mut args: &[&[u8]], keys: usize, operation: Operation, allows_withscores: bool) -> Result<Options, Error> {
        let mut options = Options { weights: vec![1.0; keys], aggregate: Aggregate::Sum, with_scores: false };
        let allows_weights = operation != Operation::Difference;
        while let [option, rest @ ..] = args {
            args = match (to_lower(option).as_slice(), rest) {
                (b"weights", weights) if allows_weights && weights.len() >= keys => {
                    for (weight, text) in options.weights.iter_mut().zip(weights) {
                        *weight = double::parse(text).ok_or_else(|| Error::new("ERR weight value is not a float"))?;
                    }
                    &weights[keys..]
                }
                (b"aggregate", [function, rest @ ..]) if allows_weights => {
                    options.aggregate = match to_lower(function).as_slice() {
                        b"sum" => Aggregate::Sum,
                        b"min" => Aggregate::Min,
                        b"max" => Aggregate::Max,
                        b"count" => Aggregate::Count,
                        _ => return Err(Error::Syntax),
                    };
                    rest
                }
                (b"withscores", rest) if allows_withscores => {
                    options.with_scores = true;
                    rest
                }
                _ => return Err(Error::Syntax),
            };
        }
        Ok(options)
    }
}

/// The slot and handle of each input key, or `None` for a missing key.
struct Sources(Vec<Option<(Slot, Handle)>>);

impl Sources {
    /// Looks up the keys of `numkeys key [key ...]`, and checks that each is a sorted set, a set or missing. Also returns
    /// the remaining arguments.
    fn find<'a>(
        exec: &mut Exec<'_>,
        args: &'a [&'a [u8]],
        name: &'static str,
    ) -> Result<(Sources, &'a [&'a [u8]]), Error> {
        let count = parse_i64(args[0]).ok_or_else(|| Error::NotAnInteger)?;
        if count < 1 {
            return Err(Error::new(format!("ERR at least 1 input key is needed for '{name}' command")));
        }
        let split = usize::try_from(count).ok().and_then(|count| args[1..].split_at_checked(count));
        let (keys, rest) = split.ok_or_else(|| Error::Syntax)?;
        for bytes in keys {
            let key = exec.key(bytes);
            match exec.find(&key) {
                Some(handle) => _ = Source::of(exec.store(key.slot).value(handle))?,
                None => missed(exec, &key),
            }
        }
        // The first pass deleted any expired keys, so the stores no longer change and these handles stay valid.
        let (db, now) = (exec.db, exec.now);
        let found = keys.iter().map(|bytes| {
            let key = exec.key(bytes);
            Some((key.slot, exec.store(key.slot).peek(db, &key, now)?))
        });
        Ok((Sources(found.collect()), rest))
    }

    /// Returns the inputs in the order of their keys, with their weights.
    fn read<'s>(&self, stores: &'s Stores, weights: &[f64]) -> Vec<Input<'s>> {
        let sources = read_each(stores, &self.0, |store, handle| Source::of(store.value(handle)).ok());
        sources
            .zip(weights)
            .map(|(source, &weight)| Input { source: source.unwrap_or(Source::Missing), weight })
            .collect()
    }
}

#[derive(Clone, Copy)]
enum Source<'s> {
    Missing,
    Zset(&'s Zset),
    Set(&'s Set),
}

#[derive(Clone, Copy)]
struct Input<'s> {
    source: Source<'s>,
    weight: f64,
}

impl<'s> Source<'s> {
    fn of(value: Value<'s>) -> Result<Source<'s>, Error> {
        match value {
            Value::Zset(zset) => Ok(Source::Zset(zset)),
            Value::Set(set) => Ok(Source::Set(set)),
            _ => Err(Error::WrongType),
        }
    }

    fn len(self) -> usize {
        match self {
            Source::Missing => 0,
            Source::Zset(zset) => zset.len(),
            Source::Set(set) => set.len(),
        }
    }

    fn is(self, other: Source<'_>) -> bool {
        match (self, other) {
            (Source::Zset(one), Source::Zset(other)) => std::ptr::eq(one, other),
            (Source::Set(one), Source::Set(other)) => std::ptr::eq(one, other),
            _ => false,
        }
    }

    fn score(self, member: Entry<'_>) -> Option<f64> {
        match self {
            Source::Missing => None,
            Source::Zset(zset) => zset.score(member.text(&mut itoa::Buffer::new())),
            Source::Set(set) => set.has(member).then_some(1.0),
        }
    }

    fn iter(self) -> Box<dyn Iterator<Item = (Entry<'s>, f64)> + 's> {
        match self {
            Source::Missing => Box::new(std::iter::empty()),
            Source::Zset(zset) => Box::new(zset.iter()),
            Source::Set(set) => Box::new(set.iter().map(|member| (member, 1.0))),
        }
    }
}

/// Computes the result in ascending order. Integer-encoded members are formatted into `scratch`.
fn combine<'s>(
    inputs: &[Input<'s>],
    operation: Operation,
    aggregate: Aggregate,
    scratch: &'s Bump,
) -> Vec<(&'s [u8], f64)> {
    let text = |member: Entry<'s>| match member {
        Entry::Bytes(bytes) => bytes,
        Entry::Int(value) => &*scratch.alloc_slice_copy(itoa::Buffer::new().format(value).as_bytes()),
    };
    let mut result: Vec<(&[u8], f64)> = Vec::new();
    match operation {
        Operation::Union => {
            let largest = inputs.iter().map(|input| input.source.len()).max().unwrap_or(0);
            let mut scores = HashMap::with_capacity_and_hasher(largest, Default::default());
            for input in smallest_first(inputs) {
                for (member, score) in input.source.iter() {
                    let score = no_nan(aggregate.weigh(score, input.weight));
                    let known = scores.entry(text(member));
                    known.and_modify(|known| *known = aggregate.of(*known, score)).or_insert(score);
                }
            }
            result.extend(scores);
        }
        Operation::Intersection => intersect(inputs, aggregate, |member, score| {
            result.push((text(member), score));
            true
        }),
        Operation::Difference => {
            let Some((first, others)) = inputs.split_first() else { return result };
            if others.iter().any(|other| other.source.is(first.source)) {
                return result;
            }
            // Collect the members of the small inputs in a hash set, and look members up directly in the large inputs. Each input
            // then costs O(min(its size, the first input's size)).
            let (small, large): (Vec<Source<'s>>, Vec<Source<'s>>) =
                others.iter().map(|other| other.source).partition(|other| other.len() < first.source.len() / 4);
            let excluded: HashSet<&[u8]> =
                small.into_iter().flat_map(Source::iter).map(|(member, _)| text(member)).collect();
            let is_only_in_first = |member: Entry<'s>| {
                !excluded.contains(member.text(&mut itoa::Buffer::new()))
                    && !large.iter().any(|other| other.score(member).is_some())
            };
            let difference = first.source.iter().filter(|(member, _)| is_only_in_first(*member));
            result.extend(difference.map(|(member, score)| (text(member), score)));
        }
    }
    result.sort_unstable_by(|one, other| (one.1, one.0).partial_cmp(&(other.1, other.0)).unwrap_or(Ordering::Equal));
    result
}

/// Visits the members of the intersection until `visit` returns false.
fn intersect<'s>(inputs: &[Input<'s>], aggregate: Aggregate, mut visit: impl FnMut(Entry<'s>, f64) -> bool) {
    let inputs = smallest_first(inputs);
    let Some((first, others)) = inputs.split_first() else { return };
    for (member, first_score) in first.source.iter() {
        let combined = others.iter().try_fold(no_nan(aggregate.weigh(first_score, first.weight)), |score, other| {
            let value = if other.source.is(first.source) { first_score } else { other.source.score(member)? };
            Some(aggregate.of(score, aggregate.weigh(value, other.weight)))
        });
        if let Some(score) = combined
            && !visit(member, score)
        {
            return;
        }
    }
}

/// Returns the inputs sorted by ascending size, so that an intersection iterates over the smallest one. Scores are also
/// aggregated in this order.
fn smallest_first<'s>(inputs: &[Input<'s>]) -> Vec<Input<'s>> {
    let mut inputs = inputs.to_vec();
    inputs.sort_by_key(|input| input.source.len());
    inputs
}
