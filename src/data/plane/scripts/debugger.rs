//! SCRIPT DEBUG: the Redis Lua debugger. Part of [`run`](crate::scripts::run).
//!
//! The script runs on its client's core with all shards locked, so other clients wait, as in Redis's SYNC mode. It
//! stops before its first line. At each stop the client gets the debugger's output and sends a command. At the end it
//! gets the remaining output and the EVAL reply, and its connection is closed.
//!
//! With `SCRIPT DEBUG YES`, changes are not propagated and are rolled back at the end. Redis forks instead.
//!
//! Invariant: `Job::session` is set if and only if the engine is debugging the job's script.

use crate::Plane;
use crate::client::table::Clients;
use crate::request::CommandLine;
use crate::scripts::Scripts;
use crate::scripts::job::Job;
use bumpalo::Bump;
use coreslot_base::ids::{ClientRef, ClientSlot, Db};
use coreslot_base::limits;
use coreslot_base::simulation::Threshold;
use coreslot_command::spec::flag;
use coreslot_resp::parse::{self, Limits, ParseState, Parsed};
use coreslot_script::engine::debugger::Lines;
use coreslot_storage::key::KeyHasher;
use coreslot_storage::store::Stores;

impl Job {
    /// Returns whether the script is waiting for a debugger command.
    pub(crate) fn is_stopped(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.stopped)
    }

    /// Returns whether the script's changes will be rolled back.
    pub(crate) fn will_roll_back(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.undo_log.is_some())
    }

    /// Lets a script that the debugger has stopped continue in the next turn.
    pub(crate) fn clear_debugger_stop(&mut self) {
        self.session.iter_mut().for_each(|session| session.stopped = false);
    }

    /// Adds the keys that a command is about to change to the undo log, if there is one.
    pub(super) fn save_keys(&mut self, stores: &mut Stores, hasher: KeyHasher, (command, args): CommandLine<'_>) {
        let Some(undo_log) = self.session.as_mut().and_then(|session| session.undo_log.as_mut()) else { return };
        for key in command.spec.keys_in(args).into_iter().filter(|_| command.spec.is(flag::WRITE)) {
            let key = hasher.key(key);
            let store = stores.of(key.slot);
            // MOVE and COPY also write to other databases.
            for db in
                Db::all(store.databases()).filter(|db| *db == self.db || matches!(command.spec.name(), "move" | "copy"))
            {
                let copy = || store.peek(db, &key, self.began_ms).map(|handle| store.copy_of(handle));
                undo_log.entry((db, key.bytes.into())).or_insert_with(copy);
            }
        }
    }
}

impl Scripts {
    /// Returns the script that waits for a debugger command from this client.
    pub(crate) fn stopped_for(&mut self, client: ClientRef) -> Option<&mut Job> {
        self.job.as_deref_mut().filter(|job| job.is_stopped() && job.caller.client() == Some(client))
    }

    /// Marks the script as stopped. Returns the debugging client and the debugger's output, unless that client has disconnected.
    pub(crate) fn stop_in_debugger(&mut self, clients: &Clients) -> Option<(ClientSlot, Vec<u8>)> {
        let (lines, job) = (self.runtime.engine().lines(), self.job_mut());
        let client = job.caller.client().filter(|client| clients.get(*client).is_some())?;
        job.session.as_mut()?.stopped = true;
        Some((client.index, lines_as_reply(&lines)))
    }

    /// Ends the session, rolling back if needed. Returns the remaining output as a reply.
    pub(crate) fn end_session(&mut self, job: &mut Job, stores: &mut Stores, hasher: KeyHasher, now: u64) -> Vec<u8> {
        let Some(session) = job.session.as_mut() else { return Vec::new() };
        for ((db, key), value) in session.undo_log.take().into_iter().flatten() {
            let key = hasher.key(&key);
            let store = stores.of(key.slot);
            store.remove(db, &key, now);
            value.into_iter().for_each(|value| _ = store.put(db, &key, value, now));
        }

        log::warn!("Lua debugging session ended");
        lines_as_reply(&self.runtime.engine().end_debugging())
    }

    /// Resumes the script if its debugging client has disconnected or reached EOF.
    pub(crate) fn leave_debugger(&mut self, client: ClientRef) {
        self.stopped_for(client).into_iter().for_each(Job::clear_debugger_stop);
    }
}

impl Plane {
    /// Executes buffered debugger commands.
    pub(crate) fn debugger_input(&mut self, at: ClientSlot, bump: &Bump) {
        let client = self.clients[at].reference;
        while let Some(job) = self.scripts.stopped_for(client) {
            let input = &mut self.clients[at].input;
            let mut spans = Vec::new();
            let limits = Limits::new(limits::DEBUGGER_INPUT as u64, true);
            let arguments = match parse::parse(input, &mut ParseState::default(), &limits, &mut spans) {
                Parsed::Command { consumed } => {
                    let arguments: Lines = spans.iter().map(|span| span.of(input).to_vec()).collect();
                    input.drain(..consumed);
                    Some(arguments)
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
            job.clear_debugger_stop();
            let slice_ends = (self.options.clock)() + Threshold::ScriptSliceNs.get() as u64;
            let step = self.scripts.runtime.engine().obey(arguments, slice_ends);
            self.resume_script(step, bump);
        }
    }
}

/// Returns the reply for a session that never started.
pub(crate) fn no_session() -> Vec<u8> {
    lines_as_reply(&[b"<endsession>".to_vec()])
}

/// Encodes debugger output as Redis does: as an array of simple strings.
fn lines_as_reply(lines: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", lines.len()).into_bytes();
    for line in lines {
        bytes.push(b'+');
        bytes.extend(line.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}
