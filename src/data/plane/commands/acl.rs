//! ACL on a data core: permission checks, read-only ACL commands, and installing the user tables that the bus core
//! produces.

use crate::base::ids::ClientRef;
use crate::base::ids::{ClientId, ClientSlot, Db, DbContext};
use crate::base::number;
use crate::data::acl::{Context, DenialLog, Denied, Entry, Reason, Selector, User, Users, sort_refusal};
use crate::data::command::help;
use crate::data::command::spec::{acl, all, flag};
use crate::data::plane::Plane;
use crate::data::plane::message::hop::RunAs;
use crate::data::plane::request::{Command, Done, Flow, Request, SessionHandler, Work, borrowed, owned};
use crate::resp::{Error, Reply};
use bumpalo::Bump;
use std::sync::Arc;

/// One core's ACL state.
pub struct Access {
    /// The table of users.
    pub users: Arc<Users>,
    /// The user table version. All cores install the same tables in the same order.
    pub users_number: u64,
    /// This core's ACL LOG entries.
    pub denials: DenialLog,
}

impl Default for Access {
    fn default() -> Access {
        Access { users: Arc::new(Users::new(b"")), users_number: 0, denials: DenialLog::default() }
    }
}

/// Handlers that run locally.
pub const HANDLERS: &[(&str, SessionHandler)] = &[
    ("acl|cat", cat),
    ("acl|dryrun", dry_run),
    ("acl|getuser", get_user),
    ("acl|help", acl_help),
    ("acl|list", list),
    ("acl|users", users),
    ("acl|whoami", who_am_i),
];

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[
    ("acl|deluser", to_bus),
    ("acl|genpass", to_bus),
    ("acl|load", to_bus),
    ("acl|log", log),
    ("acl|save", to_bus),
    ("acl|setuser", to_bus),
];

fn to_bus(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    plane.ask_bus(at, request.args)
}

fn who_am_i(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let user = plane.clients[at].session.login.user.clone();
    plane.respond(at, |reply| reply.bulk(&user.name))
}

fn list(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let users = plane.access.users.clone();
    let mut reply = plane.reply(at);
    reply.array(users.iter().len());
    users.iter().for_each(|user| reply.bulk(&user.line()));
    Ok(Flow::Done)
}

fn users(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let users = plane.access.users.clone();
    let mut reply = plane.reply(at);
    reply.array(users.iter().len());
    users.iter().for_each(|user| reply.bulk(&user.name));
    Ok(Flow::Done)
}

fn cat(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    match request.args {
        [_, _] => {
            let mut reply = plane.reply(at);
            reply.array(acl::NAMES.len());
            acl::NAMES.iter().for_each(|(_, name)| reply.bulk(name.as_bytes()));
        }
        [_, _, name] => {
            let category = acl::by_name(name).ok_or_else(|| {
                let shown = String::from_utf8_lossy(&name[..name.len().min(128)]);
                Error::new(format!("ERR Unknown category '{shown}'"))
            })?;
            let members = || all().iter().filter(|spec| spec.categories() & category != 0);
            let mut reply = plane.reply(at);
            reply.array(members().count());
            members().for_each(|spec| reply.bulk(spec.full_name().as_bytes()));
        }
        args => return Err(help::syntax_error(args)),
    }
    Ok(Flow::Done)
}

fn get_user(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let found = plane.access.users.get(request.args[2]).cloned();
    let mut reply = plane.reply(at);
    let Some(user) = found else {
        reply.null();
        return Ok(Flow::Done);
    };
    reply.map(6 + usize::from(user.root().database_rules().is_some()));
    reply.field("flags").set(user.flags().count());
    user.flags().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.field("passwords").array(user.passwords().len());
    user.passwords().for_each(|hash| reply.bulk(hash));
    write_selector(user.root(), &mut reply);
    reply.field("selectors").array(user.others().len());
    for selector in user.others() {
        reply.map(3 + usize::from(selector.database_rules().is_some()));
        write_selector(selector, &mut reply);
    }
    Ok(Flow::Done)
}

fn write_selector(selector: &Selector, reply: &mut Reply<'_>) {
    reply.field("commands").bulk(selector.command_rules());
    reply.field("keys").bulk(&selector.key_rules());
    reply.field("channels").bulk(&selector.channel_rules());
    if let Some(rules) = selector.database_rules() {
        reply.field("databases").bulk(&rules);
    }
}

fn dry_run(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let [_, _, name, args @ ..] = request.args else { return Err(help::syntax_error(request.args)) };
    let shown = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
    let user = plane.access.users.get(name).cloned();
    let user = user.ok_or_else(|| Error::new(format!("ERR User '{}' not found", shown(name))))?;
    let unknown = || Error::new(format!("ERR Command '{}' not found", shown(args[0])));
    let spec = plane.registry.find(args).ok_or_else(unknown)?.spec;
    spec.check_arity(args.len())?;
    let (kind, what) = match user.check(spec, args, plane.client_db_context(at)) {
        Ok(()) => {
            return plane.ok(at);
        }
        Err(Denied::Command) => {
            let text = format!("This user has no permissions to run the '{}' command", spec.full_name());
            return plane.respond(at, |reply| reply.bulk(text.as_bytes()));
        }
        Err(Denied::Database(place)) => {
            let text = format!("This user has no permissions to access database {}", shown(args[place]));
            return plane.respond(at, |reply| reply.bulk(text.as_bytes()));
        }
        Err(Denied::Key(place)) => ("key", args[place]),
        Err(Denied::Channel(place)) => ("channel", args[place]),
    };
    let text = [b"This user has no permissions to access the '", what, b"' ", kind.as_bytes()].concat();
    plane.respond(at, |reply| reply.bulk(&text))
}

fn log(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    const SHOWN: usize = 10;
    let count = match request.args {
        [_, _] => SHOWN,
        [_, _, word] if word.eq_ignore_ascii_case(b"reset") => {
            return plane.update_cores(at, |plane| plane.access.denials.reset());
        }
        [_, _, count] => number::parse_i64(count).ok_or(Error::NotAnInteger)?.max(0) as usize,
        args => return Err(help::syntax_error(args)),
    };
    let entries = |plane: &mut Plane| plane.access.denials.entries();
    plane.on_cores(at, plane.data_cores(), entries, move |plane, logs| {
        let (log, now) = (DenialLog::merge(logs, plane.settings.acllog_max_len), plane.now.unix_ms);
        plane.respond(at, |reply| log.write(count, now, reply))
    })
}

impl Plane {
    /// Authenticates a client.
    pub(crate) fn authenticate(
        &mut self,
        at: ClientSlot,
        name: &[u8],
        password: &[u8],
        word: &[u8],
    ) -> Result<(), Error> {
        let Some(user) = self.access.users.get(name).filter(|user| user.accepts(password)).cloned() else {
            self.stats.counters.denied[Reason::Auth as usize] += 1;
            self.record_denial(self.denial(at, Reason::Auth, word, name));
            return Err(Error::new("WRONGPASS invalid username-password pair or user is disabled."));
        };
        let client = &mut self.clients[at];
        client.session.become_user(user);
        client.session.login.password = self.settings.cluster_enabled.then(|| password.into());
        client.refresh_fast_path();
        Ok(())
    }

    /// Authenticates a new TLS client as the first enabled user among the `names` in its verified certificate.
    pub fn authenticate_by_certificate(&mut self, at: ClientSlot, names: &[Vec<u8>]) {
        let user = names.iter().filter_map(|name| self.access.users.get(name)).find(|user| user.is_enabled());
        if let Some(user) = user {
            let client = &mut self.clients[at];
            client.session.become_user(user.clone());
            // The proxy's links must authenticate as this user or fail, and never run as the default user.
            client.session.login.password = Some(Arc::default());
            client.refresh_fast_path();
        } else if let Some(name) = names.last() {
            self.stats.counters.denied[Reason::Certificate as usize] += 1;
            self.record_denial(self.denial(at, Reason::Certificate, b"", name));
        }
    }

    /// Checks a command against the client's ACL permissions.
    pub(crate) fn admit_user(&mut self, at: ClientSlot, request: &Request<'_>, command: &Command) -> Result<(), Error> {
        self.check_user(at, request.args, command).map_err(|denied| denied.error(command.spec))
    }

    /// Rechecks a queued command's permissions during EXEC.
    pub(crate) fn admit_queued(
        &mut self,
        at: ClientSlot,
        request: &Request<'_>,
        command: &Command,
    ) -> Result<(), Error> {
        self.check_user(at, request.args, command).map_err(|denied| {
            Error::new(format!(
                "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This \
                 command is no longer allowed for the following reason: {}",
                denied.at_exec()
            ))
        })?;
        self.admit_sort(at, request, command)
    }

    /// Rechecks a delayed command, because a role or ACL change may have been acknowledged meanwhile. Commands of a
    /// running transaction are exempt.
    pub(crate) fn admit_again(
        &mut self,
        at: ClientSlot,
        request: &Request<'_>,
        command: &Command,
    ) -> Result<(), Error> {
        if self.transacting(at) {
            return Ok(());
        }
        if !self.clients[at].session.login.authenticated && !command.spec.is(flag::NO_AUTH) {
            return Err(Error::new("NOAUTH Authentication required."));
        }
        if self.replication.state.restricts() {
            // A full resync may have discarded the data.
            self.admit_in_state(command, self.flags_of(at, request.args, command))?;
        }
        self.admit_user(at, request, command)?;
        self.admit_sort(at, request, command)
    }

    /// Wraps `work` so that admission is rechecked once its shards are locked.
    pub(crate) fn while_allowed(request: &Request<'_>, work: Work) -> Work {
        let args = owned(request.args);
        Box::new(move |plane, at| {
            let args = borrowed(&args);
            let bump = Bump::new();
            let request = plane.resolve(&args, &bump);
            match request.command.map(|command| plane.admit_again(at, &request, command)) {
                Some(Err(error)) => plane.reply_error(at, &error),
                _ => work(plane, at),
            }
        })
    }

    /// Checks that the client may access undeclared keys through SORT.
    pub(crate) fn admit_sort(&self, at: ClientSlot, request: &Request<'_>, command: &Command) -> Result<(), Error> {
        let user = self.clients[at].session.acting_user();
        if user.is_unrestricted() || self.settings.cluster_enabled {
            return Ok(());
        }
        sort_refusal(user, command.spec, request.args, self.client_db_context(at))
    }

    pub(crate) fn db_context(&self, selected: Db) -> DbContext {
        DbContext { selected, count: self.settings.databases }
    }

    /// Returns the database in which the client's next command will run.
    fn client_db_context(&self, at: ClientSlot) -> DbContext {
        let session = &self.clients[at].session;
        let queueing = session.multi.as_ref().filter(|transaction| transaction.running.is_none());
        self.db_context(queueing.and_then(|transaction| transaction.queued_db).unwrap_or(session.db))
    }

    fn script_db_context(&self) -> DbContext {
        self.db_context(self.scripts.job.as_ref().map_or(Db(0), |job| job.db))
    }

    fn check_user(&mut self, at: ClientSlot, args: &[&[u8]], command: &Command) -> Result<(), Denied> {
        let user = self.clients[at].session.acting_user();
        if user.is_unrestricted() {
            return Ok(());
        }
        let Err(denied) = user.check(command.spec, args, self.client_db_context(at)) else {
            if let (Some(transaction), "select") = (&mut self.clients[at].session.multi, command.spec.full_name()) {
                let db = number::parse_i64(args[1]).and_then(|index| Db::named(index, self.settings.databases));
                transaction.queued_db = db.or(transaction.queued_db);
            }
            return Ok(());
        };
        self.log_denial(at, denied, args, command);
        Err(denied)
    }

    /// Counts a denied command, and adds it to ACL LOG.
    pub(crate) fn log_denial(&mut self, at: ClientSlot, denied: Denied, args: &[&[u8]], command: &Command) {
        let name = self.clients[at].session.acting_user().name.clone();
        let (reason, object) = self.count_denial(denied, args, command);
        self.record_denial(self.denial(at, reason, object, &name));
    }

    fn count_denial<'a>(&mut self, denied: Denied, args: &[&'a [u8]], command: &Command) -> (Reason, &'a [u8]) {
        let (reason, place) = match denied {
            Denied::Command => (Reason::Command, 0),
            Denied::Database(place) => (Reason::Database, place),
            Denied::Key(place) => (Reason::Key, place),
            Denied::Channel(place) => (Reason::Channel, place),
        };
        self.stats.counters.denied[reason as usize] += 1;
        (reason, if place == 0 { command.spec.full_name().as_bytes() } else { args[place] })
    }

    fn denial(&self, at: ClientSlot, reason: Reason, object: &[u8], user: &[u8]) -> Entry {
        let context = if self.clients[at].session.multi.is_some() { Context::Multi } else { Context::TopLevel };
        let (object, user, client) = (object.to_vec(), user.into(), self.client_line(at));
        Entry {
            id: 0,
            created: self.now.unix_ms,
            count: 1,
            reason,
            context,
            object,
            user,
            at: self.now.unix_ms,
            client,
        }
    }

    fn record_denial(&mut self, entry: Entry) {
        self.access.denials.record(entry, self.settings.acllog_max_len, &self.options.common.denial_numbers);
    }

    /// Returns the ACL identity for a client's script, or `None` if unrestricted.
    pub(crate) fn run_as(&self, at: ClientSlot) -> Option<Box<RunAs>> {
        let user = self.clients[at].session.acting_user();
        (!user.is_unrestricted()).then(|| Box::new(RunAs { user: user.clone(), client: self.client_line(at) }))
    }

    /// Returns whether the running script may call a command.
    pub(crate) fn admit_in_script(&mut self, request: &Request<'_>, command: &Command) -> Result<(), Error> {
        let Some(run_as) = self.scripts.job.as_ref().and_then(|job| job.run_as.clone()) else { return Ok(()) };
        let Err(denied) = run_as.user.check(command.spec, request.args, self.script_db_context()) else {
            return if self.settings.cluster_enabled {
                Ok(())
            } else {
                sort_refusal(&run_as.user, command.spec, request.args, self.script_db_context())
            };
        };
        let (reason, object) = self.count_denial(denied, request.args, command);
        let (user, client, at) = (run_as.user.name.clone(), run_as.client, self.now.unix_ms);
        let entry = Entry {
            id: 0,
            created: self.now.unix_ms,
            count: 1,
            reason,
            context: Context::Lua,
            object: object.to_vec(),
            user,
            at,
            client,
        };
        self.record_denial(entry);
        Err(Error::new(format!("ERR {}", denied.in_script())))
    }

    /// `redis.acl_check_cmd`: 1 or 0, or that there is no such command.
    pub(crate) fn check_for_script(&self, args: &[&[u8]]) -> Vec<u8> {
        let Some(command) = self.registry.find(args) else {
            return b"-ERR Invalid command passed to redis.acl_check_cmd()\r\n".to_vec();
        };
        let run_as = self.scripts.job.as_ref().and_then(|job| job.run_as.as_ref());
        let allowed =
            run_as.is_none_or(|run_as| run_as.user.check(command.spec, args, self.script_db_context()).is_ok());
        if allowed { b":1\r\n".to_vec() } else { b":0\r\n".to_vec() }
    }

    /// The user as which the running script's commands are executed.
    pub(crate) fn user_of_script(&self) -> Arc<User> {
        match self.scripts.job.as_ref().and_then(|job| job.run_as.as_ref()) {
            Some(run_as) => run_as.user.clone(),
            None => User::superuser(),
        }
    }

    /// Installs a user table, closing clients that lost their user or a subscribed channel. `asked_by`, which made the
    /// change, gets its reply first.
    pub fn adopt_users(&mut self, users: Arc<Users>, asked_by: Option<ClientId>) {
        self.access.users = users;
        self.access.users_number += 1;
        self.clients.references().into_iter().for_each(|client| self.renew_login(client, asked_by));
    }

    /// Updates a client's user from the current table, or closes the client.
    pub(crate) fn renew_login(&mut self, reference: ClientRef, asked_by: Option<ClientId>) {
        let open = self.access.users.default_user().is_open();
        let Some(client) = self.clients.get_mut(reference) else { return };
        let session = &mut client.session;
        let asked = asked_by == Some(session.id);
        let stays = match self.access.users.successor(&session.login.user) {
            None => false,
            Some(user) => {
                let lost = user.may_lose_channels_of(&session.login.user)
                    && session.subscriptions.as_ref().is_some_and(|heard| !heard.all_allowed(user));
                let former = std::mem::replace(&mut session.login.user, user.clone());
                // Changing other users must not expose a transaction to concurrent changes of its own.
                if asked && !Arc::ptr_eq(&former, user) {
                    session.renew_acting_user();
                }
                !lost
            }
        };
        session.login.authenticated = session.login.identified || open;
        client.refresh_fast_path();
        match (stays, asked) {
            (true, _) => {}
            (false, true) => self.close_after_reply(reference.index),
            (false, false) => self.close(reference.index),
        }
    }
}

fn acl_help(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    help::write(
        &mut plane.reply(at),
        "ACL",
        &[
            "CAT [<category>]",
            "    List all commands that belong to <category>, or all command categories",
            "    when no category is specified.",
            "DELUSER <username> [<username> ...]",
            "    Delete a list of users.",
            "DRYRUN <username> <command> [<arg> ...]",
            "    Returns whether the user can execute the given command without executing the command.",
            "GETUSER <username>",
            "    Get the user's details.",
            "GENPASS [<bits>]",
            "    Generate a secure 256-bit user password. The optional `bits` argument can",
            "    be used to specify a different size.",
            "LIST",
            "    Show users details in config file format.",
            "LOAD",
            "    Reload users from the ACL file.",
            "LOG [<count> | RESET]",
            "    Show the ACL log entries.",
            "SAVE",
            "    Save the current config to the ACL file.",
            "SETUSER <username> <attribute> [<attribute> ...]",
            "    Create or modify a user with the specified attributes.",
            "USERS",
            "    List all the registered usernames.",
            "WHOAMI",
            "    Return the current connection username.",
        ],
    );
    Ok(Flow::Done)
}

#[cfg(test)]
mod tests;
