//! Connects native Lua functions, which live as long as the interpreter, to the coroutine of the calling script.
//!
//! A script runs on its own stack ([`corosensei`]). It yields to the core when it calls a command or exhausts its time slice. Lua
//! code therefore never holds a reference to the core's data, and a slow script delays only clients that need its keys.
//!
//! The bridge is owned by the data core's thread. Invariant: `yielder` is set if and only if a coroutine's body is running. While
//! the coroutine is suspended, the core may use the interpreter to compile other scripts, and must not yield through the
//! suspended coroutine.

#![allow(unsafe_code)] // Raw pointers to the coroutine's yielder and to a reply being converted; one Lua C API call.

use crate::ambient::{Ambient, UNSEEDED};
use crate::json_options::Options;
use coreslot_base::limits;
use corosensei::Yielder;
use mlua::{Lua, Table};
use std::cell::{Cell, RefCell};
use std::ptr;
use std::rc::Rc;
use std::sync::Arc;

/// The reason that a script has yielded.
pub enum Suspend {
    /// The script calls the command in the bridge's [`Arguments`].
    Call,
    /// The script requests an ACL check of the command in the bridge's `arguments`.
    Check,
    /// The script's time slice has expired.
    Slice,
    /// The debugger has stopped the script. The core must send the bridge's `lines` to the client and wait for a debugger
    /// command.
    Stop,
}

/// The value with which a script is resumed.
pub enum Resume {
    /// Start or continue without a value.
    GoOn,
    /// The command's reply, in RESP.
    Reply(Vec<u8>),
    /// The arguments of a debugger command, or `None` after a protocol error.
    Words(Option<Vec<Vec<u8>>>),
}

/// A reusable buffer for arguments passed to or from a script.
#[derive(Default)]
pub struct Arguments {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Arguments {
    /// Removes all arguments, keeping a bounded amount of memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(limits::SCRIPT_KEPT);
        self.ends.clear();
    }

    /// Returns the total length of the arguments in bytes.
    pub fn length(&self) -> usize {
        self.bytes.len()
    }

    /// Appends an argument.
    pub fn push(&mut self, argument: &[u8]) {
        self.bytes.extend_from_slice(argument);
        self.ends.push(self.bytes.len());
    }

    /// Iterates over the arguments.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.ends.iter().enumerate().map(|(index, end)| {
            let start = if index == 0 { 0 } else { self.ends[index - 1] };
            &self.bytes[start..*end]
        })
    }
}

/// A reply that is being converted to a Lua value ([`Bridge::lend`]).
pub struct Lent<'b> {
    /// The reply, in RESP.
    pub bytes: &'b [u8],
    index: usize,
}

/// The state shared by the engine, the running script and the native functions.
pub struct Bridge {
    yielder: Cell<*const Yielder<Resume, Suspend>>,
    /// An address near the start of the thread's stack.
    thread_stack: Cell<usize>,
    /// An address near the start of the running script's stack.
    script_stack: Cell<usize>,
    /// The arguments of the command that the script is calling.
    pub arguments: RefCell<Arguments>,
    /// KEYS and ARGV of the script being started.
    pub inputs: [RefCell<Arguments>; 2],
    /// The replies being converted, each with the stack address of the frame that borrowed it.
    lent: RefCell<Vec<(usize, Vec<u8>)>>,
    /// A recycled buffer for the next reply.
    spare: Cell<Vec<u8>>,
    /// The debugger's output for its client.
    pub lines: RefCell<Vec<Vec<u8>>>,
    /// Whether the script has been killed.
    pub killed: Cell<bool>,
    /// Whether the script reads replies as RESP3 (`redis.setresp`).
    pub resp3: Cell<bool>,
    /// The destinations of the script's writes (`redis.set_repl`), as flags: 1 for the AOF, 2 for replicas.
    pub replicate: Cell<u8>,
    /// The end of the time slice, according to `clock`.
    pub slice_ends: Cell<u64>,
    /// The time at which loading a library times out, according to `clock`.
    pub load_ends: Cell<u64>,
    /// A monotonic clock, in nanoseconds.
    pub clock: fn() -> u64,
    /// The 48-bit state of `math.random` if the running script has seeded it, and otherwise `u64::MAX`.
    pub random: Cell<u64>,
    /// The settings of `cjson`.
    pub(crate) json: Rc<Cell<Options>>,
    /// The state that scripts on all cores share.
    pub(crate) ambient: Arc<Ambient>,
}

impl Bridge {
    /// Creates a bridge with no running script.
    pub fn new(clock: fn() -> u64) -> Bridge {
        Bridge::with_ambient(clock, Arc::default())
    }

    pub(crate) fn with_ambient(clock: fn() -> u64, ambient: Arc<Ambient>) -> Bridge {
        Bridge {
            ambient,
            json: Rc::default(),
            yielder: Cell::new(ptr::null()),
            thread_stack: Cell::new(stack_position()),
            script_stack: Cell::new(0),
            arguments: RefCell::default(),
            inputs: Default::default(),
            lent: RefCell::default(),
            spare: Cell::default(),
            lines: RefCell::default(),
            killed: Cell::new(false),
            resp3: Cell::new(false),
            replicate: Cell::new(3),
            slice_ends: Cell::new(0),
            load_ends: Cell::new(u64::MAX),
            clock,
            random: Cell::new(UNSEEDED),
        }
    }

    /// Records that the interpreter has moved to the calling thread.
    pub(super) fn adopt_thread(&self) {
        self.thread_stack.set(stack_position());
    }

    /// Implements `math.randomseed`.
    pub(super) fn seed_random(&self, seed: u32) {
        self.random.set(u64::from(seed) << 16 | 0x330e);
    }

    /// Runs a coroutine's `body` with `yielder` installed.
    pub fn enter<R>(&self, yielder: &Yielder<Resume, Suspend>, body: impl FnOnce() -> R) -> R {
        /// Clears the yielder on return or unwinding.
        struct YielderGuard<'b>(&'b Bridge);
        impl Drop for YielderGuard<'_> {
            fn drop(&mut self) {
                self.0.yielder.set(ptr::null());
            }
        }
        self.yielder.set(yielder);
        self.script_stack.set(stack_position());
        let _guard = YielderGuard(self);
        body()
    }

    /// Holds a reply while it is converted to a Lua value. A Lua error skips the converting frame's destructors (see `stack`), so
    /// that frame must not own the reply. A later call frees replies that were abandoned this way.
    pub fn lend(&self, reply: Vec<u8>) -> Lent<'_> {
        let frame = 0_u8;
        // A finalizer can also run outside a script, on the thread's stack. Its entry is abandoned once a script runs.
        let frame_address = if self.is_inside() { (&raw const frame).addr() } else { 0 };
        let mut lent = self.lent.borrow_mut();
        // The stack grows downwards, so live callers have higher addresses and all other entries are abandoned. Calls can nest:
        // an allocation during a conversion may run a finalizer that calls a command.
        lent.retain(|(other, _)| *other > frame_address || frame_address == 0);
        let bytes: *const [u8] = &*reply;
        let index = lent.len();
        lent.push((frame_address, reply));
        // SAFETY: the bytes are on the heap, and are neither modified nor freed until `give_back` is called or the borrowing
        // frame has exited.
        Lent { bytes: unsafe { &*bytes }, index }
    }

    /// Releases a converted reply, and recycles its buffer.
    pub fn give_back(&self, reply: Lent<'_>) {
        let mut lent = self.lent.borrow_mut();
        lent.truncate(reply.index + 1);
        if let Some((_, reply)) = lent.pop() {
            self.recycle(reply);
        }
    }

    /// Returns an empty buffer for a reply.
    pub fn buffer(&self) -> Vec<u8> {
        let mut buffer = self.spare.take();
        buffer.clear();
        buffer
    }

    /// Swaps `buffer` with the recycled one.
    pub(crate) fn exchange_spare(&self, buffer: &mut Vec<u8>) {
        self.spare.swap(Cell::from_mut(buffer));
    }

    /// Recycles a buffer from [`Bridge::buffer`].
    pub fn recycle(&self, mut buffer: Vec<u8>) {
        buffer.clear();
        buffer.shrink_to(limits::SCRIPT_KEPT);
        self.spare.set(buffer);
    }

    /// Frees any abandoned replies after the script has finished.
    pub fn finish(&self) {
        self.lent.borrow_mut().clear();
    }

    /// Checks that the native stack has room for a deeply recursive function. The function's own depth limit is not enough: error
    /// handlers and finalizers run on top of the deepest frame and can start the next recursion there.
    ///
    /// # Errors
    /// Lua's `C stack overflow`.
    pub fn check_stack(&self) -> mlua::Result<()> {
        let start = if self.is_inside() { self.script_stack.get() } else { self.thread_stack.get() };
        if start.abs_diff(stack_position()) > limits::SCRIPT_STACK_FOR_RECURSION {
            return Err(mlua::Error::runtime("C stack overflow"));
        }
        Ok(())
    }

    /// Returns whether a script is running.
    pub fn is_inside(&self) -> bool {
        !self.yielder.get().is_null()
    }

    /// Suspends the script until it is resumed. Returns `None` outside a script, such as while a library is loading.
    pub fn suspend(&self, reason: Suspend) -> Option<Resume> {
        let yielder = self.yielder.replace(ptr::null());
        if yielder.is_null() {
            return None;
        }
        // SAFETY: `enter` sets the pointer from a reference that outlives `body`, and clears it before returning. It is null
        // while the body is suspended, so the caller is that body: an interpreter has one coroutine at a time
        // (`Engine::running`), and both stay on one thread because neither is `Send`.
        let resume = unsafe { &*yielder }.suspend(reason);
        self.yielder.set(yielder);
        Some(resume)
    }
}

/// Returns an address in the current stack frame.
fn stack_position() -> usize {
    let marker = 0_u8;
    std::hint::black_box(&raw const marker).addr()
}

/// Returns Lua's standard `debug` library, which must never be exposed to scripts.
pub fn debug_library(lua: &Lua) -> mlua::Result<Table> {
    // SAFETY: `luaopen_debug` takes no arguments and needs a few stack slots, which `exec_raw` guarantees. It leaves one table on
    // the stack, and runs in protected mode, so it may raise an error.
    let library: Table = unsafe {
        lua.exec_raw((), |state| {
            mlua::ffi::luaopen_debug(state);
        })
    }?;
    // `luaopen_debug` also registers the library as a global.
    lua.globals().raw_set("debug", mlua::Value::Nil)?;
    Ok(library)
}

#[cfg(test)]
mod tests {
    use super::*;
    use corosensei::{Coroutine, CoroutineResult};

    #[test]
    fn only_the_running_coroutine_can_suspend() {
        let bridge = Rc::new(Bridge::new(|| 0));
        assert!(bridge.suspend(Suspend::Slice).is_none());
        let inner = bridge.clone();
        let mut coroutine = Coroutine::<Resume, Suspend, usize>::new(move |yielder, _| {
            inner.enter(yielder, || match inner.suspend(Suspend::Call) {
                Some(Resume::Reply(bytes)) => bytes.len(),
                _ => 0,
            })
        });
        assert!(matches!(coroutine.resume(Resume::GoOn), CoroutineResult::Yield(Suspend::Call)));
        assert!(!bridge.is_inside(), "the script is suspended");
        assert!(bridge.suspend(Suspend::Slice).is_none());
        assert!(matches!(coroutine.resume(Resume::Reply(vec![1; 7])), CoroutineResult::Return(7)));
        assert!(!bridge.is_inside());
    }

    /// Borrows a reply without releasing it, as happens when a Lua error skips the frame.
    #[inline(never)]
    fn leak_reply(bridge: &Bridge, length: usize) -> u8 {
        bridge.lend(vec![7; length]).bytes[length - 1]
    }

    #[inline(never)]
    fn leak_reply_in_deeper_frame(bridge: &Bridge, length: usize) -> u8 {
        let room = std::hint::black_box([0_u8; 256]);
        leak_reply(bridge, length) + room[0]
    }

    #[test]
    fn lend_frees_only_abandoned_replies() {
        let bridge = Rc::new(Bridge::new(|| 0));
        let mut script = Coroutine::new(move |yielder, _| bridge.enter(yielder, || lend_and_abandon(&bridge)));
        assert!(script.resume(Resume::GoOn).as_return().is_some());
    }

    fn lend_and_abandon(bridge: &Bridge) {
        let outer = bridge.lend(b"outer".to_vec());
        assert_eq!(leak_reply_in_deeper_frame(bridge, 1000), 7);
        assert_eq!(bridge.lent.borrow().len(), 2);
        for _ in 0..10 {
            assert_eq!(leak_reply_in_deeper_frame(bridge, 1000), 7);
        }
        assert_eq!(bridge.lent.borrow().len(), 2, "only abandoned replies are freed");
        assert_eq!(outer.bytes, b"outer");
        bridge.give_back(outer);
        assert!(bridge.lent.borrow().is_empty());
        assert_eq!(bridge.buffer().capacity(), 5, "the buffer is reused");
        leak_reply(bridge, 10);
        bridge.finish();
        assert!(bridge.lent.borrow().is_empty());
    }

    #[test]
    fn arguments_read_back_as_they_were_pushed() {
        let mut arguments = Arguments::default();
        for _ in 0..2 {
            [&b"set"[..], b"", b"value"].iter().for_each(|argument| arguments.push(argument));
            assert_eq!(arguments.iter().collect::<Vec<_>>(), [&b"set"[..], b"", b"value"]);
            arguments.clear();
            assert_eq!(arguments.iter().len(), 0);
        }
    }
}
