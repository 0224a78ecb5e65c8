//! Evaluates JSON paths. A work budget limits the cost of each client command.

use super::Node;
use super::path::{Filter, Operator, Step, Term};
use super::pattern::Pattern;
use smallvec::SmallVec;
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// A command's work budget is this many units, plus `WORK_PER_BYTE` for each byte of the document. Visiting a value costs one
/// unit.
const BASE_WORK: usize = 20_000_000;
const WORK_PER_BYTE: usize = 16;
/// A command may hold this many matches, plus one for each byte of the document.
const BASE_MATCHES: usize = 1_000_000;
/// Scanning this many bytes of text costs one unit of work.
const BYTES_PER_UNIT: usize = 16;
/// The maximum recursion depth, which bounds stack usage. Evaluation recurses at most twice as deep as the document is nested,
/// unless the path has nested filters that restart at the root.
const MAX_RECURSION: usize = 512;

/// The server whose semantics apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// For all client commands.
    Redis,
    /// For writes that are replicated from Valkey.
    Valkey,
}

/// The location of a value in a document: the index of the member to enter at each nesting level, starting at the root.
pub type Address = SmallVec<[u32; 6]>;

/// Evaluating a path exceeded the limit on work, matches or recursion depth.
#[derive(Debug, thiserror::Error)]
#[error("the JSON path is too expensive; use fewer recursive descents, filters or regular expressions")]
pub struct TooExpensive;

impl From<TooExpensive> for coreslot_resp::Error {
    fn from(error: TooExpensive) -> Self {
        Self::new(format!("ERR {error}"))
    }
}

type Budgeted<T = ()> = Result<T, TooExpensive>;
type Visit<'v, 'd> = &'v mut dyn FnMut(&Address, Node<'d>);

/// Evaluates paths on one document.
pub struct Selector<'d> {
    root: Node<'d>,
    dialect: Dialect,
    budget: usize,
    matches_left: usize,
    recursion: usize,
    address: Address,
    /// A cache of compiled regular expressions, keyed by their source text. `None` marks a pattern that failed to compile.
    patterns: BTreeMap<Vec<u8>, Option<Box<Pattern>>>,
}

impl<'d> Selector<'d> {
    /// Creates a selector for a client's command.
    #[inline]
    pub fn new(root: Node<'d>) -> Selector<'d> {
        Selector {
            budget: BASE_WORK + WORK_PER_BYTE * root.size(),
            matches_left: BASE_MATCHES + root.size(),
            ..Selector::unlimited(root, Dialect::Redis)
        }
    }

    /// Creates a selector without limits on work or matches, for a write that a primary has already accepted.
    #[inline]
    pub fn unlimited(root: Node<'d>, dialect: Dialect) -> Selector<'d> {
        Selector {
            root,
            dialect,
            budget: usize::MAX,
            matches_left: usize::MAX,
            recursion: 0,
            address: Address::new(),
            patterns: BTreeMap::new(),
        }
    }

    /// Returns the matching values.
    #[inline]
    pub fn values(&mut self, steps: &[Step<'_>]) -> Budgeted<SmallVec<[Node<'d>; 2]>> {
        self.values_from(self.root, steps)
    }

    /// Passes each matching value and its address to `visit`, in the order of [`Selector::values`].
    #[doc(hidden)]
    #[inline]
    pub fn visit(&mut self, steps: &[Step<'_>], mut visit: impl FnMut(&[u32], Node<'d>)) -> Budgeted {
        self.walk(self.root, steps, &mut |address, value| visit(address, value))
    }

    /// Returns the addresses of the matching values.
    #[inline]
    pub fn addresses(&mut self, steps: &[Step<'_>]) -> Budgeted<SmallVec<[Address; 1]>> {
        let mut addresses = SmallVec::<[Address; 1]>::new();
        self.walk(self.root, steps, &mut |address, _| addresses.push(Address::from_slice(address)))?;
        if self.dialect == Dialect::Valkey {
            addresses.sort_unstable();
            addresses.dedup();
        }
        Ok(addresses)
    }

    #[inline]
    fn values_from(&mut self, node: Node<'d>, steps: &[Step<'_>]) -> Budgeted<SmallVec<[Node<'d>; 2]>> {
        let mut values = SmallVec::new();
        self.walk(node, steps, &mut |_, value| values.push(value))?;
        Ok(values)
    }

    /// Subtracts `work` from the budget.
    #[inline]
    #[doc(hidden)]
    pub fn charge(&mut self, work: usize) -> Budgeted {
        self.budget = self.budget.checked_sub(work).ok_or(TooExpensive)?;
        Ok(())
    }

    fn walk(&mut self, node: Node<'d>, steps: &[Step<'_>], visit: Visit<'_, 'd>) -> Budgeted {
        if let Some((step, rest)) = steps.split_first() {
            return self.step(node, step, rest, visit);
        }
        self.matches_left = self.matches_left.checked_sub(1).ok_or(TooExpensive)?;
        visit(&self.address, node);
        // Charge for the length of each match too, because the command will read or rewrite its text.
        self.charge(
            1 + self.address.len() / 4 + if let Node::Text(text) = node { text.len() / BYTES_PER_UNIT } else { 0 },
        )
    }

    /// Runs `work` with the child's `index` temporarily appended to the current address.
    #[inline(always)]
    fn in_child(&mut self, index: usize, work: impl FnOnce(&mut Self) -> Budgeted) -> Budgeted {
        self.address.push(index as u32);
        work(self)?;
        self.address.pop();
        Ok(())
    }

    fn step(&mut self, node: Node<'d>, step: &Step<'_>, rest: &[Step<'_>], visit: Visit<'_, 'd>) -> Budgeted {
        let scanned = if matches!(node, Node::Text(_)) && node.is_container() { node.size() } else { 0 };
        self.recursion += 1;
        if self.recursion > MAX_RECURSION {
            return Err(TooExpensive);
        }
        self.charge(1 + scanned / BYTES_PER_UNIT)?;
        let from_start = |index: i64| if index < 0 { index + node.count() as i64 } else { index };
        let mut descend = |it: &mut Self, index, child| it.in_child(index, |it| it.walk(child, rest, visit));
        match step {
            Step::Name(name) => {
                self.charge(name.len() / BYTES_PER_UNIT)?;
                node.find(name).map_or(Ok(()), |(index, child)| descend(self, index, child))?;
            }
            Step::Index(_) | Step::Slice(..) if !node.is_array() => {}
            Step::Index(index) => {
                // Redis treats an index before the start as 0.
                let index = from_start(*index).max(if self.dialect == Dialect::Redis { 0 } else { i64::MIN }) as usize;
                node.member(index).map_or(Ok(()), |member| descend(self, index, member.value))?;
            }
            Step::Slice(start, end, stride) => {
                let range = from_start(*start).max(0) as usize..from_start(*end).max(0) as usize;
                for (number, member) in node.range(range.clone()).enumerate() {
                    if number % stride == 0 {
                        descend(self, range.start + number, member.value)?
                    } else {
                        self.charge(1)?
                    }
                }
            }
            Step::All => {
                node.members().enumerate().try_for_each(|(index, member)| descend(self, index, member.value))?
            }
            // If the value is not an array, Valkey applies the filter to the value itself instead of to its members.
            Step::Filter(filter) if self.dialect == Dialect::Valkey && !node.is_array() => {
                if self.test_non_array(node, filter)? {
                    self.walk(node, rest, visit)?;
                }
            }
            Step::Filter(filter) => {
                for (index, member) in node.members().enumerate() {
                    if self.test(member.value, filter)? {
                        descend(self, index, member.value)?;
                    }
                }
            }
            Step::Union(steps) => steps.iter().try_for_each(|step| self.step(node, step, rest, visit))?,
            // Valkey does not visit scalars, which a filter could otherwise match.
            Step::Descendants if self.dialect == Dialect::Valkey && !node.is_container() => {}
            Step::Descendants => {
                self.walk(node, rest, visit)?;
                for (index, member) in node.members().enumerate() {
                    self.in_child(index, |it| it.step(member.value, step, rest, visit))?;
                }
            }
        }
        self.recursion -= 1;
        Ok(())
    }

    /// Tests a value that is not an array, as Valkey does. An operand that looks into a member, such as `@.a[0]`, never matches.
    fn test_non_array(&mut self, node: Node<'d>, filter: &Filter<'_>) -> Budgeted<bool> {
        let is_nested = |term: &Term<'_>| matches!(term, Term::Relative(steps) if steps.len() > 1);
        match filter {
            Filter::Any(filters) => {
                filters.iter().try_fold(false, |holds, it| Ok(holds || self.test_non_array(node, it)?))
            }
            Filter::All(filters) => {
                filters.iter().try_fold(true, |holds, it| Ok(holds && self.test_non_array(node, it)?))
            }
            Filter::Exists(term) | Filter::Compare(term, ..) | Filter::Compare(.., term) if is_nested(term) => {
                Ok(false)
            }
            _ => self.test(node, filter),
        }
    }

    fn test(&mut self, node: Node<'d>, filter: &Filter<'_>) -> Budgeted<bool> {
        self.charge(1)?;
        match filter {
            Filter::Any(filters) => filters.iter().try_fold(false, |holds, it| Ok(holds || self.test(node, it)?)),
            Filter::All(filters) => filters.iter().try_fold(true, |holds, it| Ok(holds && self.test(node, it)?)),
            Filter::Exists(term) => Ok(!self.term(node, term)?.is_empty()),
            Filter::Compare(left, operator, right) => {
                // In Redis, `!=` holds if no left value equals any right value, even if one operand yields no values.
                let is_negated = *operator == Operator::NotEqual && self.dialect == Dialect::Redis;
                let (left, right) = (self.term(node, left)?, self.term(node, right)?);
                for (left, right) in left.iter().flat_map(|left| right.iter().map(move |right| (*left, *right))) {
                    if self.compare(left, if is_negated { Operator::Equal } else { *operator }, right)? {
                        return Ok(!is_negated);
                    }
                }
                Ok(is_negated)
            }
        }
    }

    fn term<'t>(&mut self, node: Node<'d>, term: &'t Term<'_>) -> Budgeted<SmallVec<[Node<'t>; 2]>>
    where
        'd: 't,
    {
        let values = match term {
            Term::Literal(text) => return Ok(SmallVec::from_slice(&[Node::Text(text)])),
            // In Valkey, a nested filter applies only to an array.
            Term::Relative(steps)
                if self.dialect == Dialect::Valkey
                    && let [Step::Name(name), Step::Filter(_)] = &steps[..]
                    && node.find(name).is_some_and(|(_, member)| !member.is_array()) =>
            {
                SmallVec::new()
            }
            Term::Relative(steps) => self.values_from(node, steps)?,
            Term::Absolute(steps) => self.values_from(self.root, steps)?,
        };
        // The values of a term are dropped after its comparison, so refund them to the match limit.
        self.matches_left += values.len();
        Ok(SmallVec::from_slice(&values))
    }

    fn compare(&mut self, left: Node<'_>, operator: Operator, right: Node<'_>) -> Budgeted<bool> {
        let is_same_type = left.first_byte() == right.first_byte() && !matches!(left, Node::Number(_));
        self.charge(1 + if is_same_type { (left.size() + right.size()) / BYTES_PER_UNIT } else { 0 })?;
        let holds = match operator {
            Operator::Matches
                if is_same_type && let Some((text, pattern)) = left.as_string().zip(right.as_string()) =>
            {
                return self.search(&text, &pattern);
            }
            Operator::Matches => return Ok(false),
            Operator::Equal if left.is_container() => return Ok(left.equals(right)),
            Operator::Equal => Ordering::is_eq,
            // In Valkey, null is equal to itself, but has no order.
            _ if self.dialect == Dialect::Valkey && left.first_byte() == b'n' => return Ok(false),
            Operator::NotEqual => Ordering::is_ne,
            Operator::LessOrEqual => Ordering::is_le,
            Operator::GreaterOrEqual => Ordering::is_ge,
            Operator::Less => Ordering::is_lt,
            Operator::Greater => Ordering::is_gt,
        };
        Ok(left.compare(right).is_some_and(holds))
    }

    /// Returns whether a regular expression matches anywhere in `text`. An invalid expression matches nothing.
    fn search(&mut self, text: &[u8], pattern: &[u8]) -> Budgeted<bool> {
        if !self.patterns.contains_key(pattern) {
            // Charge extra for each `\` and `[`, because a few bytes of a pattern can expand to a large Unicode class.
            self.charge(64 * pattern.len() + 4096 * pattern.iter().filter(|byte| b"\\[".contains(byte)).count())?;
            let (compiled, work) = Pattern::compile(&String::from_utf8_lossy(pattern));
            self.charge(work)?;
            self.patterns.insert(pattern.to_vec(), compiled);
        }
        let Some(Some(pattern)) = self.patterns.get_mut(pattern) else { return Ok(false) };
        pattern.search(text, &mut self.budget).ok_or(TooExpensive)
    }
}
