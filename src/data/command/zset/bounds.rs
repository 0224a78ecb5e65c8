//! Range bounds: by score (`5`, `(5`, `-inf`), by member (`[a`, `(a`, `-`, `+`) and by rank (`0`, `-1`).

use crate::exec::Exec;
use coreslot_base::double;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::types::zset::{Cut, Zset};
use std::ops::Range;

/// The bounds of a range.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bounds<'a> {
    /// An inclusive range of ranks. Negative ranks count from the end.
    Ranks(i64, i64),
    /// The range between two score or lexicographic boundaries.
    Cuts(Cut<'a>, Cut<'a>),
}

impl<'a> Bounds<'a> {
    /// Parses a range of ranks.
    pub fn ranks(start: &[u8], end: &[u8]) -> Result<Bounds<'a>, Error> {
        let start = parse_i64(start).ok_or_else(|| Error::NotAnInteger)?;
        Ok(Bounds::Ranks(start, parse_i64(end).ok_or_else(|| Error::NotAnInteger)?))
    }

    /// Parses a range of scores.
    pub fn scores(min: &[u8], max: &[u8]) -> Result<Bounds<'a>, Error> {
        let parse_bound = |text: &[u8]| {
            let (text, excluded) = text.strip_prefix(b"(").map_or((text, false), |text| (text, true));
            let score = double::parse_loosely(text).ok_or_else(|| Error::new("ERR min or max is not a float"))?;
            Ok::<_, Error>((score, excluded))
        };
        let ((min, min_excluded), (max, max_excluded)) = (parse_bound(min)?, parse_bound(max)?);
        Ok(Bounds::Cuts(
            if min_excluded { Cut::AfterScore(min) } else { Cut::BeforeScore(min) },
            if max_excluded { Cut::BeforeScore(max) } else { Cut::AfterScore(max) },
        ))
    }

    /// Parses a lexicographic range.
    pub fn members(min: &'a [u8], max: &'a [u8]) -> Result<Bounds<'a>, Error> {
        Ok(Bounds::Cuts(parse_lex_bound(min, false)?, parse_lex_bound(max, true)?))
    }

    /// Returns whether these bounds name a member although the scores in `zset` differ. The range then depends on the encoding,
    /// so a write must be replicated by rank.
    pub(crate) fn is_ambiguous(self, zset: &Zset) -> bool {
        let Bounds::Cuts(min, max) = self else { return false };
        let score = |reverse| zset.range(0..zset.len(), reverse).next().map(|(_, score)| score);
        [min, max].iter().any(|cut| matches!(cut, Cut::BeforeMember(_) | Cut::AfterMember(_)))
            && score(false) != score(true)
    }

    /// Resolves the bounds to ascending ranks in `zset`. If `reverse` is set, rank bounds count from the highest score.
    pub fn range(self, zset: &Zset, reverse: bool) -> Range<usize> {
        let length = zset.len();
        match self {
            Bounds::Cuts(min, max) => {
                let start = zset.count_before(min);
                start..zset.count_before(max).max(start)
            }
            Bounds::Ranks(start, end) => {
                let length = length as i64;
                let from_front = |rank: i64| if rank < 0 { length + rank } else { rank };
                let (start, end) = (from_front(start).max(0), from_front(end).min(length - 1));
                if start > end {
                    return 0..0;
                }
                let (start, end) = (start as usize, end as usize + 1);
                if reverse { length as usize - end..length as usize - start } else { start..end }
            }
        }
    }
}

/// Replicates `command` with `ranks` as its last two arguments.
pub(crate) fn replicate_by_rank(exec: &mut Exec<'_>, command: &[&[u8]], ranks: &Range<usize>) {
    let [start, stop] = if ranks.is_empty() { [1, 0] } else { [ranks.start, ranks.end - 1] }.map(|it| it.to_string());
    exec.replicate_as(&[command, &[start.as_bytes(), stop.as_bytes()]].concat());
}

/// Parses one bound of a lexicographic range: the upper one if `is_max`.
fn parse_lex_bound(text: &[u8], is_max: bool) -> Result<Cut<'_>, Error> {
    // Redis reads `-` and `+` as C strings, so anything after a NUL byte is ignored.
    match text {
        [b'-'] | [b'-', 0, ..] => Ok(Cut::Start),
        [b'+'] | [b'+', 0, ..] => Ok(Cut::End),
        [b'(', member @ ..] => Ok(if is_max { Cut::BeforeMember(member) } else { Cut::AfterMember(member) }),
        [b'[', member @ ..] => Ok(if is_max { Cut::AfterMember(member) } else { Cut::BeforeMember(member) }),
        _ => Err(Error::new("ERR min or max not valid string range item")),
    }
}

/// `LIMIT offset count` of a range.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Limit {
    /// The number of elements to skip. A negative offset skips all.
    pub offset: i64,
    /// The number of elements to return. A negative count returns all.
    pub count: i64,
}

impl Limit {
    /// No limit.
    pub const NONE: Limit = Limit { offset: 0, count: -1 };

    /// Applies the limit to `ranks`, starting from the lower end, or from the upper end if `reverse`.
    pub fn apply(self, ranks: Range<usize>, reverse: bool) -> Range<usize> {
        let skipped = usize::try_from(self.offset).map_or(ranks.len(), |offset| offset.min(ranks.len()));
        let remaining = ranks.len() - skipped;
        let taken = usize::try_from(self.count).map_or(remaining, |count| count.min(remaining));
        if reverse {
            ranks.end - skipped - taken..ranks.end - skipped
        } else {
            ranks.start + skipped..ranks.start + skipped + taken
        }
    }
}
