//! Sends consecutive slot ownership changes in a transaction to the bus core as one atomic step.
//!
//! `redis-cli --cluster fix` sends MULTI, DELSLOTS, ADDSLOTS, BUMPEPOCH, EXEC, and gossip from the old owner could
//! reclaim the slot in between. The first command therefore carries its followers, whose replies are buffered in the
//! transaction.

use crate::base::ids::ClientSlot;
use crate::data::plane::Plane;
use crate::data::plane::request::{Command, Done, Flow};
use crate::resp::Error;

/// Returns whether a command can be batched. These do not depend on keys, and have one-line replies.
fn is_slot_change<'a>(command: &Command, mut args: impl Iterator<Item = &'a [u8]>) -> bool {
    match command.spec.full_name().strip_prefix("cluster|") {
        Some("addslots" | "addslotsrange" | "delslots" | "delslotsrange" | "bumpepoch") => true,
        Some("setslot") => args.nth(3).is_some_and(|word| word.eq_ignore_ascii_case(b"stable")),
        _ => false,
    }
}

impl Plane {
    /// Returns the commands that go to the bus core together with `args`.
    pub(super) fn followers_of(&self, at: ClientSlot, args: &[&[u8]]) -> Vec<Vec<Vec<u8>>> {
        let session = &self.clients[at].session;
        let leads = || self.registry.find(args).is_some_and(|command| is_slot_change(command, args.iter().copied()));
        let Some(transaction) = session.multi.as_ref().filter(|_| leads()) else { return Vec::new() };
        let queued = transaction.commands.iter().map(|(command, args)| (command, args.collect::<Vec<_>>()));
        let follows = |(command, args): &(&Command, Vec<&[u8]>)| {
            is_slot_change(command, args.iter().copied())
                && session.acting_user().check(command.spec, args, self.access.in_db(session.db)).is_ok()
        };
        queued.take_while(follows).map(|(_, args)| args.into_iter().map(<[u8]>::to_vec).collect()).collect()
    }

    /// Keeps the replies to a command and to its followers.
    pub(super) fn keep_replies(&mut self, at: ClientSlot, replies: &[u8]) {
        if let Some(transaction) = &mut self.clients[at].session.multi {
            transaction.replies = replies.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
        }
    }

    /// Answers a command that the bus core has executed already. Returns `None` if it has not.
    pub(super) fn give_kept_reply(&mut self, at: ClientSlot) -> Option<Done> {
        let reply = self.clients[at].session.multi.as_mut()?.replies.pop_front()?;
        if let Some(text) = reply.strip_prefix(b"-") {
            return Some(Err(Error::new(String::from_utf8_lossy(text.trim_ascii_end()).into_owned())));
        }
        self.reply(at).raw(&reply);
        Some(Ok(Flow::Done))
    }
}
