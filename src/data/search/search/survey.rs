//! The first phase of a search: each store reports the terms that the query selects, and how many documents have each. With the
//! sums, scores and limits do not depend on how the documents are divided among stores.
//!
//! **Invariant:** a scan's vocabulary has every term of its store that the query selects. A term can be created at any time, so each
//! step first looks at the [new ones](NewTerms). The model tests give documents new words between all steps.

use super::pattern;
use super::plan::Plan;
use crate::budget::{Budget, LOOKUP, VISIT};
use crate::index::tables::Tables;
use crate::index::terms::{Class, Name, Terms};
use crate::limits::MAX_EXPANSIONS;
use crate::query::Pattern;
use crate::request::Scorer;
use crate::wire::{Reader, Write, corrupt};
use coreslot_resp::Error;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};

/// The work of creating a term.
const TERM_CREATION: usize = 3 * LOOKUP;

/// Where a store's survey continues.
#[derive(Clone, Default)]
pub(crate) struct Cursor {
    lookup: usize,
    after: Option<Name>,
}

#[derive(Clone, Default)]
pub(crate) struct Survey {
    /// The number of documents with each term, by lookup and name.
    terms: BTreeMap<(usize, Name), u64>,
    /// How many of them a pattern selected.
    expansions: usize,
    docs: u64,
    total_length: u64,
}

/// The terms that a query's patterns select among those that a store has created since its survey began.
#[derive(Clone)]
pub(crate) struct NewTerms {
    /// How many of all the terms that it has ever created need no further look.
    seen: u64,
    /// Those that exist, and are not in the vocabulary yet.
    found: BTreeSet<(usize, Name)>,
}

impl NewTerms {
    pub fn starting_now(terms: &Terms) -> NewTerms {
        NewTerms { seen: terms.created(), found: BTreeSet::new() }
    }

    /// Looks at the terms that are new since the last call. Returns whether it got through them, or `None` if they are too many.
    ///
    /// A search must keep up with any writer, so each term adds as much to the budget as creating it has cost.
    pub fn update(&mut self, plan: &Plan, terms: &Terms, budget: &mut Budget) -> Option<bool> {
        budget.spend(self.found.len() * VISIT);
        self.found.retain(|(_, name)| terms.find(name).is_some());
        for name in terms.created_after(self.seen)? {
            let mut work = plan.lookups.len();
            for (number, lookup) in plan.lookups.iter().enumerate().filter(|(_, lookup)| lookup.is_pattern()) {
                let text = name.strip_prefix(&lookup.class.name(b"")[..]);
                if text.is_some_and(|text| pattern::matches(&lookup.pattern, text, &mut work)) {
                    self.found.insert((number, Name::from_slice(name)));
                }
            }
            self.seen += 1;
            if self.found.len() > MAX_EXPANSIONS {
                return None;
            }
            budget.spend(work.saturating_sub(TERM_CREATION));
            if work > TERM_CREATION && budget.is_spent() {
                break;
            }
        }
        Some(self.seen == terms.created())
    }

    /// Moves them into a vocabulary, which loses the terms that the store no longer has. Returns `None` if there are none.
    pub fn extend(&mut self, vocabulary: &Vocabulary, plan: &Plan, terms: &Terms) -> Option<Vocabulary> {
        self.found.first()?;
        let is_kept = |term: &&Term| !plan.lookups[term.lookup].is_pattern() || terms.find(&term.name).is_some();
        let mut all = Vec::from_iter(vocabulary.terms.iter().filter(is_kept).cloned());
        let rarity = vocabulary.new_rarity;
        all.extend(std::mem::take(&mut self.found).into_iter().map(|(lookup, name)| Term { lookup, name, rarity }));
        // The sort is stable, so a known term keeps its rarity.
        all.sort_by(|a, b| (a.lookup, &a.name).cmp(&(b.lookup, &b.name)));
        all.dedup_by(|a, b| (a.lookup, &a.name) == (b.lookup, &b.name));
        Some(Vocabulary::new(plan, all, vocabulary.average_length, rarity))
    }
}

impl Survey {
    /// Surveys a part of a store. Also returns the cursor of the rest.
    pub fn step(plan: &Plan, tables: &Tables, mut cursor: Cursor, budget: &mut Budget) -> (Survey, Option<Cursor>) {
        let mut survey = Survey::default();
        while let Some(lookup) = plan.lookups.get(cursor.lookup) {
            let prefix = lookup.class.name(pattern::prefix(&lookup.pattern));
            let start = cursor.after.as_deref().map_or(Bound::Included(&*prefix), Bound::Excluded);
            let most = if matches!(lookup.pattern, Pattern::Exact(_)) { 1 } else { usize::MAX };
            for (name, id) in
                tables.terms.starting_at(start).take(most).take_while(|(name, _)| name.starts_with(&prefix))
            {
                let mut work = 0;
                if pattern::matches(&lookup.pattern, &name[Class::SIZE..], &mut work) {
                    survey.terms.insert((cursor.lookup, Name::from_slice(name)), tables.terms.docs(id).len() as u64);
                    work += LOOKUP;
                }
                budget.spend(work);
                if budget.is_spent() && most > 1 {
                    return (survey, Some(Cursor { after: Some(Name::from_slice(name)), ..cursor }));
                }
            }
            cursor = Cursor { lookup: cursor.lookup + 1, after: None };
            budget.spend(LOOKUP);
            if budget.is_spent() {
                return (survey, Some(cursor));
            }
        }
        (survey.docs, survey.total_length) = (tables.docs.count(), tables.docs.total_length());
        (survey, None)
    }

    /// Returns an upper bound on the matches of the documents that it covers.
    pub fn most_matches(&self, plan: &Plan) -> u64 {
        plan.root.most_matches(&|lookups| {
            let terms = self.terms.range((lookups.start, Name::new())..(lookups.end, Name::new()));
            terms.map(|(_, docs)| docs).sum()
        })
    }

    pub fn merge(&mut self, plan: &Plan, other: Survey) -> Result<(), Error> {
        self.docs = self.docs.saturating_add(other.docs);
        self.total_length = self.total_length.saturating_add(other.total_length);
        for ((lookup, name), docs) in other.terms {
            let is_expansion = plan.lookups[lookup].is_pattern();
            let new = || {
                self.expansions += usize::from(is_expansion);
                0
            };
            let sum = self.terms.entry((lookup, name)).or_insert_with(new);
            *sum = sum.saturating_add(docs);
        }
        if self.expansions > MAX_EXPANSIONS {
            return Err(Error::new(format!(
                "ERR the query's prefixes, wildcards and fuzzy words match more than {MAX_EXPANSIONS} terms; make them longer"
            )));
        }
        Ok(())
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_integer(self.docs);
        out.put_integer(self.total_length);
        out.put_count(self.terms.len());
        for ((lookup, name), docs) in &self.terms {
            out.put_count(*lookup);
            out.put_bytes(name);
            out.put_integer(*docs);
        }
    }

    pub fn decode(plan: &Plan, reader: &mut Reader<'_>) -> Result<Survey, Error> {
        let (docs, total_length) = (reader.integer()?, reader.integer()?);
        let terms = reader.list(plan.lookups.len() + MAX_EXPANSIONS, |reader| {
            let lookup = reader.count(plan.lookups.len().checked_sub(1).ok_or_else(corrupt)?)?;
            Ok(((lookup, Name::from_slice(reader.bytes()?)), reader.integer()?))
        })?;
        Ok(Survey { terms, expansions: 0, docs, total_length })
    }

    /// Replaces this node's figures with those of the cluster, if there are any. The terms stay its own, because a document may
    /// have arrived since the cluster's survey.
    pub fn adopt(&mut self, cluster: &Survey) {
        if cluster.docs > 0 {
            (self.docs, self.total_length) = (cluster.docs, cluster.total_length);
            for (term, docs) in &mut self.terms {
                *docs = cluster.terms.get(term).copied().unwrap_or(*docs);
            }
        }
    }

    pub fn finish(mut self, plan: &Plan) -> Vocabulary {
        // A document may get such a term before the scan.
        for (number, lookup) in plan.lookups.iter().enumerate() {
            if let Pattern::Exact(word) = &lookup.pattern {
                self.terms.entry((number, lookup.class.name(word))).or_insert(0);
            }
        }
        let all = self.docs as f64;
        let rarity = |docs: f64| match plan.request.scorer {
            Scorer::Bm25Std(_) => (1.0 + (all.max(docs) - docs + 0.5) / (docs + 0.5)).ln(),
            _ => (1.0 + (all + 1.0) / docs.max(1.0)).log2().floor(),
        };
        let terms =
            self.terms.into_iter().map(|((lookup, name), docs)| Term { lookup, name, rarity: rarity(docs as f64) });
        Vocabulary::new(plan, terms.collect(), self.total_length as f64 / all.max(1.0), rarity(1.0))
    }
}

/// A term of a query.
#[derive(Clone)]
pub(crate) struct Term {
    pub lookup: usize,
    pub name: Name,
    /// The inverse document frequency.
    pub rarity: f64,
}

/// The terms of a query, with its patterns expanded.
pub(crate) struct Vocabulary {
    /// In the order of their lookups.
    pub terms: Vec<Term>,
    /// The first term of each lookup, and then the number of terms.
    starts: Vec<usize>,
    pub average_length: f64,
    /// The rarity of a term that was created after the survey.
    new_rarity: f64,
}

impl Vocabulary {
    fn new(plan: &Plan, terms: Vec<Term>, average_length: f64, new_rarity: f64) -> Vocabulary {
        let starts =
            (0..=plan.lookups.len()).map(|lookup| terms.partition_point(|term| term.lookup < lookup)).collect();
        Vocabulary { terms, starts, average_length, new_rarity }
    }

    /// Returns the vocabulary of a plan that needs no survey.
    pub fn literal(plan: &Plan) -> Vocabulary {
        let names = plan.lookups.iter().map(|lookup| lookup.class.name(pattern::prefix(&lookup.pattern)));
        let terms = names.enumerate().map(|(lookup, name)| Term { lookup, name, rarity: 1.0 });
        Vocabulary::new(plan, terms.collect(), 0.0, 1.0)
    }

    /// Returns the positions of the terms of some lookups.
    pub fn terms_of(&self, lookups: &Range<usize>) -> Range<usize> {
        self.starts[lookups.start]..self.starts[lookups.end]
    }
}
