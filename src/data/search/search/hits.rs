//! Matching documents and their order. Ties are broken by key, which does not depend on the stores.

use super::plan::Plan;
use super::rows::Row;
use crate::aggregate::{self, Value};
use crate::values::{ordered, unordered};
use crate::wire::{Reader, Write, corrupt};
use coreslot_resp::Error;
use smallvec::SmallVec;
use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

/// A sort value. The lower rank comes first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    Number(u64),
    ReversedNumber(Reverse<u64>),
    Text(Box<[u8]>),
    ReversedText(Reverse<Box<[u8]>>),
    /// Last in both directions.
    Missing,
}

impl Rank {
    pub fn of_number(number: Option<f64>, is_descending: bool) -> Rank {
        match number.filter(|number| !number.is_nan()).map(ordered) {
            None => Rank::Missing,
            Some(number) if is_descending => Rank::ReversedNumber(Reverse(number)),
            Some(number) => Rank::Number(number),
        }
    }

    pub fn of_text(text: Option<Box<[u8]>>, is_descending: bool) -> Rank {
        match text {
            None => Rank::Missing,
            Some(text) if is_descending => Rank::ReversedText(Reverse(text)),
            Some(text) => Rank::Text(text),
        }
    }

    pub fn number(&self) -> Option<f64> {
        match self {
            Rank::Number(number) | Rank::ReversedNumber(Reverse(number)) => Some(unordered(*number)),
            _ => None,
        }
    }

    pub fn text(&self) -> Option<&[u8]> {
        match self {
            Rank::Text(text) | Rank::ReversedText(Reverse(text)) => Some(text),
            _ => None,
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_count(matches!(self, Rank::ReversedNumber(_) | Rank::ReversedText(_)).into());
        self.number().map(Value::Number).or(self.text().map(Value::from)).unwrap_or_default().encode(out);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Rank, Error> {
        let is_descending = reader.flag()?;
        Ok(match Value::decode(reader)? {
            Value::Text(text) => Rank::of_text(Some(text[..].into()), is_descending),
            other => Rank::of_number(other.number(), is_descending),
        })
    }
}

/// A document's place among the best hits.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    /// For KNN, this is the distance, whatever the order of the reply.
    pub rank: Rank,
    pub key: Box<[u8]>,
}

impl Place {
    /// Returns bytes that sort like a place whose rank is a distance.
    pub fn to_bytes(&self) -> Vec<u8> {
        [&self.rank.number().map_or(u64::MAX, ordered).to_be_bytes()[..], &self.key].concat()
    }
}

pub(crate) struct Hit {
    pub place: Place,
    /// The rank in the reply, for KNN.
    pub final_rank: Option<Rank>,
    pub score: f64,
    pub distances: SmallVec<[Option<f64>; 1]>,
    pub store: usize,
    /// Of the values that matched.
    pub fingerprint: u64,
    pub row: Option<Row>,
}

impl Hit {
    pub fn sort_value(&self) -> &Rank {
        self.final_rank.as_ref().unwrap_or(&self.place.rank)
    }

    /// Returns the values that were loaded for a pipeline.
    pub fn values(&self) -> Result<aggregate::Row, Error> {
        self.row.as_ref().map_or(Ok(Vec::new()), |row| Value::decode_all(&mut Reader(&row.bytes)))
    }

    /// Writes it for another node.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.place.rank.encode(out);
        out.put_bytes(&self.place.key);
        if let Some(rank) = &self.final_rank {
            rank.encode(out);
        }
        out.put_number(self.score);
        for distance in &self.distances {
            distance.map_or(Value::Missing, Value::Number).encode(out);
        }
        if let Some(row) = &self.row {
            out.put_count(1 + row.pairs);
            out.put_bytes(&row.bytes);
        } else {
            out.put_count(0);
        }
    }

    pub fn decode(plan: &Plan, reader: &mut Reader<'_>) -> Result<Hit, Error> {
        let place = Place { rank: Rank::decode(reader)?, key: reader.bytes()?.into() };
        let final_rank = plan.nearest.map(|_| Rank::decode(reader)).transpose()?;
        let score = reader.number()?;
        let distance = |_| Value::decode(reader).map(|distance| distance.number());
        let distances = plan.distances.iter().map(distance).collect::<Result<_, _>>()?;
        let row = match reader.count(u32::MAX as usize)?.checked_sub(1) {
            Some(pairs) => Some(Row { pairs, bytes: reader.bytes()?.into() }),
            None if plan.needs_content() => return Err(corrupt()),
            None => None,
        };
        Ok(Hit { place, final_rank, score, distances, store: 0, fingerprint: 0, row })
    }
}

impl Ord for Hit {
    fn cmp(&self, other: &Hit) -> Ordering {
        self.place.cmp(&other.place)
    }
}

impl PartialOrd for Hit {
    fn partial_cmp(&self, other: &Hit) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Hit {
    fn eq(&self, other: &Hit) -> bool {
        self.place == other.place
    }
}

impl Eq for Hit {}

/// The best hits so far.
#[derive(Default)]
pub(crate) struct Best {
    hits: BinaryHeap<Hit>,
    capacity: usize,
    row_bytes: usize,
}

impl Best {
    pub fn new(capacity: usize) -> Best {
        Best { hits: BinaryHeap::new(), capacity, row_bytes: 0 }
    }

    /// Returns the place that a new hit must beat, once there is no room.
    pub fn last(&self) -> Option<&Place> {
        self.hits.peek().filter(|_| self.hits.len() == self.capacity).map(|hit| &hit.place)
    }

    pub fn offer(&mut self, hit: Hit) {
        let size = |hit: &Hit| hit.row.as_ref().map_or(0, |row| row.bytes.len());
        if self.hits.len() < self.capacity {
            self.row_bytes += size(&hit);
            self.hits.push(hit);
        } else if let Some(mut last) = self.hits.peek_mut().filter(|last| hit < **last) {
            self.row_bytes = self.row_bytes + size(&hit) - size(&last);
            *last = hit;
        }
    }

    pub fn row_bytes(&self) -> usize {
        self.row_bytes
    }

    /// Estimates its memory.
    pub fn bytes(&self) -> usize {
        self.row_bytes + self.hits.capacity() * size_of::<Hit>()
    }

    /// Returns the hits in no order.
    pub fn into_hits(self) -> Vec<Hit> {
        self.hits.into_vec()
    }
}
