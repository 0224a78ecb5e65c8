//! What a script leaves behind for later scripts on any core: the state of `math.random`, and the settings of `cjson`.
//!
//! Invariant: a script's seed and settings are private until it ends. Scripts that run in parallel therefore cannot disturb its
//! sequence, or see a setting that it restores. Every script that starts afterwards sees them.
//!
//! As in Valkey, there is one generator, which no flush resets. Scripts and functions have separate settings.

use crate::json_options::Options;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The private generator of a script that has not called `math.randomseed`. Real states have 48 bits.
pub(crate) const UNSEEDED: u64 = u64::MAX;

/// The node's state. The messages that order two scripts also order their accesses to it.
pub(crate) struct Ambient {
    random: AtomicU64,
    /// The settings of scripts, and those of functions.
    json: Mutex<[Options; 2]>,
    json_version: Padded,
}

/// Keeps a value that every script reads off the generator's cache line.
#[derive(Default)]
#[repr(align(128))]
struct Padded(AtomicU64);

impl Default for Ambient {
    fn default() -> Ambient {
        Ambient { random: AtomicU64::new(0x1234_abcd_330e), json: Mutex::default(), json_version: Padded::default() }
    }
}

impl Ambient {
    /// Advances a script's own generator if it has one, and otherwise the node's. Returns the new state.
    pub fn draw(&self, own: &Cell<u64>) -> u64 {
        let next = |state: u64| state.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & 0xffff_ffff_ffff;
        if own.get() != UNSEEDED {
            own.set(next(own.get()));
            return own.get();
        }
        next(self.random.update(Ordering::Relaxed, Ordering::Relaxed, next))
    }

    pub fn reset_json(&self, is_function: bool) {
        self.change_json(is_function, |options| *options = Options::default());
    }

    fn change_json(&self, is_function: bool, change: impl FnOnce(&mut Options)) {
        change(&mut self.json()[usize::from(is_function)]);
        self.json_version.0.fetch_add(1, Ordering::Release);
    }

    fn json(&self) -> MutexGuard<'_, [Options; 2]> {
        self.json.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One interpreter's view of the node's state.
pub(crate) struct View {
    node: Arc<Ambient>,
    /// The settings that the interpreter's `cjson` uses.
    json: Rc<Cell<Options>>,
    /// The node's settings as of `version`.
    cached: [Cell<Options>; 2],
    version: Cell<u64>,
}

impl View {
    pub fn new(node: Arc<Ambient>, json: Rc<Cell<Options>>) -> View {
        View { node, json, cached: Default::default(), version: Cell::new(0) }
    }

    /// Gives the node's settings to a script that starts.
    pub fn begin(&self, is_function: bool) {
        let version = self.node.json_version.0.load(Ordering::Acquire);
        if self.version.replace(version) != version {
            self.cached.iter().zip(*self.node.json()).for_each(|(cached, options)| cached.set(options));
        }
        self.json.set(self.cached[usize::from(is_function)].get());
    }

    /// Publishes the changes of a script that has ended. `random` is its own generator.
    pub fn commit(&self, is_function: bool, random: u64) {
        if random != UNSEEDED {
            self.node.random.store(random, Ordering::Relaxed);
        }
        let before = self.cached[usize::from(is_function)].get();
        if self.json.get() != before {
            self.node.change_json(is_function, |options| options.merge(before, self.json.get()));
        }
    }
}
