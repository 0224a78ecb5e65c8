//! Authentication and ACL checks on one core. The bus core makes all changes to the table of ACL users, and sends each new
//! version to the data cores.

use crate::Now;
use crate::client::Client;
use crate::client::session::Session;
use crate::message::hop::RunAs;
use crate::request::CommandLine;
use coreslot_base::ids::{Db, DbContext};
use coreslot_base::number;
use coreslot_command::acl::{Context, DenialLog, Denied, Entry, Reason, User, Users, sort_refusal};
use coreslot_command::spec::{Spec, flag};
use coreslot_contract::settings::Settings;
use coreslot_mesh::shared_stats::Sequence;
use coreslot_resp::Error;
use coreslot_storage::waiter::Grant;
use std::sync::Arc;

/// One core's ACL state: the user table, and the log and counters of denied requests.
pub struct Access {
    users: Arc<Users>,
    version: u64,
    settings: Arc<Settings>,
    /// This core's ACL LOG entries.
    pub denials: DenialLog,
    denial_ids: Sequence,
    /// The number of denials, indexed by [`Reason`].
    denied: [u64; 6],
}

/// The subject of a denial: the user name, the client description, and the command's context (top level, MULTI or Lua).
type Subject<'a> = (&'a [u8], String, Context);

fn subject<'a>(user: &'a [u8], client: &Client, now: Now) -> Subject<'a> {
    (
        user,
        client.describe(now.unix_ms),
        if client.session.multi.is_some() { Context::Multi } else { Context::TopLevel },
    )
}

impl Access {
    /// Creates the state with only the default user. `denial_ids` allocates the IDs of ACL LOG entries, and is shared by all
    /// cores.
    pub fn new(denial_ids: Sequence) -> Access {
        let (users, denials) = (Arc::new(Users::new(b"")), DenialLog::default());
        Access { users, version: 0, settings: Arc::default(), denials, denial_ids, denied: [0; 6] }
    }

    /// Installs new settings.
    pub fn configure(&mut self, settings: &Arc<Settings>) {
        self.settings = settings.clone();
    }

    /// Installs a user table. All cores install the same versions in the same order.
    pub fn install(&mut self, users: Arc<Users>, version: u64) {
        debug_assert!(version >= self.version, "user table versions never decrease");
        (self.users, self.version) = (users, version);
    }

    /// Returns the user table.
    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// Returns the version of the user table.
    #[inline(always)]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the number of denials by [`Reason`].
    pub fn denied(&self) -> [u64; 6] {
        self.denied
    }

    /// Resets the denial counts.
    pub fn reset_stats(&mut self) {
        self.denied = [0; 6];
    }

    /// Authenticates a client. `login` is the user name and password. `command` is the command name that ACL LOG shows on
    /// failure.
    pub fn authenticate(
        &mut self,
        client: &mut Client,
        login: [&[u8]; 2],
        command: &[u8],
        now: Now,
    ) -> Result<(), Error> {
        let [name, password] = login;
        let Some(user) = self.users.get(name).filter(|user| user.accepts(password)).cloned() else {
            self.record(subject(name, client, now), (Reason::Auth, command), now);
            return Err(Error::new("WRONGPASS invalid username-password pair or user is disabled."));
        };
        client.log_in(user, self.settings.cluster_enabled.then(|| password.into()));
        Ok(())
    }

    /// Authenticates a new TLS client as the first enabled user among the `names` in its verified certificate.
    pub fn authenticate_by_certificate(&mut self, client: &mut Client, names: &[Vec<u8>], now: Now) {
        if let Some(user) = names.iter().filter_map(|name| self.users.get(name)).find(|user| user.is_enabled()) {
            // The proxy logs in to other nodes with the stored password. This client has no password. Store an empty one rather
            // than `None`, so that those connections either authenticate as this user or fail, and never run as the default user.
            client.log_in(user.clone(), Some(Arc::default()));
        } else if let Some(name) = names.last() {
            self.record(subject(name, client, now), (Reason::Certificate, b""), now);
        }
    }

    /// Refreshes a client's user from the new table. `is_author` is true if this client made the change. Returns false
    /// if the client must be closed, because its user was deleted or may no longer access a subscribed channel.
    pub fn renew(&self, client: &mut Client, is_author: bool) -> bool {
        let session = &mut client.session;
        let may_stay_connected = self.users.successor(&session.login.user).is_some_and(|user| {
            let old_user = std::mem::replace(&mut session.login.user, user.clone());
            // A running transaction keeps the permissions it had at EXEC, unless one of its own commands modified its ACL user.
            if is_author && !Arc::ptr_eq(&old_user, user) {
                session.renew_acting_user();
            }
            !user.may_lose_channels_of(&old_user)
                || session.subscriptions.as_ref().is_none_or(|it| it.all_allowed(user))
        });
        session.login.authenticated = session.login.identified || self.users.default_user().is_open();
        client.refresh_fast_path();
        may_stay_connected
    }

    /// Runs the checks that do not depend on the node's state: arity, protected commands, authentication, use inside MULTI, and
    /// ACLs.
    #[inline]
    pub fn admit(&mut self, client: &mut Client, spec: &Spec, args: &[&[u8]], now: Now) -> Result<(), Error> {
        if !spec.arity_fits(args.len()) {
            return Err(Error::Arity(spec.full_name().into()));
        }
        if spec.is(flag::PROTECTED) {
            self.admit_protected(client)?;
        }
        client.session.require_login(spec)?;
        if client.session.multi.is_some() && spec.is(flag::NO_MULTI) {
            return Err(Error::new("ERR Command not allowed inside a transaction"));
        }
        self.check(client, spec, args, now).map_err(|denied| denied.error(spec))
    }

    /// Checks that the client may use DEBUG, the only protected command.
    fn admit_protected(&self, client: &Client) -> Result<(), Error> {
        let allowed = match self.settings.enable_debug_command {
            0 => false,
            1 => client.session.ends.local,
            _ => true,
        };
        if allowed {
            return Ok(());
        }
        Err(Error::new(
            "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it from a local connection, otherwise you need to set this option in the configuration file, and then restart the server.",
        ))
    }

    /// Rechecks a queued command's permissions during EXEC.
    #[inline]
    pub fn admit_queued(&mut self, client: &mut Client, spec: &Spec, args: &[&[u8]], now: Now) -> Result<(), Error> {
        self.check(client, spec, args, now).map_err(|denied| {
            Error::new(format!(
                "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This \
                 command is no longer allowed for the following reason: {}",
                denied.at_exec()
            ))
        })?;
        self.admit_sort(&client.session, spec, args)
    }

    /// Checks that the client may use SORT's BY and GET options, which read keys that the command does not declare.
    #[inline]
    pub fn admit_sort(&self, session: &Session, spec: &Spec, args: &[&[u8]]) -> Result<(), Error> {
        let user = session.acting_user();
        if user.is_unrestricted() || self.settings.cluster_enabled {
            return Ok(());
        }
        sort_refusal(user, spec, args, self.in_db(session.next_db()))
    }

    /// Checks a command against the client's ACL permissions. If the command is denied, records the denial.
    #[inline]
    pub fn check(&mut self, client: &mut Client, spec: &Spec, args: &[&[u8]], now: Now) -> Result<(), Denied> {
        let user = client.session.acting_user();
        if user.is_unrestricted() {
            return Ok(());
        }
        let checked = user.check(spec, args, self.in_db(client.session.next_db()));
        checked.inspect_err(|denied| self.log_denial(client, *denied, spec, args, now))?;
        if let (Some(transaction), "select") = (&mut client.session.multi, spec.full_name()) {
            let db = number::parse_i64(args[1]).and_then(|index| Db::named(index, self.settings.databases));
            transaction.queued_db = db.or(transaction.queued_db);
        }
        Ok(())
    }

    /// Returns whether the client's user may run a command, without logging a denial.
    pub(crate) fn permits(&self, session: &Session, spec: &Spec, args: &[&[u8]]) -> bool {
        let user = session.acting_user();
        user.is_unrestricted()
            || user.check(spec, args, self.in_db(session.db)).is_ok() && self.admit_sort(session, spec, args).is_ok()
    }

    /// Returns a prefix for which the client's user lacks `access` to some key of database 0, unless one selector allows the
    /// command and all keys with any of `prefixes`.
    pub(crate) fn denied_prefix<'p>(
        &self,
        session: &Session,
        (command, args): CommandLine<'_>,
        prefixes: &'p [Box<[u8]>],
        access: u16,
    ) -> Option<&'p [u8]> {
        session.acting_user().denied_prefix(command.spec, args, self.in_db(Db(0)), prefixes, access)
    }

    /// Fails, and records the denial, unless the client's user has `access` to all keys of database 0 with any of `prefixes`.
    pub(crate) fn admit_prefixes(
        &mut self,
        client: &Client,
        line: CommandLine<'_>,
        prefixes: &[Box<[u8]>],
        access: u16,
        now: Now,
    ) -> Result<(), Error> {
        let Some(prefix) = self.denied_prefix(&client.session, line, prefixes, access) else { return Ok(()) };
        let pattern = [prefix, b"*"].concat();
        self.record(subject(&client.session.acting_user().name, client, now), (Reason::Key, &pattern), now);
        Err(Error::new("NOPERM this user has no permissions to access all keys with the prefixes of the index"))
    }

    /// Checks a command called from a script against the ACL permissions of the user who runs the script.
    pub fn admit_in_script(&mut self, run_as: &RunAs, db: Db, call: CommandLine<'_>, now: Now) -> Result<(), Error> {
        let (user, spec, args): (&User, _, _) = (&run_as.user, call.0.spec, call.1);
        if let Err(denied) = user.check(spec, args, self.in_db(db)) {
            self.record((&user.name, run_as.client.clone(), Context::Lua), cause(denied, spec, args), now);
            return Err(Error::new(format!("ERR {}", denied.in_script())));
        }
        if self.settings.cluster_enabled { Ok(()) } else { sort_refusal(user, spec, args, self.in_db(db)) }
    }

    /// Returns the user, user table version and database with which the current command was authorized. If the command blocks,
    /// `recheck` uses them when it wakes.
    pub fn grant(&self, session: &Session) -> Grant {
        Grant { user: session.login.user.born, users_number: self.version, db: self.in_db(session.db) }
    }

    /// Rechecks the permissions of a blocked command when it wakes, if the user table has changed since `grant` was created.
    /// Every core installs the new table before ACL SETUSER replies, so a later write never serves a blocked command whose
    /// permission was revoked.
    pub fn recheck(&self, grant: Grant, spec: &Spec, args: &[&[u8]]) -> Result<(), Denied> {
        if self.version <= grant.users_number {
            return Ok(());
        }
        self.users.iter().find(|user| user.born == grant.user).ok_or(Denied::Command)?.check(spec, args, grant.db)
    }

    /// Returns the database context for an ACL check: the selected database and the number of databases.
    pub fn in_db(&self, selected: Db) -> DbContext {
        DbContext { selected, count: self.settings.databases }
    }

    /// Counts a denied command, and adds it to ACL LOG.
    #[cold]
    pub fn log_denial(&mut self, client: &Client, denied: Denied, spec: &Spec, args: &[&[u8]], now: Now) {
        self.record(subject(&client.session.acting_user().name, client, now), cause(denied, spec, args), now);
    }

    fn record(&mut self, (user, client, context): Subject<'_>, (reason, object): (Reason, &[u8]), now: Now) {
        self.denied[reason as usize] += 1;
        let (object, user, at) = (object.to_vec(), user.into(), now.unix_ms);
        let entry = Entry { id: 0, created: at, count: 1, reason, context, object, user, at, client };
        self.denials.record(entry, self.settings.acllog_max_len, &self.denial_ids);
    }
}

fn cause<'a>(denied: Denied, spec: &'a Spec, args: &[&'a [u8]]) -> (Reason, &'a [u8]) {
    let (reason, index) = match denied {
        Denied::Command => (Reason::Command, 0),
        Denied::Database(index) => (Reason::Database, index),
        Denied::Key(index) => (Reason::Key, index),
        Denied::Channel(index) => (Reason::Channel, index),
    };
    (reason, if index == 0 { spec.full_name().as_bytes() } else { args[index] })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::table::Clients;
    use coreslot_command::spec::lookup;
    use std::assert_matches;

    #[test]
    fn user_change_rechecks_and_deletion_closes() {
        let (mut access, mut clients, now) = (Access::new(Sequence::default()), Clients::default(), Now::default());
        let (at, mut users) = (clients.connect().index, Users::new(b""));
        let (client, args): (_, &[&[u8]]) = (&mut clients[at], &[b"blpop", b"jobs", b"0"]);
        let spec = lookup(args).unwrap();
        users.set(b"worker", &[b"on", b">secret", b"+@all", b"~jobs"], false).unwrap();
        access.install(users.clone().into(), 1);
        assert!(access.authenticate(client, [b"worker", b"wrong"], b"AUTH", now).is_err());
        access.authenticate(client, [b"worker", b"secret"], b"AUTH", now).unwrap();
        access.admit(client, spec, args, now).unwrap();
        let grant = access.grant(&client.session);

        users.set(b"worker", &[b"resetkeys"], false).unwrap();
        access.install(users.clone().into(), 2);
        assert_matches!(access.recheck(grant, spec, args), Err(Denied::Key(1)));
        assert!(access.renew(client, false) && access.admit(client, spec, args, now).is_err());
        assert_eq!([Reason::Auth, Reason::Key, Reason::Command].map(|it| access.denied()[it as usize]), [1, 1, 0]);

        users.remove(b"worker");
        access.install(users.into(), 3);
        assert!(!access.renew(client, false));
    }
}
