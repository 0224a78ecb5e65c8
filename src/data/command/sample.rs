//! Random sampling for HRANDFIELD, SRANDMEMBER and ZRANDMEMBER.

use super::collection::missed;
use crate::exec::Exec;
use coreslot_base::limits::MAX_SAMPLES;
use coreslot_base::number::parse_i64;
use coreslot_base::random::Random;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::types::hash::{Hash, Pair};
use coreslot_storage::types::listpack::Entry;
use coreslot_storage::types::set::Set;
use coreslot_storage::types::zset::{self, Zset};
use std::collections::HashSet;

/// A collection smaller than this multiple of the requested count is copied and shuffled instead of sampled repeatedly.
const SHUFFLE_RATIO: usize = 3;

/// The count argument of a sampling command.
#[derive(Clone, Copy)]
pub struct Wanted {
    count: u64,
    /// Whether the elements must be distinct. True unless the count is negative.
    unique: bool,
}

impl Wanted {
    /// Parses a count. A negative count allows repeated elements.
    pub fn parse(text: &[u8]) -> Result<Wanted, Error> {
        let count = parse_i64(text).ok_or_else(|| Error::NotAnInteger)?;
        let wanted = Wanted { count: count.unsigned_abs(), unique: count >= 0 };
        if count == i64::MIN {
            return Err(Error::new(
                "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
            ));
        }
        Ok(wanted)
    }

    /// Returns the reply offset at which to stop sampling. As in Redis, a huge count produces elements until the client
    /// exceeds `client-output-buffer-limit` and is disconnected. If there is no limit, or the reply does not go directly
    /// to a client, a huge count is an error.
    pub fn end_of_reply(self, exec: &Exec<'_>) -> Result<usize, Error> {
        let limit = exec.settings.output_limit_normal.hard;
        match limit {
            _ if self.unique || self.count <= MAX_SAMPLES => Ok(usize::MAX),
            1.. if exec.may_block => Ok(exec.reply.position().saturating_add(limit as usize)),
            _ => Err(out_of_range()),
        }
    }

    /// Parses `[count [keyword]]`, where `keyword` is WITHVALUES or WITHSCORES. Returns the count and whether the keyword is
    /// present, or `None` if `args` is empty.
    pub fn parse_in_pairs(args: &[&[u8]], keyword: &str) -> Result<Option<(Wanted, bool)>, Error> {
        let [count, options @ ..] = args else { return Ok(None) };
        let wanted = Wanted::parse(count)?;
        match options {
            [] => Ok(Some((wanted, false))),
            [option] if option.eq_ignore_ascii_case(keyword.as_bytes()) => Ok(Some((wanted.in_pairs()?, true))),
            _ => Err(Error::Syntax),
        }
    }

    /// Checks that the count does not overflow when each element takes two reply items.
    fn in_pairs(self) -> Result<Wanted, Error> {
        if self.count > i64::MAX as u64 / 2 { Err(out_of_range()) } else { Ok(self) }
    }

    /// Returns the sample size for a collection of `size` elements.
    pub fn of(self, size: usize) -> usize {
        if self.unique { self.count.min(size as u64) as usize } else { self.count as usize }
    }
}

fn out_of_range() -> Error {
    Error::new("ERR value is out of range")
}

/// A collection that can be sampled.
pub trait Source {
    /// An element.
    type Item<'s>: Copy
    where
        Self: 's;

    /// Returns the number of elements.
    fn size(&self) -> usize;
    /// Returns whether copying all elements is cheaper than drawing a few.
    fn is_small(&self) -> bool;
    /// Returns all elements.
    fn all(&self) -> Vec<Self::Item<'_>>;
    /// Returns a uniformly random element.
    fn draw(&self, random: &mut Random) -> Option<Self::Item<'_>>;
    /// Returns the bytes that identify an element, for detecting duplicates.
    fn identity(item: Self::Item<'_>) -> Vec<u8>;
}

impl Source for Hash {
    type Item<'s> = Pair<'s>;

    fn size(&self) -> usize {
        self.len()
    }

    fn is_small(&self) -> bool {
        Hash::is_small(self)
    }

    fn all(&self) -> Vec<Pair<'_>> {
        self.iter().collect()
    }

    fn draw(&self, random: &mut Random) -> Option<Pair<'_>> {
        self.random(random)
    }

    fn identity((field, _): Pair<'_>) -> Vec<u8> {
        field.to_vec()
    }
}

impl Source for Set {
    type Item<'s> = Entry<'s>;

    fn size(&self) -> usize {
        self.len()
    }

    fn is_small(&self) -> bool {
        false
    }

    fn all(&self) -> Vec<Entry<'_>> {
        self.iter().collect()
    }

    fn draw(&self, random: &mut Random) -> Option<Entry<'_>> {
        self.random(random)
    }

    fn identity(member: Entry<'_>) -> Vec<u8> {
        member.to_vec()
    }
}

impl Source for Zset {
    type Item<'s> = zset::Pair<'s>;

    fn size(&self) -> usize {
        self.len()
    }

    fn is_small(&self) -> bool {
        self.listpack().is_some()
    }

    fn all(&self) -> Vec<zset::Pair<'_>> {
        self.iter().collect()
    }

    fn draw(&self, random: &mut Random) -> Option<zset::Pair<'_>> {
        self.nth(random.index(self.len()))
    }

    fn identity((member, _): zset::Pair<'_>) -> Vec<u8> {
        member.to_vec()
    }
}

/// Replies to a sampling command on a missing key. `has_count` is true if the command has a count argument.
pub fn draw_none(exec: &mut Exec<'_>, key: &Key<'_>, has_count: bool) {
    if has_count {
        exec.reply.array(0);
    } else {
        exec.reply.null();
    }
    missed(exec, key);
}

/// Calls `write` with each element of a random sample, whose size is given by [`Wanted::of`]. If repeats are allowed, stops early
/// when `write` returns false.
pub fn sample<'s, S: Source>(
    source: &'s S,
    wanted: Wanted,
    random: &mut Random,
    mut write: impl FnMut(S::Item<'s>) -> bool,
) {
    let size = source.size();
    let count = wanted.of(size);
    if !wanted.unique && source.is_small() {
        let all = source.all();
        (0..count).all(|_| write(all[random.index(size)]));
    } else if !wanted.unique || count == 1 {
        (0..count).map_while(|_| source.draw(random)).all(write);
    } else if source.is_small() || count * SHUFFLE_RATIO > size {
        let mut all = source.all();
        for chosen in 0..count {
            // As in Redis, a request for all elements returns them unshuffled.
            if count < size {
                all.swap(chosen, chosen + random.index(size - chosen));
            }
            write(all[chosen]);
        }
    } else {
        let mut seen = HashSet::with_capacity(count);
        while seen.len() < count {
            let Some(item) = source.draw(random) else { return };
            if seen.insert(S::identity(item)) {
                write(item);
            }
        }
    }
}
