//! The history of the *ledger* workload, in which clients append to shared keys and read them, and the checker of that history. A
//! history covers one simulation *round*: a few seconds of client traffic, faults and operator commands.
//!
//! Ledger keys only grow, and each append adds a unique ID. A key's final value therefore lists its writes in order, and every
//! read shows how many of those writes it saw. That gives the dependencies between transactions directly, as in Jepsen's Elle.
//! The history is serializable if the dependency graph has no cycle.

use super::loss::Protection;
use crate::kernel::Pid;
use std::collections::{BTreeMap, BTreeSet};

pub type Id = u32;

/// Identifies a ledger key within a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub tag: usize,
    pub index: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// The append was acknowledged. The last field is the key's new length according to the reply, as a number of IDs.
    Appended(Key, Id, usize),
    /// The outcome of the append is unknown: there was no reply, or the reply was `UNCONFIRMED`.
    MayHaveAppended(Key, Id),
    /// The append was rejected without being executed.
    Rejected(Key, Id),
    Read(Key, Vec<Id>),
}

/// One atomic unit: a command, a script or a `MULTI` block.
#[derive(Clone, Debug)]
pub struct Transaction {
    pub ops: Vec<Op>,
    /// The ID of the client session. Transactions of one session must take effect in the order in which they are recorded.
    pub session: u64,
    /// The server process that executed it, if known. Transactions on one process must respect real-time order.
    pub server: Option<Pid>,
    /// Whether a replica may have executed it.
    pub may_be_stale: bool,
    pub invoked: u64,
    pub completed: Option<u64>,
    pub protection: Protection,
}

/// The guarantees that apply in this round.
pub struct Guarantees<'a> {
    /// Returns whether a write may be lost, given its hash tag, the time of its acknowledgement and its promised durability.
    pub may_lose: &'a dyn Fn(usize, u64, Protection) -> bool,
    /// Whether primaries never return stale data.
    pub has_fresh_reads: bool,
    /// Whether each hash tag has an independent history, so that data loss truncates each one separately.
    pub is_sharded: bool,
}

#[derive(Default)]
pub struct History {
    transactions: Vec<Transaction>,
    last_id: Id,
}

/// The final value of each key.
pub type Values = BTreeMap<Key, Vec<Id>>;

impl Op {
    fn key(&self) -> Key {
        let (Op::Appended(key, ..) | Op::MayHaveAppended(key, _) | Op::Rejected(key, _) | Op::Read(key, _)) = self;
        *key
    }

    fn append(&self) -> Option<(Key, Id)> {
        if let Op::Appended(key, id, _) | Op::MayHaveAppended(key, id) = self { Some((*key, *id)) } else { None }
    }
}

impl History {
    pub fn new_id(&mut self) -> Id {
        self.last_id += 1;
        self.last_id
    }

    pub fn record(&mut self, transaction: Transaction) {
        self.transactions.push(transaction);
    }

    /// Adds what WAIT or WAITAOF has promised to the earlier writes of a session.
    pub fn protect(&mut self, session: u64, on_disk: bool, on_all_replicas: bool) {
        for transaction in self.transactions.iter_mut().filter(|it| it.session == session) {
            transaction.protection.on_disk |= on_disk;
            transaction.protection.on_all_replicas |= on_all_replicas;
        }
    }

    /// Checks the history against the keys' final `values`. Returns the first violation as an error.
    pub fn check(&self, values: &Values, guarantees: &Guarantees<'_>) -> Result<(), String> {
        let appends =
            |index: usize| self.transactions[index].ops.iter().filter_map(Op::append).map(move |it| (it, index));
        let writers: BTreeMap<(Key, Id), usize> = (0..self.transactions.len()).flat_map(appends).collect();
        let mut positions = BTreeMap::new();
        for (key, (position, id)) in
            values.iter().flat_map(|(key, ids)| ids.iter().enumerate().map(move |it| (*key, it)))
        {
            if !writers.contains_key(&(key, *id)) {
                return Err(format!("{key:?} has {id}, whose append was rejected or never sent"));
            }
            if positions.insert((key, *id), position).is_some() {
                return Err(format!("{key:?} has {id} twice"));
            }
        }
        let checker = Checker { transactions: &self.transactions, values, guarantees, writers, positions };
        let mut survivors = Vec::new();
        for (index, transaction) in self.transactions.iter().enumerate() {
            let survives = checker.check_one(transaction).map_err(|error| format!("{error}: {transaction:?}"))?;
            survivors.extend(survives.then_some(index));
        }
        checker.check_prefixes()?;
        checker.check_order(&survivors)
    }
}

struct Checker<'a> {
    transactions: &'a [Transaction],
    values: &'a Values,
    guarantees: &'a Guarantees<'a>,
    writers: BTreeMap<(Key, Id), usize>,
    /// The index of each surviving append in its key's final value.
    positions: BTreeMap<(Key, Id), usize>,
}

impl Checker<'_> {
    fn survives(&self, op: &Op) -> bool {
        op.append().is_some_and(|append| self.positions.contains_key(&append))
    }

    /// Checks atomicity, durability and the replies. Returns whether the transaction must be included in the ordering check: it
    /// read or wrote something, and nothing that it read or wrote was lost.
    fn check_one(&self, transaction: &Transaction) -> Result<bool, String> {
        let appends: Vec<&Op> = transaction.ops.iter().filter(|op| op.append().is_some()).collect();
        let survivors = appends.iter().filter(|op| self.survives(op)).count();
        if survivors != 0 && survivors != appends.len() {
            return Err("only a part of a transaction survived".into());
        }
        let mut saw_lost_write = false;
        for op in &transaction.ops {
            match op {
                Op::Appended(key, id, length) => match self.positions.get(&(*key, *id)) {
                    Some(position) if position + 1 != *length => {
                        return Err(format!("{id} is now at index {position}"));
                    }
                    None if !(self.guarantees.may_lose)(
                        key.tag,
                        transaction.completed.unwrap_or(0),
                        transaction.protection,
                    ) =>
                    {
                        return Err(format!("the acknowledged append of {id} was lost"));
                    }
                    _ => {}
                },
                Op::Read(key, ids) => saw_lost_write |= self.check_read(*key, ids, transaction)?,
                Op::MayHaveAppended(..) | Op::Rejected(..) => {}
            }
        }
        if saw_lost_write && survivors > 0 {
            return Err("a transaction survived, but a write that it read did not".into());
        }
        let has_effect = transaction.ops.iter().any(|op| matches!(op, Op::Read(..))) || survivors > 0;
        Ok(has_effect && survivors == appends.len() && !saw_lost_write)
    }

    /// Checks a read against the key's final value. Returns whether the read saw writes that were lost later.
    fn check_read(&self, key: Key, ids: &[Id], reader: &Transaction) -> Result<bool, String> {
        let common = ids.iter().zip(&self.values[&key]).take_while(|(one, other)| one == other).count();
        for id in &ids[common..] {
            let writer =
                self.writers.get(&(key, *id)).ok_or(format!("read {id}, whose append was rejected or never sent"))?;
            if self.positions.contains_key(&(key, *id)) {
                return Err(format!("read {id} at another index than its final one in {:?}", self.values[&key]));
            }
            // The read saw a write that was lost later. A fault may lose only the writes after some point in time, so ask
            // `may_lose` about the later of two times: the write's reply and the read's start. An unacknowledged write counts as
            // more recent than any such point.
            let time = self.transactions[*writer].completed.unwrap_or(u64::MAX).max(reader.invoked);
            let is_confirmed = self.guarantees.has_fresh_reads && !reader.may_be_stale && reader.protection.on_replica;
            let protection = Protection { on_replica: is_confirmed, ..Protection::default() };
            if !(self.guarantees.may_lose)(key.tag, time, protection) {
                return Err(format!("read {id}, which was lost later"));
            }
        }
        Ok(common < ids.len())
    }

    /// Checks that once a session's acknowledged write is lost, none of the session's later writes survives. Proxied sessions are
    /// exempt, because they can continue after a node has lost data.
    fn check_prefixes(&self) -> Result<(), String> {
        let mut lost = BTreeMap::new();
        for transaction in self.transactions.iter().filter(|it| it.server.is_some()) {
            for op in &transaction.ops {
                let scope = (transaction.session, if self.guarantees.is_sharded { op.key().tag } else { 0 });
                if let Some(earlier) = lost.get(&scope).filter(|_| self.survives(op)) {
                    return Err(format!("{op:?} survived, but the same client's earlier {earlier:?} did not"));
                }
                if matches!(op, Op::Appended(..)) && !self.survives(op) {
                    lost.insert(scope, op);
                }
            }
        }
        Ok(())
    }

    fn check_order(&self, survivors: &[usize]) -> Result<(), String> {
        let mut graph = Graph::new(self.transactions.len());
        let mut last_of_session = BTreeMap::new();
        for &index in survivors {
            let transaction = &self.transactions[index];
            let mut lengths = BTreeMap::new();
            for op in &transaction.ops {
                let (key, ids) = (op.key(), &self.values[&op.key()]);
                let (before, after) = match op {
                    Op::Read(_, seen) => (seen.len(), seen.len()),
                    Op::Rejected(..) => continue,
                    _ => op.append().map(|it| (self.positions[&it], self.positions[&it] + 1)).expect("an append"),
                };
                if lengths.insert(key, after).is_some_and(|expected| expected != before) {
                    return Err(format!("{key:?} changed during {transaction:?}"));
                }
                let writer = |position: usize| ids.get(position).map(|id| self.writers[&(key, *id)]);
                graph.add(before.checked_sub(1).and_then(writer), Some(index), "was seen by");
                graph.add(Some(index), writer(after), "did not see");
            }
            graph.add(last_of_session.insert(transaction.session, index), Some(index), "was sent before");
        }
        let servers: BTreeSet<_> = survivors.iter().filter_map(|index| self.transactions[*index].server).collect();
        for server in servers {
            self.add_real_time(&mut graph, survivors, |it| it.server == Some(server));
        }
        if self.guarantees.has_fresh_reads {
            self.add_real_time(&mut graph, survivors, |it| !it.may_be_stale);
        }
        let Some(cycle) = graph.find_cycle() else { return Ok(()) };
        let line =
            |(index, reason): (usize, &str)| Some(format!("\n  {:?}\n    {reason}", self.transactions.get(index)?));
        Err(format!(
            "the history is not serializable:{} the first",
            cycle.into_iter().filter_map(line).collect::<String>()
        ))
    }

    /// Adds real-time edges: each selected transaction precedes the selected transactions that were invoked after its reply. The
    /// edges pass through a chain of auxiliary vertices, one per completion.
    fn add_real_time(&self, graph: &mut Graph, survivors: &[usize], applies: impl Fn(&Transaction) -> bool) {
        let mut events = Vec::new();
        for (index, transaction) in
            survivors.iter().map(|it| (*it, &self.transactions[*it])).filter(|(_, it)| applies(it))
        {
            events.push((transaction.invoked, false, index));
            events.extend(transaction.completed.map(|time| (time, true, index)));
        }
        events.sort_unstable();
        let mut last = None;
        for (_, is_completion, index) in events {
            if is_completion {
                let point = graph.add_vertex();
                graph.add(last.replace(point), Some(point), "");
                graph.add(Some(index), Some(point), "completed before");
            } else {
                graph.add(last, Some(index), "");
            }
        }
    }
}

/// An adjacency list in which each edge is labelled with the reason for the dependency.
struct Graph(Vec<Vec<(usize, &'static str)>>);

impl Graph {
    fn new(vertices: usize) -> Graph {
        Graph(vec![Vec::new(); vertices])
    }

    fn add_vertex(&mut self) -> usize {
        self.0.push(Vec::new());
        self.0.len() - 1
    }

    fn add(&mut self, from: Option<usize>, to: Option<usize>, reason: &'static str) {
        if let Some((from, to)) = from.zip(to).filter(|(from, to)| from != to) {
            self.0[from].push((to, reason));
        }
    }

    /// Returns a short cycle, if there is one. Each element is a vertex and the label of its edge to the next vertex.
    fn find_cycle(&self) -> Option<Vec<(usize, &'static str)>> {
        /// The maximum number of cycles from which the shortest is chosen. The limit counts the cycles found, not the start
        /// vertices tried, because a start vertex may yield no cycle: it can be reachable from a cycle without being part of one.
        const MAX_CYCLES: usize = 500;
        let mut predecessors = vec![0; self.0.len()];
        self.0.iter().flatten().for_each(|(to, _)| predecessors[*to] += 1);
        let mut free: Vec<usize> = (0..self.0.len()).filter(|vertex| predecessors[*vertex] == 0).collect();
        while let Some(vertex) = free.pop() {
            for (to, _) in &self.0[vertex] {
                predecessors[*to] -= 1;
                free.extend((predecessors[*to] == 0).then_some(*to));
            }
        }
        let candidates = (0..self.0.len()).filter(|vertex| predecessors[*vertex] > 0);
        let cycles = candidates.filter_map(|start| self.shortest_cycle(start)).take(MAX_CYCLES);
        cycles.min_by_key(|cycle| cycle.iter().filter(|(_, reason)| !reason.is_empty()).count())
    }

    fn shortest_cycle(&self, start: usize) -> Option<Vec<(usize, &'static str)>> {
        let (mut came_from, mut queue) = (vec![None; self.0.len()], std::collections::VecDeque::from([start]));
        while came_from[start].is_none() {
            let vertex = queue.pop_front()?;
            for (to, reason) in &self.0[vertex] {
                if came_from[*to].is_none() {
                    came_from[*to] = Some((vertex, *reason));
                    if reason.is_empty() { queue.push_front(*to) } else { queue.push_back(*to) }
                }
            }
        }
        let steps =
            std::iter::successors(came_from[start], |(vertex, _)| came_from[*vertex].filter(|_| *vertex != start));
        Some(steps.collect::<Vec<_>>().into_iter().rev().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Key = Key { tag: 0, index: 0 };
    const B: Key = Key { tag: 0, index: 1 };

    /// Checks a history of concurrent transactions, each given with its session ID. `a` and `b` are the keys' final values.
    fn check(transactions: &[(u64, &[Op])], a: &[Id], b: &[Id], may_lose: bool) -> Result<(), String> {
        let mut history = History::default();
        for (session, ops) in transactions {
            let (ops, session, protection) = (ops.to_vec(), *session, Protection::default());
            history.record(Transaction {
                ops,
                session,
                server: Some(0),
                may_be_stale: false,
                invoked: 0,
                completed: Some(1),
                protection,
            });
        }
        let guarantees = Guarantees { may_lose: &|_, _, _| may_lose, has_fresh_reads: false, is_sharded: false };
        history.check(&[(A, a.to_vec()), (B, b.to_vec())].into(), &guarantees)
    }

    #[test]
    fn anomalies_are_found() {
        let (first, second) = ([Op::Appended(A, 1, 1)], [Op::Appended(B, 2, 1)]);
        let overtaken = [Op::Read(A, vec![]), Op::Read(B, vec![2])];
        let error = |result: Result<(), String>| result.unwrap_err();
        assert_eq!(check(&[(1, &first), (2, &second), (3, &overtaken)], &[1], &[2], false), Ok(()));
        assert!(
            error(check(&[(1, &first), (1, &second), (3, &overtaken)], &[1], &[2], false)).contains("not serializable")
        );
        assert!(error(check(&[(1, &first)], &[], &[], false)).contains("was lost"));
        assert_eq!(check(&[(1, &first), (1, &second)], &[1], &[], true), Ok(()));
        assert!(error(check(&[(1, &first), (1, &second)], &[], &[2], true)).contains("earlier"));
        assert!(error(check(&[(1, &[first.clone(), second].concat())], &[1], &[], true)).contains("only a part"));
        assert!(error(check(&[(1, &first)], &[1, 1], &[], true)).contains("twice"));
        assert!(error(check(&[(1, &[Op::Rejected(A, 1)])], &[1], &[], true)).contains("rejected"));
    }
}
