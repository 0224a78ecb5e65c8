//! The keys that a script may access besides its declared ones: literal names, and names that depend on `ARGV`.
//!
//! **Invariant:** if [`Footprint::resolve`] succeeds, a call accesses only its declared keys and the reported ones. A generated test
//! runs scripts under an ACL that allows only those.

use super::{KEY, UNKNOWN, concerns_all_keys, library, split};
use coreslot_base::simulation::Threshold;
use coreslot_command::spec;

/// The most keys and calls that are resolved for each run of a script.
const MAX_ITEMS: usize = 32;

/// An argument of `redis.call`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Argument {
    /// One of `KEYS`.
    Key,
    Unknown,
    Literal(Box<[u8]>),
    /// An element of `ARGV`, counted from 0.
    Given(usize),
}

/// What the source of a script or library shows about its keys.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Footprint {
    literal_keys: Vec<Box<[u8]>>,
    /// The calls whose command or keys depend on `ARGV`.
    open_calls: Vec<Vec<Argument>>,
}

impl Footprint {
    /// Returns `None` if the script may access any key.
    pub fn of_script(body: &[u8]) -> Option<Footprint> {
        (body.len() <= Threshold::JudgedScript.get()).then(|| super::footprint(&split(body)))?
    }

    /// Like `of_script`, for all functions of a library.
    pub fn of_library(code: &[u8]) -> Option<Footprint> {
        (code.len() <= Threshold::JudgedScript.get()).then(|| super::footprint(&library::as_script(split(code))?))?
    }

    /// Returns whether the script uses only its declared keys, whatever its arguments are.
    pub fn is_declared(&self) -> bool {
        self.literal_keys.is_empty() && self.open_calls.is_empty()
    }

    /// Reports the undeclared keys of a run with this `ARGV`. Returns false if it may access any key.
    pub fn resolve(&self, argv: &[&[u8]], mut found: impl FnMut(&[u8])) -> bool {
        self.literal_keys.iter().for_each(|key| found(key));
        // A call with a nil argument fails before it accesses anything.
        let is_missing = |argument: &Argument| matches!(argument, Argument::Given(index) if *index >= argv.len());
        let mut calls = self.open_calls.iter().filter(|call| !call.iter().any(is_missing));
        calls.all(|call| undeclared_keys(call, argv).map(|keys| keys.into_iter().for_each(&mut found)).is_some())
    }

    /// Adds a call. Returns false if it may access any key.
    pub(super) fn add(&mut self, call: Vec<Argument>) -> bool {
        if let Some(keys) = undeclared_keys(&call, &[]) {
            self.literal_keys.extend(keys.into_iter().map(Box::from));
            self.literal_keys.sort_unstable();
            self.literal_keys.dedup();
        } else if !call.iter().any(|argument| matches!(argument, Argument::Given(_))) {
            return false;
        } else if !self.open_calls.contains(&call) {
            self.open_calls.push(call);
        }
        self.literal_keys.len() + self.open_calls.len() <= MAX_ITEMS
    }
}

/// Returns the keys of a call that are not in `KEYS`, or `None` if they are not known.
fn undeclared_keys<'a>(call: &'a [Argument], argv: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
    let text = |argument: &'a Argument| match argument {
        Argument::Key => KEY,
        Argument::Unknown => UNKNOWN,
        Argument::Literal(text) => &**text,
        Argument::Given(index) => argv.get(*index).copied().filter(|text| *text != KEY).unwrap_or(UNKNOWN),
    };
    let args = Vec::from_iter(call.iter().map(text));
    let spec = spec::lookup(&args).filter(|spec| !spec.reaches_any_key(&args))?;
    if !spec.has_keys() {
        return (!concerns_all_keys(spec)).then(Vec::new);
    }
    let keys = spec.key_indexes(&args);
    // Elsewhere, even the name of a declared key could be a count or a keyword that adds keys.
    let is_open = |at: usize| args[at] == UNKNOWN || args[at] == KEY && !keys.contains(&at);
    // Lua formats a number anew, so `007` names the key `7`.
    let is_number = |at: usize| matches!(&call[at], Argument::Literal(text) if text.iter().all(u8::is_ascii_digit));
    let are_known = !keys.is_empty()
        && keys.iter().all(|at| args[*at] != UNKNOWN && !is_number(*at))
        && !(spec.has_movable_keys() && (0..args.len()).any(is_open));
    are_known.then(|| keys.iter().map(|at| args[*at]).filter(|key| *key != KEY).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literal_keys_and_arguments_are_resolved_for_each_run() {
        for (script, argv, expected) in [
            ("redis.call('incr', 'b') redis.call('rename', 'a', 'b')", "", Some("a b")),
            ("redis.call('del', KEYS[1]) redis.call(ARGV[2], KEYS[2], ARGV[1])", "0 PUBLISH", Some("")),
            ("redis.call(ARGV[2], KEYS[2], ARGV[1])", "a rename", Some("a")),
            ("redis.call(ARGV[2], KEYS[2], ARGV[1])", "0 flushall", None),
            ("redis.call(ARGV[2], KEYS[2], ARGV[1])", "0 nothing", None),
            ("if ARGV[2] then redis.call('del', ARGV[2]) end", "a", Some("")),
            ("redis.call('zunionstore', KEYS[1], ARGV[1], KEYS[2], 'a')", "2", Some("a")),
            ("redis.call('sort', KEYS[1], ARGV[1], ARGV[2])", "by w*", None),
            ("redis.call('del', ARGV[1])", "\\key", None),
            ("redis.call('del', ARGV[1] .. 'x')", "a", None),
            ("redis.call('del', ARGV[0])", "a", None),
            ("redis.call('del', 007)", "", None),
            ("ARGV[1] = 'b' redis.call('del', ARGV[1])", "a", None),
            ("table.remove(ARGV, 1) redis.call('del', ARGV[1])", "a b", None),
            ("local ARGV = {'b'} redis.call('del', ARGV[1])", "a", None),
        ] {
            let argv = Vec::from_iter(argv.split_whitespace().map(str::as_bytes));
            let mut keys = Vec::new();
            let is_known = Footprint::of_script(script.as_bytes())
                .is_some_and(|footprint| footprint.resolve(&argv, |key| keys.push(key.escape_ascii().to_string())));
            assert_eq!(is_known.then(|| keys.join(" ")).as_deref(), expected, "{script} with {argv:?}");
        }
    }

    #[test]
    fn the_work_for_each_run_is_bounded() {
        let script = |keys| String::from_iter((0..keys).map(|key| format!("redis.call('del', 'k{key}') ")));
        assert!(Footprint::of_script(script(MAX_ITEMS).as_bytes()).is_some());
        assert!(Footprint::of_script(script(MAX_ITEMS + 1).as_bytes()).is_none());
    }
}
