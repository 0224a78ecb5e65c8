//! The interpreter of one core, and the one script that it may be running.

use super::bridge::{Arguments, Bridge, Resume, Suspend};
use super::stack::{EntryPoint, Kind, Stack};
use super::{api, convert};
use crate::ambient::{Ambient, UNSEEDED, View};
use crate::engine::debugger::Debugger;
use crate::native;
use crate::native::COUNTED;
use crate::registration::{Defined, Kept, Registering, keep};
use coreslot_base::limits;
use coreslot_base::simulation::Threshold;
use coreslot_contract::log::Audience;
use coreslot_resp::{Proto, Reply};
use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use mlua::state::{GcIncParams, GcMode};
use mlua::{Function, HookTriggers, Lua, LuaOptions, RegistryKey, StdLib, Table, Value, VmState};
use std::cell::{Cell, Ref};
use std::ffi::c_int;
use std::rc::Rc;
use std::sync::Arc;

#[doc(hidden)]
pub use shared::{Shared, Stateful};

/// The maximum number of Lua GC steps in one call of `Engine::collect_some`. Each step processes a few kilobytes.
const GC_STEPS: usize = 8;

/// The growth of the Lua heap, in bytes, that starts a background collection.
const IDLE_GC_BYTES: usize = 1 << 20;

/// The maximum number of calls to [`Engine::collect_some`] in one step of a background collection.
const IDLE_GC_CALLS: usize = 64;

const KILLED: &str = "Script killed by user with SCRIPT KILL...";

/// A running script.
enum Running {
    /// It runs in this interpreter.
    Own(Coroutine<Resume, Suspend, Outcome, DefaultStack>),
    /// It runs in the node's interpreter.
    Borrowed(shared::Loan),
    /// It fails when it is resumed.
    Killed,
}

/// How a script ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The script returned this reply.
    Reply(Vec<u8>),
    /// The script failed.
    Error {
        /// The message, including its error code.
        text: Vec<u8>,
        /// The source name and line number at which the error was raised, if known.
        position: Option<(String, i64)>,
        /// Whether the error came from a command that the script called, and so is already recorded in the error statistics.
        counted: bool,
    },
}

/// The action that a script needs from the core.
pub enum Step {
    /// Execute the command in [`Engine::arguments`], and pass its reply to [`Engine::reply`].
    Call,
    /// Check the ACL permissions for the command in `Engine::arguments`, and pass 1 (allowed), 0 (denied) or an error to
    /// [`Engine::reply`].
    Check,
    /// The time slice has expired. Resume later with [`Engine::go_on`].
    Slice,
    /// The debugger has stopped the script. Send [`Engine::lines`] to the client, and pass its next command to [`Engine::obey`].
    /// If the client has disconnected, call [`Engine::go_on`] instead.
    Stop,
    /// The script has finished.
    Done(Outcome),
}

/// A script or function to run, with its arguments.
pub struct Invocation<'a> {
    /// The compiled script or function.
    pub function: Kept,
    /// Whether it is a function of a library, which gets keys and arguments as parameters.
    pub is_function: bool,
    /// The declared keys (`KEYS`).
    pub keys: &'a [&'a [u8]],
    /// The remaining arguments (`ARGV`).
    pub args: &'a [&'a [u8]],
    /// The protocol version of its reply.
    pub proto: Proto,
    /// The end of its first time slice, according to the engine's clock.
    pub slice_ends: u64,
}

/// The state needed to run a script. The field order matters: the bridge must be dropped after the interpreter.
struct Runner {
    entry_point: EntryPoint,
    /// The globals of scripts.
    globals: RegistryKey,
    /// The error handler that adds the script's source and line.
    error_handler: RegistryKey,
    ambient: View,
    /// Whether the globals hold the `KEYS` and `ARGV` of an earlier script.
    has_inputs: Cell<bool>,
    bridge: Rc<Bridge>,
}

/// A sandboxed Lua interpreter that runs one script at a time.
pub struct Engine {
    pub(super) lua: Lua,
    pub(super) bridge: Rc<Bridge>,
    /// The sandbox internals that the debugger needs.
    pub(super) tools: Table,
    pub(super) debugger: Option<Debugger>,
    runner: Rc<Runner>,
    compile: Function,
    load_library: Function,
    /// The functions of the library that is being loaded.
    registering: Registering,
    running: Option<Running>,
    /// In debug builds, the thread on which the last script started.
    thread: Option<std::thread::ThreadId>,
    /// The coroutine stack of the previous script, which the next script reuses.
    stack: Option<DefaultStack>,
    /// A reusable buffer for the next script's reply.
    spare: Vec<u8>,
    runs: u32,
    /// The lowest heap size since the last background collection.
    baseline_bytes: usize,
    /// The number of GC cycles that the current background collection still needs.
    idle_cycles: u8,
    /// The heap size after the last GC cycle of a background collection.
    cycle_bytes: usize,
    deprecated: bool,
    /// Whether the limits on memory and on a library's load time apply.
    is_limited: Cell<bool>,
}

impl Engine {
    /// Creates an interpreter. `clock` returns monotonic nanoseconds. `deprecated` exposes the functions that Redis has removed
    /// (`lua-enable-deprecated-api`). The calling thread needs a stack of [`limits::SCRIPT_STACK`].
    ///
    /// # Errors
    /// When there is not enough memory.
    pub fn new(clock: fn() -> u64, deprecated: bool) -> mlua::Result<Engine> {
        Engine::with_ambient(clock, deprecated, Arc::default())
    }

    fn with_ambient(clock: fn() -> u64, deprecated: bool, ambient: Arc<Ambient>) -> mlua::Result<Engine> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        // Keep Lua's own `xpcall`, which is sufficient because a panic aborts the process. mlua's replacement would allocate a
        // closure for each script run.
        let lua = Lua::new_with(libraries, LuaOptions::new().catch_rust_panics(true))?;
        lua.set_memory_limit(limits::SCRIPT_MEMORY)?;
        let bridge = Rc::new(Bridge::with_ambient(clock, ambient.clone()));
        let registering = Registering::default();
        let native = api::native(&lua, &bridge, &registering, deprecated)?;
        let sandbox: Table = lua.load(include_str!("prelude.lua")).set_name("=sandbox").call(native)?;
        // Free the garbage from compiling the prelude.
        lua.gc_collect()?;
        // Start a GC cycle at 150% of the live size instead of 200%, because every core has its own heap. A much lower value is
        // too slow: at 110%, a short script spent 10% of its time traversing the shared globals.
        lua.gc_set_mode(GcMode::Incremental(GcIncParams::default().pause(150)));
        let register = |name: &str| lua.create_registry_value(sandbox.get::<Value>(name)?);
        let (entry_point, globals, error_handler) =
            (EntryPoint::new(&lua)?, register("globals")?, register("located")?);
        let engine = Engine {
            runner: Rc::new(Runner {
                entry_point,
                globals,
                error_handler,
                ambient: View::new(ambient, bridge.json.clone()),
                has_inputs: Cell::new(false),
                bridge: bridge.clone(),
            }),
            compile: sandbox.get("compile")?,
            load_library: sandbox.get("load_library")?,
            tools: sandbox.get("tools")?,
            debugger: None,
            registering,
            bridge,
            running: None,
            thread: None,
            stack: None,
            spare: Vec::new(),
            runs: 0,
            baseline_bytes: 0,
            idle_cycles: 0,
            cycle_bytes: 0,
            deprecated,
            is_limited: Cell::new(true),
            lua,
        };
        engine.install_hook()?;
        // mlua allocates the first time that a registry value is dropped, and cannot report a failure there. Drop one here, while
        // memory is available.
        drop(keep(&engine.lua, &engine.compile)?);
        engine.lua.expire_registry_values();
        Ok(engine)
    }

    /// Installs the instruction hook that enforces time slices, the library load timeout and SCRIPT KILL.
    pub(super) fn install_hook(&self) -> mlua::Result<()> {
        let hooked = self.bridge.clone();
        let triggers = HookTriggers::new().every_nth_instruction(Threshold::ScriptInstructions.get() as u32);
        // Only a global hook is inherited by the coroutines that a script creates.
        self.lua.set_global_hook(triggers, move |_, _| {
            if !hooked.killed.get() && hooked.is_inside() && (hooked.clock)() >= hooked.slice_ends.get() {
                hooked.suspend(Suspend::Slice);
            }
            if !hooked.is_inside() && (hooked.clock)() > hooked.load_ends.get() {
                hooked.killed.set(true);
                return Err(mlua::Error::runtime("FUNCTION LOAD timeout"));
            }
            if hooked.killed.get() {
                return Err(mlua::Error::runtime(KILLED));
            }
            Ok(VmState::Continue)
        })
    }

    /// Runs `work` with the kill flag cleared, so that a pending kill of the suspended script does not abort unrelated Lua code.
    fn ignoring_kill<T>(&self, work: impl FnOnce() -> T) -> T {
        let killed = self.bridge.killed.replace(false);
        let result = work();
        self.bridge.killed.set(killed);
        result
    }

    /// Runs `work` without the limits that protect the node from clients. Use it for code that has already run on a primary or
    /// on another core: a slower or fuller core must get the same result.
    #[doc(hidden)]
    pub fn without_limits<T>(&self, work: impl FnOnce() -> T) -> T {
        self.set_limited(false);
        let result = work();
        self.set_limited(true);
        result
    }

    fn set_limited(&self, is_limited: bool) {
        self.is_limited.set(is_limited);
        // Keep a memory limit, because it prevents an overflow in Lua's parser. The extra room suffices for anything that ran
        // within the ordinary limit.
        let bytes = limits::SCRIPT_MEMORY + if is_limited { 0 } else { self.memory() };
        self.lua.set_memory_limit(bytes).expect("the interpreter uses mlua's allocator");
    }

    /// Compiles a script, or returns the error message.
    pub fn compile(&self, text: &[u8], source: &str) -> Result<Function, Vec<u8>> {
        let text = self.lua.create_string(text).map_err(|error| error.to_string().into_bytes())?;
        match self.ignoring_kill(|| self.compile.call::<(Value, Value)>((text, source))) {
            Ok((Value::Function(function), _)) => Ok(function),
            Ok((_, Value::String(problem))) => Err(problem.as_bytes().to_vec()),
            Ok(_) => Err(b"not a script".to_vec()),
            Err(error) => Err(error.to_string().into_bytes()),
        }
    }

    /// Compiles a script into the Lua registry, or returns the error message.
    pub fn compile_and_keep(&self, text: &[u8], source: &str) -> Result<Kept, Vec<u8>> {
        let function = self.compile(text, source)?;
        keep(&self.lua, &function).map_err(|error| native::message(&error).into_bytes())
    }

    /// Returns whether scripts see the deprecated API.
    pub fn has_deprecated_api(&self) -> bool {
        self.deprecated
    }

    /// Returns the size of the Lua heap in bytes.
    pub fn memory(&self) -> usize {
        self.lua.used_memory()
    }

    /// Returns whether a script is running.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Runs a library's top-level code without yielding. Returns the result, and the functions registered before any error.
    pub(super) fn run_library(&self, library: Function) -> (Result<(), Vec<u8>>, Vec<Defined>) {
        *self.registering.borrow_mut() = Some(Vec::new());
        if self.is_limited.get() {
            self.bridge.load_ends.set((self.bridge.clock)() + limits::LIBRARY_LOAD_NS);
        }
        let result = match self.ignoring_kill(|| self.load_library.call::<(bool, Value)>(library)) {
            Ok((true, _)) => Ok(()),
            Ok((false, problem)) => match error_of(&problem) {
                Outcome::Error { text, .. } => Err(text.strip_prefix(b"ERR ").unwrap_or(&text).to_vec()),
                Outcome::Reply(_) => Ok(()),
            },
            Err(error) => Err(error.to_string().into_bytes()),
        };
        self.bridge.load_ends.set(u64::MAX);
        (result, self.registering.borrow_mut().take().unwrap_or_default())
    }

    /// Returns the bridge to the running script.
    #[inline]
    fn active(&self) -> &Bridge {
        match &self.running {
            Some(Running::Borrowed(loan)) => &loan.engine().bridge,
            _ => &self.bridge,
        }
    }

    /// Returns whether the script reads replies as RESP3.
    pub fn reads_resp3(&self) -> bool {
        self.active().resp3.get()
    }

    /// Returns the destinations of the script's writes (`redis.set_repl`), or `None` for `REPL_NONE`.
    pub fn audience(&self) -> Option<Audience> {
        match self.active().replicate.get() {
            0 => None,
            1 => Some(Audience::Disk),
            2 => Some(Audience::Replicas),
            _ => Some(Audience::All),
        }
    }

    /// Returns the name and arguments of the command that the script is calling.
    pub fn arguments(&self) -> Ref<'_, Arguments> {
        self.active().arguments.borrow()
    }

    /// Prepares for a script that Redis 6.2 or earlier has propagated verbatim. Those versions start each script with the same
    /// random seed. The limits apply again when the script ends.
    #[doc(hidden)]
    pub fn begin_replay(&mut self) {
        self.bridge.seed_random(0);
        self.set_limited(false);
    }

    /// Starts a script. No other script may be running.
    pub fn start(&mut self, invocation: Invocation<'_>) -> Step {
        debug_assert!(self.running.is_none(), "an engine runs one script at a time");
        let Invocation { function, is_function, keys, args, proto, slice_ends } = invocation;
        for (inputs, arguments) in self.bridge.inputs.iter().zip([keys, args]) {
            let mut inputs = inputs.borrow_mut();
            inputs.clear();
            arguments.iter().for_each(|argument| inputs.push(argument));
        }
        self.bridge.resp3.set(false);
        self.bridge.replicate.set(3);
        self.bridge.slice_ends.set(slice_ends);
        let stack = match self.stack.take().map_or_else(|| DefaultStack::new(limits::SCRIPT_STACK), Ok) {
            Ok(stack) => stack,
            Err(error) => return Step::Done(out_of_memory(&error)),
        };
        let (runner, bytes) = (self.runner.clone(), std::mem::take(&mut self.spare));
        let body = move |yielder: &_, _| runner.run(yielder, &function, is_function, bytes, proto);
        self.thread = cfg!(debug_assertions).then(|| std::thread::current().id());
        self.running = Some(Running::Own(Coroutine::with_stack(stack, body)));
        self.resume(Resume::GoOn)
    }

    /// Returns an empty buffer for the called command's reply.
    pub fn buffer(&self) -> Vec<u8> {
        self.active().buffer()
    }

    /// Recycles the buffer of a script's reply after delivery.
    pub fn recycle(&mut self, mut reply: Vec<u8>) {
        reply.clear();
        reply.shrink_to(limits::SCRIPT_KEPT);
        self.spare = reply;
    }

    /// Resumes the script with the called command's reply.
    pub fn reply(&mut self, reply: Vec<u8>) -> Step {
        self.resume(Resume::Reply(reply))
    }

    /// Resumes the script with a time slice that lasts until `slice_ends`.
    pub fn go_on(&mut self, slice_ends: u64) -> Step {
        self.active().slice_ends.set(slice_ends);
        self.resume(Resume::GoOn)
    }

    /// Makes the running script fail when it is resumed.
    pub fn kill(&mut self) {
        self.active().killed.set(self.is_running());
    }

    pub(super) fn resume(&mut self, with: Resume) -> Step {
        let has_moved =
            || matches!(self.running, Some(Running::Own(_))) && self.thread != Some(std::thread::current().id());
        debug_assert!(!has_moved(), "a coroutine stays on its thread");
        let step = match &mut self.running {
            None => return Step::Done(Outcome::Reply(b"$-1\r\n".to_vec())),
            Some(Running::Own(coroutine)) => match coroutine.resume(with) {
                CoroutineResult::Yield(Suspend::Call) => Step::Call,
                CoroutineResult::Yield(Suspend::Check) => Step::Check,
                CoroutineResult::Yield(Suspend::Slice) => Step::Slice,
                CoroutineResult::Yield(Suspend::Stop) => Step::Stop,
                CoroutineResult::Return(outcome) => Step::Done(outcome),
            },
            Some(Running::Borrowed(loan)) => loan.engine_mut().resume(with),
            Some(Running::Killed) => {
                Step::Done(Outcome::Error { text: format!("ERR {KILLED}").into(), position: None, counted: false })
            }
        };
        self.finish_if_done(step)
    }

    #[inline]
    fn finish_if_done(&mut self, step: Step) -> Step {
        if let Step::Done(_) = step {
            match self.running.take() {
                Some(Running::Own(coroutine)) => self.stack = Some(coroutine.into_stack()),
                Some(Running::Borrowed(loan)) => loan.give_back(),
                Some(Running::Killed) | None => {}
            }
            self.bridge.killed.set(false);
            self.bridge.random.set(UNSEEDED);
            if !self.is_limited.get() {
                self.set_limited(true);
            }
            self.collect();
        }
        step
    }

    /// Collects garbage incrementally every 50 scripts, so that no script pays for a full cycle.
    fn collect(&mut self) {
        self.runs += 1;
        if self.runs.is_multiple_of(50) {
            self.collect_some();
        }
    }

    /// Runs a bounded amount of garbage collection, and returns whether a GC cycle finished. For a small heap, one call covers a
    /// full cycle, which keeps the heap close to its live size.
    pub fn collect_some(&self) -> bool {
        self.lua.expire_registry_values();
        (0..GC_STEPS).any(|_| self.lua.gc_step().unwrap_or(true))
    }

    /// Runs one step of a background collection if the heap has grown. This is needed because Lua collects garbage on its own
    /// only while scripts allocate.
    #[doc(hidden)]
    pub fn collect_idle(&mut self) {
        self.baseline_bytes = self.baseline_bytes.min(self.memory());
        if self.idle_cycles == 0 && self.memory() > self.baseline_bytes + IDLE_GC_BYTES {
            // Run two cycles, because the one in progress does not free objects that it has already marked.
            self.idle_cycles = 2;
        }
        if self.idle_cycles > 0 && (0..IDLE_GC_CALLS).any(|_| self.collect_some()) {
            // Each cycle only halves Lua's string table and concatenation buffer, so continue while the heap shrinks.
            let has_shrunk =
                self.memory() + IDLE_GC_BYTES / 4 < std::mem::replace(&mut self.cycle_bytes, self.lua.used_memory());
            self.idle_cycles = (self.idle_cycles - 1).max(has_shrunk.into());
            self.baseline_bytes = self.memory();
        }
    }

    /// Frees recently dropped scripts with a bounded amount of garbage collection, because this core may never run another script
    /// that would trigger a collection.
    pub fn collect_forgotten(&self) {
        // Objects that were marked before being dropped survive the current cycle, so try to finish two.
        (0..GC_STEPS).filter(|_| self.collect_some()).nth(1);
    }
}

impl Runner {
    /// Runs a script to completion on its coroutine stack. `bytes` is the buffer for its reply.
    fn run(
        &self,
        yielder: &Yielder<Resume, Suspend>,
        function: &Kept,
        is_function: bool,
        mut bytes: Vec<u8>,
        proto: Proto,
    ) -> Outcome {
        const GLOBALS: c_int = 1;
        const ERROR_HANDLER: c_int = 2;
        let inputs = self.bridge.inputs.each_ref().map(|arguments| arguments.borrow());
        let [keys, args] = inputs.each_ref().map(|arguments| &**arguments);
        let mut reply = Reply::new(&mut bytes, proto);
        // Whether the script's return value is a failed command's error.
        let mut returns_error = false;
        let mut work = |stack: &Stack| {
            if self.has_inputs.replace(!is_function) || !is_function {
                for (name, arguments) in [("KEYS", keys), ("ARGV", args)] {
                    stack.push(name.as_bytes());
                    if is_function {
                        stack.push_nil()
                    } else {
                        push_arguments(stack, arguments)
                    }
                    stack.set_in_readonly(GLOBALS);
                }
            }
            if is_function {
                push_arguments(stack, keys);
                push_arguments(stack, args);
            }
            let inputs = if is_function { 2 } else { 0 };
            if !stack.call(inputs, ERROR_HANDLER) {
                stack.raise();
            }
            let value = stack.top();
            returns_error = stack.kind(value) == Kind::Table && stack.field(value, COUNTED) == Kind::Boolean(true);
            stack.truncate(value);
            if returns_error {
                stack.raise();
            }
            convert::write(stack, self.bridge.resp3.get(), &mut reply);
        };
        // The fixed seed of a replayed script must not restart the sequence of other scripts.
        let is_replay = self.bridge.random.get() != UNSEEDED;
        self.ambient.begin(is_function);
        // `enter` must wrap the protected call, because a Lua error skips the destructors inside it.
        let inputs = [&self.globals, &self.error_handler, function];
        let result = self.bridge.enter(yielder, || self.entry_point.run(inputs, &mut work));
        self.bridge.finish();
        // A killed script may be restarted, and must then find what it found the first time.
        if !self.bridge.killed.get() {
            self.ambient.commit(is_function, if is_replay { UNSEEDED } else { self.bridge.random.get() });
        }
        match result.map_err(|problem| error_of(&problem)) {
            Ok(()) => Outcome::Reply(bytes),
            Err(Outcome::Error { text, .. }) if returns_error => Outcome::Error { text, position: None, counted: true },
            Err(outcome) => outcome,
        }
    }
}

/// Pushes the arguments as a Lua array.
fn push_arguments(stack: &Stack, arguments: &Arguments) {
    let arguments = arguments.iter();
    stack.push_table(arguments.len(), 0);
    for (index, argument) in arguments.enumerate() {
        stack.push(argument);
        stack.set_element(index + 1);
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        // Dropping a suspended script would unwind through the interpreter's C frames. The process is exiting, so leak it.
        std::mem::forget(self.running.take());
    }
}

fn out_of_memory(error: &dyn std::fmt::Display) -> Outcome {
    let text = format!("ERR {}", error.to_string().lines().next().unwrap_or_default());
    Outcome::Error { text: text.into_bytes(), position: None, counted: false }
}

/// Converts the error that ended a script. It is a table from `prelude.lua`, unless the error handler could not build one.
fn error_of(problem: &Value) -> Outcome {
    let table = match problem {
        Value::Table(table) => table,
        Value::String(text) => return out_of_memory(&text.to_string_lossy()),
        Value::Error(error) => return out_of_memory(&native::message(error)),
        other => return out_of_memory(&other.type_name()),
    };
    let text = match table.raw_get::<Value>("err") {
        Ok(Value::String(text)) => text.as_bytes().to_vec(),
        _ => b"ERR unknown error".to_vec(),
    };
    let source = table.raw_get::<Option<String>>("source").ok().flatten();
    let line = table.raw_get::<Option<i64>>("line").ok().flatten();
    Outcome::Error { text, position: source.zip(line), counted: is_counted(problem) }
}

/// Returns whether a value is a command's error that the error statistics already count.
fn is_counted(value: &Value) -> bool {
    let Value::Table(table) = value else { return false };
    table.raw_get::<Option<bool>>(COUNTED).ok().flatten().unwrap_or(false)
}

/// Compiles and starts a script with an unlimited time slice. For tests.
#[cfg(test)]
pub fn evaluate(engine: &mut Engine, text: &str, keys: &[&[u8]], args: &[&[u8]]) -> Step {
    let function = match engine.compile_and_keep(text.as_bytes(), native::SCRIPT_SOURCE) {
        Ok(function) => function,
        Err(problem) => {
            return Step::Done(Outcome::Error { text: problem, position: None, counted: false });
        }
    };
    engine.start(Invocation { function, is_function: false, keys, args, proto: Proto::Resp2, slice_ends: u64::MAX })
}

pub mod debugger;
mod shared;
#[cfg(test)]
mod tests;
