//! Per-connection session state.

use crate::client::subscriptions::Subscriptions;
use crate::client::tracking::Tracking;
use crate::client::transaction::{Transaction, Watch};
use crate::message::Ends;
use crate::request::{Command, Outcome, Request, owned};
use coreslot_base::ids::{ClientId, Db};
use coreslot_command::acl::User;
use coreslot_command::route::SlotAccess;
use coreslot_command::spec::{Spec, flag};
use coreslot_contract::ack_policy::AckPolicy;
use coreslot_contract::replica_info::ReplicaInfo;
use coreslot_contract::topology::Transport;
use coreslot_resp::{Error, Proto};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The CLIENT REPLY mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyMode {
    /// Every reply is sent.
    #[default]
    On,
    /// No reply is sent.
    Off,
    /// The reply of the next command is not sent.
    SkipNext,
    /// The reply of this command is not sent.
    Skip,
    /// The connection is lost or being closed, so no reply is sent. CLIENT REPLY cannot change this mode.
    Discard,
}

impl ReplyMode {
    /// Returns the mode for the next command.
    pub fn of_next(self) -> ReplyMode {
        match self {
            ReplyMode::On | ReplyMode::Skip => ReplyMode::On,
            ReplyMode::SkipNext => ReplyMode::Skip,
            ReplyMode::Off => ReplyMode::Off,
            ReplyMode::Discard => ReplyMode::Discard,
        }
    }

    /// Returns whether replies are currently discarded.
    pub fn is_silent(self) -> bool {
        matches!(self, ReplyMode::Off | ReplyMode::Skip | ReplyMode::Discard)
    }
}

/// The authentication state of a connection.
pub struct Login {
    /// The ACL user.
    pub user: Arc<User>,
    /// Whether the client authenticated explicitly, or needed no password when it connected.
    pub identified: bool,
    /// Whether the client may run commands that require authentication. True if `identified` is set, or if the default user
    /// currently needs no password.
    pub authenticated: bool,
    /// The client's password. It is kept in cluster mode, so that the proxy can log in to other nodes as the same user.
    pub password: Option<Arc<[u8]>>,
}

/// A connection's timestamps and current command.
pub struct Activity {
    /// The file descriptor at accept time, for display only.
    pub fd: i32,
    /// The Unix time in milliseconds at which the client connected.
    pub created: u64,
    /// The Unix time in milliseconds of the last command or reply.
    pub active: u64,
    /// The last command.
    pub last: Option<&'static Spec>,
    /// The last command that was run by a `SessionHandler` (a handler with access to the connection). If that handler suspended
    /// the client, as WAIT does, this is the command that the client is waiting in.
    pub executing: Option<&'static Command>,
    /// Measures the duration of the current command, if that command completes asynchronously.
    pub timer: Option<Box<CommandTimer>>,
}

/// Options and capabilities declared by a client.
#[derive(Clone, Debug, Default)]
pub struct Library {
    /// The library name, from CLIENT SETINFO LIB-NAME.
    pub name: Vec<u8>,
    /// The library version, from CLIENT SETINFO LIB-VER.
    pub version: Vec<u8>,
    /// CAPA REDIRECT: a standalone replica may redirect the client to the primary.
    pub redirects: bool,
    /// NO-TOUCH: the client's commands do not update LRU or LFU data.
    pub no_touch: bool,
    /// IMPORT-SOURCE: the client can access expired keys in import mode.
    pub import_source: bool,
    /// ACK-POLICY: overrides the `ack-policy` setting.
    pub ack_policy: Option<AckPolicy>,
    /// ROUTE REPLICA: the maximum replica lag for reads, in milliseconds.
    pub max_lag_ms: Option<u64>,
}

/// The [`Library::max_lag_ms`] of `CLIENT ROUTE direct` in a group: the client wants this very node, whatever its role and lag.
pub(crate) const ANY_LAG: u64 = u64::MAX;

/// The defaults for a client that declared nothing.
pub static UNKNOWN: Library = Library {
    name: Vec::new(),
    version: Vec::new(),
    redirects: false,
    no_touch: false,
    import_source: false,
    ack_policy: None,
    max_lag_ms: None,
};

/// A connection's settings and protocol state.
pub struct Session {
    /// CLIENT ID.
    pub id: ClientId,
    /// The name set by CLIENT SETNAME.
    pub name: Vec<u8>,
    /// The options and capabilities that the client has declared, if any.
    pub library: Option<Box<Library>>,
    /// The connection's addresses and transport.
    pub ends: Ends,
    /// The selected database.
    pub db: Db,
    /// RESP2 or RESP3.
    pub proto: Proto,
    /// Its authentication state.
    pub login: Login,
    /// Its timestamps and current command.
    pub activity: Activity,
    /// The CLIENT REPLY mode.
    pub reply_mode: ReplyMode,
    /// Whether CLIENT NO-EVICT is on.
    pub no_evict: bool,
    /// Whether the client is in MONITOR mode.
    pub monitors: bool,
    /// Whether the client is in READONLY mode.
    pub readonly: bool,
    /// Whether ASKING applies to the next command.
    pub asking: bool,
    /// Whether the connection is to be closed once its replies are sent.
    pub closing: bool,
    /// Its transaction, from MULTI to EXEC.
    pub multi: Option<Box<Transaction>>,
    /// The keys watched with WATCH.
    pub watches: BTreeSet<Watch>,
    /// Its REPLCONF options.
    pub replica_info: Option<Box<ReplicaInfo>>,
    /// Its subscriptions.
    pub subscriptions: Option<Box<Subscriptions>>,
    /// Its CLIENT TRACKING state, if enabled.
    pub tracking: Option<Box<Tracking>>,
    /// Its SCRIPT DEBUG mode, if enabled.
    pub debugging: Option<Debugging>,
}

impl Session {
    /// Returns whether the client has sent `CLIENT ROUTE direct` to a member of a group.
    pub(crate) fn is_direct(&self) -> bool {
        self.library().max_lag_ms == Some(ANY_LAG)
    }

    /// Creates a session with default settings.
    pub fn new(id: ClientId, now: u64, user: Arc<User>) -> Session {
        let open = user.is_open();
        Session {
            id,
            name: Vec::new(),
            library: None,
            ends: Ends { local: true, ..Ends::default() },
            db: Db(0),
            proto: Proto::default(),
            login: Login { user, identified: open, authenticated: open, password: None },
            activity: Activity { fd: -1, created: now, active: now, last: None, executing: None, timer: None },
            reply_mode: ReplyMode::default(),
            no_evict: false,
            monitors: false,
            readonly: false,
            asking: false,
            closing: false,
            multi: None,
            watches: BTreeSet::new(),
            replica_info: None,
            subscriptions: None,
            tracking: None,
            debugging: None,
        }
    }

    /// Copies the fields that CLIENT LIST shows. The session must satisfy `is_plain`.
    pub fn copy_for_listing(&self) -> Session {
        Session {
            name: self.name.clone(),
            library: self.library.clone(),
            ends: self.ends.clone(),
            db: self.db,
            proto: self.proto,
            activity: Activity { timer: None, ..self.activity },
            no_evict: self.no_evict,
            readonly: self.readonly,
            ..Session::new(self.id, 0, self.login.user.clone())
        }
    }

    /// Returns a `SlotAccess` (the inputs to the decision to serve or redirect a command). Sets only the fields that depend on
    /// the session, such as READONLY and ASKING.
    pub fn slot_access(&self) -> SlotAccess {
        SlotAccess {
            readonly: self.readonly,
            asking: self.asking,
            transport: Transport { tls: self.ends.tls, ipv6: self.ends.ipv6 },
            no_touch: self.library().no_touch,
            ..SlotAccess::default()
        }
    }

    /// Returns the `SlotAccess` for routing `command`. Valid only for a client on the fast path (see `is_plain`).
    #[inline]
    pub fn plain_slot_access(&self, command: &Spec) -> SlotAccess {
        SlotAccess {
            write: command.is(flag::WRITE),
            readonly: self.readonly,
            asking: command.is(flag::ASKING),
            transport: Transport { tls: self.ends.tls, ipv6: self.ends.ipv6 },
            ..SlotAccess::default()
        }
    }

    /// Returns the options that the client has declared, or the defaults.
    pub fn library(&self) -> &Library {
        self.library.as_deref().unwrap_or(&UNKNOWN)
    }

    /// Returns whether the client's commands can skip the session checks: the client is authenticated as an unrestricted user,
    /// and is in no special mode, such as MULTI, pub/sub or tracking.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.multi.is_none() && self.is_plain_but_for_multi()
    }

    /// Like `is_plain`, but ignores MULTI.
    #[inline]
    pub fn is_plain_but_for_multi(&self) -> bool {
        self.login.authenticated
            && !self.closing
            && !self.asking
            && self.reply_mode == ReplyMode::On
            && self.subscriptions.is_none()
            && self.tracking.is_none()
            && !self.monitors
            && !self.library().no_touch
            && !self.library().redirects
            && !self.ack_policy().is_some_and(AckPolicy::is_strict)
            && self.login.user.is_unrestricted()
    }

    /// Returns the session's ack policy, or its user's policy if the session has none.
    pub fn ack_policy(&self) -> Option<AckPolicy> {
        self.library().ack_policy.or(self.login.user.ack_policy)
    }

    /// Sets the reply mode, unless the current mode is `Discard`.
    pub fn set_reply_mode(&mut self, mode: ReplyMode) {
        if self.reply_mode != ReplyMode::Discard {
            self.reply_mode = mode;
        }
    }

    /// Returns the user whose permissions apply to the next command.
    pub fn acting_user(&self) -> &Arc<User> {
        self.multi.as_ref().and_then(|transaction| transaction.user.as_ref()).unwrap_or(&self.login.user)
    }

    /// Fails if the command needs authentication that the session lacks.
    #[inline]
    pub fn require_login(&self, spec: &Spec) -> Result<(), Error> {
        let is_allowed = self.login.authenticated || spec.is(flag::NO_AUTH);
        if is_allowed { Ok(()) } else { Err(Error::new("NOAUTH Authentication required.")) }
    }

    /// Returns the database in which the next command will run.
    pub fn next_db(&self) -> Db {
        let queueing = self.multi.as_ref().filter(|transaction| transaction.running.is_none());
        queueing.and_then(|transaction| transaction.queued_db).unwrap_or(self.db)
    }

    /// Makes a running transaction continue as the currently logged-in user. Call it when one of the transaction's own commands
    /// has changed the login or the user's permissions.
    pub fn renew_acting_user(&mut self) {
        if let Some(user) = self.multi.as_mut().and_then(|transaction| transaction.user.as_mut()) {
            *user = self.login.user.clone();
        }
    }

    /// Returns the `SlotAccess` for routing `command`.
    pub(crate) fn slot_access_for(&self, command: &Command) -> SlotAccess {
        let slot_access = self.slot_access();
        SlotAccess {
            write: self.flags_in_effect(command) & flag::WRITE != 0,
            asking: slot_access.asking || command.spec.is(flag::ASKING),
            migrates: command.spec.full_name() == "migrate",
            channels: command.spec.is(flag::PUBSUB),
            no_touch: slot_access.no_touch && command.spec.full_name() != "touch",
            ..slot_access
        }
    }

    /// Returns the command's flags. For EXEC, returns the combined flags of the queued commands, if there are any.
    pub(crate) fn flags_in_effect(&self, command: &Command) -> u32 {
        match &self.multi {
            Some(transaction) if command.spec.full_name() == "exec" && !transaction.commands.is_empty() => {
                transaction.flags
            }
            _ => command.spec.flags(),
        }
    }

    /// Returns the `SlotAccess` for routing EXEC.
    pub(crate) fn exec_slot_access(&self) -> SlotAccess {
        let flags = self.multi.as_ref().map_or(0, |transaction| transaction.flags);
        SlotAccess { write: flags & flag::WRITE != 0, ..self.slot_access() }
    }

    /// Returns whether the client is a subscriber or a monitor.
    pub fn is_listening(&self) -> bool {
        self.subscriptions.is_some() || self.monitors
    }

    /// Starts timing a command that completes asynchronously, unless an enclosing EXEC is already being timed.
    pub(crate) fn start_timer(&mut self, request: &Request<'_>, began_ns: u64) {
        if let (Some(command), None) = (request.command, &self.activity.timer) {
            request.outcome.set(Outcome::Later);
            self.activity.timer = Some(Box::new(CommandTimer { command, args: owned(request.args), began_ns }));
        }
    }
}

/// Times an asynchronous command.
pub struct CommandTimer {
    pub(crate) command: &'static Command,
    pub(crate) args: Vec<Vec<u8>>,
    /// The monotonic start time in nanoseconds.
    pub(crate) began_ns: u64,
}

/// The SCRIPT DEBUG mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Debugging {
    /// YES: changes are rolled back.
    Undone,
    /// SYNC: changes are kept.
    Kept,
}
