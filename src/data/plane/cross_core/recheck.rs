//! Checks a hop batch again on its sender's core, because the ACL users changed while it was in flight.

use crate::Plane;
use crate::admission::Candidate;
use crate::message::hop::{HopBatch, HopCommand, Watched, Work};
use bumpalo::Bump;
use coreslot_resp::Error;

impl Plane {
    /// Rejects the denied commands of a batch, and keeps the rest. Commands of closed clients are dropped, because the ACL change may
    /// be the reason why those clients were closed.
    #[cold]
    pub(super) fn recheck_batch(&mut self, batch: &mut HopBatch, bump: &Bump) {
        let HopBatch { envelope, commands, arguments, work, steps, .. } = batch;
        envelope.acl_version = self.access.version();
        work.fill(commands.len());
        let (mut rest, mut keeps) = (arguments.read(&arguments.spans, bump), Vec::new());
        for (entry, work) in commands.iter().zip(work.iter_mut()) {
            let args = rest.split_off(..entry.argc as usize).unwrap_or_default();
            let checked = if let Work::Part(part) = work {
                let mut calls = part.calls(&steps.list, args);
                // A part always returns to its owner, which decides with the other parts.
                if let Err(error) = calls.try_for_each(|(step, args)| self.recheck(entry, step.command, args)) {
                    part.refuse(error);
                }
                Ok(())
            } else {
                self.recheck(entry, entry.command, args)
            };
            keeps.push(checked.is_ok());
            let Some(client) = self.clients.get_mut(entry.client) else { continue };
            match (checked, work) {
                (Ok(()), Work::Command(Some(keyed)) | Work::Wake(keyed)) => {
                    keyed.grant = keyed.grant.map(|_| self.access.grant(&client.session));
                }
                (Ok(()), Work::Script(script)) => script.run_as = client.run_as(self.now.unix_ms),
                (Ok(()), _) => {}
                (Err(error), work) => {
                    let reply = self.stats.rejection(entry.command, &error);
                    if let Work::Watch(_) = work {
                        self.completion().complete_watch(entry, &args[1..], &Watched::Nothing, &reply);
                    } else {
                        self.output.replies.deliver(client, entry.number, &reply);
                    }
                    self.resume_if_drained(entry.client, bump);
                }
            }
        }
        batch.retain(&keeps);
    }

    /// Checks against the session state that the command was sent in: the client may have run SELECT or MULTI since.
    fn recheck(&mut self, entry: &HopCommand, command: u16, args: &[&[u8]]) -> Result<(), Error> {
        let line = (self.registry.by_id(command), args);
        let session =
            &mut self.clients.get_mut(entry.client).ok_or(Error::new("NOPERM The client was closed"))?.session;
        let current = (std::mem::replace(&mut session.db, entry.db), session.multi.take());
        let waited = self.waited(entry.client.index, line);
        let admitted = self.evict_and_admit(&[], Candidate { waited, ..Candidate::command(line, entry.db, None) });
        let session = &mut self.clients[entry.client.index].session;
        (session.db, session.multi) = current;
        admitted
    }
}
