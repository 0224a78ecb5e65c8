//! Caches which scripts and functions are [proven](coreslot_script::reach) to use only their declared keys.

use crate::request::CommandLine;
use crate::scripts::runtime::Runtime;
use coreslot_base::hash::HashMap;
use coreslot_base::limits;
use coreslot_script::reach::{keeps_to_keys, library_keeps_to_keys};
use std::cell::RefCell;

/// What the source of a script shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    /// It uses only its declared keys.
    Keys,
    /// It is not loaded. The call fails, or loads a script that uses only its declared keys. Later commands may depend on that.
    NotLoaded,
    /// It may use any key.
    None,
}

/// The results by SHA-1, and by function name. Each map is cleared when it is full.
#[derive(Default)]
pub(crate) struct Proofs(RefCell<[ByName; 2]>);

type ByName = HashMap<Box<[u8]>, Proof>;

impl Proofs {
    pub fn of(&self, (command, args): CommandLine<'_>, runtime: &Runtime) -> Proof {
        let is_function = command.spec.name().starts_with("fcall");
        let sha = matches!(command.spec.name(), "eval" | "eval_ro").then(|| runtime.known.name_of(args[1]));
        let (name, cache) =
            (sha.as_ref().map_or(args[1], |sha| sha), &mut self.0.borrow_mut()[usize::from(is_function)]);
        if let Some(proof) = cache.get(name) {
            return *proof;
        }
        let is_proven = if is_function {
            let Some(function) = runtime.libraries().function(name) else { return Proof::NotLoaded };
            let library = runtime.libraries().libraries.values().find(|it| it.functions.contains(&function.name));
            library.is_some_and(|library| library_keeps_to_keys(&library.code))
        } else {
            match runtime.known.find(name) {
                Some((_, script)) => keeps_to_keys(&script.body),
                None if sha.is_none() || keeps_to_keys(args[1]) => return Proof::NotLoaded,
                None => false,
            }
        };
        if cache.len() >= limits::WIDE_SCRIPTS {
            cache.clear();
        }
        *cache.entry(name.into()).or_insert(if is_proven { Proof::Keys } else { Proof::None })
    }
}
