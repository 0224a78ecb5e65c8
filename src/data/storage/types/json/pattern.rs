//! Regular expressions in JSONPath filters. The cost of compiling and matching them is charged to the work budget that limits
//! path evaluation (see `select.rs`).

use regex_automata::Input;
use regex_automata::hybrid::dfa::{self, DFA};
use regex_automata::nfa::thompson::pikevm::{self, PikeVM};
use regex_automata::nfa::thompson::{Config, WhichCaptures};

/// The memory limit of a compiled regular expression. It equals the default limit of the `regex` crate.
const MAX_REGEX_BYTES: usize = 10 << 20;

/// A compiled regular expression.
pub struct Pattern {
    /// A lazy DFA, which gives up once its cache is full.
    fast: Option<(DFA, dfa::Cache)>,
    /// The fallback, which may visit every NFA state for each byte.
    slow: (PikeVM, pikevm::Cache),
}

impl Pattern {
    /// Returns the compiled pattern and the cost of compiling it. The pattern is `None` if it is invalid or too large.
    pub fn compile(pattern: &str) -> (Option<Box<Pattern>>, usize) {
        let config = Config::new().nfa_size_limit(Some(MAX_REGEX_BYTES)).which_captures(WhichCaptures::Implicit);
        let slow = match PikeVM::builder().thompson(config).build(pattern) {
            Ok(slow) => slow,
            Err(error) => return (None, error.size_limit().unwrap_or(0) / 4),
        };
        let (nfa, cache) = (slow.get_nfa().clone(), slow.create_cache());
        let config = DFA::config()
            .cache_capacity(MAX_REGEX_BYTES)
            .minimum_cache_clear_count(Some(0))
            .unicode_word_boundary(true);
        let fast =
            DFA::builder().configure(config).build_from_nfa(nfa.clone()).ok().map(|it| (it.clone(), it.create_cache()));
        (Some(Box::new(Pattern { fast, slow: (slow, cache) })), 1024 + nfa.memory_usage() / 4)
    }

    /// Returns whether the pattern matches anywhere in `text`, and subtracts the cost of the search from `budget`. Returns `None`
    /// if the cost exceeds the budget.
    pub fn search(&mut self, text: &[u8], budget: &mut usize) -> Option<bool> {
        if let Some((dfa, cache)) = &mut self.fast {
            let before = cache.memory_usage();
            let result = dfa.try_search_fwd(cache, &Input::new(text).earliest(true));
            *budget = budget.checked_sub(text.len() / 8 + cache.memory_usage().saturating_sub(before))?;
            if let Ok(found) = result {
                return Some(found.is_some());
            }
        }
        let (regex, cache) = &mut self.slow;
        *budget = budget.checked_sub(text.len() * regex.get_nfa().states().len() / 8)?;
        Some(regex.is_match(cache, text))
    }
}
