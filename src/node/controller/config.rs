//! CONFIG: reads and changes directives, and puts the changes into effect.
//!
//! Invariant: `dir` is the process's working directory. If the directory is renamed, getcwd(3) therefore returns its new path.

use super::acl::{load_users, only, user_lines};
use super::{Controller, Handled, Requester, Then, borrowed, log_names, now};
use crate::config::cluster::cluster_options;
use crate::config::{Caller, Changes, Config, key, reply_help, set_failed};
use crate::open_files;
use crate::start_error::StartError;
use coreslot_base::heap;
use coreslot_base::ids::ClientId;
use coreslot_command::acl::Users;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::bus::links::{LinkCommand, LinkSettings};
use coreslot_plane::message::Message;
use coreslot_plane::message::query::{BusCommand, Query};
use coreslot_resp::Error;
use coreslot_slot::owner::OwnerMap;
use coreslot_tls::Identity;
use std::fmt::Display;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::{env, io};

/// The listeners that a CONFIG SET has rebound so far, and must restore if a later parameter fails.
struct Rebound {
    /// The number of data cores that had ports before the command.
    cores: usize,
    clients: bool,
    http: bool,
}

impl Controller {
    /// Sets the directives that the data cores read from their shared state.
    pub(super) fn publish_shared_settings(&self) {
        let polls = self.config.number::<u64>(key!("busy-poll-us")) > 0;
        self.resizer.shared().active.set_enabled(self.config.flag(key!("core-packing")) && !polls);
        let dialect = self.config.number(key!("search-default-dialect"));
        self.resizer.shared().dialect.update(0, |old| (old != dialect).then_some(dialect));
        self.resizer.shared().admission.set(
            self.config.number(key!("max-new-connections-per-cycle")),
            self.config.number(key!("max-new-tls-connections-per-cycle")),
        );
    }

    /// Executes CONFIG.
    pub(crate) fn config(&mut self, requester: Requester, command: &BusCommand, outgoing: &mut Outgoing) -> Handled {
        self.follow_renamed_dir();
        let args = borrowed(&command.args);
        match args[1].to_ascii_lowercase().as_slice() {
            b"get" => requester.reply_with(command.proto, outgoing, |reply| self.config.reply_get(&args[2..], reply)),
            b"help" => requester.reply_with(command.proto, outgoing, reply_help),
            b"rewrite" if args.len() > 2 => {
                let names = only(&args, "config|rewrite")?;
                let remarks = self.config.save_only(names, &user_lines(&self.users, &self.config))?;
                requester.reply_with(command.proto, outgoing, |reply| reply.bulks(remarks));
            }
            b"rewrite" => {
                self.config.save_all(false, &user_lines(&self.users, &self.config))?;
                requester.ok(outgoing);
            }
            _ => {
                let loading = self.loading.is_loading() || self.replication.is_loading();
                let changes = self.config.set(&args[2..], Caller { local: command.local, loading })?;
                let mut rebound = Rebound { cores: self.listeners.cores(), clients: false, http: false };
                if let Err(error) = self.apply_changes(&changes, &mut rebound, outgoing) {
                    self.undo_changes(changes, &rebound, outgoing);
                    return Err(error);
                }
                self.reconfigured(outgoing);
                if changes.contains(key!("requirepass")) {
                    // Warn only if an ACL file would override the password at the next startup. `user` lines in the config file
                    // need no warning, because CONFIG REWRITE updates them. It does not update the ACL file.
                    if let Some(warning) =
                        self.config.path(key!("aclfile")).and_then(|_| self.config.password_warning())
                    {
                        log::warn!("{warning}");
                    }
                    Arc::make_mut(&mut self.users).set_default_password(self.config.text(key!("requirepass")));
                    self.cores.ask_all(&Query::AdoptUsers(self.users.clone(), None), Then::Nothing, outgoing);
                }
                let settings = Arc::new(self.config.settings());
                let then = match settings.maxmemory_clients {
                    0 => Then::Reply(requester, b"+OK\r\n".to_vec()),
                    _ => Then::Evicted(requester, None),
                };
                self.publish_shared_settings();
                self.cores.ask_all(&Query::Adopt(Some(settings), None), then, outgoing);
            }
        }
        Ok(())
    }

    /// Restores the parameters and listeners after `apply_changes` has failed.
    fn undo_changes(&mut self, changes: Changes, rebound: &Rebound, outgoing: &mut Outgoing) {
        self.config.undo(changes);
        self.oom_score.apply(&self.config, self.replication.is_replica());
        self.listeners.truncate_cores(rebound.cores);
        // Restore HTTP first, because it may have taken the clients' previous port.
        if rebound.http
            && let Err(error) = self.http.reopen(&self.config)
        {
            log::warn!("CONFIG SET failed, and the previous HTTP listeners could not be restored: {error}");
        }
        if rebound.clients
            && let Err(error) = self.rebind(outgoing)
        {
            log::warn!("CONFIG SET failed, and the previous listeners could not be restored: {error}");
        }
        if let Err(error) = self.rebind_sentinel() {
            log::warn!("CONFIG SET failed, and the discovery port could not be restored: {error}");
        }
    }

    /// Applies the changes that can fail. On an error, the caller must call `undo_changes`.
    fn apply_changes(&mut self, changes: &Changes, rebound: &mut Rebound, outgoing: &mut Outgoing) -> Handled {
        log::debug!("CONFIG SET {:?}", changes.names().collect::<Vec<_>>());
        if let Some(name) = changes.first_of(&[key!("oom-score-adj").untyped(), key!("oom-score-adj-values")])
            && !self.oom_score.apply(&self.config, self.replication.is_replica())
        {
            return Err(set_failed(name.as_bytes(), "Failed to set the out-of-memory score."));
        }
        if let (Some(name), Some(cluster)) = (changes.names().next(), self.cluster()) {
            cluster.check(cluster_options(&self.config, self.owners.clone())).map_err(rejected(name))?;
        }
        if changes.contains(key!("maxclients")) {
            let (_, max_clients) = open_files::raise_file_limit(&self.config).map_err(rejected("maxclients"))?;
            if max_clients < self.config.number(key!("maxclients")) {
                let text = "The operating system is not able to handle the specified number of clients, try with";
                return Err(set_failed(b"maxclients", &format!("{text} {max_clients}")));
            }
        }
        if changes.contains(key!("data-cores"))
            && open_files::raise_file_limit(&self.config).is_ok_and(|(_, clients)| clients <= 1)
            && self.config.number::<u64>(key!("maxclients")) > 1
        {
            return Err(set_failed(b"data-cores", "No file descriptors would be left for clients. Raise 'ulimit -n'."));
        }
        let identity = Identity::default();
        let tls = changes.of_tls().filter(|_| self.config.uses_tls());
        if let Some(name) = tls {
            let failed = logged(name, "Unable to update TLS configuration. Check server logs.");
            self.config.load_certificates(&identity).map_err(failed)?;
        }
        if let Some(name) = changes
            .first_of(&[key!("appendonly").untyped(), key!("dir").untyped()])
            .filter(|_| self.config.flag(key!("appendonly")))
        {
            log_names(&self.config).check().map_err(logged(name, "Unable to turn on AOF. Check server logs."))?;
        }
        if changes.contains(key!("data-cores")) {
            self.resizer.prepare_cores(&self.config, &mut self.listeners).map_err(rejected("data-cores"))?;
        }
        if let Some(name) = changes.first_of(&[key!("port"), key!("tls-port"), key!("proxy-port")]) {
            self.rebind(outgoing).map_err(logged(name, "Unable to listen on this port. Check server logs."))?;
            rebound.clients = true;
        } else if changes.contains(key!("bind")) {
            self.rebind(outgoing).map_err(logged("bind", "Failed to bind to specified addresses."))?;
            rebound.clients = true;
        }
        if changes.contains(key!("bind")) {
            self.rebind_sentinel().map_err(logged("bind", "Failed to bind to specified addresses."))?;
        }
        if let Some(name) = changes.first_of(&[key!("http-port").untyped(), key!("http-bind").untyped()]) {
            let failed = logged(name, "Unable to bind the HTTP listener. Check server logs.");
            self.http.reopen(&self.config).map_err(failed)?;
            rebound.http = true;
        }
        if changes.contains(key!("dir")) {
            self.enter_dir().map_err(rejected("dir"))?;
            self.aof.announce_move(&self.config);
        }
        if changes.contains(key!("data-cores")) {
            self.resize_cores();
        }
        if changes.first_of(&[key!("data-cores"), key!("http-port")]).is_some() {
            open_files::adjust(&mut self.config);
        }
        if let Some(warning) = self.config.memory_warning().filter(|_| changes.contains(key!("maxmemory"))) {
            log::warn!("{warning}");
        }
        if tls.is_some() {
            self.identity.become_like(&identity);
        }
        Ok(())
    }

    /// Reloads the TLS certificates and the ACL file. If either fails to load, its previous version stays in use.
    pub(crate) fn reload_files(&mut self, outgoing: &mut Outgoing) {
        if self.config.uses_tls() {
            match self.config.load_certificates(&self.identity) {
                Ok(()) => log::warn!("SIGUSR1: certificates reloaded"),
                Err(reason) => log::warn!("SIGUSR1: TLS reload failed; keeping the current certificates: {reason}"),
            }
        }
        if self.config.path(key!("aclfile")).is_some() {
            let mut users = load_users(&self.users, &self.config);
            // Never let the signal turn authentication off: it may have been sent only to reload the certificates, and the ACL
            // file may predate a CONFIG SET requirepass.
            if users.as_mut().is_ok_and(|users| users.keep_authentication_of(&self.users)) {
                log::warn!(
                    "SIGUSR1: the default user is unchanged, because the ACL file would remove authentication. Run ACL SAVE \
                     to update the file, or ACL LOAD to apply it."
                );
            }
            match users.map(|users| self.set_users(users, None, Then::Nothing, outgoing)) {
                Ok(()) => log::warn!("SIGUSR1: ACL file reloaded"),
                Err(error) => log::warn!("SIGUSR1: ACL reload failed; keeping the current users: {error}"),
            }
        }
    }

    /// Makes the configured `dir` the working directory. The AOF is moved there later, by a rewrite.
    pub(super) fn enter_dir(&mut self) -> io::Result<()> {
        env::set_current_dir(self.config.dir())?;
        self.aof.reset_failures();
        self.move_nodes_file();
        if self.migrations.has_imports() {
            self.migrations.imports.update_file(&self.config, &self.aof);
        }
        Ok(())
    }

    pub(super) fn follow_renamed_dir(&mut self) {
        let Some(new) = env::current_dir().ok().filter(|found| found != self.config.dir()) else { return };
        let old = self.config.dir().to_owned();
        self.config.assume(key!("dir"), new.as_os_str().as_bytes());
        self.log_drain.configure(&self.config);
        log::warn!("The directory {old:?} was renamed to {new:?}: set 'dir' to that before the next start");
        self.aof.follow_rename(old, new);
        self.move_nodes_file();
    }

    fn move_nodes_file(&self) {
        if let (Some(driver), Some(path)) = (&self.cluster, self.config.path(key!("cluster-config-file"))) {
            driver.saver.move_to(path);
        }
    }

    /// Replaces the ACL users on the bus core and the data cores. `by` is the client that changed them, if any.
    pub(super) fn set_users(&mut self, users: Users, by: Option<ClientId>, then: Then, outgoing: &mut Outgoing) {
        self.users = Arc::new(users);
        self.sentinel.invalidate();
        self.close_streams(&self.connections.of_deleted_users(&self.users), outgoing);
        self.cores.ask_all(&Query::AdoptUsers(self.users.clone(), by), then, outgoing);
    }

    /// Rebinds the client listeners, or restores the old ones on an error.
    fn rebind(&mut self, outgoing: &mut Outgoing) -> Result<(), StartError> {
        let result = self.listeners.reopen(&self.config);
        let shares = self.listeners.shares()?;
        outgoing.messages.extend(self.cores.ids().zip(shares.into_iter().map(Message::Listen)));
        result
    }

    /// Applies the configuration to the bus core's own subsystems.
    fn reconfigured(&mut self, outgoing: &mut Outgoing) {
        self.log_drain.configure(&self.config);
        self.title.show(&self.config);
        heap::give_back_in_background(self.config.flag(key!("jemalloc-bg-thread")));
        let options = super::replication::options(&self.config);
        self.with_replication(outgoing, |replication| replication.configure(options));
        self.reconfigure_aof(outgoing);
        if self.cluster.is_some() {
            outgoing.push_link(LinkCommand::Configure(link_settings(&self.config, &self.identity)));
        }
        self.reconfigure_cluster(outgoing);
    }

    pub(super) fn reconfigure_cluster(&mut self, outgoing: &mut Outgoing) {
        let options = cluster_options(&self.config, self.owners.clone());
        let Some(driver) = &mut self.cluster else { return };
        match driver.cluster.reconfigure(options, now()) {
            Ok(actions) => self.queue_actions(actions, Then::Nothing, outgoing),
            Err(error) => log::warn!("Cannot apply the new cluster settings; keeping the current ones: {error}"),
        }
    }
}

/// Returns the configured settings of cluster bus links.
pub fn link_settings(config: &Config, identity: &Identity) -> LinkSettings {
    LinkSettings {
        source: String::from_utf8_lossy(config.text(key!("bind-source-addr"))).parse().ok(),
        stall_timeout_ms: cluster_options(config, OwnerMap::even(1)).stall_timeout_ms(),
        output_limit: config.number(key!("cluster-link-sendbuf-limit")),
        tls: config.flag(key!("tls-cluster")).then(|| identity.clone()),
    }
}

/// Returns a closure that converts an error into the CONFIG SET error reply for parameter `name`.
fn rejected<E: Display>(name: &str) -> impl Fn(E) -> Error {
    move |error| set_failed(name.as_bytes(), &error.to_string())
}

/// Returns a closure that logs an error, and replaces it with a CONFIG SET error reply for `name` with the message `text`.
fn logged<E: Display>(name: &str, text: &str) -> impl Fn(E) -> Error {
    move |error| {
        log::warn!("{error}");
        set_failed(name.as_bytes(), text)
    }
}
