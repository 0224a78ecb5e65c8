//! Sends consecutive slot ownership changes in a transaction to the bus core as one atomic step.
//!
//! `redis-cli --cluster fix` sends MULTI, DELSLOTS, ADDSLOTS, BUMPEPOCH, EXEC, and gossip from the old owner could
//! reclaim the slot in between. The first command is therefore sent together with the following ones, whose replies are
//! buffered in the transaction.

use crate::access::Access;
use crate::client::session::Session;
use crate::request::{Command, owned};

/// Returns whether a command can be batched. The accepted commands do not depend on keys, and have one-line replies.
fn is_slot_change<'a>(command: &Command, mut args: impl Iterator<Item = &'a [u8]>) -> bool {
    match command.spec.full_name().strip_prefix("cluster|") {
        Some("addslots" | "addslotsrange" | "delslots" | "delslotsrange" | "bumpepoch") => true,
        Some("setslot") => args.nth(3).is_some_and(|arg| arg.eq_ignore_ascii_case(b"stable")),
        _ => false,
    }
}

/// If `args` is a slot change in a transaction, returns the slot changes queued directly after it, up to the first that ACLs
/// deny. They are sent to the bus core together with `args`.
pub(super) fn followers_of(
    first: Option<&Command>,
    args: &[&[u8]],
    session: &Session,
    access: &Access,
) -> Vec<Vec<Vec<u8>>> {
    let leads = || first.is_some_and(|command| is_slot_change(command, args.iter().copied()));
    let Some(transaction) = session.multi.as_ref().filter(|_| leads()) else { return Vec::new() };
    let queued = transaction.commands.iter().map(|(command, args)| (command, args.collect::<Vec<_>>()));
    let follows = |(command, args): &(&Command, Vec<&[u8]>)| {
        is_slot_change(command, args.iter().copied())
            && session.acting_user().check(command.spec, args, access.in_db(session.db)).is_ok()
    };
    queued.take_while(follows).map(|(_, args)| owned(&args)).collect()
}
