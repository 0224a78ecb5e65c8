//! The reducers of `GROUPBY`. Each keeps one of three states, which can be merged in any order. All are exact, and ignore
//! the values that are absent or of the wrong type.

use super::value::Value;
use crate::args::{self, Args, bad_value, error, parse_number, shown, unsupported};
use crate::wire::{Reader, Write};
use coreslot_resp::Error;
use std::collections::BTreeMap;

/// The most values of `RANDOM_SAMPLE`, as in Redis.
const MAX_SAMPLE: u64 = 1000;
/// The memory of a tree's entry, besides its key and value.
const ENTRY_BYTES: usize = 64;

#[derive(Clone, Copy)]
enum Kind {
    Count,
    OfMoments(fn(&Moments) -> f64),
    Quantile(f64),
    CountDistinct,
    List,
    /// The value of the row that sorts first by this column and direction.
    First(Option<(usize, bool)>),
    Sample {
        size: usize,
        seed: u64,
    },
}

pub(super) struct Reducer {
    kind: Kind,
    column: usize,
}

#[derive(Clone, Copy)]
pub(super) struct Moments {
    count: f64,
    sum: f64,
    /// The sum of the squared distances from the mean.
    squares: f64,
    min: f64,
    max: f64,
}

impl Moments {
    const EMPTY: Moments = Moments { count: 0.0, sum: 0.0, squares: 0.0, min: f64::INFINITY, max: f64::NEG_INFINITY };

    fn of(number: f64) -> Moments {
        Moments { count: 1.0, sum: number, squares: 0.0, min: number, max: number }
    }

    fn mean(&self) -> f64 {
        self.sum / self.count
    }

    fn deviation(&self) -> f64 {
        if self.count < 2.0 { 0.0 } else { (self.squares / (self.count - 1.0)).sqrt() }
    }

    /// Uses Chan's formula, which does not cancel digits as a sum of squares does.
    fn merge(&mut self, other: Moments) {
        let count = self.count + other.count;
        if self.count > 0.0 && other.count > 0.0 {
            self.squares += (self.mean() - other.mean()).powi(2) * self.count * other.count / count;
        }
        let (min, max) = (self.min.min(other.min), self.max.max(other.max));
        *self = Moments { count, sum: self.sum + other.sum, squares: self.squares + other.squares, min, max };
    }
}

pub(super) enum State {
    Moments(Moments),
    Numbers(Vec<f64>),
    /// The values with the lowest keys, and their memory.
    Kept(BTreeMap<Box<[u8]>, Value>, usize),
}

fn entry_bytes(key: &[u8], value: &Value) -> usize {
    ENTRY_BYTES + key.len() + value.bytes()
}

impl State {
    pub fn bytes(&self) -> usize {
        size_of::<State>()
            + match self {
                State::Moments(_) => 0,
                State::Numbers(numbers) => 2 * size_of_val(&numbers[..]),
                State::Kept(_, bytes) => 8 * ENTRY_BYTES + bytes,
            }
    }

    /// Returns the number of values that it holds.
    pub fn len(&self) -> usize {
        match self {
            State::Moments(_) => 0,
            State::Numbers(numbers) => numbers.len(),
            State::Kept(kept, _) => kept.len(),
        }
    }

    /// Removes and returns a part with at most `count` values.
    pub fn split_off(&mut self, count: usize) -> State {
        match self {
            State::Moments(moments) => State::Moments(std::mem::replace(moments, Moments::EMPTY)),
            State::Numbers(numbers) => State::Numbers(numbers.split_off(numbers.len().saturating_sub(count))),
            State::Kept(kept, bytes) => {
                let part = BTreeMap::from_iter(std::iter::from_fn(|| kept.pop_first()).take(count));
                let part_bytes = part.iter().map(|(key, value)| entry_bytes(key, value)).sum();
                *bytes -= part_bytes;
                State::Kept(part, part_bytes)
            }
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            State::Moments(Moments { count, sum, squares, min, max }) => {
                for number in [count, sum, squares, min, max] {
                    out.put_number(*number);
                }
            }
            State::Numbers(numbers) => {
                out.put_count(numbers.len());
                for number in numbers {
                    out.put_number(*number);
                }
            }
            State::Kept(kept, _) => {
                out.put_count(kept.len());
                for (key, value) in kept {
                    out.put_bytes(key);
                    value.encode(out);
                }
            }
        }
    }
}

impl Reducer {
    /// Parses the arguments of `REDUCE name`. `column` finds a property.
    pub fn parse(
        name: &[u8],
        list: &[&[u8]],
        seed: u64,
        mut column: impl FnMut(&[u8]) -> Result<usize, Error>,
    ) -> Result<Reducer, Error> {
        let (option, args) = (&shown(name), &mut Args(list));
        let mut kind = match args::keyword(name).as_slice() {
            b"COUNT" => Kind::Count,
            b"SUM" => Kind::OfMoments(|it| if it.count > 0.0 { it.sum } else { f64::NAN }),
            b"AVG" => Kind::OfMoments(Moments::mean),
            b"MIN" => Kind::OfMoments(|it| it.min),
            b"MAX" => Kind::OfMoments(|it| it.max),
            b"STDDEV" => Kind::OfMoments(Moments::deviation),
            b"QUANTILE" => Kind::Quantile(0.0),
            b"COUNT_DISTINCT" | b"COUNT_DISTINCTISH" => Kind::CountDistinct,
            b"TOLIST" => Kind::List,
            b"FIRST_VALUE" => Kind::First(None),
            b"RANDOM_SAMPLE" => Kind::Sample { size: 0, seed },
            b"COLLECT" | b"HLL" | b"HLL_SUM" => return Err(unsupported(format_args!("The reducer {option}"))),
            _ => return Err(error(format_args!("No such reducer: {option}"))),
        };
        let own = if matches!(kind, Kind::Count) { 0 } else { column(args.value(option)?)? };
        match &mut kind {
            Kind::Quantile(share) => {
                let value = args.value(option)?;
                let number = parse_number(value).filter(|number| (0.0..=1.0).contains(number));
                *share = number.ok_or_else(|| bad_value(option, "a number from 0 to 1", value))?;
                // Redis's optional resolution has no effect on an exact answer.
                args.take();
            }
            Kind::First(by) if args.accept("BY") => {
                *by = Some((column(args.value(option)?)?, !args.accept("ASC") && args.accept("DESC")));
            }
            Kind::Sample { size, .. } => match args.unsigned(option)? {
                count @ ..=MAX_SAMPLE => *size = count as usize,
                _ => return Err(error(format_args!("{option} is limited to {MAX_SAMPLE} values"))),
            },
            _ => {}
        }
        args.take().map_or(Ok(Reducer { kind, column: own }), |extra| Err(bad_value(option, "no more", extra)))
    }

    pub fn start(&self) -> State {
        match self.kind {
            Kind::Count | Kind::OfMoments(_) => State::Moments(Moments::EMPTY),
            Kind::Quantile(_) => State::Numbers(Vec::new()),
            _ => State::Kept(BTreeMap::new(), 0),
        }
    }

    fn keep(&self, (kept, bytes): (&mut BTreeMap<Box<[u8]>, Value>, &mut usize), key: &[u8], value: &Value) {
        let capacity = match self.kind {
            Kind::First(_) => 1,
            Kind::Sample { size, .. } => size,
            _ => usize::MAX,
        };
        let has_room = kept.len() < capacity || kept.last_key_value().is_some_and(|(last, _)| *key < **last);
        if !has_room || kept.contains_key(key) {
            return;
        }
        *bytes += entry_bytes(key, value);
        kept.insert(key.into(), value.clone());
        if kept.len() > capacity
            && let Some((key, value)) = kept.pop_last()
        {
            *bytes -= entry_bytes(&key, &value);
        }
    }

    /// Adds a row. `id` is unique to it, and gives its place among the others.
    pub fn add(&self, state: &mut State, row: &[Value], id: &[u8], key: &mut Vec<u8>) {
        let value = Value::of_column(row, self.column);
        let number = || value.number().filter(|number| !number.is_nan());
        key.clear();
        match (self.kind, state) {
            (Kind::Count, State::Moments(moments)) => moments.count += 1.0,
            (_, State::Moments(moments)) => moments.merge(number().map_or(Moments::EMPTY, Moments::of)),
            (_, State::Numbers(numbers)) => numbers.extend(number()),
            (Kind::First(by), State::Kept(kept, bytes)) => {
                match by {
                    Some((column, is_descending)) => Value::of_column(row, column).push_key(is_descending, key),
                    None => key.push(value.is_absent().into()),
                }
                key.extend_from_slice(id);
                self.keep((kept, bytes), key, value);
            }
            (kind, State::Kept(kept, bytes)) => {
                for (index, element) in (0..).zip(value.elements()).filter(|(_, element)| !element.is_absent()) {
                    key.clear();
                    match kind {
                        // The rows with the lowest hashes are a uniform sample.
                        Kind::Sample { seed, .. } => {
                            key.put_integer(xxhash_rust::xxh3::xxh3_64_with_seed(id, seed.wrapping_add(index)));
                        }
                        _ => element.push_key(false, key),
                    }
                    let kept_value = if matches!(kind, Kind::CountDistinct) { &Value::Null } else { element };
                    self.keep((kept, bytes), key, kept_value);
                }
            }
        }
    }

    pub fn merge(&self, state: &mut State, other: State) {
        match (state, other) {
            (State::Moments(moments), State::Moments(other)) => moments.merge(other),
            (State::Numbers(numbers), State::Numbers(other)) => numbers.extend(other),
            (State::Kept(kept, bytes), State::Kept(other, _)) => {
                for (key, value) in other {
                    self.keep((kept, bytes), &key, &value);
                }
            }
            _ => unreachable!("a reducer has one kind of state"),
        }
    }

    pub fn finish(&self, state: State) -> Value {
        match (self.kind, state) {
            (Kind::OfMoments(result), State::Moments(moments)) => Value::Number(result(&moments)),
            (_, State::Moments(moments)) => Value::Number(moments.count),
            (Kind::Quantile(share), State::Numbers(mut numbers)) if !numbers.is_empty() => {
                let rank = ((share * numbers.len() as f64).ceil() as usize).clamp(1, numbers.len());
                Value::Number(*numbers.select_nth_unstable_by(rank - 1, f64::total_cmp).1)
            }
            (_, State::Numbers(_)) => Value::Number(f64::NAN),
            (Kind::CountDistinct, State::Kept(kept, _)) => Value::Number(kept.len() as f64),
            (Kind::First(_), State::Kept(kept, _)) => {
                kept.into_values().next().filter(|value| !value.is_absent()).unwrap_or(Value::Null)
            }
            (_, State::Kept(kept, _)) => Value::List(kept.into_values().collect()),
        }
    }

    pub fn decode(&self, reader: &mut Reader<'_>) -> Result<State, Error> {
        let mut state = self.start();
        match &mut state {
            State::Moments(Moments { count, sum, squares, min, max }) => {
                for number in [count, sum, squares, min, max] {
                    *number = reader.number()?;
                }
            }
            State::Numbers(numbers) => *numbers = reader.list(usize::MAX, Reader::number)?,
            State::Kept(kept, bytes) => {
                for _ in 0..reader.count(usize::MAX)? {
                    let key = reader.bytes()?;
                    self.keep((kept, bytes), key, &Value::decode(reader)?);
                }
            }
        }
        Ok(state)
    }
}
