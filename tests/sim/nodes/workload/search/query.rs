//! Random queries, and the naive scan that checks their answers.

use super::documents::{self, COLOURS, Fields, KEYS_PER_TAG, Kind, POINTS, STEADY, WORDS};
use crate::chance::Chance;
use crate::nodes::client::args;
use crate::nodes::grammar::Args;
use crate::nodes::round::TAGS;
use crate::nodes::value::Value;
use std::collections::{BTreeMap, BTreeSet};

/// More rows than there are documents.
const ALL_ROWS: usize = 100;

#[derive(Debug)]
enum Filter {
    All,
    Tag(&'static str),
    Range(u64, u64),
    Word(&'static str),
    Prefix(&'static str),
    Not(Box<Filter>),
    And(Box<[Filter; 2]>),
    Or(Box<[Filter; 2]>),
}

impl Filter {
    fn choose(depth: u32, chance: &mut Chance) -> Filter {
        let pair = |chance: &mut Chance| Box::new([(); 2].map(|()| Filter::choose(depth - 1, chance)));
        match chance.below(if depth > 0 { 8 } else { 5 }) {
            0 | 1 => Filter::Tag(chance.pick(&COLOURS)),
            2 => Filter::Range(chance.below(5), chance.within(4..=9)),
            3 => Filter::Word(chance.pick(&WORDS)),
            4 => Filter::Prefix(&chance.pick(&WORDS)[..chance.pick(&[2, 3])]),
            5 => Filter::Not(Box::new(Filter::choose(0, chance))),
            6 => Filter::And(pair(chance)),
            _ => Filter::Or(pair(chance)),
        }
    }

    fn text(&self) -> String {
        match self {
            Filter::All => "*".into(),
            Filter::Tag(tag) => format!("(@tags:{{{tag}}})"),
            Filter::Range(low, high) => format!("(@n:[{low} {high}])"),
            Filter::Word(word) => format!("({word})"),
            Filter::Prefix(prefix) => format!("(@text:{prefix}*)"),
            Filter::Not(filter) => format!("(-{})", filter.text()),
            Filter::And(pair) => format!("({} {})", pair[0].text(), pair[1].text()),
            Filter::Or(pair) => format!("({}|{})", pair[0].text(), pair[1].text()),
        }
    }

    fn matches(&self, fields: &Fields) -> bool {
        let parts = |name: &str| fields.get(name).into_iter().flat_map(|value| value.split([' ', ',']));
        match self {
            Filter::All => true,
            Filter::Tag(tag) => parts("tags").any(|it| it == *tag),
            Filter::Range(low, high) => number(fields, "n").is_some_and(|it| (*low..=*high).contains(&it)),
            Filter::Word(word) => parts("text").any(|it| it == *word),
            Filter::Prefix(prefix) => parts("text").any(|it| it.starts_with(prefix)),
            Filter::Not(filter) => !filter.matches(fields),
            Filter::And(pair) => pair.iter().all(|it| it.matches(fields)),
            Filter::Or(pair) => pair.iter().any(|it| it.matches(fields)),
        }
    }
}

fn number(fields: &Fields, name: &str) -> Option<u64> {
    fields.get(name)?.parse().ok()
}

fn is_valid(fields: &Fields) -> bool {
    !fields.contains_key("n") || number(fields, "n").is_some()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    /// By score, which the scan does not compute. The page has room for all matches.
    Any,
    Number,
    NearestTo(u64),
}

#[derive(Debug)]
pub struct Query {
    pub kind: Kind,
    filter: Filter,
    order: Order,
    rows: usize,
    has_content: bool,
}

/// What a node's keys held at some time. A key that is not listed is unknown.
pub type View = BTreeMap<String, Option<Fields>>;

/// The keys and fields of an answer's rows.
pub type Rows = Vec<(String, Option<Fields>)>;

impl Query {
    pub fn choose(kind: Kind, chance: &mut Chance) -> Query {
        let filter = if chance.once_in(4) { Filter::All } else { Filter::choose(2, chance) };
        let point = chance.below(POINTS);
        let order = chance.pick(&[Order::Any, Order::Any, Order::Number, Order::NearestTo(point)]);
        let rows = if order == Order::Any { ALL_ROWS } else { chance.pick(&[1, 3, ALL_ROWS]) };
        Query { kind, filter, order, rows, has_content: order != Order::Any || chance.once_in(2) }
    }

    /// Returns the query for the keys of all documents.
    pub fn all(kind: Kind) -> Query {
        Query { kind, filter: Filter::All, order: Order::Any, rows: ALL_ROWS, has_content: false }
    }

    pub fn command(&self, index: &str) -> Args {
        let (filter, rows) = (self.filter.text(), self.rows);
        let (text, options) = match self.order {
            Order::Any => (filter, Vec::from_iter((!self.has_content).then(|| "NOCONTENT".into()))),
            Order::Number => (filter, args("SORTBY n")),
            Order::NearestTo(point) => (
                format!("{filter}=>[KNN {rows} @v $point AS distance]"),
                args(&format!("PARAMS 2 point {}", documents::vector(point))),
            ),
        };
        [vec!["FT.SEARCH".into(), index.into(), text], options, args(&format!("LIMIT 0 {rows} DIALECT 2"))].concat()
    }

    /// Returns the rank of a document, or `None` if it does not match.
    pub fn rank(&self, fields: &Fields) -> Option<u64> {
        let rank = match self.order {
            Order::Any => 0,
            Order::Number => number(fields, "n").unwrap_or(u64::MAX),
            Order::NearestTo(point) => {
                let [one, other] = [point, number(fields, "v")?].map(documents::coordinates);
                one.iter().zip(other).map(|(one, other)| one.abs_diff(other).pow(2)).sum()
            }
        };
        (is_valid(fields) && self.filter.matches(fields)).then_some(rank)
    }

    /// Returns whether a document's rank has been the same between two reads, although other fields may have changed.
    fn has_kept_rank(&self, before: &Fields, after: &Fields) -> bool {
        let is_kept = |name: &str| before.get(name) == after.get(name);
        let uses_steady_fields = matches!(self.filter, Filter::All | Filter::Tag(_)) && self.order != Order::Number;
        let is_same_document = before.contains_key("born") && is_kept("born") && STEADY.into_iter().all(is_kept);
        before == after && before.contains_key("stamp") || uses_steady_fields && is_same_document && is_valid(before)
    }

    pub fn rows(&self, answer: &Value) -> Rows {
        let row = |row: &[Value]| (row[0].text().into(), row.get(1).map(|it| self.kind.parse(it).expect("fields")));
        answer.items()[1..].chunks(1 + usize::from(self.has_content)).map(row).collect()
    }

    /// Checks an answer against the data `before` it. Unless the data was constant, `after` is the data afterwards.
    pub fn check(&self, answer: &Value, before: &View, after: Option<&View>) -> Result<(), String> {
        let (rows, mut listed, mut last) = (self.rows(answer), BTreeSet::new(), None);
        for (key, fields) in &rows {
            if !listed.insert(key) {
                return Err(format!("{key} appears twice"));
            }
            let Some(fields) = fields else { continue };
            let place = Some((self.rank(fields).ok_or_else(|| format!("the row of {key} does not match"))?, key));
            if std::mem::replace(&mut last, place) > place && self.order != Order::Any {
                return Err(format!("{key} is out of order"));
            }
        }
        let mut matches = 0;
        for (key, stored) in before {
            let later = after.map_or(Some(stored), |after| after.get(key));
            let is_known = match (stored, later) {
                (Some(stored), Some(Some(later))) if after.is_some() => self.has_kept_rank(stored, later),
                _ => after.is_none(),
            };
            if !is_known {
                continue;
            }
            let place = stored.as_ref().and_then(|fields| Some((self.rank(fields)?, key)));
            matches += usize::from(place.is_some());
            let problem = match rows.iter().find(|(other, _)| other == key) {
                Some(_) if place.is_none() => "appears, but does not match",
                Some((_, row @ Some(_))) if row != stored && later == Some(stored) => "has other fields",
                None if place.is_some() && (rows.len() < self.rows || place < last) => "is missing",
                _ => continue,
            };
            return Err(format!("{key} {problem}: {stored:?}"));
        }
        let total: usize = answer.items()[0].text().parse().expect("a count");
        let counts_rows = rows.len() < self.rows || matches!(self.order, Order::NearestTo(_));
        let is_complete = after.is_none() && before.len() == TAGS.len() * KEYS_PER_TAG as usize;
        let is_right =
            if counts_rows { total == rows.len() } else { total == matches || total > matches && !is_complete };
        if is_right { Ok(()) } else { Err(format!("the total is {total}")) }
    }
}
