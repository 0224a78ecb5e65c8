//! Caches which keys the [source](coreslot_script::reach) of each script and function shows that it uses.

use crate::request::CommandLine;
use crate::scripts::runtime::Runtime;
use coreslot_base::hash::HashMap;
use coreslot_base::limits;
use coreslot_base::number::parse_i64;
use coreslot_script::reach::{Footprint, keeps_to_keys};
use std::cell::RefCell;

/// What the source of a script shows about one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    /// It uses only its declared keys, and those that were reported.
    Keys,
    /// It is not loaded. The call fails, or loads a script that uses only its declared keys. Later commands may depend on that.
    NotLoaded,
    /// It may use any key.
    None,
}

/// The results by SHA-1, and by function name. Each map is cleared when it is full.
#[derive(Default)]
pub(crate) struct Proofs(RefCell<[ByName; 2]>);

type ByName = HashMap<Box<[u8]>, Option<Footprint>>;

impl Proofs {
    /// Reports each undeclared key that the call may use to `accepts`. There is no proof unless all are accepted.
    pub fn of(&self, (command, args): CommandLine<'_>, runtime: &Runtime, accepts: impl FnMut(&[u8]) -> bool) -> Proof {
        let is_function = command.spec.name().starts_with("fcall");
        let sha = matches!(command.spec.name(), "eval" | "eval_ro").then(|| runtime.known.name_of(args[1]));
        let name = sha.as_ref().map_or(args[1], |sha| sha);
        let cache = &mut self.0.borrow_mut()[usize::from(is_function)];
        if let Some(footprint) = cache.get(name) {
            return apply(footprint.as_ref(), args, accepts);
        }
        let footprint = if is_function {
            let Some(function) = runtime.libraries().function(name) else { return Proof::NotLoaded };
            let library = runtime.libraries().libraries.values().find(|it| it.functions.contains(&function.name));
            library.and_then(|library| Footprint::of_library(&library.code))
        } else {
            match runtime.known.find(name) {
                Some((_, script)) => Footprint::of_script(&script.body),
                None if sha.is_none() || keeps_to_keys(args[1]) => return Proof::NotLoaded,
                None => return Proof::None,
            }
        };
        if cache.len() >= limits::WIDE_SCRIPTS {
            cache.clear();
        }
        apply(cache.entry(name.into()).or_insert(footprint).as_ref(), args, accepts)
    }
}

fn apply(footprint: Option<&Footprint>, args: &[&[u8]], mut accepts: impl FnMut(&[u8]) -> bool) -> Proof {
    let is_proven = footprint.is_some_and(|footprint| {
        footprint.is_declared() || {
            let keys = parse_i64(args[2]).and_then(|count| usize::try_from(count).ok());
            let argv = keys.and_then(|keys| args[3..].get(keys..));
            let mut are_accepted = true;
            argv.is_some_and(|argv| footprint.resolve(argv, |key| are_accepted &= accepts(key))) && are_accepted
        }
    });
    if is_proven { Proof::Keys } else { Proof::None }
}
