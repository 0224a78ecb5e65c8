//! A generated command invocation, and the properties derived from its arguments.

use super::differences;
use super::grammar::{Args, Command, Generator, Grammar};
use super::samples::{Keys, PORT};
use coreslot::base::random::Random;
use std::collections::BTreeSet;
use std::fmt;
use std::rc::Rc;

/// The longest timeout that a test waits for, in milliseconds.
const SHORT_MS: f64 = 10.0;
/// Durations of at least this many milliseconds never elapse during a test.
const LONG_MS: f64 = 1_000_000.0;

#[derive(Clone)]
pub struct Call {
    pub command: Rc<Command>,
    pub args: Args,
    /// The number of deliberate deviations from the grammar.
    pub mutations: usize,
}

impl Call {
    /// Generates a call that satisfies `is_comparable` and contains the option keyword `token`, if one is given.
    pub fn generate(
        command: &Rc<Command>,
        token: Option<&str>,
        mutations: usize,
        keys: &Keys,
        random: &mut Random,
    ) -> Call {
        (0..10_000)
            .map(|_| Call {
                command: command.clone(),
                mutations,
                args: Generator::new(command, keys, random).generate(mutations),
            })
            .find(|call| token.is_none_or(|token| call.has(token)) && call.is_comparable())
            .unwrap_or_else(|| panic!("cannot generate {} with {token:?}", command.name))
    }

    pub fn name(&self) -> &str {
        &self.command.name
    }

    pub fn is_mutated(&self) -> bool {
        self.mutations > 0
    }

    pub fn has(&self, token: &str) -> bool {
        self.args[1..].iter().any(|arg| arg.eq_ignore_ascii_case(token))
    }

    /// Returns the option keywords that the call uses.
    pub fn tokens(&self) -> impl Iterator<Item = &String> {
        self.command.tokens.iter().filter(|token| self.has(token))
    }

    /// Returns whether `grammar` has this command and every option that the call uses.
    pub fn is_known_to(&self, grammar: &Grammar) -> bool {
        grammar.get(self.name()).is_some_and(|theirs| self.tokens().all(|token| theirs.tokens.contains(token)))
    }

    /// Returns the keys that the call may access, without relying on any server's key extraction.
    pub fn possible_keys(&self) -> Args {
        let is_store = |arg: &String| arg.to_uppercase().starts_with("STORE");
        let destinations = self.args.windows(2).filter(|pair| is_store(&pair[0])).map(|pair| pair[1].clone());
        self.args.iter().flat_map(|arg| Keys::named_by(arg)).chain(destinations).collect()
    }

    pub fn number(&self, index: usize) -> Option<f64> {
        self.args.get(index)?.parse().ok()
    }

    /// Returns the numeric argument after each occurrence of `token`.
    pub fn numbers_after(&self, token: &str) -> impl Iterator<Item = f64> {
        let indexes = (1..self.args.len()).filter(move |index| self.args[*index].eq_ignore_ascii_case(token));
        indexes.filter_map(|index| self.number(index + 1))
    }

    pub fn timeout_ms(&self) -> Option<f64> {
        match self.name() {
            _ if !self.command.blocks || !self.command.has_keys => None,
            "xread" | "xreadgroup" => self.numbers_after("BLOCK").last(),
            "blmpop" | "bzmpop" => Some(self.number(1)? * 1000.0),
            _ => Some(self.number(self.args.len() - 1)? * 1000.0),
        }
    }

    /// Returns whether the call may stay blocked until another client unblocks it.
    pub fn may_stay_blocked(&self) -> bool {
        self.timeout_ms().is_some_and(|ms| ms <= 0.0 || ms > SHORT_MS)
    }

    /// Returns whether the call is safe to run and has the same result on every run and server.
    pub fn is_comparable(&self) -> bool {
        !self.depends_on_timing() && self.stays_local() && !differences::is_excluded(self)
    }

    fn depends_on_timing(&self) -> bool {
        let positional = match self.name() {
            "expire" | "pexpire" | "hexpire" | "hpexpire" | "setex" | "psetex" | "restore" | "restore-asking" => {
                self.number(2)
            }
            "xclaim" | "xautoclaim" => self.number(4),
            "migrate" => self.number(5).map(|ms| if ms < 30_000.0 { 1.0 } else { 0.0 }),
            _ => self.timeout_ms().filter(|ms| *ms > SHORT_MS),
        };
        let options = ["EX", "PX", "CLAIM", "IDLE"].into_iter().flat_map(|token| self.numbers_after(token));
        let waits_forever = self.name().starts_with("wait")
            && self.number(self.args.len() - 1).is_some_and(|ms| ms == 0.0 || ms > SHORT_MS);
        let keys = self.possible_keys();
        let claims_twice = self.has("CLAIM") && keys.iter().collect::<BTreeSet<_>>().len() < keys.len();
        claims_twice || waits_forever || options.chain(positional).any(|duration| duration > 0.0 && duration < LONG_MS)
    }

    /// Returns false if the call could make a server connect to any address other than the test's own listener.
    fn stays_local(&self) -> bool {
        let args: Vec<&str> = self.args.iter().map(String::as_str).collect();
        match self.name() {
            "migrate" | "replicaof" | "slaveof" => matches!(args[1..], ["127.0.0.1", PORT, ..] | ["NO", "ONE"]),
            "cluster|meet" => matches!(args[2..], ["127.0.0.1", PORT, PORT, ..]),
            _ => true,
        }
    }
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quote = |arg: &String| if arg.is_empty() || arg.contains(' ') { format!("{arg:?}") } else { arg.clone() };
        f.write_str(&self.args.iter().map(quote).collect::<Vec<_>>().join(" "))
    }
}
