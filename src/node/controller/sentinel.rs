//! Keeps the [discovery port](crate::sentinel) informed of the group, and executes its SENTINEL FAILOVER.

use super::{Controller, Then, cluster_disabled, now};
use crate::config::key;
use crate::sentinel::{Access, SentinelListeners, SentinelServer, View};
use crate::start_error::StartError;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_resp::Error;
use std::time::Duration;

#[derive(Default)]
pub(super) struct SentinelPort {
    server: Option<SentinelServer>,
    is_outdated: bool,
}

impl SentinelPort {
    /// Has the view published after the current event.
    pub fn invalidate(&mut self) {
        self.is_outdated = true;
    }
}

impl Controller {
    /// Starts serving the discovery port, if there is one.
    pub(crate) fn serving(mut self, listeners: Option<SentinelListeners>) -> Result<Controller, StartError> {
        self.start_sentinel(listeners)?;
        Ok(self)
    }

    fn start_sentinel(&mut self, listeners: Option<SentinelListeners>) -> Result<(), StartError> {
        if let Some((listeners, view)) = listeners.zip(self.group_view()) {
            let identity = self.config.flag(key!("sentinel-tls")).then(|| self.identity.clone());
            self.sentinel.server = Some(SentinelServer::start(listeners, view, identity, self.waker.try_clone()?)?);
        }
        Ok(())
    }

    /// Applies a change of `bind`, which closes the port's connections. After an error, the port is closed.
    pub(super) fn rebind_sentinel(&mut self) -> Result<(), StartError> {
        if self.sentinel.server.as_ref().is_some_and(|server| server.is_bound_as(&self.config)) {
            return Ok(());
        }
        self.sentinel.server = None;
        self.start_sentinel(SentinelServer::open(&self.config, Duration::ZERO)?)
    }

    /// Must follow each event. A new primary keeps the old view until it can serve, or until that view expires.
    pub(super) fn publish_group(&mut self) {
        if self.sentinel.server.is_some()
            && !self.has_unsaved_gain()
            && std::mem::take(&mut self.sentinel.is_outdated)
            && let Some(server) = &self.sentinel.server
            && let Some(view) = self.group_view()
        {
            server.publish(view);
        }
    }

    fn group_view(&self) -> Option<View> {
        let config = &self.config;
        let has_port = |name| config.number::<u16>(name) != 0;
        let tls = has_port(key!("tls-port")) && (config.flag(key!("sentinel-tls")) || !has_port(key!("port")));
        Some(View {
            name: config.group_name()?.into(),
            status: self.cluster()?.group(tls, now())?,
            node_timeout: Duration::from_millis(config.number(key!("cluster-node-timeout"))),
            access: Access {
                password: config.text(key!("sentinel-password")).to_vec(),
                users: self.users.clone(),
                protected_mode: config.flag(key!("protected-mode")),
            },
        })
    }

    pub(super) fn serve_sentinel(&mut self, outgoing: &mut Outgoing) {
        let Some(server) = self.sentinel.server.take() else { return };
        for connection in server.take_requests() {
            server.answer(connection, self.request_switch(outgoing));
        }
        self.sentinel.server = Some(server);
    }

    fn request_switch(&mut self, outgoing: &mut Outgoing) -> Result<(), Error> {
        self.update_cluster();
        let actions = self.cluster.as_mut().ok_or_else(cluster_disabled)?.cluster.request_switch(None, now())?;
        log::warn!("A client of the discovery port has requested a failover.");
        self.queue_actions(actions, Then::Nothing, outgoing);
        Ok(())
    }
}
