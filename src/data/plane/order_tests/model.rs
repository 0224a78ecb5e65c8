//! A single-threaded model of the server, with enough commands to cover every kind of cross-core work.

use std::collections::{BTreeMap, VecDeque};

/// A key. String keys begin with `s`, and list keys with `l`.
pub type Key = &'static str;

/// An atomic client operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Op {
    Get(Key),
    Set(Key, i64),
    Incr(Key),
    GetBoth(Key, Key),
    SetBoth(Key, Key, i64),
    Rename(Key, Key),
    Delete(Key, Key),
    Push(Key, i64),
    Pop(Key),
    Move(Key, Key),
    Length(Key),
    /// BLPOP on these keys, with no timeout.
    AwaitAny(Vec<Key>),
    /// BLMOVE with no timeout.
    AwaitMove(Key, Key),
    /// A script that increments both keys, with a long loop in between. The flag is true if it declares its keys.
    Script(Key, Key, bool),
    Transaction(Vec<Op>),
    Watch(Key),
    Flush,
    Size,
    /// CLIENT PAUSE, for writes.
    Pause,
    Unpause,
}

impl Op {
    /// Returns the command lines that a client sends for this operation.
    pub fn commands(&self) -> Vec<String> {
        let work = |one: &str, other: &str| {
            format!("redis.call('incr',{one})\tfor\ti=1,20000\tdo\tend\treturn\tredis.call('incr',{other})")
        };
        let line = match self {
            Op::Get(key) => format!("GET {key}"),
            Op::Set(key, value) => format!("SET {key} {value}"),
            Op::Incr(key) => format!("INCR {key}"),
            Op::GetBoth(one, other) => format!("MGET {one} {other}"),
            Op::SetBoth(one, other, value) => format!("MSET {one} {value} {other} {value}"),
            Op::Rename(from, to) => format!("RENAME {from} {to}"),
            Op::Delete(one, other) => format!("DEL {one} {other}"),
            Op::Push(key, value) => format!("RPUSH {key} {value}"),
            Op::Pop(key) => format!("LPOP {key}"),
            Op::Move(from, to) => format!("LMOVE {from} {to} LEFT RIGHT"),
            Op::Length(key) => format!("LLEN {key}"),
            Op::AwaitAny(keys) => format!("BLPOP {} 0", keys.join(" ")),
            Op::AwaitMove(from, to) => format!("BLMOVE {from} {to} LEFT RIGHT 0"),
            Op::Script(one, other, true) => format!("EVAL {} 2 {one} {other}", work("KEYS[1]", "KEYS[2]")),
            Op::Script(one, other, false) => format!("EVAL {} 0", work(&format!("'{one}'"), &format!("'{other}'"))),
            Op::Watch(key) => format!("WATCH {key}"),
            Op::Flush => "FLUSHALL".to_owned(),
            Op::Size => "DBSIZE".to_owned(),
            Op::Pause => "CLIENT PAUSE 1000000 WRITE".to_owned(),
            Op::Unpause => "CLIENT UNPAUSE".to_owned(),
            Op::Transaction(ops) => {
                let inner = ops.iter().flat_map(Op::commands);
                return ["MULTI".to_owned()].into_iter().chain(inner).chain(["EXEC".to_owned()]).collect();
            }
        };
        vec![line]
    }

    /// Returns whether CLIENT PAUSE WRITE delays this operation.
    pub fn writes(&self) -> bool {
        match self {
            Op::Get(_) | Op::GetBoth(..) | Op::Length(_) | Op::Watch(_) | Op::Size | Op::Pause | Op::Unpause => false,
            Op::Transaction(ops) => ops.iter().any(Op::writes),
            _ => true,
        }
    }
}

/// A client blocked on a list.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Waiter {
    client: usize,
    keys: Vec<Key>,
    to: Option<Key>,
}

/// The state of the single-threaded reference server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Model {
    strings: BTreeMap<Key, i64>,
    lists: BTreeMap<Key, VecDeque<i64>>,
    /// Blocked clients, in arrival order.
    waiters: Vec<Waiter>,
    /// Lists that have waiters and received an element, in the order in which they became ready.
    ready: Vec<Key>,
    /// Each watch: the client, the key, and whether the key has changed.
    watches: Vec<(usize, Key, bool)>,
    pub is_paused: bool,
}

impl Model {
    /// Returns whether a client is blocked on a list.
    pub fn is_blocked(&self, client: usize) -> bool {
        self.waiters.iter().any(|waiter| waiter.client == client)
    }

    /// Executes an operation and serves the clients that it unblocks. Returns each resulting reply with its client.
    pub fn execute(&mut self, client: usize, op: &Op) -> Vec<(usize, String)> {
        let mut replies: Vec<(usize, String)> = match op {
            Op::Transaction(ops) => vec![(client, self.transact(client, ops))],
            op => self.execute_one(client, op, true).map(|reply| (client, reply)).into_iter().collect(),
        };
        while !self.ready.is_empty() {
            for key in std::mem::take(&mut self.ready) {
                while self.lists.contains_key(key)
                    && let Some(index) = self.waiters.iter().position(|waiter| waiter.keys.contains(&key))
                {
                    let waiter = self.waiters.remove(index);
                    let reply = match waiter.to {
                        Some(to) => self.move_element(key, to),
                        None => waiter.keys.iter().find_map(|key| Some(key_and_value(key, self.pop(key)?))),
                    };
                    replies.push((waiter.client, reply.unwrap_or_default()));
                }
            }
        }
        replies
    }

    fn transact(&mut self, client: usize, ops: &[Op]) -> String {
        let changed = self.watches.iter().any(|(watching, _, changed)| *watching == client && *changed);
        self.watches.retain(|(watching, ..)| *watching != client);
        let queued = format!("+OK\r\n{}", "+QUEUED\r\n".repeat(ops.len()));
        if changed {
            return queued + "*-1\r\n";
        }
        let replies: Vec<String> = ops.iter().filter_map(|op| self.execute_one(client, op, false)).collect();
        format!("{queued}*{}\r\n{}", replies.len(), replies.concat())
    }

    /// Executes a single command. Returns its reply, or `None` if it blocks.
    fn execute_one(&mut self, client: usize, op: &Op, may_block: bool) -> Option<String> {
        Some(match op {
            Op::Get(key) => text(self.strings.get(key)),
            Op::Set(key, value) => {
                self.set(key, *value);
                ok()
            }
            Op::Incr(key) => number(self.increment(key)),
            Op::GetBoth(one, other) => {
                format!("*2\r\n{}{}", text(self.strings.get(one)), text(self.strings.get(other)))
            }
            Op::SetBoth(one, other, value) => {
                self.set(one, *value);
                self.set(other, *value);
                ok()
            }
            Op::Rename(from, to) => self.rename(from, to),
            Op::Delete(one, other) => number(i64::from(self.delete(one)) + i64::from(self.delete(other))),
            Op::Push(key, value) => {
                self.push(key, *value);
                number(self.lists[key].len() as i64)
            }
            Op::Pop(key) => text(self.pop(key).as_ref()),
            Op::Move(from, to) => self.move_element(from, to).unwrap_or_else(|| text(None)),
            Op::Length(key) => number(self.lists.get(key).map_or(0, |list| list.len() as i64)),
            Op::AwaitAny(keys) => match keys.iter().find_map(|key| Some(key_and_value(key, self.pop(key)?))) {
                None if may_block => return self.wait(client, keys.clone(), None),
                reply => reply.unwrap_or_else(|| "*-1\r\n".to_owned()),
            },
            Op::AwaitMove(from, to) => match self.move_element(from, to) {
                None if may_block => return self.wait(client, vec![from], Some(to)),
                reply => reply.unwrap_or_else(|| text(None)),
            },
            Op::Script(one, other, _) => {
                self.increment(one);
                number(self.increment(other))
            }
            Op::Watch(key) => {
                self.watches.push((client, key, false));
                ok()
            }
            Op::Flush => {
                let keys: Vec<Key> = self.strings.keys().chain(self.lists.keys()).copied().collect();
                keys.into_iter().for_each(|key| _ = self.delete(key));
                ok()
            }
            Op::Size => number((self.strings.len() + self.lists.len()) as i64),
            Op::Pause | Op::Unpause => {
                self.is_paused = *op == Op::Pause;
                ok()
            }
            Op::Transaction(_) => unreachable!("transactions are not nested"),
        })
    }

    fn wait(&mut self, client: usize, keys: Vec<Key>, to: Option<Key>) -> Option<String> {
        self.waiters.push(Waiter { client, keys, to });
        None
    }

    fn changed(&mut self, key: Key) {
        self.watches.iter_mut().filter(|(_, watched, _)| *watched == key).for_each(|watch| watch.2 = true);
    }

    fn set(&mut self, key: Key, value: i64) {
        self.strings.insert(key, value);
        self.changed(key);
    }

    fn increment(&mut self, key: Key) -> i64 {
        let value = self.strings.get(key).map_or(1, |value| value + 1);
        self.set(key, value);
        value
    }

    fn delete(&mut self, key: Key) -> bool {
        let existed = self.strings.remove(key).is_some() || self.lists.remove(key).is_some();
        if existed {
            self.changed(key);
        }
        existed
    }

    fn rename(&mut self, from: Key, to: Key) -> String {
        if let Some(value) = self.strings.get(from).copied() {
            self.delete(from);
            self.set(to, value);
        } else if let Some(list) = self.lists.get(from).cloned() {
            self.delete(from);
            self.lists.insert(to, list);
            self.changed(to);
            self.mark_ready(to);
        } else {
            return "-ERR no such key\r\n".to_owned();
        }
        ok()
    }

    fn push(&mut self, key: Key, value: i64) {
        self.lists.entry(key).or_default().push_back(value);
        self.changed(key);
        self.mark_ready(key);
    }

    fn mark_ready(&mut self, key: Key) {
        if !self.ready.contains(&key) && self.waiters.iter().any(|waiter| waiter.keys.contains(&key)) {
            self.ready.push(key);
        }
    }

    fn pop(&mut self, key: Key) -> Option<i64> {
        let list = self.lists.get_mut(key)?;
        let value = list.pop_front();
        if list.is_empty() {
            self.lists.remove(key);
        }
        self.changed(key);
        value
    }

    fn move_element(&mut self, from: Key, to: Key) -> Option<String> {
        let value = self.pop(from)?;
        self.push(to, value);
        Some(text(Some(&value)))
    }
}

fn ok() -> String {
    "+OK\r\n".to_owned()
}

fn number(value: i64) -> String {
    format!(":{value}\r\n")
}

fn text(value: Option<&i64>) -> String {
    value.map_or_else(|| "$-1\r\n".to_owned(), |value| format!("${}\r\n{value}\r\n", value.to_string().len()))
}

fn key_and_value(key: Key, value: i64) -> String {
    format!("*2\r\n${}\r\n{key}\r\n{}", key.len(), text(Some(&value)))
}
