//! CONFIG: reads and changes directives, and puts the changes into effect.

use super::{Controller, Handled, Requester, Then, as_slices, log_names, now};
use crate::base::heap;
use crate::cores::bus::driver::Outgoing;
use crate::cores::bus::links::{LinkCommand, LinkSettings};
use crate::data::plane::message::Message;
use crate::data::plane::message::query::{BusCommand, Query};
use crate::node::config::cluster::cluster_options;
use crate::node::config::{Caller, Changes, Config, reply_help, set_failed};
use crate::node::start_error::StartError;
use crate::resp::Error;
use crate::slot::owner::OwnerMap;
use crate::tls::Identity;
use std::sync::Arc;

impl Controller {
    /// Executes CONFIG.
    pub(crate) fn config(&mut self, requester: Requester, command: &BusCommand, outgoing: &mut Outgoing) -> Handled {
        self.follow_renamed_dir();
        let args = as_slices(&command.args);
        match args[1].to_ascii_lowercase().as_slice() {
            b"get" => requester.reply_with(command.proto, outgoing, |reply| self.config.reply_get(&args[2..], reply)),
            b"help" => requester.reply_with(command.proto, outgoing, reply_help),
            b"rewrite" => self.config.rewrite(false, self.user_lines()).map(|()| requester.ok(outgoing))?,
            _ => {
                let loading = self.loading.is_loading() || self.replication.is_loading();
                let changes = self.config.set(&args[2..], Caller { local: command.local, loading })?;
                let sets_password = changes.contains("requirepass");
                self.apply_changes(changes, outgoing)?;
                self.reconfigured(outgoing);
                if sets_password {
                    self.apply_requirepass(outgoing);
                }
                let settings = Arc::new(self.config.settings());
                let then = match settings.maxmemory_clients {
                    0 => Then::Reply(requester, b"+OK\r\n".to_vec()),
                    _ => Then::Evicted(requester, None),
                };
                self.cores.ask_all(&Query::Adopt(Some(settings), None), then, outgoing);
            }
        }
        Ok(())
    }

    /// Applies the changes that can fail, and rolls all of them back on an error.
    fn apply_changes(&mut self, changes: Changes, outgoing: &mut Outgoing) -> Result<(), Error> {
        log::debug!("CONFIG SET {:?}", changes.names().collect::<Vec<_>>());
        let score = ["oom-score-adj", "oom-score-adj-values"].into_iter().find(|name| changes.contains(name));
        if let (Some(name), Err(error)) = (score, self.oom_score.try_apply(&self.config, self.replication.is_replica()))
        {
            log::warn!("Unable to write oom_score_adj: {error}");
            self.config.undo(changes);
            return Err(set_failed(name.as_bytes(), "Failed to set the out-of-memory score."));
        }
        let options = cluster_options(&self.config, self.owners.clone());
        let refused = self.cluster.as_ref().and_then(|driver| driver.cluster.check(options).err());
        let first = changes.names().next();
        if let (Some(name), Some(reason)) = (first, refused) {
            return Err(self.roll_back(changes, name, &reason.to_string()));
        }
        let identity = Identity::default();
        let tls = changes.of_tls().filter(|_| self.config.uses_tls());
        if let (Some(name), Err(reason)) = (tls, identity.load(&self.config.tls_options())) {
            log::warn!("{reason}");
            return Err(self.roll_back(changes, name, "Unable to update TLS configuration. Check server logs."));
        }
        let log = ["appendonly", "dir"].into_iter().find(|name| changes.contains(name));
        if let (Some(name), true) = (log, self.config.flag("appendonly"))
            && let Err(reason) = log_names(&self.config).check()
        {
            log::warn!("{reason}");
            return Err(self.roll_back(changes, name, "Unable to turn on AOF. Check server logs."));
        }
        if changes.contains("data-cores")
            && let Err(error) = self.resizer.prepare_cores(&self.config, &mut self.listeners)
        {
            return Err(self.roll_back(changes, "data-cores", &error.to_string()));
        }
        if let Some(name) = ["port", "tls-port", "proxy-port", "bind"].into_iter().find(|name| changes.contains(name))
            && let Err(error) = self.rebind(outgoing)
        {
            log::warn!("{error}");
            let refusal = match name {
                "bind" => "Failed to bind to specified addresses.",
                _ => "Unable to listen on this port. Check server logs.",
            };
            return Err(self.roll_back(changes, name, refusal));
        }
        if let Some(name) = ["http-port", "http-bind"].into_iter().find(|name| changes.contains(name))
            && let Err(error) = self.http.reopen(&self.config)
        {
            log::warn!("{error}");
            return Err(self.roll_back(changes, name, "Unable to bind the HTTP listener. Check server logs."));
        }
        if changes.contains("dir")
            && let Err(error) = self.enter_dir()
        {
            return Err(self.roll_back(changes, "dir", &error.to_string()));
        }
        if changes.contains("data-cores") {
            self.resizer.resize_cores(&self.config, &self.owners);
        }
        if let Some(warning) = self.config.memory_warning().filter(|_| changes.contains("maxmemory")) {
            log::warn!("{warning}");
        }
        if tls.is_some() {
            self.identity.become_like(&identity);
        }
        Ok(())
    }

    /// Reloads the certificates and the ACL file. Each keeps its old value on an error.
    pub(crate) fn reload_files(&mut self, outgoing: &mut Outgoing) {
        if self.config.uses_tls() {
            let identity = Identity::default();
            match identity.load(&self.config.tls_options()) {
                Ok(()) => {
                    self.identity.become_like(&identity);
                    log::warn!("SIGUSR1: the certificates were read again");
                }
                Err(reason) => log::warn!("SIGUSR1: the certificates stay as they were: {reason}"),
            }
        }
        if self.config.path("aclfile").is_some() {
            match self.reload_users(outgoing) {
                Ok(()) => log::warn!("SIGUSR1: the users were read again"),
                Err(error) => log::warn!("SIGUSR1: the users stay as they were: {error}"),
            }
        }
    }

    fn roll_back(&mut self, changes: Changes, name: &str, refusal: &str) -> Error {
        self.config.undo(changes);
        self.oom_score.apply(&self.config, self.replication.is_replica());
        set_failed(name.as_bytes(), refusal)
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
        heap::give_back_in_background(self.config.flag("jemalloc-bg-thread"));
        let options = super::replication::options(&self.config);
        self.with_replication(outgoing, |replication| replication.configure(options));
        self.reconfigure_aof(outgoing);
        let links = link_settings(&self.config, &self.identity);
        if self.cluster.is_some() {
            outgoing.push_link(LinkCommand::Configure(links));
        }
        self.reconfigure_cluster(outgoing);
    }

    pub(super) fn reconfigure_cluster(&mut self, outgoing: &mut Outgoing) {
        let options = cluster_options(&self.config, self.owners.clone());
        let Some(driver) = &mut self.cluster else { return };
        match driver.cluster.reconfigure(options, now()) {
            Ok(actions) => self.queue_actions(actions, Then::Nothing, outgoing),
            Err(error) => log::warn!("The cluster keeps its old settings: {error}"),
        }
    }
}

/// Returns the configured settings of cluster bus links.
pub fn link_settings(config: &Config, identity: &Identity) -> LinkSettings {
    LinkSettings {
        source: String::from_utf8_lossy(config.text("bind-source-addr")).parse().ok(),
        stall_timeout_ms: cluster_options(config, OwnerMap::even(1)).stall_timeout_ms(),
        output_limit: config.number("cluster-link-sendbuf-limit"),
        tls: config.flag("tls-cluster").then(|| identity.clone()),
    }
}
