//! Commands called by scripts. Part of [`run`](crate::scripts::run).
//!
//! Commands on keys call their handlers directly. Commands that need a connection run on a pseudo-client. A permanent
//! [`PendingReply::Waiting`] at the front of its reply queue keeps the replies queued until the script takes them.

use crate::Plane;
use crate::client::session::Session;
use crate::client::{Client, PendingReply, SCRIPT_CLIENT};
use crate::executor::{Call, Modes, Path};
use crate::request::{Command, Flow, Outcome, Request, Run, borrowed};
use crate::scripts::call_rules::{CallRules, NOT_FROM_SCRIPT};
use crate::scripts::job::{Job, has_side_effects};
use crate::scripts::late_lock::restart_reply;
use bumpalo::Bump;
use coreslot_base::ids::{ClientId, ClientRef, CoreId};
use coreslot_command::acl::User;
use coreslot_contract::log::Audience;
use coreslot_resp::{Error, Proto};
use coreslot_script::reach::concerns_all_keys;

impl Plane {
    /// Executes the script's pending call. Returns `None` if it completes asynchronously.
    pub(crate) fn call_from_script(&mut self) -> Option<Vec<u8>> {
        let mut bump = std::mem::take(&mut self.scripts.bump);
        bump.reset();
        let reply = self.call_in(&bump);
        self.scripts.bump = bump;
        reply
    }

    /// Handles `redis.acl_check_cmd()`. Returns the encoded reply.
    pub(crate) fn check_call(&mut self) -> Vec<u8> {
        let args = Vec::from_iter(self.scripts.runtime.engine().arguments().iter().map(<[u8]>::to_vec));
        let args = borrowed(&args);
        let Some(command) = self.registry.find(&args) else {
            return b"-ERR Invalid command passed to redis.acl_check_cmd()\r\n".to_vec();
        };
        let Job { run_as, db, .. } = self.scripts.job();
        let allowed =
            run_as.as_ref().is_none_or(|it| it.user.check(command.spec, &args, self.access.in_db(*db)).is_ok());
        if allowed { b":1\r\n".to_vec() } else { b":0\r\n".to_vec() }
    }

    fn call_in(&mut self, bump: &Bump) -> Option<Vec<u8>> {
        let engine = self.scripts.runtime.engine();
        let proto = if engine.reads_resp3() { Proto::Resp3 } else { Proto::Resp2 };
        let audience = engine.audience();
        let args: &[&[u8]] =
            bump.alloc_slice_fill_iter(engine.arguments().iter().map(|arg| &*bump.alloc_slice_copy(arg)));
        let request = self.resolve(args, bump);
        let waited = std::mem::take(&mut self.scripts.job_mut().progress.permit_waits);
        if self.scripts.job().progress.restarts {
            return Some(restart_reply());
        }
        let mut job = self.scripts.job.take().expect("a script is running");
        let (allows_noscript, is_applying) = (self.scripts.allows_noscript, self.replication.applying);
        let checked = CallRules { job: &mut job, node: self.admission(), allows_noscript, is_applying }.check(&request);
        self.scripts.job = Some(job);
        let command = match checked {
            Ok(command) => command,
            Err(error) => {
                if let Some(command) = request.command {
                    self.stats.commands.rejected(command.id());
                }
                return Some(self.stats.error_reply(&error));
            }
        };
        if self.options.cores > 1 && !self.acquire_for_call(&request, command, waited) {
            return None;
        }
        self.scripts.job_mut().progress.has_side_effects |= has_side_effects(command);
        if self.push.monitors.is_on() {
            self.push.monitors.record((self.options.wall_clock)(), self.scripts.job().db, "lua", (command, args));
        }
        let handler = match command.run {
            Run::Keyed(_) => return Some(self.call_keyed(&request, command, proto, audience)),
            Run::Session(handler) | Run::Node(handler) => handler,
            Run::Script => return Some(self.stats.error_reply(&Error::new(NOT_FROM_SCRIPT))),
        };
        let began = (self.options.clock)();
        let (at, reference) = (SCRIPT_CLIENT, ClientRef { index: SCRIPT_CLIENT, generation: self.scripts.begun });
        if self.clients.get(reference).is_none() {
            let cores = self.stores.iter_mut().map(|(core, _)| core).collect();
            let id = ClientId::new(0, self.core());
            self.clients.insert(pseudo_client(self.scripts.job(), reference, id, cores, self.now.unix_ms));
        }
        self.clients[at].session.db = self.scripts.job().db;
        self.clients[at].session.proto = proto;
        // Freeze the clock so that no key expires during a script, even in SCAN or RANDOMKEY.
        let now = self.now.unix_ms;
        if !self.replication.applying && concerns_all_keys(command.spec) {
            self.now.unix_ms = self.scripts.job().began_ms;
        }
        let flow = self.with_audience(audience, |plane| plane.session(at, &request, handler));
        self.now.unix_ms = now;
        let job = self.scripts.job_mut();
        // SELECT stays in effect for the rest of the script.
        job.db = self.clients[at].session.db;
        if matches!(flow, Flow::Wait | Flow::Retry(_) | Flow::Blocked) {
            job.progress.awaits = Some(command);
            return None;
        }
        self.read_clocks();
        let elapsed = self.now.mono_ns.saturating_sub(began);
        self.stats.count(command.id(), 1, elapsed, request.outcome.get() == Outcome::Failed);
        self.log_call(command.id(), elapsed / 1000, 0);
        Some(take_reply(&mut self.clients[at], command))
    }

    /// Runs a keyed command of a script, and returns its reply.
    #[inline(always)]
    fn call_keyed(
        &mut self,
        request: &Request<'_>,
        command: &'static Command,

        proto: Proto,
        audience: Option<Audience>,
    ) -> Vec<u8> {
        let is_undone = self.scripts.job().will_roll_back();
        if is_undone {
            self.scripts.job_mut().save_keys(&mut self.stores, self.options.hasher, (command, request.args));
        }
        let job = self.scripts.job();
        let origin = job.origin;
        let call = Call {
            command,
            args: request.args,
            key: request.key.as_ref(),
            db: job.db,
            now: job.began_ms,
            proto,
            client: Some((origin.core, &origin.client)),
            path: Path::Script { is_undone },
            modes: Modes {
                tracks: job.tracks,
                reply_limit: None,
                no_touch: job.slot_access.no_touch,
                sees_expired: job.caller.client().is_some_and(|client| self.is_import_source(client.index)),
            },
            bump: request.bump,
        };
        let mut reply = self.scripts.runtime.engine().buffer();
        if let Some(cost) = self.with_audience(audience, |plane| plane.execute_into(&call, &mut reply).cost) {
            self.log_call(command.id(), cost.microseconds, cost.reply_bytes);
        }
        reply
    }

    /// Runs `work`, and propagates its writes only to the destinations (AOF, replicas) that the script chose with
    /// `redis.set_repl`.
    fn with_audience<T>(&mut self, audience: Option<Audience>, work: impl FnOnce(&mut Plane) -> T) -> T {
        self.replication.log.restrict(audience);
        let result = work(self);
        self.replication.log.set_audience(Audience::All);
        result
    }
}

/// Creates a script's pseudo-client. It appears to run a transaction, because the script already holds the shards of `cores`.
fn pseudo_client(job: &Job, reference: ClientRef, id: ClientId, cores: Vec<CoreId>, now_ms: u64) -> Client {
    let user = job.run_as.as_ref().map_or_else(User::superuser, |run_as| run_as.user.clone());
    let mut session = Session::new(id, now_ms, user);
    session.login.authenticated = true;
    session.multi.get_or_insert_default().running = Some(cores);
    let mut client = Client::new(reference, session);
    client.queue.push_back(PendingReply::Waiting);
    client
}

/// Takes the pseudo-client's reply.
pub(super) fn take_reply(client: &mut Client, command: &Command) -> Vec<u8> {
    match client.queue.pop_back_if(|reply| matches!(reply, PendingReply::Ready(_))) {
        Some(PendingReply::Ready(reply)) => reply,
        _ => format!("-ERR {} has no reply\r\n", command.spec.full_name()).into_bytes(),
    }
}
