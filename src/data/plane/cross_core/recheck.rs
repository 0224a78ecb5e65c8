//! Checks a hop batch again on its sender's core, because the ACL users changed while it was in flight.

use crate::Plane;
use crate::message::hop::{HopBatch, HopCommand};
use crate::request::Run;
use bumpalo::Bump;
use coreslot_resp::Error;

/// Rejects the denied commands of a batch, and returns the rest. Commands of closed clients are dropped, because the ACL change may
/// be the reason why those clients were closed.
#[cold]
pub(super) fn admit_batch(plane: &mut Plane, mut batch: Box<HopBatch>, bump: &Bump) -> Box<HopBatch> {
    let mut allowed = Box::<HopBatch>::default();
    (allowed.is_remainder, allowed.acl_version, allowed.pass) = (true, plane.access.version(), batch.pass.clone());
    (allowed.round, allowed.share, allowed.stamp) = (batch.round, batch.share.clone(), batch.stamp);
    (allowed.has_begun, allowed.may_wake, allowed.is_special) = (batch.has_begun, batch.may_wake, true);
    (allowed.shares_time, allowed.steps) = (batch.shares_time, std::mem::take(&mut batch.steps));
    allowed.has_watch = batch.has_watch;
    allowed.confined_by = batch.confined_by;
    allowed.reply_limits = std::mem::take(&mut batch.reply_limits);
    let (mut parts, mut rest) = (std::mem::take(&mut batch.parts).into_iter(), batch.args(bump));
    for entry in &batch.commands {
        let (at, args) = (entry.client.index, rest.split_off(..entry.argc as usize).unwrap_or_default());
        if entry.is_part() {
            let mut part = parts.next().expect("the entry has a part");
            let admitted = part
                .calls(&allowed.steps.list, args)
                .try_for_each(|(step, args)| admit(plane, entry, step.command, args, bump));
            admitted.unwrap_or_else(|error| part.refuse(error));
            allowed.push_from(*entry, args, &batch.long_arguments);
            allowed.parts.push(part);
            continue;
        }
        match admit(plane, entry, entry.command, args, bump) {
            Ok(()) => {
                allowed.push_from(*entry, args, &batch.long_arguments);
                allowed.grants.extend(plane.acl_grant_if_blocking(entry));
                if matches!(plane.registry.by_id(entry.command).run, Run::Script) {
                    allowed.run_as = plane.clients[at].run_as(plane.now.unix_ms);
                }
            }
            Err(_) if plane.clients.get(entry.client).is_none() => {}
            Err(error) => {
                if plane.registry.by_id(entry.command).is_watch() {
                    plane.settle_watch(entry, &args[1..], &[]);
                }
                let reply = plane.stats.rejection(entry.command, &error);
                plane.output.replies.deliver(&mut plane.clients[at], entry.number, &reply);
                plane.resume_if_drained(entry.client, bump);
            }
        }
    }
    allowed
}

/// Checks against the session state that the command was sent in: the client may have run SELECT or MULTI since.
fn admit(plane: &mut Plane, entry: &HopCommand, command: u16, args: &[&[u8]], bump: &Bump) -> Result<(), Error> {
    let request = plane.request(Some(plane.registry.by_id(command)), args, bump);
    let session = &mut plane.clients.get_mut(entry.client).ok_or(Error::new("NOPERM The client was closed"))?.session;
    let current = (std::mem::replace(&mut session.db, entry.db), session.multi.take());
    let admitted = plane.admit_again(entry.client.index, &request);
    let session = &mut plane.clients[entry.client.index].session;
    (session.db, session.multi) = current;
    admitted
}
