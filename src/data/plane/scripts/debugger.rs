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
use crate::data::plane::execute::Call;
use crate::data::plane::request::{Command, Run, command_keys};
use crate::data::plane::scripts::Scripts;
use crate::data::plane::scripts::job::{Before, Job};
use crate::data::script::engine::debugger::Lines;
use crate::resp::parse::{self, Limits, ParseState, Parsed};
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

    /// Lets a script that the debugger has stopped continue in the next turn.
    pub(crate) fn leave_stop(&mut self) {
        self.session.iter_mut().for_each(|session| session.stopped = false);
    }
}

impl Scripts {
    /// Returns the script that waits for a debugger command from this client.
    pub(crate) fn stopped_for(&mut self, client: ClientRef) -> Option<&mut Job> {
        self.job.as_deref_mut().filter(|job| job.is_stopped() && job.caller.client() == Some(client))
    }

    /// Resumes the script if its debugging client has disconnected or reached EOF.
    pub(crate) fn leave_debugger(&mut self, client: ClientRef) {
        self.stopped_for(client).into_iter().for_each(Job::leave_stop);
    }
}

impl Plane {
    /// Reports a stop to the debugging client. Returns false if there is none.
    pub(crate) fn stopped_in_debugger(&mut self) -> bool {
        let (lines, job) = (self.scripts.runtime.engine().lines(), self.scripts.job_mut());
        let client = job.caller.client().filter(|client| self.clients.get(*client).is_some());
        let Some((client, session)) = client.zip(job.session.as_mut()) else { return false };
        session.stopped = true;
        self.reply(client.index).raw(&lines_as_reply(&lines));
        true
    }

    /// Executes buffered debugger commands.
    pub(crate) fn debugger_input(&mut self, at: ClientSlot, bump: &Bump) {
        let client = self.clients[at].reference;
        while let Some(job) = self.scripts.stopped_for(client) {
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
            job.leave_stop();
            let slice_ends = (self.options.clock)() + limits::SCRIPT_SLICE_NS;
            let step = self.scripts.runtime.engine().obey(words, slice_ends);
            self.resume_script(step, bump);
        }
    }

    /// Ends the session, rolling back if needed. Returns the remaining output as a reply.
    pub(crate) fn end_session(&mut self, job: &mut Job) -> Vec<u8> {
        let Some(session) = job.session.as_mut() else { return Vec::new() };
        for before in session.before.take().into_iter().flatten().rev() {
            self.undo(&before);
        }

        log::warn!("Lua debugging session ended");
        lines_as_reply(&self.scripts.runtime.engine().end_debugging())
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
        let command = self.registry.find_original(args).expect("the undo log uses built-in commands");
        let Run::Keyed(handler) = &command.run else { unreachable!("they have keys") };
        let (call, mut reply) = (Call::new(Some(command), db, self.now.unix_ms, &bump), Vec::new());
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
