//! SCRIPT DEBUG: the Redis Lua debugger. Part of [`run`](crate::data::plane::scripts::run).
//!
//! The script runs on its client's core with all shards locked, so other clients wait, as in Redis's SYNC mode. It
//! stops before its first line. At each stop the client gets the debugger's output and sends a command. At the end it
//! gets the remaining output and the EVAL reply, and is closed.
//!
//! With `SCRIPT DEBUG YES`, changes are not propagated and are rolled back at the end. Redis forks instead.
//!
//! Invariant: a job has a session exactly while the engine debugs its script.

use crate::base::ids::{ClientRef, ClientSlot, Db};
use crate::base::limits;
use crate::data::command::spec::flag;
use crate::data::plane::Plane;
use crate::data::plane::client::session::Debugging;
use crate::data::plane::execute::Call;
use crate::data::plane::request::{Command, Request, Run, command_keys};
use crate::data::plane::scripts::job::{Before, Caller, Job};
use crate::data::script::engine::debugger::Lines;
use crate::resp::parse::{self, Limits, ParseState, Parsed};
use crate::resp::{Error, Proto};
use bumpalo::Bump;

impl Job {
    /// Returns whether it is waiting for a debugger command.
    pub(crate) fn is_stopped(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.stopped)
    }

    /// Returns whether its changes will be rolled back.
    pub(crate) fn is_undone(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.before.is_some())
    }

    fn is_of(&self, client: ClientRef) -> bool {
        matches!(self.caller, Caller::Client(caller) if caller == client)
    }
}

impl Plane {
    /// Returns how this client's script is to be debugged, if it is.
    pub(crate) fn debugging(&self, at: ClientSlot) -> Option<Debugging> {
        self.clients[at].session.debugging.filter(|_| !self.transacting(at))
    }

    /// Rejects EVALSHA in debug mode.
    pub(crate) fn admit_debugged(request: &Request<'_>) -> Result<(), Error> {
        let sha = request.command.is_some_and(|command| command.spec.full_name().starts_with("evalsha"));
        if sha { Err(Error::new("ERR Please use EVAL instead of EVALSHA for debugging")) } else { Ok(()) }
    }

    /// Reports a stop to the debugging client. Returns false if there is none.
    pub(crate) fn stopped_in_debugger(&mut self) -> bool {
        let Some((job, engine)) = self.scripts.job.as_mut().zip(self.scripts.engine.as_deref_mut()) else {
            return false;
        };
        let (lines, Caller::Client(client)) = (engine.lines(), &job.caller) else { return false };
        let client = *client;
        let Some(session) = job.session.as_mut().filter(|_| self.clients.get(client).is_some()) else { return false };
        session.stopped = true;
        self.reply(client.index).raw(&lines_as_reply(&lines));
        true
    }

    /// Returns whether what this client sends is for the debugger.
    pub(crate) fn talks_to_debugger(&self, at: ClientSlot) -> bool {
        let client = self.clients[at].reference;
        self.scripts.job.as_ref().is_some_and(|job| job.is_stopped() && job.is_of(client))
    }

    /// Executes buffered debugger commands.
    pub(crate) fn debugger_input(&mut self, at: ClientSlot, bump: &Bump) {
        while self.talks_to_debugger(at) {
            let input = &mut self.clients[at].input;
            let mut spans = Vec::new();
            let limits = Limits::new(limits::DEBUGGER_INPUT as u64, true);
            let words = match parse::parse(input, &mut ParseState::default(), &limits, &mut spans) {
                Parsed::Command { consumed } => {
                    let words: Lines = spans.iter().map(|span| span.of(input).to_vec()).collect();
                    input.drain(..consumed);
                    Some(words)
                }
                Parsed::Empty { consumed } => {
                    input.drain(..consumed);
                    continue;
                }
                Parsed::Incomplete { .. } if input.len() <= limits::DEBUGGER_INPUT => return,
                _ => {
                    input.clear();
                    None
                }
            };
            self.resume_debugged_script();
            let slice_ends = (self.options.clock)() + limits::SCRIPT_SLICE_NS;
            let Some(engine) = self.scripts.engine.as_deref_mut() else { return };
            let step = engine.obey(words, slice_ends);
            self.resume_script(step, bump);
        }
    }

    /// Resumes the script if its debugging client has disconnected or reached EOF.
    pub(crate) fn leave_debugger(&mut self, at: ClientSlot) {
        if self.talks_to_debugger(at) {
            self.resume_debugged_script();
        }
    }

    /// Resumes the debugged script by the next turn.
    pub(crate) fn resume_debugged_script(&mut self) {
        if let Some(session) = self.scripts.job.as_mut().and_then(|job| job.session.as_mut()) {
            session.stopped = false;
        }
    }

    /// Ends the session, rolling back if needed. Returns the remaining output as a reply.
    pub(crate) fn end_session(&mut self, job: &mut Job) -> Vec<u8> {
        let Some(session) = job.session.as_mut() else { return Vec::new() };
        for before in session.before.take().into_iter().flatten().rev() {
            self.undo(&before);
        }
        let lines = self.scripts.engine.as_deref_mut().map(|engine| engine.end_debugging());
        log::warn!("Lua debugging session ended");
        lines_as_reply(&lines.unwrap_or_default())
    }

    /// Rejects commands that cannot be rolled back, if the session requires that.
    pub(crate) fn admit_undone(&self, command: &Command) -> Result<(), Error> {
        let writes = command.spec.flags() & (flag::WRITE | flag::MAY_REPLICATE) != 0;
        let undone = self.scripts.job.as_ref().is_some_and(|job| job.is_undone());
        if undone && writes && !matches!(command.run, Run::Keyed(_)) {
            return Err(Error::new(
                "ERR This command can't be undone: use SCRIPT DEBUG SYNC (redis-cli --ldb-sync-mode)",
            ));
        }
        Ok(())
    }

    /// Remembers the keys that a command of the script is about to change.
    pub(crate) fn remember_keys(&mut self, db: Db, args: &[&[u8]], command: &Command) {
        if !command.spec.is(flag::WRITE) {
            return;
        }
        for key in command_keys(command, args) {
            let before = self.scripts.job.as_ref().and_then(|job| job.session.as_ref()?.before.as_ref());
            if before.is_none_or(|before| before.iter().any(|known| known.db == db && known.key == key)) {
                continue;
            }
            let value = bulk(&self.run_quietly(db, &[b"DUMP", key]));
            let deadline = self.run_quietly(db, &[b"PEXPIRETIME", key]);
            let deadline = deadline.strip_prefix(b":").map(|deadline| deadline.trim_ascii_end().to_vec());
            let dumped = value.zip(deadline);
            let before = Before { db, key: key.to_vec(), dumped };
            let session = self.scripts.job.as_mut().and_then(|job| job.session.as_mut());
            if let Some(known) = session.and_then(|session| session.before.as_mut()) {
                known.push(before);
            }
        }
    }

    /// Discards a command's effects without propagating them.
    pub(crate) fn forget_effects(&mut self) {
        self.effects.changed = 0;
        self.effects.events.clear();
        self.effects.rewritten.clear();
    }

    fn undo(&mut self, before: &Before) {
        let Before { db, key, dumped } = before;
        let reply = match dumped {
            None => self.run_quietly(*db, &[b"DEL", key]),
            Some((value, deadline)) => {
                let deadline: &[u8] = if deadline.starts_with(b"-") { b"0" } else { deadline };
                self.run_quietly(*db, &[b"RESTORE", key, deadline, value, b"REPLACE", b"ABSTTL"])
            }
        };
        if reply.starts_with(b"-") {
            log::error!("A debugged script's change can't be undone: {}", reply.escape_ascii());
        }
    }

    /// Executes a keyed command without propagation, and returns its reply.
    fn run_quietly(&mut self, db: Db, args: &[&[u8]]) -> Vec<u8> {
        let bump = Bump::new();
        // Use the original name, regardless of `rename-command`.
        let spec = self.registry.find_by_full_name(args[0]).filter(|spec| self.registry.runs(spec));
        let command = spec.map(|spec| self.registry.by_id(spec.id() as u16));
        let Some(Run::Keyed(handler)) = command.map(|command| &command.run) else {
            return Vec::new();
        };
        let mut reply = Vec::new();
        let now = self.now.unix_ms;
        let call = Call {
            command,
            db,
            now,
            proto: Proto::Resp2,
            key: None,
            bump: &bump,
            may_block: false,
            woken: None,
            deletes_expired: false,
        };
        // An error is a reply like any other.
        let _ = self.run_handler(*handler, args, call, &mut reply);
        self.forget_effects();
        reply
    }
}

/// Decodes a bulk string reply.
fn bulk(reply: &[u8]) -> Option<Vec<u8>> {
    let end = memchr::memchr(b'\n', reply).filter(|_| reply.starts_with(b"$") && reply != b"$-1\r\n")?;
    Some(reply[end + 1..reply.len() - 2].to_vec())
}

/// Returns the reply for a session that never started.
pub(crate) fn no_session() -> Vec<u8> {
    lines_as_reply(&[b"<endsession>".to_vec()])
}

/// Lines for the user, as Redis sends them: an array of simple strings.
fn lines_as_reply(lines: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", lines.len()).into_bytes();
    for line in lines {
        bytes.push(b'+');
        bytes.extend(line.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}
