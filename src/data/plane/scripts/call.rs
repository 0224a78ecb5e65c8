//! Commands called by scripts. Part of [`run`](crate::data::plane::scripts::run).
//!
//! Keyed commands run directly. Those that need a connection run on a pseudo-client, whose replies stay queued behind a
//! permanent [`PendingReply::Waiting`] until the script takes them.

use crate::base::ids::{ClientId, ClientRef, ClientSlot, Db};
use crate::contract::log::Audience;
use crate::data::acl::User;
use crate::data::command::spec::flag;
use crate::data::exec::Handler;
use crate::data::plane::Plane;
use crate::data::plane::client::session::Session;
use crate::data::plane::client::transaction::Transaction;
use crate::data::plane::client::{Client, PendingReply, SCRIPT_CLIENT};
use crate::data::plane::execute::Call;
use crate::data::plane::push::tracking::reads;
use crate::data::plane::request::{Command, Flow, Outcome, Request, Run, command_keys};
use crate::data::plane::scripts::job::{Caller, Job};
use crate::data::plane::scripts::late_lock::{restart_reply, slots_of};
use crate::data::route::SlotAccess;
use crate::data::script::Engine;
use crate::data::script::registration::Flags;
use crate::resp::{Error, Proto};
use crate::slot::Slot;
use bumpalo::Bump;

const NOT_FROM_SCRIPT: &str = "ERR This Redis command is not allowed from script";

const NOT_LOCAL: &str = "ERR Script attempted to access a non local key in a cluster node";

impl Plane {
    /// Executes the script's pending call. Returns `None` if it completes asynchronously.
    pub(crate) fn call_from_script(&mut self) -> Option<Vec<u8>> {
        let mut bump = std::mem::take(&mut self.scripts.bump);
        bump.reset();
        let reply = self.call_in(&bump);
        self.scripts.bump = bump;
        reply
    }

    /// Returns whether the command that the script asks about would be allowed.
    pub(crate) fn check_call(&mut self) -> Vec<u8> {
        let Some(engine) = self.scripts.engine.as_deref() else { return Vec::new() };
        let arguments = engine.arguments();
        let args: Vec<&[u8]> = arguments.iter().collect();
        let Some(command) = self.registry.find(&args) else {
            return b"-ERR Invalid command passed to redis.acl_check_cmd()\r\n".to_vec();
        };
        let Job { run_as, db, .. } = self.scripts.job();
        let allowed =
            run_as.as_ref().is_none_or(|it| it.user.check(command.spec, &args, self.access.in_db(*db)).is_ok());
        if allowed { b":1\r\n".to_vec() } else { b":0\r\n".to_vec() }
    }

    fn call_in(&mut self, bump: &Bump) -> Option<Vec<u8>> {
        let engine = self.scripts.engine.as_deref()?;
        let proto = if engine.reads_resp3() { Proto::Resp3 } else { Proto::Resp2 };
        let audience = engine.audience();
        let args: &[&[u8]] =
            bump.alloc_slice_fill_iter(engine.arguments().iter().map(|arg| &*bump.alloc_slice_copy(arg)));
        let request = self.resolve(args, bump);
        let waited = self.scripts.job.as_mut().map_or(0, |job| std::mem::take(&mut job.progress.permit_waits));
        if self.scripts.job.as_ref().is_some_and(|job| job.progress.restarts) {
            return Some(restart_reply());
        }
        let command = match self.admit_call(&request) {
            Ok(command) => command,
            Err(error) => {
                if let Some(command) = request.command {
                    self.stats.commands.rejected(command.id());
                }
                return Some(self.stats.error_reply(&error));
            }
        };
        if self.options.cores > 1 {
            if self.lacks_stores(&request, command) {
                self.note_multi_core();
                self.lock_late(bump);
                return None;
            }
            if self.needs_permit(command) && !self.take_permit(waited, bump) {
                return None;
            }
            self.note_reach(&request, command);
        }
        if let Some(job) = &mut self.scripts.job {
            job.progress.acted |= !command.spec.is(flag::READONLY);
        }
        if self.push.monitors.is_on() {
            self.push.monitors.record((self.options.wall_clock)(), self.scripts.job().db, "lua", (command, args));
        }
        let began = (self.options.clock)();
        let failed = match &command.run {
            Run::Keyed(handler) => {
                let (reply, failed) = self.call_keyed(&request, command, *handler, proto, audience)?;
                self.count_script(command.id(), began, failed);
                return Some(reply);
            }
            Run::Session(handler) | Run::Node(handler) => {
                let at = self.script_client(proto);
                let flow = self.session(at, &request, *handler);
                if let Some(job) = &mut self.scripts.job {
                    // SELECT holds for the rest of the script.
                    job.db = self.clients[at].session.db;
                    if matches!(flow, Flow::Wait | Flow::Retry(_) | Flow::Blocked) {
                        job.progress.awaits = Some(command);
                        return None;
                    }
                }
                request.outcome.get() == Outcome::Failed
            }
            Run::Script => return Some(self.stats.error_reply(&Error::new(NOT_FROM_SCRIPT))),
        };
        self.count_script(command.id(), began, failed);
        Some(self.take_script_reply(command))
    }

    /// Runs a keyed command of a script. Returns its reply, and whether that is an error.
    #[inline(always)]
    fn call_keyed(
        &mut self,
        request: &Request<'_>,
        command: &'static Command,
        handler: Handler,
        proto: Proto,
        audience: Option<Audience>,
    ) -> Option<(Vec<u8>, bool)> {
        let (db, now) = self.scripts.job.as_ref().map(|job| (job.db, job.began_ms))?;
        let undone = self.scripts.job.as_ref().is_some_and(|job| job.is_undone());
        if undone {
            self.remember_keys(db, request.args, command);
        }
        let mut reply = self.scripts.engine.as_deref().map_or_else(Vec::new, Engine::buffer);
        let (key, bump, deletes_expired) = (request.key.as_ref(), request.bump, self.deletes_expired(command));
        let call = Call {
            command: request.command,
            db,
            now,
            proto,
            key,
            bump,
            may_block: false,
            woken: None,
            deletes_expired,
        };
        let result = match self.scripts.job.as_ref().map(|job| &job.caller) {
            Some(Caller::Client(client)) if self.is_import_source(client.index) => {
                self.ignoring_expiry(|plane| plane.run_handler(handler, request.args, call, &mut reply))
            }
            _ => self.run_handler(handler, request.args, call, &mut reply),
        };
        if let Err(error) = &result {
            self.stats.count_error(&error);
        }
        if undone {
            self.forget_effects();
        }
        self.propagate_call(db, request.args, audience);
        if reads(command) {
            self.remember_script_keys(command, request.args);
        }
        Some((reply, result.is_err()))
    }

    /// Propagates the effects of a script's command.
    fn propagate_call(&mut self, db: Db, args: &[&[u8]], audience: Option<Audience>) {
        let on = self.replication.log.is_on();
        match audience {
            Some(audience) => self.replication.log.set_audience(audience),
            None => self.replication.log.set_on(false),
        }
        let origin = self.scripts.job.as_ref().map(|job| job.origin);
        self.propagate_effects(db, args, origin);
        self.replication.log.set_on(on);
        self.replication.log.set_audience(Audience::All);
    }

    /// Tracks the keys that a script has read, as Redis 7.2 does, and its declared keys, as Redis 7.0 does.
    fn remember_script_keys(&mut self, command: &Command, args: &[&[u8]]) {
        let Some(job) = &mut self.scripts.job else { return };
        let Some(keys) = job.tracked.take() else { return };
        let origin = job.origin;
        self.remember_reader(origin, keys.iter().map(|key| &**key).chain(command_keys(command, args)));
        if let Some(job) = &mut self.scripts.job {
            job.tracked = Some(keys);
        }
    }

    /// Returns whether a script may call this command now. Texts and order are Redis's (`script.c`, `scriptCall`).
    fn admit_call(&mut self, request: &Request<'_>) -> Result<&'static Command, Error> {
        let Some(command) = request.command else {
            return Err(Error::new("ERR Unknown Redis command called from script"));
        };
        if !command.spec.arity_fits(request.args.len()) {
            return Err(Error::new("ERR Wrong number of args calling Redis command from script"));
        }
        if command.spec.is(flag::NOSCRIPT) && !self.scripts.may_all {
            return Err(Error::new(NOT_FROM_SCRIPT));
        }
        if self.role.is_stale() && !command.spec.is(flag::STALE) {
            return Err(Error::new("ERR Can not execute the command on a stale replica"));
        }
        let job = self.scripts.job();
        if let Some(run_as) = &job.run_as {
            self.access.admit_in_script(run_as, job.db, (command, request.args), self.now)?;
        }
        self.admit_undone(command)?;

        let (wrote, flags, lacks_room) = (job.progress.wrote, job.script.flags, job.shortages.lacks_room);
        if job.script.read_only && command.spec.flags() & (flag::WRITE | flag::MAY_REPLICATE) != 0 {
            return Err(Error::new("ERR Write commands are not allowed from read-only scripts."));
        }
        if command.spec.is(flag::WRITE) && !wrote && !self.replication.applying {
            if self.role.is_read_only() {
                return Err(Error::ReadOnly);
            }
            job.shortages.admit_write()?;
        }
        let may_be_short =
            self.replication.applying || wrote || !flags.any(Flags::COMPATIBLE) && flags.any(Flags::ALLOW_OOM);
        if !may_be_short && lacks_room && command.spec.is(flag::DENYOOM) {
            return Err(Error::OutOfMemory);
        }
        if let Some(job) = &mut self.scripts.job {
            job.progress.wrote |= command.spec.is(flag::WRITE);
        }
        self.admit_keys(request, command)?;
        Ok(command)
    }

    /// Checks that the script may access the slots of a command's keys.
    fn admit_keys(&mut self, request: &Request<'_>, command: &Command) -> Result<(), Error> {
        if !self.settings.cluster_enabled || !command.spec.has_keys() || self.replication.applying {
            return Ok(());
        }
        let slots = slots_of(request, command);
        if slots.first().is_some_and(|slot| self.routes.core(*slot).is_none()) {
            self.admit_open_slot(request, command, slots[0])?;
        }
        for slot in slots {
            let Some(job) = &mut self.scripts.job else { continue };
            if !job.may_cross_slots() && *job.slot.get_or_insert(slot) != slot {
                return Err(Error::new("ERR Script attempted to access keys that do not hash to the same slot"));
            }
        }
        Ok(())
    }

    /// Checks a script's command on a slot that is not served unconditionally.
    fn admit_open_slot(&mut self, request: &Request<'_>, command: &Command, slot: Slot) -> Result<(), Error> {
        let slot_access = self.scripts.job.as_ref().map(|job| job.slot_access).unwrap_or_default();
        let slot_access = SlotAccess { write: command.spec.is(flag::WRITE), ..slot_access };
        let keys = command_keys(command, request.args);
        let down = !self.topology.cluster_ok() && self.topology.owner(slot).is_some();
        let served = self.routes.service(slot, slot_access, &self.topology);
        let db = self.scripts.job.as_ref().map_or(Db(0), |job| job.db);
        let here = served.and_then(|service| self.check_keys(service, db, &keys));
        here.map_err(|_| {
            Error::new(match (down, self.settings.cluster_allow_reads_when_down) {
                (true, true) if slot_access.write => {
                    "ERR Script attempted to execute a write command while the cluster is down and readonly"
                }
                (true, false) => "ERR Script attempted to execute a command while the cluster is down",
                _ => NOT_LOCAL,
            })
        })
    }

    /// Returns the script's pseudo-client, creating it if needed.
    fn script_client(&mut self, proto: Proto) -> ClientSlot {
        let reference = ClientRef { index: SCRIPT_CLIENT, generation: self.scripts.begun };
        let (db, cores) = match &self.scripts.job {
            Some(job) => (job.db, self.stores.iter_mut().map(|(core, _)| core).collect()),
            None => (Db::default(), Vec::new()),
        };
        if self.clients.get(reference).is_none() {
            let id = ClientId::new(0, self.core());
            let user = self.scripts.job().run_as.as_ref().map_or_else(User::superuser, |run_as| run_as.user.clone());
            let mut session = Session::new(id, self.now.unix_ms, user);
            session.login.authenticated = true;
            // Like a running transaction, it already holds its shards.
            session.multi = Some(Box::new(Transaction { running: Some(cores), ..Transaction::default() }));
            let mut client = Client::new(reference, session);
            client.queue.push_back(PendingReply::Waiting);
            self.clients.insert(client);
        }
        let session = &mut self.clients[SCRIPT_CLIENT].session;
        session.db = db;
        session.proto = proto;
        SCRIPT_CLIENT
    }

    /// Takes the pseudo-client's reply.
    pub(crate) fn take_script_reply(&mut self, command: &Command) -> Vec<u8> {
        let reference = ClientRef { index: SCRIPT_CLIENT, generation: self.scripts.begun };
        let reply = self.clients.get_mut(reference).and_then(|client| match client.queue.pop_back() {
            Some(PendingReply::Ready(reply)) => Some(reply),
            Some(owed) => {
                client.queue.push_back(owed);
                None
            }
            None => None,
        });
        reply.unwrap_or_else(|| format!("-ERR {} has no reply\r\n", command.spec.full_name()).into_bytes())
    }
}
