//! A memoized backtracking search for a serial order that produces the observed replies. The order must preserve each client's
//! command order. Also, if command A was answered before command B was sent, A must precede B.

use super::model::{Model, Op};
use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

/// One operation in a client's history.
#[derive(Debug)]
pub struct Event {
    pub op: Op,
    /// The logical time at which the operation was sent.
    pub sent: u64,
    /// The time by which it is known to have completed, or `u64::MAX` if it never did.
    pub done: u64,
    /// Its reply, if the client received one.
    pub reply: Option<String>,
}

/// One client's progress in a candidate order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Progress {
    /// The number of the client's operations that have completed.
    executed: usize,
    /// Whether the client's next operation is blocked on a key.
    waits: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    clients: Vec<Progress>,
    model: Model,
}

/// The state of a search.
struct Search<'a> {
    clients: &'a [Vec<Event>],
    seen: HashSet<u64>,
    /// The length of the longest partial order found, and a description of why it could not be extended.
    best: (usize, String),
}

/// Searches for a serial order. If there is none, returns a description of the closest attempt.
pub fn find_order(clients: &[Vec<Event>]) -> Result<(), String> {
    let start = State { clients: vec![Progress { executed: 0, waits: false }; clients.len()], model: Model::default() };
    let mut search = Search { clients, seen: HashSet::new(), best: (0, String::new()) };
    if search.search_from(&start) { Ok(()) } else { Err(search.best.1) }
}

impl Search<'_> {
    /// Returns whether the remaining operations can be ordered, starting from `state`.
    fn search_from(&mut self, state: &State) -> bool {
        let mut hasher = DefaultHasher::new();
        state.hash(&mut hasher);
        if !self.seen.insert(hasher.finish()) {
            return false;
        }
        let next_operations = self.next_operations(state);
        if next_operations.is_empty() {
            return true;
        }
        let first_done =
            next_operations.iter().map(|(client, index)| self.clients[*client][*index].done).min().unwrap_or(u64::MAX);
        let mut mismatches = Vec::new();
        for (client, index) in next_operations {
            let event = &self.clients[client][index];
            if event.reply.is_none() && event.done != u64::MAX && event.op.writes() && self.may_be_paused(event) {
                // A pause drops the remaining commands of a client that has disconnected.
                let mut after = state.clone();
                after.clients[client].executed = self.clients[client].len();
                if self.search_from(&after) {
                    return true;
                }
            }
            if event.sent > first_done || state.clients[client].waits || state.model.is_paused && event.op.writes() {
                continue;
            }
            match self.execute(state, client, index) {
                Ok(after) if self.search_from(&after) => return true,
                Ok(_) => {}
                Err(reason) => mismatches.push(reason),
            }
        }
        let executed = state.clients.iter().map(|progress| progress.executed).sum();
        if executed >= self.best.0 {
            self.best = (executed, format!("after {:?}, {:?}:\n{}", state.clients, state.model, mismatches.join("\n")));
        }
        false
    }

    /// Returns whether a pause may have been in effect on some core after `event` was sent.
    fn may_be_paused(&self, event: &Event) -> bool {
        self.clients.iter().any(|events| {
            let mut since_unpause = events.iter().rev().take_while(|it| it.op != Op::Unpause || it.done >= event.sent);
            since_unpause.any(|it| it.op == Op::Pause)
        })
    }

    /// Returns the client index and event index of each client's next operation. Omits operations that stay blocked forever.
    fn next_operations(&self, state: &State) -> Vec<(usize, usize)> {
        let next = |(client, progress): (usize, &Progress)| {
            let event = self.clients[client].get(progress.executed)?;
            (!progress.waits || event.done != u64::MAX).then_some((client, progress.executed))
        };
        state.clients.iter().enumerate().filter_map(next).collect()
    }

    /// Executes an operation on the model. Returns the next state, or a description of the reply that does not match.
    fn execute(&self, state: &State, client: usize, index: usize) -> Result<State, String> {
        let mut after = state.clone();
        let replies = after.model.execute(client, &self.clients[client][index].op);
        after.clients[client].waits = after.model.is_blocked(client);
        for (recipient, reply) in replies {
            let executed = after.clients[recipient].executed;
            let event = &self.clients[recipient][executed];
            if event.done == u64::MAX || event.reply.as_ref().is_some_and(|got| *got != reply) {
                return Err(format!("{recipient} {event:?} would get {reply:?}"));
            }
            after.clients[recipient] = Progress { executed: executed + 1, waits: false };
        }
        Ok(after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(op: Op, sent: u64, done: u64, reply: &str) -> Event {
        Event { op, sent, done, reply: Some(reply.to_owned()) }
    }

    #[test]
    fn accepts_only_serializable_histories() {
        let history = |read: &str, sent| {
            vec![
                vec![event(Op::Set("s0", 1), 1, 5, "+OK\r\n"), event(Op::Push("l0", 7), 1, 5, ":1\r\n")],
                vec![
                    event(Op::AwaitAny(vec!["l0"]), 2, 4, "*2\r\n$2\r\nl0\r\n$1\r\n7\r\n"),
                    event(Op::Get("s0"), sent, 9, read),
                ],
            ]
        };
        assert_eq!(find_order(&history("$1\r\n1\r\n", 6)), Ok(()));
        assert!(find_order(&history("$-1\r\n", 6)).is_err(), "a consumer that pops the job ID must see the job");
        let unread =
            |reply| vec![vec![event(Op::Set("s0", 1), 1, 3, "+OK\r\n")], vec![event(Op::Get("s0"), 2, 3, reply)]];
        assert_eq!((find_order(&unread("$-1\r\n")), find_order(&unread("$1\r\n1\r\n"))), (Ok(()), Ok(())));
    }
}
