//! The node's interpreter for *stateful* libraries: those whose variables may change after loading.
//!
//! Lua values cannot be copied between interpreters, so the interpreter moves instead. A core borrows it for one call, while it
//! holds all shards. Each core also has its own copy of such a library, which supplies the names and flags, and never runs.
//!
//! Invariant: the interpreter is either idle in its `Home`, or owned by the one `Loan`.

#![allow(unsafe_code)] // Declares that an idle interpreter can move between threads.

use super::{Engine, Invocation, Outcome, Running, Step};
use crate::ambient::Ambient;
use crate::registration::Kept;
use coreslot_base::hash::HashMap;
use coreslot_resp::Error;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Only a caller that does not hold all shards can get this.
const IN_USE: &str = "TRYAGAIN The function's library was replaced while the call waited. Call it again";

/// A stateful library.
#[doc(hidden)]
pub struct Stateful {
    pub(crate) name: Vec<u8>,
    pub(crate) code: Arc<[u8]>,
    /// The offset of the Lua code, after the shebang line.
    pub(crate) start: usize,
}

struct Interpreter {
    /// The functions of each library that has been called.
    libraries: BTreeMap<Vec<u8>, HashMap<Vec<u8>, Kept>>,
    engine: Engine,
}

// SAFETY: an `Interpreter` owns every clone of its `Rc`s and every handle to its Lua state. They are created here, and `Engine`
// passes only bytes and flags in and out of a loan. Neither Lua nor mlua keeps thread-local state for it. It changes threads only
// through the mutex of `Home`, and has no coroutine then.
unsafe impl Send for Interpreter {}

#[derive(Default)]
struct Home {
    /// Created on the first call.
    idle: Option<Box<Interpreter>>,
    is_lent: bool,
    /// The libraries that have been called since they were last loaded.
    live: BTreeSet<Vec<u8>>,
}

impl Home {
    /// Frees the libraries that have been deleted or replaced.
    fn prune(&mut self) {
        let Some(interpreter) = self.idle.as_mut() else { return };
        interpreter.engine.bridge.adopt_thread();
        let before = interpreter.libraries.len();
        interpreter.libraries.retain(|name, _| self.live.contains(name));
        match interpreter.libraries.len() {
            0 => self.idle = None,
            left if left < before => interpreter.engine.collect_forgotten(),
            _ => {}
        }
    }
}

/// A handle to the Lua state that the cores of a node share.
#[derive(Clone, Default)]
#[doc(hidden)]
pub struct Shared {
    pub(crate) ambient: Arc<Ambient>,
    home: Arc<Mutex<Home>>,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Home> {
        self.home.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates a core's interpreter. See [`Engine::new`].
    pub fn engine(&self, clock: fn() -> u64, deprecated: bool) -> mlua::Result<Engine> {
        Engine::with_ambient(clock, deprecated, self.ambient.clone())
    }

    /// Discards the variables of a library that has been deleted or replaced.
    pub fn forget(&self, library: &[u8]) {
        let mut home = self.lock();
        home.live.remove(library);
        home.prune();
    }

    /// Discards the variables of all libraries, and their `cjson` settings.
    pub fn forget_all(&self) {
        self.ambient.reset_json(true);
        let mut home = self.lock();
        home.live.clear();
        home.prune();
    }

    /// Returns the size of the Lua heap in bytes, or 0 while a core has borrowed it.
    pub fn memory(&self) -> usize {
        self.lock().idle.as_ref().map_or(0, |interpreter| interpreter.engine.memory())
    }

    /// Takes a step of garbage collection, unless another core is using the interpreter.
    pub fn collect_idle(&self) {
        if let Ok(mut home) = self.home.try_lock()
            && let Some(interpreter) = &mut home.idle
        {
            interpreter.engine.bridge.adopt_thread();
            interpreter.engine.collect_idle();
        }
    }

    fn lend(&self, borrower: &Engine, library: &Stateful) -> Result<Loan, Error> {
        let mut home = self.lock();
        if home.is_lent {
            return Err(Error::new(IN_USE));
        }
        let interpreter = match home.idle.take().filter(|it| it.engine.deprecated == borrower.deprecated) {
            Some(interpreter) => interpreter,
            None => match self.engine(borrower.bridge.clock, borrower.deprecated) {
                Ok(engine) => Box::new(Interpreter { libraries: BTreeMap::new(), engine }),
                Err(error) => return Err(Error::new(format!("ERR {error}"))),
            },
        };
        interpreter.engine.bridge.adopt_thread();
        home.is_lent = true;
        home.live.insert(library.name.clone());
        Ok(Loan { interpreter, lender: self.clone() })
    }
}

/// The node's interpreter, while it runs a function on this core.
pub(super) struct Loan {
    interpreter: Box<Interpreter>,
    lender: Shared,
}

impl Loan {
    pub fn engine(&self) -> &Engine {
        &self.interpreter.engine
    }

    pub fn engine_mut(&mut self) -> &mut Engine {
        &mut self.interpreter.engine
    }

    pub fn give_back(self) {
        assert!(!self.engine().is_running(), "a coroutine stays on its thread");
        let mut home = self.lender.lock();
        home.idle = Some(self.interpreter);
        home.is_lent = false;
        home.prune();
    }

    /// Looks up a function. The first call of a library loads it.
    fn function(&mut self, library: &Stateful, name: &[u8]) -> Result<Kept, Error> {
        let Interpreter { libraries, engine } = &mut *self.interpreter;
        if !libraries.contains_key(&library.name) {
            let defined = engine.without_limits(|| engine.load_library(&library.code[library.start..]))?;
            libraries.insert(library.name.clone(), defined.into_iter().map(|it| (it.name, it.function)).collect());
        }
        libraries[&library.name].get(name).cloned().ok_or(Error::new("ERR Function not found"))
    }
}

impl Engine {
    /// Records that the interpreter is now used on the calling thread.
    #[inline]
    #[doc(hidden)]
    pub fn adopt_thread(&self) {
        self.bridge.adopt_thread();
    }

    /// Like [`Engine::start`], but runs the function `name` in the node's interpreter. The caller should hold all shards.
    #[doc(hidden)]
    pub fn start_shared(&mut self, shared: &Shared, library: &Stateful, name: &[u8], call: Invocation<'_>) -> Step {
        let started = shared.lend(self, library).and_then(|mut loan| {
            let function = loan.function(library, name);
            let step = function.map(|function| loan.engine_mut().start(Invocation { function, ..call }));
            self.running = Some(Running::Borrowed(loan));
            step
        });
        self.finish_if_done(started.unwrap_or_else(|error| {
            Step::Done(Outcome::Error { text: error.to_string().into_bytes(), position: None, counted: false })
        }))
    }

    /// Starts a script that is killed before its first instruction, so that the caller can restart it with more shards.
    #[doc(hidden)]
    pub fn start_killed(&mut self) -> Step {
        self.running = Some(Running::Killed);
        Step::Slice
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::evaluate;
    use crate::functions::Libraries;
    use coreslot_resp::Proto;

    fn text(step: Step) -> String {
        let Step::Done(Outcome::Reply(text) | Outcome::Error { text, .. }) = step else { panic!("still running") };
        String::from_utf8(text).unwrap().trim_end().to_owned()
    }

    fn start_counting(shared: &Shared) -> (Engine, Step) {
        let code = "#!lua name=l\nlocal n = 0 redis.register_function('f', function() \
                    n = n + redis.call('incr', 'k') return n end)";
        let mut engine = shared.engine(|| 0, false).unwrap();
        let mut libraries = Libraries::default();
        libraries.load(&engine, code.as_bytes(), false).unwrap();
        let function = libraries.function(b"f").unwrap().function.clone();
        let call = Invocation { function, is_function: true, keys: &[], args: &[], proto: Proto::Resp2, slice_ends: 1 };
        let step = engine.start_shared(shared, libraries.stateful(b"F").unwrap(), b"f", call);
        (engine, step)
    }

    #[test]
    fn variables_follow_the_calls_between_threads_until_the_library_is_replaced() {
        let shared = Shared::default();
        let finish = |mut engine: Engine| text(engine.reply(b":1\r\n".to_vec()));
        let count = || std::thread::scope(|scope| scope.spawn(|| finish(start_counting(&shared).0)).join().unwrap());
        assert_eq!([count(), count()], [":1", ":2"]);
        let (engine, _) = start_counting(&shared);
        assert_eq!(engine.arguments().iter().next().unwrap(), b"incr");
        assert_eq!(text(start_counting(&shared).1), IN_USE);
        shared.forget(b"l");
        assert_eq!([finish(engine), count()], [":3", ":1"]);
        shared.forget_all();
        assert_eq!(shared.memory(), 0);
    }

    #[test]
    fn a_seed_and_settings_are_private_until_the_script_ends() {
        let shared = Shared::default();
        let [mut one, mut other] = [(); 2].map(|()| shared.engine(|| 0, false).unwrap());
        let mut run = |script: &str| text(evaluate(&mut other, script, &[], &[]));
        // The numbers are those of Valkey 9.1.
        for (is_killed, during, after, precision) in
            [(true, ":396464774", ":840485370", ":14"), (false, ":353336098", ":524839580", ":3")]
        {
            evaluate(&mut one, "math.randomseed(5) cjson.encode_number_precision(3) redis.call('ping')", &[], &[]);
            assert_eq!(run("return math.random(1e9)"), during);
            assert_eq!(run("cjson.encode_max_depth(7) return cjson.encode_number_precision()"), ":14");
            if is_killed {
                one.kill();
            }
            text(one.reply(b":1\r\n".to_vec()));
            assert_eq!(run("return math.random(1e9)"), after);
            assert_eq!(run("return cjson.encode_number_precision()"), precision);
            assert_eq!(run("local depth = cjson.encode_max_depth() cjson.encode_max_depth(9) return depth"), ":7");
        }
    }
}
