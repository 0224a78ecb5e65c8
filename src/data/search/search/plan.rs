//! Turns a request into a plan, which is the same for all stores.

use crate::aggregate::{Origin, Pipeline};
use crate::geo::Circle;
use crate::index::terms::{Class, Name};
use crate::index::update::frequency;
use crate::query::{Node, NodeKind, Pattern, Proximity, Target, TextFields};
use crate::request::{Content, Request, Scorer};
use crate::schema::{Algorithm, FieldId, FieldKind, Schema};
use crate::values::ordered;
use crate::vector::Probe;
use coreslot_resp::{Error, Proto};
use smallvec::SmallVec;
use std::ops::{Bound, Range, RangeInclusive};
use std::sync::Arc;

/// A stem counts this share of its field's weight.
const STEM_WEIGHT: f64 = 0.2;

pub(crate) struct Condition {
    pub test: Test,
    pub weight: f64,
}

pub(crate) enum Test {
    All,
    Nothing,
    And(Vec<Condition>, Option<Proximity>),
    Or(Vec<Condition>),
    Not(Box<Condition>),
    Optional(Box<Condition>),
    /// The document has a term of one of these `Plan::lookups`.
    Terms(Range<usize>),
    Range(FieldId, RangeInclusive<u64>),
    Radius(FieldId, Circle, Vec<RangeInclusive<u64>>),
    /// This one of `Plan::distances` is at most the radius.
    Within(usize, f64),
}

impl Condition {
    /// Returns whether a term, or `*`, adds to its score.
    fn scores_terms(&self) -> bool {
        match &self.test {
            Test::All | Test::Terms(_) => true,
            Test::And(children, _) | Test::Or(children) => children.iter().any(Condition::scores_terms),
            Test::Optional(child) => child.scores_terms(),
            Test::Nothing | Test::Not(_) | Test::Range(..) | Test::Radius(..) | Test::Within(..) => false,
        }
    }

    /// Returns an upper bound on its matches, from the number of documents with the terms of some lookups.
    pub fn most_matches(&self, docs: &impl Fn(&Range<usize>) -> u64) -> u64 {
        match &self.test {
            Test::Nothing => 0,
            Test::Terms(lookups) => docs(lookups),
            Test::And(children, _) => children.iter().map(|child| child.most_matches(docs)).fold(u64::MAX, u64::min),
            Test::Or(children) => children.iter().map(|child| child.most_matches(docs)).fold(0, u64::saturating_add),
            Test::All | Test::Optional(_) | Test::Not(_) | Test::Range(..) | Test::Radius(..) | Test::Within(..) => {
                u64::MAX
            }
        }
    }
}

/// Selects terms of the dictionary.
pub(crate) struct Lookup {
    pub class: Class,
    pub pattern: Pattern,
    /// For a word or a stem, the fields in which it must occur.
    pub fields: TextFields,
    pub weight: f64,
}

impl Lookup {
    /// Returns whether it can select more than one term.
    pub fn is_pattern(&self) -> bool {
        !matches!(self.pattern, Pattern::Exact(_))
    }
}

/// The distance to a vector of the query.
pub(crate) struct Distance {
    pub field: FieldId,
    pub dimensions: usize,
    pub probe: Probe,
    pub name: Option<Box<[u8]>>,
    /// The term of the documents that have a vector.
    pub term: Name,
}

/// How a TEXT field's words count.
#[derive(Clone, Copy, Default)]
pub(crate) struct TextField {
    pub bit: TextFields,
    pub word_frequency: u32,
    /// Zero if the field is not stemmed.
    pub stem_frequency: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Score,
    Field(FieldId),
    /// One of `Plan::distances`.
    Distance(usize),
}

pub(crate) struct Plan {
    pub schema: Arc<Schema>,
    pub request: Request,
    pub proto: Proto,
    pub root: Condition,
    pub lookups: Vec<Lookup>,
    pub distances: Vec<Distance>,
    /// For KNN, one of `distances`.
    pub nearest: Option<usize>,
    pub order: Order,
    pub is_descending: bool,
    /// How many hits compete for the page.
    pub kept: usize,
    /// Indexed by field ID.
    pub text_fields: Vec<TextField>,
    /// If set, every match goes through its first stage, and there are no hits.
    pub pipeline: Option<Arc<Pipeline>>,
}

impl Plan {
    pub fn new(schema: Arc<Schema>, request: Request, proto: Proto) -> Result<Plan, Error> {
        let text_fields = text_fields(&schema);
        let mut planner = Planner {
            schema: &schema,
            request: &request,
            text_fields: &text_fields,
            lookups: Vec::new(),
            distances: Vec::new(),
        };
        let root = planner.condition(&request.query.filter);
        let nearest = request.query.nearest.as_ref().map(|nearest| planner.distance(&nearest.target, true));
        let Planner { lookups, distances, .. } = planner;
        let order = match (&request.sort, nearest) {
            (Some(sort), _) => {
                let distance = distances.iter().position(|distance| distance.name.as_ref() == Some(&sort.name));
                let order = distance.map(Order::Distance).or_else(|| schema.field_named(&sort.name).map(Order::Field));
                let name = String::from_utf8_lossy(&sort.name);
                order.ok_or_else(|| Error::new(format!("ERR Property `{name}` not loaded nor in schema")))?
            }
            (None, Some(nearest)) if !request.with_scores => Order::Distance(nearest),
            (None, _) => Order::Score,
        };
        let is_descending = request.sort.as_ref().map_or(order == Order::Score, |sort| sort.is_descending);
        let page_end = if request.limit == 0 { 0 } else { request.offset.saturating_add(request.limit) };
        let kept = request.query.nearest.as_ref().map_or(page_end, |nearest| nearest.count);
        let pipeline = None;
        Ok(Plan {
            schema,
            request,
            proto,
            root,
            lookups,
            distances,
            nearest,
            order,
            is_descending,
            kept,
            text_fields,
            pipeline,
        })
    }

    /// Makes the stores run the first stage of a pipeline, unless KNN has to choose among the documents of all.
    pub fn feeding(self, pipeline: &Arc<Pipeline>) -> Plan {
        Plan { pipeline: self.nearest.is_none().then(|| pipeline.clone()), ..self }
    }

    /// Returns the score and the named distances of a match, as FT.AGGREGATE numbers them.
    pub fn figures(&self, score: f64, distances: &[Option<f64>]) -> SmallVec<[Option<f64>; 2]> {
        let named = self.request.query.distance_names.iter().map(|name| distances[self.distance_named(name)?]);
        [Some(score)].into_iter().chain(named).collect()
    }

    pub fn needs_scores(&self) -> bool {
        let is_by_score = self.order == Order::Score && self.pipeline.is_none();
        self.request.limit > 0 && (self.request.with_scores || is_by_score)
    }

    /// Returns whether scores depend on how many documents have each term, or on their average length.
    pub fn needs_statistics(&self) -> bool {
        self.needs_scores()
            && match self.request.scorer {
                Scorer::DisMax | Scorer::DocScore | Scorer::Hamming => false,
                Scorer::Bm25 => true,
                Scorer::Bm25Std(_) | Scorer::TfIdf | Scorer::TfIdfDocNorm => self.root.scores_terms(),
            }
    }

    /// Returns whether the scores only choose and order the hits of FT.SEARCH, which a single match does not need.
    pub fn hides_scores(&self) -> bool {
        !self.request.with_scores && self.pipeline.is_none() && self.nearest.is_none()
    }

    /// Returns whether it has a prefix, a wildcard or a fuzzy word.
    pub fn has_patterns(&self) -> bool {
        self.lookups.iter().any(Lookup::is_pattern)
    }

    /// Returns whether all stores must report their terms before any can match documents.
    pub fn needs_survey(&self) -> bool {
        self.needs_statistics() || self.has_patterns()
    }

    /// Returns whether rows have anything that must be read from the documents.
    pub fn needs_content(&self) -> bool {
        match &self.request.content {
            Content::Nothing => false,
            Content::Whole => true,
            Content::Fields(fields) => fields.iter().any(|field| self.distance_named(&field.source).is_none()),
            Content::Values(origins) => origins.iter().any(Origin::reads_document),
        }
    }

    /// Returns whether a scan reads stored documents even if it loads no rows.
    pub fn scans_documents(&self) -> bool {
        let sorts_by_text = matches!(self.order, Order::Field(id) if self.schema.fields[id].kind != FieldKind::Numeric);
        sorts_by_text || !self.distances.is_empty() || (self.pipeline.is_some() && self.needs_content())
    }

    pub fn distance_named(&self, name: &[u8]) -> Option<usize> {
        self.distances.iter().position(|distance| distance.name.as_deref() == Some(name))
    }

    /// Returns whether a term of `lookup` matches wherever it occurs.
    pub fn is_unrestricted(&self, lookup: &Lookup) -> bool {
        let is_text = matches!(lookup.class, Class::Word | Class::Stem);
        !is_text || self.text_fields.iter().all(|field| field.bit & !lookup.fields == 0)
    }
}

fn text_fields(schema: &Schema) -> Vec<TextField> {
    let mut count = 0;
    let describe = |kind: &FieldKind| {
        let FieldKind::Text { weight, is_stemmed, .. } = *kind else { return TextField::default() };
        count += 1;
        let stem_frequency = if is_stemmed { frequency(weight * STEM_WEIGHT) } else { 0 };
        TextField { bit: 1 << (count - 1), word_frequency: frequency(weight), stem_frequency }
    };
    schema.fields.iter().map(|field| &field.kind).map(describe).collect()
}

struct Planner<'p> {
    schema: &'p Schema,
    request: &'p Request,
    text_fields: &'p [TextField],
    lookups: Vec<Lookup>,
    distances: Vec<Distance>,
}

impl Planner<'_> {
    fn condition(&mut self, node: &Node) -> Condition {
        let first = self.lookups.len();
        let test = match &node.kind {
            NodeKind::All => Test::All,
            NodeKind::Nothing => Test::Nothing,
            NodeKind::And { children, proximity } => Test::And(self.conditions(children), *proximity),
            NodeKind::Or(children) => Test::Or(self.conditions(children)),
            NodeKind::Not(child) => Test::Not(Box::new(self.condition(child))),
            NodeKind::Optional(child) => Test::Optional(Box::new(self.condition(child))),
            NodeKind::Text { fields, pattern, is_stemmed } => {
                self.look_up(Class::Word, pattern.clone(), *fields, node.weight);
                if let (Pattern::Exact(word), true) = (pattern, is_stemmed) {
                    self.look_up_stem(word, *fields);
                }
                // As in Redis, the weight applies only to the word itself.
                return Condition { test: Test::Terms(first..self.lookups.len()), weight: 1.0 };
            }
            NodeKind::Tags { field, patterns } => {
                // As in Redis, the weight of several tags applies to each, and again to their sum.
                let weight = if patterns.len() > 1 { node.weight } else { 1.0 };
                for pattern in patterns {
                    self.look_up(Class::Tag(*field), pattern.clone(), 0, weight);
                }
                Test::Terms(first..self.lookups.len())
            }
            NodeKind::Missing(field) => {
                self.look_up(Class::Missing(*field), Pattern::Exact(Box::default()), 0, 0.0);
                Test::Terms(first..self.lookups.len())
            }
            NodeKind::Range { field, min, max } => {
                range(*min, *max).map_or(Test::Nothing, |it| Test::Range(*field, it))
            }
            NodeKind::Radius { field, longitude, latitude, meters } => {
                let circle = Circle::new(*longitude, *latitude, *meters);
                let cover = circle.cover();
                Test::Radius(*field, circle, cover)
            }
            NodeKind::Within { target, radius } => Test::Within(self.distance(target, false), *radius),
        };
        Condition { test, weight: node.weight }
    }

    fn conditions(&mut self, nodes: &[Node]) -> Vec<Condition> {
        nodes.iter().map(|node| self.condition(node)).collect()
    }

    fn look_up(&mut self, class: Class, pattern: Pattern, fields: TextFields, weight: f64) {
        self.lookups.push(Lookup { class, pattern, fields, weight });
    }

    /// Adds the words that have the stem of `word`, and the word that is that stem.
    fn look_up_stem(&mut self, word: &[u8], fields: TextFields) {
        let stemmed = self.text_fields.iter().filter(|field| field.stem_frequency > 0);
        let fields =
            if fields == TextFields::MAX { fields } else { stemmed.fold(0, |all, field| all | field.bit) & fields };
        if fields == 0 || word.is_empty() {
            return;
        }
        let stem = self.request.language.stem(word);
        self.look_up(Class::Stem, Pattern::Exact(stem.clone().unwrap_or_else(|| word.into())), fields, 1.0);
        if let Some(stem) = stem {
            self.look_up(Class::Word, Pattern::Exact(stem), fields, 1.0);
        }
    }

    fn distance(&mut self, target: &Target, may_approximate: bool) -> usize {
        let FieldKind::Vector { space, ref algorithm } = self.schema.fields[target.field].kind else {
            unreachable!("the parser checks the field's type")
        };
        let (mut probe, term) = (Probe::new(space, &target.vector), Class::Vector(target.field).name(b""));
        if let (Algorithm::Hnsw { ef_runtime, .. }, true) = (algorithm, may_approximate) {
            probe = probe.approximate(target.effort.unwrap_or(*ef_runtime));
        }
        self.distances.push(Distance {
            field: target.field,
            dimensions: space.dimensions,
            probe,
            name: target.distance_name.clone(),
            term,
        });
        self.distances.len() - 1
    }
}

/// Returns `None` if the range is empty.
fn range(min: Bound<f64>, max: Bound<f64>) -> Option<RangeInclusive<u64>> {
    let inclusive = |bound, inward: i64, unbounded: u64| match bound {
        Bound::Included(number) => ordered(number),
        Bound::Excluded(number) => ordered(number).saturating_add_signed(inward),
        Bound::Unbounded => unbounded,
    };
    Some(inclusive(min, 1, 0)..=inclusive(max, -1, u64::MAX)).filter(|range| !range.is_empty())
}
