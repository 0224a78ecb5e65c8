//! One core's interpreter, script cache and function libraries.

use crate::client::session::Session;
use crate::message::script::Change;
use crate::message::stats::ScriptFacts;
use crate::request::{Command, CommandLine, Run};
use crate::scripts::job::{Job, Name};
use coreslot_base::{limits, number};
use coreslot_command::spec::flag;
use coreslot_contract::settings::Settings;
use coreslot_resp::Error;
use coreslot_script::functions::{Libraries, Policy, name_of};
use coreslot_script::known::{Known, Sha, shebang};
use coreslot_script::registration::{Flags, Kept};
use coreslot_script::texts::Gauge;
use coreslot_script::{Engine, Invocation, Step};

/// A resolved script and its arguments.
pub(crate) struct Prepared<'a> {
    pub(crate) function: Kept,
    pub(crate) flags: Flags,
    pub(crate) name: Name,
    pub(crate) keys: &'a [&'a [u8]],
    pub(crate) argv: &'a [&'a [u8]],
    pub(crate) read_only: bool,
    pub(crate) is_function: bool,
}

type Args<'a> = &'a [&'a [u8]];

/// Splits the arguments into KEYS and ARGV.
fn split_arguments<'a>(args: &'a [&'a [u8]], not_a_number: Error) -> Result<(Args<'a>, Args<'a>), Error> {
    let count = number::parse_i64(args[2]).ok_or(not_a_number)?;
    if count > args.len() as i64 - 3 {
        return Err(Error::new("ERR Number of keys can't be greater than number of args"));
    }
    if count < 0 {
        return Err(Error::new("ERR Number of keys can't be negative"));
    }
    Ok(args[3..].split_at(count as usize))
}

const SHA_DIGITS: usize = 40;

pub(crate) const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// Whether a library change is new, or has already succeeded elsewhere.
#[derive(Clone, Copy)]
pub(crate) enum Attempt {
    /// A client's request, to which the limits apply.
    First,
    /// It comes from a primary, a file or another core.
    Replay,
}

/// One core's Lua interpreter, with the scripts and functions that it can run.
pub struct Runtime {
    /// The Lua interpreter, created on first use.
    engine: Option<Box<Engine>>,
    /// The script cache.
    pub known: Known,
    libraries: Libraries,
    clock: fn() -> u64,
}

impl Runtime {
    /// Creates an empty runtime with a monotonic clock.
    pub fn new(clock: fn() -> u64) -> Runtime {
        Runtime { engine: None, known: Known::default(), libraries: Libraries::default(), clock }
    }

    /// Returns the function libraries.
    pub fn libraries(&self) -> &Libraries {
        &self.libraries
    }

    /// Returns the source code of the function libraries.
    pub fn sources(&self) -> Vec<Vec<u8>> {
        self.libraries.libraries.values().map(|library| library.code.to_vec()).collect()
    }

    /// Returns the interpreter. It is guaranteed to exist from `prepare` until the script ends.
    #[inline]
    pub(crate) fn engine(&mut self) -> &mut Engine {
        self.engine.as_deref_mut().expect("a script has an interpreter")
    }

    /// Returns the interpreter, the script cache and the libraries. Creates the interpreter on first use, and again after
    /// `lua-enable-deprecated-api` has changed.
    #[inline]
    fn open(&mut self, settings: &Settings) -> Result<(&Engine, &mut Known, &mut Libraries), Error> {
        let deprecated = settings.lua_enable_deprecated_api;
        if self.engine.as_ref().is_none_or(|engine| engine.has_deprecated_api() != deprecated && !engine.is_running()) {
            let engine = self.known.texts().shared().engine(self.clock, deprecated);
            let engine = engine.map_err(|error| Error::new(format!("ERR {error}")))?;
            engine.without_limits(|| self.libraries.restore(&engine, &self.sources(), Policy::Flush))?;
            self.known.forget_compiled();
            self.engine = Some(Box::new(engine));
        }
        let engine = self.engine.as_deref().expect("created above");
        // A guest can apply a primary's script or library.
        engine.adopt_thread();
        Ok((engine, &mut self.known, &mut self.libraries))
    }

    /// Compiles a script, and caches it until SCRIPT FLUSH. Returns its SHA-1.
    pub(crate) fn load(&mut self, body: &[u8], settings: &Settings) -> Result<Sha, Error> {
        let (engine, known, _) = self.open(settings)?;
        let (sha, _) = known.load(engine, body)?;
        known.pin(&sha);
        Ok(sha)
    }

    /// Finds the script or function that a command calls. With `pin`, a script sent with EVAL is never evicted from the cache.
    pub(crate) fn prepare<'a>(
        &mut self,
        (command, args): CommandLine<'a>,
        settings: &Settings,
        pin: bool,
    ) -> Result<Prepared<'a>, Error> {
        let (name, (engine, known, libraries)) = (command.spec.full_name(), self.open(settings)?);
        let (read_only, is_function) = (name.ends_with("_ro"), name.starts_with("fcall"));
        if is_function {
            let function = libraries.function(args[1]).cloned().ok_or(Error::new("ERR Function not found"))?;
            let (keys, argv) = split_arguments(args, Error::new("ERR Bad number of keys provided"))?;
            let (function, flags, name) = (function.function.clone(), function.flags, Name::Function(function));
            return Ok(Prepared { function, flags, name, keys, argv, read_only, is_function });
        }
        if name.starts_with("evalsha") && args[1].len() != SHA_DIGITS {
            return Err(Error::new(NO_SCRIPT));
        }
        let (keys, argv) = split_arguments(args, Error::NotAnInteger)?;
        let (sha, (function, flags)) = if name.starts_with("evalsha") {
            let (sha, _) = known.find(args[1]).ok_or(Error::new(NO_SCRIPT))?;
            (sha, known.function(engine, &sha)?)
        } else {
            let (sha, _) = known.load(engine, args[1])?;
            if pin {
                known.pin(&sha);
            }
            (sha, known.loaded_function(engine, &sha)?)
        };
        Ok(Prepared { function, flags, name: Name::Script(sha), keys, argv, read_only, is_function })
    }

    /// Returns whether a command calls a function whose library's variables may change. It must then lock all shards, which
    /// reserves the node's interpreter for it, and ensures that it never restarts.
    pub(crate) fn is_stateful(&self, (command, args): CommandLine<'_>) -> bool {
        command.spec.full_name().starts_with("fcall") && self.libraries.stateful(args[1]).is_some()
    }

    /// Starts a prepared script in the interpreter that has its variables.
    pub(crate) fn start(&mut self, invocation: Invocation<'_>, job: &mut Job, cores: usize) -> Step {
        let engine = self.engine.as_deref_mut().expect("a script has an interpreter");
        match invocation.is_function.then(|| self.libraries.stateful(job.name())).flatten() {
            None => engine.start(invocation),
            // The library was loaded after the call had been routed.
            Some(_) if !job.holds_all(cores) && job.may_restart() => {
                job.progress.restarts = true;
                engine.start_killed()
            }
            Some(library) => engine.start_shared(self.known.texts().shared(), library, job.name(), invocation),
        }
    }

    /// Discards the variables of the libraries that a successful change has removed. Only the core that made it calls this.
    pub(crate) fn forget_variables(&self, change: &Change) {
        let shared = self.known.texts().shared();
        let forget = |code: &[u8]| name_of(code).into_iter().for_each(|name| shared.forget(&name));
        match change {
            Change::Flush | Change::Restore(_, Policy::Flush) => shared.forget_all(),
            Change::Delete(name) => shared.forget(name),
            Change::Load(code, _) => forget(code),
            Change::Restore(codes, _) => codes.iter().for_each(|code| forget(code)),
        }
    }

    /// Applies a library change. Returns the library's name for FUNCTION LOAD, and an empty vector otherwise.
    pub(super) fn change(&mut self, change: &Change, attempt: Attempt, settings: &Settings) -> Result<Vec<u8>, Error> {
        let before = self.libraries.bytes();
        let result = self.apply(change, attempt, settings);
        self.known.texts().resize_libraries(before, self.libraries.bytes());
        result
    }

    fn apply(&mut self, change: &Change, attempt: Attempt, settings: &Settings) -> Result<Vec<u8>, Error> {
        if let Change::Flush = change {
            self.libraries = Libraries::default();
            self.release_engine();
            return Ok(Vec::new());
        }
        let (engine, _, libraries) = self.open(settings)?;
        // Collect the previous change's garbage, since this core may never run a script.
        engine.collect_some();
        let mut apply = || match change {
            Change::Load(code, replace) => libraries.load(engine, code, *replace),
            Change::Delete(name) if !libraries.delete(name) => Err(Error::new("ERR Library not found")),
            Change::Delete(_) | Change::Flush => Ok(Vec::new()),
            Change::Restore(codes, policy) => libraries.restore(engine, codes, *policy).map(|()| Vec::new()),
        };
        match attempt {
            Attempt::First => apply(),
            Attempt::Replay => engine.without_limits(apply),
        }
    }

    /// Drops an unused interpreter if that is cheap, and otherwise collects garbage. Does nothing while a script runs.
    pub(super) fn release_engine(&mut self) {
        let Some(engine) = self.engine.as_ref().filter(|engine| !engine.is_running()) else { return };
        engine.adopt_thread();
        let unused = self.known.is_empty() && self.libraries.libraries.is_empty();
        if unused && engine.memory() <= limits::SCRIPT_MEMORY_TO_CLOSE {
            self.known.forget_compiled();
            self.engine = None;
        } else {
            engine.collect_forgotten();
        }
    }

    /// Takes a step of garbage collection if no script is running.
    pub(super) fn collect_idle(&mut self) {
        if let Some(engine) = self.engine.as_mut().filter(|engine| !engine.is_running()) {
            engine.adopt_thread();
            engine.collect_idle();
        }
        if self.libraries.count() > 0 {
            self.known.texts().shared().collect_idle();
        }
    }

    /// Returns the flags declared by the script or function that `args` calls. Returns `None` if the script or function is not
    /// found, or if the script has no shebang line.
    pub(crate) fn declared_flags(&self, args: &[&[u8]], command: &Command) -> Option<Flags> {
        let name = command.spec.full_name();
        let flags = match args.get(1)? {
            function if name.starts_with("fcall") => self.libraries.function(function).map(|found| found.flags),
            sha if name.starts_with("evalsha") => self.known.flags_of(sha),
            body => shebang(body).ok().map(|(flags, _)| flags),
        };
        flags.filter(|flags| !flags.any(Flags::COMPATIBLE))
    }

    /// Returns a command's effective flags. For EXEC they depend on the queued commands, and for a script on its declared flags.
    pub(crate) fn flags_of(&self, session: &Session, args: &[&[u8]], command: &Command) -> u32 {
        let flags = session.flags_in_effect(command);
        if !matches!(command.run, Run::Script) {
            return flags;
        }
        let Some(declared) = self.declared_flags(args, command) else { return flags };
        let or = |missing: Flags, flag: u32| if declared.any(missing) { 0 } else { flag };
        let kept = flags & !(flag::STALE | flag::DENYOOM | flag::WRITE | flag::MAY_REPLICATE);
        let stale = if declared.any(Flags::ALLOW_STALE) { flag::STALE } else { 0 };
        kept | or(Flags::NO_WRITES, flag::WRITE) | or(Flags::ALLOW_OOM, flag::DENYOOM) | stale
    }

    /// Returns the metrics for INFO.
    pub fn facts(&self) -> ScriptFacts {
        let own_bytes = self.engine.as_ref().map_or(0, |engine| engine.memory());
        ScriptFacts {
            scripts: self.known.len() as u64,
            bytes: self.known.bytes() as u64,
            library_bytes: self.known.texts().gauge(Gauge::LibraryBytes),
            interpreter_bytes: own_bytes.max(self.known.texts().shared().memory()) as u64,
            libraries: self.libraries.libraries.len() as u64,
            functions: self.libraries.count() as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Node, encode, encode_args, replies};

    #[test]
    fn each_call_counts_once_while_a_library_becomes_stateful() {
        let load = |change: &str| {
            let function = format!("function(keys) {change} redis.call('get', keys[1]) return n end");
            let code = format!("#!lua name=l\nlocal n = 0 redis.register_function('f', {function})");
            encode_args(&["FUNCTION", "LOAD", "REPLACE", &code])
        };
        for seed in 0..40 {
            let mut node = Node::slow(3, seed, Settings { cluster_enabled: seed % 2 == 0, ..Settings::default() });
            let [admin, clients @ ..] = [0, 0, 1, 2].map(|core| node.connect(core));
            node.send(admin, &load(""));
            node.settle();
            node.post(admin, load("n = n + 1"), false);
            for client in clients {
                (0..node.draw(3)).for_each(|_| _ = node.turn());
                let calls = (0..8).flat_map(|key| encode(&format!("FCALL f 1 key:{}", seed + key)));
                node.post(client, calls.collect(), false);
            }
            node.settle();
            node.assert_idle();
            let all = clients.map(|client| replies(&node.take_replies(client))).concat();
            let mut counts = Vec::from_iter(all.iter().map(|reply| reply[1..].trim().parse::<usize>().expect(reply)));
            counts.retain(|count| *count > 0);
            counts.sort_unstable();
            assert!(all.len() == 24 && counts.iter().copied().eq(1..=counts.len()), "{all:?}");
            node.call(clients[1], "MULTI");
            node.call(clients[1], "FCALL f 1 a");
            assert_eq!(node.call(clients[1], "EXEC"), format!("*1\r\n:{}\r\n", counts.len() + 1));
        }
    }
}
