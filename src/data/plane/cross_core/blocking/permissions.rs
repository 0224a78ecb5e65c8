//! ACL for blocked commands: the core that wakes one checks its user again, and the client's core reports a denial.
//!
//! Every core has the new user table before ACL SETUSER replies, so a later write never serves a revoked command.

use crate::base::ids::{ClientRef, ClientSlot};
use crate::data::acl::Denied;
use crate::data::command::spec::{Spec, flag};
use crate::data::plane::Plane;
use crate::data::plane::commands::acl::Access;
use crate::data::plane::message::hop::HopCommand;
use crate::data::waiter::{Grant, Waiter};

/// Checks a woken command again if users have changed since `grant`.
pub(super) fn recheck(access: &Access, grant: Grant, spec: &Spec, args: &[&[u8]]) -> Result<(), Denied> {
    if access.users_number <= grant.users_number {
        return Ok(());
    }
    access.users.iter().find(|user| user.born == grant.user).ok_or(Denied::Command)?.check(spec, args, grant.db)
}

impl Plane {
    /// Records that the client's current command has passed the permission check.
    pub(super) fn grant(&self, at: ClientSlot) -> Grant {
        Grant {
            user: self.clients[at].session.login.user.born,
            users_number: self.access.users_number,
            db: self.db_context(self.clients[at].session.db),
        }
    }

    /// Returns the grant to send along with a command for another core, if that command may block.
    pub(crate) fn grant_to_block(&self, entry: &HopCommand) -> Option<(ClientRef, Grant)> {
        let may_block = self.registry.by_id(entry.command).spec.is(flag::BLOCKING);
        may_block.then(|| (entry.client, self.grant(entry.client.index)))
    }

    /// Replies NOPERM to a blocked client of this core.
    pub(crate) fn reject_revoked(&mut self, waiter: &Waiter, denied: Denied) {
        let (client, command) = (waiter.id.client, self.registry.by_id(waiter.command));
        if self.clients.get(client).is_some() {
            let args: Vec<&[u8]> = waiter.args.iter().map(|arg| &**arg).collect();
            self.log_denial(client.index, denied, &args, command);
        }
        self.stats.commands.rejected(waiter.command);
        let reply = self.error_reply(&denied.error(command.spec), waiter.proto);
        self.answer_waiting(client, waiter.id.number, &reply, None);
    }
}
